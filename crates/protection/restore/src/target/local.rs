//! A local directory as the restore target.
//!
//! Paths are resolved one component at a time from the target's descriptor, without following symbolic links, so
//! neither an existing nor a restored link can redirect a write outside the target. Directories are created with mode
//! 0700 and get their final metadata last, so an unprivileged user can restore read-only directories.
//!
//! Files are written anonymously (`O_TMPFILE`) and, like links, replace any existing entry atomically once complete. A
//! failed or interrupted restore therefore leaves no incomplete file under its name. It may leave files named
//! `.holdfast-*`: the [partial](super::partial) files of large ones, and others without `O_TMPFILE`.
//!
//! Nothing is durable before [`LocalTarget::sync`].

use std::collections::hash_map::{Entry, HashMap};
use std::ffi::{OsStr, OsString};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use runtime::Seed;
use rustix::fs::{self, AtFlags, CWD, FileType, Mode, OFlags, Stat, XattrFlags};
use rustix::io::{self, Errno};
use types::{Device, FileKind};

use super::attributes::{Inode, set_metadata, set_owner, supported, times};
use super::file::{LocalFile, NewFile, Temporary};
use super::partial::PARTIAL_PREFIX;
use super::{Result, TargetError};
use crate::options::descriptor_share;
use crate::{Metadata, RelativePath, Warnings};

/// Directory handles that are cached, unless that exceeds an eighth of `RLIMIT_NOFILE`.
const HANDLES_MAX: usize = 128;
const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC).union(OFlags::PATH);
const WORKING_MODE: Mode = Mode::RWXU;
pub(super) const FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);
/// Gives a path to each open descriptor (proc(5)).
pub(super) const PROC_SELF_FD: &str = "/proc/self/fd";

/// How to treat existing contents of the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// The target must be empty or not exist.
    Reject,
    /// Differing files are replaced and identical ones kept. Files that are not in the backup are left alone.
    Overwrite,
}

/// A local directory to restore into.
#[derive(Debug)]
pub struct LocalTarget {
    root: Arc<OwnedFd>,
    path: PathBuf,
    handles: Mutex<HashMap<RelativePath, Arc<OwnedFd>>>,
    handles_max: usize,
    /// A directory on each file system that is written to, by device number.
    file_systems: Mutex<HashMap<u64, Arc<OwnedFd>>>,
    existing: Existing,
    pub(super) unfinished: Unfinished,
    /// Random value that, with the counter below, makes temporary names unique.
    token: u64,
    counter: AtomicU64,
}

/// How incomplete files are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unfinished {
    /// Without a name, if the file system supports `O_TMPFILE`.
    Anonymous,
    /// Under a temporary name.
    Named,
}

/// The existing file at a path being restored.
#[derive(Debug)]
pub enum Found {
    /// No readable regular file.
    Nothing,
    /// A file that the user may modify and whose hard links all belong to the restored file. It can be kept.
    Own(LocalFile),
    /// Any other file. Its content can be reused, but it must not be modified.
    Foreign(LocalFile),
}

