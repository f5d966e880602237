//! Writing changes to the rescue directory.
//!
//! Each rescue makes one new directory for each owner, which only the mount's user can enter until it is complete and synced.
//! It is then handed over, and never written again. A local user therefore cannot redirect a write with a link. Symbolic
//! links and special files are only listed. Everything is opened relative to a descriptor, which [`runtime::Files`] cannot do.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use client::Piece;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use types::{AttributeChanges, Change, Content, FileKind, Lin};

use super::Unapplied;
use crate::log::queue::Body;

const LIST: &str = "CHANGES.txt";
const FILES: &str = "files";
const HEADER: &str = "\
These changes to a Holdfast mount did not reach the cluster. Paths start at the root of the mount.
A rescued file holds only the byte ranges that are listed for it, at their offsets. The rest of it reads as zeros.
";
const BASE_MODE: Mode = Mode::from_bits_retain(0o755);
const NO_LINKS: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);

/// A change with its path from the root of the mount.
pub struct Entry {
    pub path: PathBuf,
    pub change: Unapplied,
}

/// Checks that a rescue directory can be written or created, and that nobody else can tamper with it.
///
/// # Errors
/// It is not a directory, is a symbolic link, belongs to another user, is writable by others, or cannot be written.
pub fn check_rescue_directory(path: &Path) -> io::Result<()> {
    match open_base(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => check_writable(path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(path)),
    }
}

/// Creates and removes a subdirectory, because the permissions do not tell what root can do.
fn check_writable(directory: &Path) -> io::Result<()> {
    let probe = directory.join(format!(".holdfast-probe-{}", std::process::id()));
    // A process in another PID namespace may use the same name.
    if let Some(error) = rustix::fs::mkdir(&probe, Mode::RWXU).err().filter(|error| *error != Errno::EXIST) {
        let message = format!("cannot write in {}: {error}; specify another with --rescue-dir", directory.display());
        return Err(io::Error::new(error.kind(), message));
    }
    let _ = rustix::fs::rmdir(&probe);
    Ok(())
}