impl LocalTarget {
    /// Opens the directory, creating it if needed. Its parent must exist.
    ///
    /// # Errors
    /// [`TargetError::NotEmpty`] if it has entries and `existing` forbids that; [`TargetError::Root`] if it cannot be
    /// created or opened.
    pub fn open(path: &Path, existing: Existing) -> Result<Self> {
        let fail = |action| move |source| TargetError::Root { path: path.to_owned(), action, source };
        match mkdir_writable(CWD, path.as_os_str()) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(source) => return Err(fail("create")(source)),
        }
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = fs::open(path, flags | OFlags::RDONLY, Mode::empty()).map_err(fail("open"))?;
        if existing == Existing::Reject && !is_empty(&root).map_err(fail("list"))? {
            return Err(TargetError::NotEmpty { path: path.to_owned() });
        }
        let has_procfs = fs::access(PROC_SELF_FD, fs::Access::EXISTS).is_ok();
        let device = fs::fstat(&root).map_err(fail("open"))?.st_dev;
        let root = Arc::new(root);
        Ok(Self {
            file_systems: Mutex::new([(device, Arc::clone(&root))].into()),
            root,
            existing,
            handles_max: descriptor_share(8, HANDLES_MAX),
            path: path.to_owned(),
            handles: Mutex::default(),
            unfinished: if has_procfs { Unfinished::Anonymous } else { Unfinished::Named },
            token: Seed::from_os().u64(),
            counter: AtomicU64::new(0),
        })
    }

    /// Returns whether the target is known to have been empty when it was opened.
    pub(crate) fn was_empty(&self) -> bool {
        self.existing == Existing::Reject
    }

    /// Makes everything written so far durable, with one `syncfs` per file system instead of one `fsync` per file.
    ///
    /// # Errors
    /// Writeback failed since the target was opened (reported by Linux 5.8 and later).
    pub fn sync(&self) -> Result<()> {
        let file_systems = self.file_systems.lock();
        let synced = file_systems.values().try_for_each(fs::syncfs);
        synced.map_err(|source| TargetError::Root { path: self.path.clone(), action: "sync", source })
    }

    /// Creates a writable directory, or makes an existing one writable.
    ///
    /// # Errors
    /// Fails if another file occupies the path and cannot be removed.
    pub fn create_directory(&self, path: &RelativePath) -> Result<()> {
        let fail = |source| TargetError::Entry { path: path.clone(), action: "create", source };
        let Some((parent, name)) = path.split() else {
            let stat = fs::fstat(&self.root).map_err(fail)?;
            return fs::fchmod(&self.root, Mode::from_raw_mode(stat.st_mode) | WORKING_MODE).map_err(fail);
        };
        let parent = self.directory(&parent)?;
        let name = OsStr::from_bytes(name);
        match mkdir_writable(parent.as_fd(), name) {
            Err(Errno::EXIST) => {}
            created => return created.map_err(fail),
        }
        match stat_at(parent.as_fd(), name).map_err(fail)? {
            Some(stat) if FileType::from_raw_mode(stat.st_mode).is_dir() => {
                let mode = Mode::from_raw_mode(stat.st_mode) | WORKING_MODE;
                fs::chmodat(&parent, name, mode, AtFlags::empty()).map_err(fail)?;
                let mut file_systems = self.file_systems.lock();
                if let Entry::Vacant(mount) = file_systems.entry(stat.st_dev) {
                    let handle = fs::openat(&parent, name, DIRECTORY - OFlags::PATH, Mode::empty()).map_err(fail)?;
                    mount.insert(Arc::new(handle));
                }
                Ok(())
            }
            _ => {
                // Create first, so that a full disk does not destroy the existing entry.
                let temporary = self.temporary_name();
                mkdir_writable(parent.as_fd(), &temporary).map_err(fail)?;
                let removed = fs::unlinkat(&parent, name, AtFlags::empty());
                let named = removed.and_then(|()| fs::renameat(&parent, &temporary, &parent, name));
                if named.is_err() {
                    let _ = fs::unlinkat(&parent, &temporary, AtFlags::REMOVEDIR);
                }
                named.map_err(fail)
            }
        }
    }

    /// Creates a directory and any missing ancestors.
    pub(crate) fn create_with_ancestors(&self, path: &RelativePath) -> Result<()> {
        self.with_ancestors(path, || self.create_directory(path))
    }

    /// Calls `create`, retrying after creating any missing ancestors.
    pub(crate) fn with_ancestors<T>(&self, path: &RelativePath, mut create: impl FnMut() -> Result<T>) -> Result<T> {
        match create() {
            Err(TargetError::Entry { source: Errno::NOENT, .. }) => {
                path.split().map_or(Ok(()), |(parent, _)| self.create_with_ancestors(&parent))?;
                create()
            }
            other => other,
        }
    }

    /// Opens the existing file at `path` for reading. `names` lists all hard links of the file being restored.
    pub fn find_file(&self, path: &RelativePath, names: &[RelativePath]) -> Result<Found> {
        let (parent, name) = self.parent_and_name(path)?;
        let existing = stat_at(parent.as_fd(), name).ok().flatten();
        let Some(existing) = existing.filter(|stat| FileType::from_raw_mode(stat.st_mode).is_file()) else {
            return Ok(Found::Nothing);
        };
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let Ok(handle) = fs::openat(&parent, name, flags, Mode::empty()) else { return Ok(Found::Nothing) };
        let file = LocalFile { handle: handle.into(), path: path.clone() };
        let user = rustix::process::geteuid();
        let may_change = user.is_root() || user.as_raw() == existing.st_uid;
        let is_own = may_change && self.has_no_other_names(&existing, names)?;
        Ok(if is_own { Found::Own(file) } else { Found::Foreign(file) })
    }

    /// Creates an empty file that [`Self::finish_file`] will move to `path`.
    pub fn new_file(&self, path: &RelativePath) -> Result<NewFile> {
        let fail = |source| TargetError::Entry { path: path.clone(), action: "create", source };
        let (parent, _) = self.parent_and_name(path)?;
        let file = |handle: OwnedFd| Arc::new(LocalFile { handle: handle.into(), path: path.clone() });
        let flags = OFlags::RDWR | OFlags::CLOEXEC;
        if self.unfinished == Unfinished::Anonymous {
            match fs::openat(&parent, ".", flags | OFlags::TMPFILE, FILE_MODE) {
                Ok(handle) => return Ok(NewFile { file: file(handle), temporary: None }),
                // Kernels that predate `O_TMPFILE` return `EISDIR`.
                Err(Errno::OPNOTSUPP | Errno::ISDIR) => {}
                Err(source) => return Err(fail(source)),
            }
        }
        let name = self.temporary_name();
        let handle = fs::openat(&parent, &name, flags | OFlags::CREATE | OFlags::EXCL, FILE_MODE).map_err(fail)?;
        Ok(NewFile { file: file(handle), temporary: Some(Temporary { parent, name, is_kept: false }) })
    }

    /// Applies metadata to a complete file and atomically moves it to its path.
    ///
    /// # Errors
    /// Fails if the mode or times cannot be set, or a non-empty directory occupies the path. The existing entry is then
    /// unchanged.
    pub fn finish_file(&self, file: NewFile, metadata: &Metadata) -> Result<Warnings> {
        if !file.has_its_name() {
            return Err(rename_error(&file.path, "link", Errno::NOENT));
        }
        let NewFile { file, temporary } = file;
        let warnings = file.finish(metadata)?;
        let (parent, name) = self.parent_and_name(&file.path)?;
        let named = match temporary {
            Some(temporary) => temporary.rename_to(name),
            None => {
                let open = format!("{PROC_SELF_FD}/{}", file.handle.as_raw_fd());
                self.put(&parent, name, |name| fs::linkat(CWD, &open, &parent, name, AtFlags::SYMLINK_FOLLOW))
            }
        };
        named.map(|()| warnings).map_err(|source| rename_error(&file.path, "link", source))
    }

    /// Creates a symbolic link with its metadata, replacing any existing entry.
    ///
    /// # Errors
    /// Fails if the link cannot be created or a non-empty directory occupies the path. The existing entry is then
    /// unchanged.
    pub fn create_symlink(&self, path: &RelativePath, target: &[u8], metadata: &Metadata) -> Result<Warnings> {
        let create = |parent: &OwnedFd, name: &OsStr| fs::symlinkat(OsStr::from_bytes(target), parent, name);
        self.create_atomically(path, create, |parent, name| finish_symlink(parent, name, path, metadata))
    }

    /// Creates a pipe, socket or device with its metadata, replacing any existing entry.
    ///
    /// # Errors
    /// Fails if a non-empty directory occupies the path, or without the privilege to create devices. The existing entry
    /// is then unchanged.
    pub fn create_special(&self, path: &RelativePath, device: Device, metadata: &Metadata) -> Result<Warnings> {
        let number = fs::makedev(device.major, device.minor);
        let kind = file_type(metadata.kind);
        let create = |parent: &OwnedFd, name: &OsStr| fs::mknodat(parent, name, kind, FILE_MODE, number);
        self.create_atomically(path, create, |parent, name| finish_special(parent, name, path, metadata))
    }

    /// Creates and finishes an entry under a temporary name, then renames it to `path`.
    fn create_atomically(
        &self,
        path: &RelativePath,
        create: impl FnOnce(&OwnedFd, &OsStr) -> io::Result<()>,
        finish: impl FnOnce(&OwnedFd, &OsStr) -> Result<Warnings>,
    ) -> Result<Warnings> {
        let (parent, name) = self.parent_and_name(path)?;
        let temporary = self.temporary_name();
        let fail = |source| TargetError::Entry { path: path.clone(), action: "create", source };
        create(&parent, &temporary).map_err(fail)?;
        let temporary = Temporary { parent, name: temporary, is_kept: false };
        let warnings = finish(&temporary.parent, &temporary.name)?;
        temporary.rename_to(name).map_err(|source| rename_error(path, "create", source))?;
        Ok(warnings)
    }

    /// Hard-links `path` to the file at `first`, replacing any existing entry.
    ///
    /// # Errors
    /// Fails if hard links are unsupported or a non-empty directory occupies the path. The existing entry is then
    /// unchanged.
    pub fn link(&self, first: &RelativePath, path: &RelativePath) -> Result<()> {
        let fail = |source| rename_error(path, "link", source);
        let (first_parent, first_name) = self.parent_and_name(first)?;
        let (parent, name) = self.parent_and_name(path)?;
        let first_inode = stat_at(first_parent.as_fd(), first_name).map_err(fail)?;
        let existing = stat_at(parent.as_fd(), name).map_err(fail)?;
        if first_inode.zip(existing).is_some_and(|(first, existing)| is_same_inode(&first, &existing)) {
            return Ok(());
        }
        let link = |name: &OsStr| fs::linkat(&first_parent, first_name, &parent, name, AtFlags::empty());
        self.put(&parent, name, link).map_err(fail)
    }

    /// Creates an entry. If the name exists, replaces it atomically through a temporary name.
    fn put(&self, parent: &Arc<OwnedFd>, name: &OsStr, create: impl Fn(&OsStr) -> io::Result<()>) -> io::Result<()> {
        match create(name) {
            Err(Errno::EXIST) => {}
            other => return other,
        }
        let temporary = self.temporary_name();
        create(&temporary)?;
        Temporary { parent: Arc::clone(parent), name: temporary, is_kept: false }.rename_to(name)
    }

    fn temporary_name(&self) -> OsString {
        let number = self.counter.fetch_add(1, Ordering::Relaxed);
        format!(".holdfast-{:016x}-{number}", self.token).into()
    }

    /// Sets a directory's metadata. Call after its entries are complete, because adding one updates its times.
    pub fn finish_directory(&self, path: &RelativePath, metadata: &Metadata) -> Result<Warnings> {
        let fail = |source| TargetError::Entry { path: path.clone(), action: "open", source };
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::RDONLY;
        let handle = match path.split() {
            None => fs::openat(&self.root, ".", flags, Mode::empty()),
            Some((parent, name)) => fs::openat(self.directory(&parent)?, OsStr::from_bytes(name), flags, Mode::empty()),
        };
        set_metadata(Inode::Open(handle.map_err(fail)?.as_fd()), path, metadata)
    }

    pub(super) fn parent_and_name<'a>(&self, path: &'a RelativePath) -> Result<(Arc<OwnedFd>, &'a OsStr)> {
        let (parent, name) = path.split().ok_or_else(|| TargetError::DirectoryInTheWay { path: path.clone() })?;
        Ok((self.directory(&parent)?, OsStr::from_bytes(name)))
    }

    fn directory(&self, path: &RelativePath) -> Result<Arc<OwnedFd>> {
        let Some((parent, name)) = path.split() else { return Ok(self.root.clone()) };
        if let Some(handle) = self.handles.lock().get(path) {
            return Ok(handle.clone());
        }
        let parent = self.walk(&parent)?;
        let handle = fs::openat(parent, OsStr::from_bytes(name), DIRECTORY, Mode::empty())
            .map_err(|source| TargetError::Entry { path: path.clone(), action: "open", source })?;
        let handle = Arc::new(handle);
        let mut handles = self.handles.lock();
        if handles.len() >= self.handles_max {
            handles.clear();
        }
        handles.insert(path.clone(), handle.clone());
        Ok(handle)
    }

    /// Opens a directory component by component, starting at its deepest cached ancestor.
    fn walk(&self, path: &RelativePath) -> Result<Arc<OwnedFd>> {
        let mut known = path.clone();
        let mut names = Vec::new();
        let mut handle = loop {
            let Some((parent, name)) = known.split() else { break self.root.clone() };
            if let Some(handle) = self.handles.lock().get(&known) {
                break handle.clone();
            }
            names.push(Bytes::copy_from_slice(name));
            known = parent;
        };
        for name in names.iter().rev() {
            let next = fs::openat(&handle, OsStr::from_bytes(name), DIRECTORY, Mode::empty())
                .map_err(|source| TargetError::Entry { path: path.clone(), action: "open", source })?;
            handle = Arc::new(next);
        }
        Ok(handle)
    }

    /// Returns whether every hard link of `existing` is in `names`, so that modifying it affects nothing else.
    fn has_no_other_names(&self, existing: &Stat, names: &[RelativePath]) -> Result<bool> {
        if existing.st_nlink == 1 {
            return Ok(true);
        }
        let mut shared = 0;
        for other in names {
            let (parent, name) = self.parent_and_name(other)?;
            let same = stat_at(parent.as_fd(), name).ok().flatten().is_some_and(|stat| is_same_inode(&stat, existing));
            shared += u64::from(same);
        }
        Ok(shared == existing.st_nlink)
    }
}

/// Creates a directory that its owner can fill, whatever the umask or the parent's default ACL allows.
fn mkdir_writable(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    fs::mkdirat(parent, name, WORKING_MODE)?;
    let mode = Mode::from_raw_mode(fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode);
    if mode.contains(WORKING_MODE) { Ok(()) } else { fs::chmodat(parent, name, mode | WORKING_MODE, AtFlags::empty()) }
}

fn finish_symlink(parent: &OwnedFd, name: &OsStr, path: &RelativePath, metadata: &Metadata) -> Result<Warnings> {
    let fail = |action| move |source| TargetError::Entry { path: path.clone(), action, source };
    let mut warnings = Warnings::default();
    let set = |uid, gid| fs::chownat(parent, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW);
    warnings.owners += u64::from(!set_owner(metadata, set).map_err(fail("set owner of"))?);
    // `lsetxattr` has no `*at` variant, so reach the parent through `/proc/self/fd`. The final component is not
    // followed.
    let proc_path = PathBuf::from(format!("{PROC_SELF_FD}/{}", parent.as_raw_fd())).join(name);
    for (key, value) in &metadata.xattrs {
        let set = fs::lsetxattr(&proc_path, &key[..], value, XattrFlags::empty());
        warnings.xattrs += u64::from(!supported(set).map_err(fail("set extended attribute of"))?);
    }
    fs::utimensat(parent, name, &times(metadata), AtFlags::SYMLINK_NOFOLLOW).map_err(fail("set times of"))?;
    Ok(warnings)
}