/// Creates a directory and its ancestors. Root rescues the files of all users, so its umask must not keep them out.
fn create_base(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent().filter(|parent| !parent.exists()) {
        create_base(parent)?;
    }
    match rustix::fs::mkdir(path, BASE_MODE) {
        Ok(()) if rustix::process::geteuid().is_root() => Ok(rustix::fs::fchmod(open_base(path)?, BASE_MODE)?),
        Ok(()) | Err(Errno::EXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn open_base(path: &Path) -> io::Result<File> {
    let base = File::from(rustix::fs::open(path, OFlags::DIRECTORY | NO_LINKS, Mode::empty())?);
    let status = base.metadata()?;
    if status.uid() != rustix::process::geteuid().as_raw() || status.mode() & 0o022 != 0 {
        let message = "it must belong to the user who mounts, and nobody else may have write permission";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
    }
    Ok(base)
}

/// Writes the changes of one owner to the directory `name` in `base`. After a failure, the same call can be repeated.
pub fn save(base: &Path, name: &str, owner: u32, entries: &[Entry]) -> io::Result<()> {
    create_base(base)?;
    let top = subdirectory(&open_base(base)?, OsStr::new(name))?;
    let mut writer = Writer { top, owner, places: HashMap::new(), taken: HashSet::new() };
    let mut lines = vec![HEADER.to_owned()];
    for entry in entries {
        let place = writer.add(entry)?.map(|place| format!("; see {place:?}")).unwrap_or_default();
        let what = describe(&entry.change.record.body);
        lines.push(format!("{:?}: {what}{place}\n    {}", Path::new("/").join(&entry.path), entry.change.cause.text));
    }
    writer.open(Path::new(LIST), true)?.write_all_at((lines.join("\n") + "\n").as_bytes(), 0)?;
    rustix::fs::syncfs(&writer.top)?;
    writer.hand_over(&writer.top);
    Ok(())
}

fn subdirectory(parent: &File, name: &OsStr) -> io::Result<File> {
    match rustix::fs::mkdirat(parent, name, Mode::RWXU) {
        Err(error) if error != Errno::EXIST => Err(error.into()),
        _ => Ok(rustix::fs::openat(parent, name, OFlags::DIRECTORY | NO_LINKS, Mode::empty())?.into()),
    }
}

struct Writer {
    top: File,
    owner: u32,
    /// Where the data of each file is, relative to `top`.
    places: HashMap<Lin, PathBuf>,
    taken: HashSet<PathBuf>,
}

impl Writer {
    /// Stores the data of a change, if it has any, and returns where.
    fn add(&mut self, entry: &Entry) -> io::Result<Option<PathBuf>> {
        let (empties, pieces) = match &entry.change.record.body {
            Body::Write(update) => (false, update.ranges.clone()),
            Body::Change(Change::SetAttributes { changes, .. }) if changes.size.is_some() => (true, Vec::new()),
            Body::Change(Change::Create(create)) => match (create.inode.kind, &create.inode.content) {
                (FileKind::File, Content::Inline(bytes)) => (true, vec![Piece { offset: 0, bytes: bytes.clone() }]),
                (FileKind::File, _) => (true, Vec::new()),
                // If a file is in the way, the directory appears only in the list of changes.
                (FileKind::Directory, _) => {
                    let place = Path::new(FILES).join(&entry.path);
                    return Ok(self.directory(&place).is_ok().then_some(place));
                }
                _ => return Ok(None),
            },
            Body::Change(_) => return Ok(None),
        };
        let lin = entry.change.record.lin();
        let place = self.place_of(lin, &entry.path)?;
        let file = self.open(&place, empties)?;
        for Piece { offset, bytes } in pieces {
            match file.write_all_at(&bytes, offset) {
                // The local file system has a lower limit on the size of a file.
                Err(error) if matches!(error.kind(), io::ErrorKind::FileTooLarge | io::ErrorKind::InvalidInput) => {
                    self.open(Path::new(&format!("inode-{lin}-at-{offset}")), false)?.write_all_at(&bytes, 0)?;
                }
                written => written?,
            }
        }
        Ok(Some(place))
    }

    /// Returns the place for a file's data: its path, unless another file or a directory has had the same.
    fn place_of(&mut self, lin: Lin, path: &Path) -> io::Result<PathBuf> {
        if let Some(place) = self.places.get(&lin) {
            return Ok(place.clone());
        }
        let mut place = Path::new(FILES).join(path);
        if !self.taken.insert(place.clone()) || self.open(&place, true).is_err() {
            place = PathBuf::from(format!("inode-{lin}"));
            self.open(&place, true)?;
        }
        self.places.insert(lin, place.clone());
        Ok(place)
    }

    fn directory(&self, path: &Path) -> io::Result<File> {
        path.iter().try_fold(self.top.try_clone()?, |parent, name| {
            subdirectory(&parent, name).inspect(|directory| self.hand_over(directory))
        })
    }

    fn open(&self, path: &Path, empties: bool) -> io::Result<File> {
        let parent = self.directory(path.parent().unwrap_or(Path::new("")))?;
        let mut flags = OFlags::WRONLY | OFlags::CREATE | NO_LINKS;
        flags.set(OFlags::TRUNC, empties);
        let name = path.file_name().unwrap_or_default();
        let file = File::from(rustix::fs::openat(&parent, name, flags, Mode::RUSR | Mode::WUSR)?);
        self.hand_over(&file);
        Ok(file)
    }

    /// Only root can give a file away. Otherwise it stays private to the user who mounts.
    fn hand_over(&self, file: &File) {
        let _ = fchown(file, Some(self.owner), None);
    }
}

fn describe(body: &Body) -> String {
    let change = match body {
        Body::Change(change) => change,
        Body::Write(update) => {
            let ranges: Vec<_> = update.ranges.iter().map(|piece| format!("{:?}", piece.range())).collect();
            return format!("write bytes {}", ranges.join(", "));
        }
    };
    match change {
        Change::Create(create) => match (create.inode.kind, create.inode.mode & 0o7777) {
            (FileKind::Symlink, _) => format!("create a symbolic link to \"{}\"", create.inode.target.escape_ascii()),
            (FileKind::File, mode) => format!("create a file with mode {mode:o} and bytes 0..{}", create.inode.size),
            (FileKind::Directory, mode) => format!("create a directory with mode {mode:o}"),
            (_, mode) => format!("create a pipe or socket with mode {mode:o}"),
        },
        Change::Link { lin, .. } => format!("create a hard link to inode {lin}"),
        Change::Remove { .. } => "remove it".to_owned(),
        Change::Rename(rename) => format!("rename {:?} to this", rename.from_name),
        Change::SetAttributes { changes, .. } => describe_attributes(changes),
        other => format!("{other:?}"),
    }
}

fn describe_attributes(changes: &AttributeChanges) -> String {
    let parts = [
        changes.size.map(|size| format!("size {size}")),
        changes.mode.map(|mode| format!("mode {mode:o}")),
        changes.uid.map(|uid| format!("owner {uid}")),
        changes.gid.map(|gid| format!("group {gid}")),
        changes.atime.map(|time| format!("access time {}", super::utc_label(time))),
        changes.mtime.map(|time| format!("modification time {}", super::utc_label(time))),
    ];
    format!("set {}", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use client::FileUpdate;
    use runtime::Files;

    use super::*;
    use crate::fail_stop::Cause;
    use crate::lease::tests::NOW;
    use crate::log::queue::Record;

    fn write(lin: u64, path: &str, offset: u64) -> Entry {
        let ranges = vec![Piece { offset, bytes: "data".into() }];
        let update = FileUpdate { lin: Lin(lin), created_in: None, ranges, mtime: NOW, attributes: None };
        let body = Body::Write(update);
        let record = Record {
            sequence: 0,
            body,
            time: NOW,
            requester: None,
            affected: vec![Lin(lin)],
            is_append: false,
            claimant: None,
        };
        Entry { path: path.into(), change: Unapplied { record, cause: Cause::new("a reason") } }
    }

    #[test]
    fn check_refuses_a_directory_that_cannot_be_created_and_leaves_nothing_behind() {
        let error = check_rescue_directory(Path::new("/proc/holdfast/rescue")).unwrap_err();
        assert!(error.to_string().starts_with("cannot write in /proc:"), "{error}");
        let home = tempfile::tempdir().unwrap();
        check_rescue_directory(&home.path().join("new/rescue")).unwrap();
        rustix::fs::rmdir(home.path()).unwrap();
    }

    #[test]
    fn umask_of_root_does_not_hide_a_rescue_from_its_owner() {
        let home = tempfile::tempdir().unwrap();
        let user = rustix::process::geteuid();
        let umask = rustix::process::umask(Mode::RWXG | Mode::RWXO);
        let saved = save(&home.path().join("new/rescue"), "one", user.as_raw(), &[write(5, "f", 0)]);
        rustix::process::umask(umask);
        saved.unwrap();
        let mode = |path: &str| Files::real().mode(&home.path().join(path)).unwrap() & 0o777;
        let shared = if user.is_root() { 0o755 } else { 0o700 };
        assert_eq!(["new", "new/rescue", "new/rescue/one"].map(mode), [shared, shared, 0o700]);
    }

    #[test]
    fn files_keep_their_paths_and_offsets_and_never_overwrite_each_other() {
        let home = tempfile::tempdir().unwrap();
        let base = home.path().join("rescue");
        let entries = [write(5, "d/f", 2), write(6, "d/f", 0), write(7, "d/f/g", 0), write(5, "d/f", 6)];
        let owner = rustix::process::geteuid().as_raw();
        for _ in 0..2 {
            save(&base, "one", owner, &entries).unwrap();
        }
        let read = |path: &str| Files::real().read(&base.join("one").join(path)).unwrap();
        assert_eq!(read("files/d/f"), b"\0\0datadata");
        assert_eq!([read("inode-6"), read("inode-7")], [b"data".to_vec(), b"data".to_vec()]);
        assert!(String::from_utf8(read(LIST)).unwrap().contains("\"/d/f\": write bytes 2..6; see \"files/d/f\""));
        assert_eq!(Files::real().mode(&base.join("one")).unwrap() & 0o777, 0o700);

        std::os::unix::fs::symlink(&base, home.path().join("link")).unwrap();
        assert!(save(&home.path().join("link"), "two", owner, &entries).is_err());
        Files::real().set_mode(&base, 0o777).unwrap();
        assert!(save(&base, "two", owner, &entries).is_err());
    }
}