/// Maps the errors of renaming over a directory to [`TargetError::DirectoryInTheWay`].
fn rename_error(path: &RelativePath, action: &'static str, source: Errno) -> TargetError {
    match source {
        Errno::ISDIR | Errno::NOTEMPTY | Errno::EXIST => TargetError::DirectoryInTheWay { path: path.clone() },
        source => TargetError::Entry { path: path.clone(), action, source },
    }
}

fn is_empty(directory: &OwnedFd) -> io::Result<bool> {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut entries = fs::RawDir::new(directory, &mut buffer);
    while let Some(entry) = entries.next() {
        let entry = entry?;
        let name = entry.file_name().to_bytes();
        if !matches!(name, b"." | b"..") && !name.starts_with(PARTIAL_PREFIX.as_bytes()) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn stat_at(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<Option<Stat>> {
    match fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        found => found.map(Some),
    }
}

const fn is_same_inode(one: &Stat, other: &Stat) -> bool {
    one.st_ino == other.st_ino && one.st_dev == other.st_dev
}

const fn file_type(kind: FileKind) -> FileType {
    match kind {
        FileKind::File => FileType::RegularFile,
        FileKind::Directory => FileType::Directory,
        FileKind::Symlink => FileType::Symlink,
        FileKind::Pipe => FileType::Fifo,
        FileKind::Socket => FileType::Socket,
        FileKind::CharDevice => FileType::CharacterDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
    }
}

/// Applies metadata through an `O_PATH` descriptor. A real open could block on a pipe or activate a device.
fn finish_special(parent: &OwnedFd, name: &OsStr, path: &RelativePath, metadata: &Metadata) -> Result<Warnings> {
    let fail = |action| move |source| TargetError::Entry { path: path.clone(), action, source };
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = fs::openat(parent, name, flags, Mode::empty()).map_err(fail("open"))?;
    let proc_path = PathBuf::from(format!("{PROC_SELF_FD}/{}", handle.as_raw_fd()));
    set_metadata(Inode::At(&proc_path), path, metadata)
}
