//! File system access for Holdfast's own data.
//!
//! A directory entry is durable only after its directory is synced, so call [`Files::sync_dir`] after creating,
//! renaming or removing a file that matters. [`Files::write_atomic`] performs the complete sequence. Tests inject
//! faults and record writes through a [`FileHook`].
//!
//! All methods block; call them through [`crate::blocking()`] from async code.

mod dir_handle;
mod error;
mod file;
mod hook;
mod mirror;

use std::ffi::OsString;
use std::fs::{DirBuilder, FileType, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::statvfs;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub use self::dir_handle::DirHandle;
pub use self::error::{FileError, FileOperation, LockError};
pub use self::file::{File, LastPage, read_up_to};
use self::hook::OptionalHook;
pub use self::hook::{FileChange, FileHook};
use crate::host;

/// A result whose error is a [`FileError`], unless it names another.
type Result<T, E = FileError> = std::result::Result<T, E>;

const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// A handle to the file system; cheap to clone.
#[derive(Clone, Debug)]
pub struct Files {
    hook: OptionalHook,
}

impl Default for Files {
    fn default() -> Self {
        Self::real()
    }
}

/// An exclusive file lock, released on drop or process exit.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    _file: std::fs::File,
}

/// One entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryEntry {
    /// The file name.
    pub name: OsString,
    /// The directory path joined with the name.
    pub path: PathBuf,
    /// The file type. A symbolic link is not followed.
    pub kind: FileType,
}

/// File system capacity in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Bytes available to unprivileged users.
    pub free: u64,
    /// Total size.
    pub total: u64,
}

#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
impl Files {
    /// Returns the real file system. In a simulation, it has the hook of the current host.
    pub fn real() -> Self {
        Self { hook: OptionalHook(host::current().and_then(|host| host.file_hook())) }
    }

    /// Returns the real file system with `hook` called around every operation.
    pub fn with_hook(hook: Arc<dyn FileHook>) -> Self {
        Self { hook: OptionalHook(Some(hook)) }
    }

    /// Creates a directory and any missing parents with mode 0700, and syncs their entries. Without that sync, a crash
    /// could lose the directory along with files already synced inside it.
    pub fn create_dirs(&self, path: &Path) -> Result<()> {
        let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && dir.symlink_metadata().is_err();
        let mut missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
        match missing.last() {
            Some(first) => self.sync_entry(parent_dir(first))?,
            // The path exists but may not be a directory; let `create_dir` check.
            None => missing.push(path),
        }
        missing.into_iter().rev().try_for_each(|dir| self.create_dir(dir))
    }

    /// Each directory is synced before its child is created. After a killed process, only the deepest existing
    /// directory can therefore be unsynced.
    fn create_dir(&self, dir: &Path) -> Result<()> {
        self.hook
            .change(FileChange::CreatedDirs(dir), || DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir))?;
        self.sync_entry(dir)
    }

    /// Syncs the directory's entry in its parent. An unreadable parent is skipped: this process cannot have created the
    /// entry.
    fn sync_entry(&self, dir: &Path) -> Result<()> {
        match self.sync_dir(parent_dir(dir)) {
            Err(error) if error.io_kind() == io::ErrorKind::PermissionDenied => Ok(()),
            done => done,
        }
    }

    /// Reads an entire file.
    pub fn read(&self, path: &Path) -> Result<Vec<u8>> {
        self.hook.run(FileOperation::Read, path, || std::fs::read(path))
    }

    /// Reads a file written by [`Files::write_atomic`] and syncs its directory.
    ///
    /// The writer may have been killed between the rename and the directory sync. Without this sync, a power loss could
    /// restore the old contents after the caller has acted on the new ones.
    pub fn read_durable(&self, path: &Path) -> Result<Vec<u8>> {
        let bytes = self.read(path)?;
        self.sync_dir(parent_dir(path))?;
        Ok(bytes)
    }

    /// Replaces a file atomically and durably: writes a temporary file, syncs it, renames it and syncs the directory.
    ///
    /// # Errors
    /// Returns the OS error with the path and operation. The file then has either its old or its new contents.
    pub fn write_atomic(&self, path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
        // The name is deterministic, so the next write replaces a temporary file left by a crash.
        let temporary = path.with_added_extension("new");
        let written = self.write_new(&temporary, bytes, mode).and_then(|()| self.rename(&temporary, path));
        if written.is_err() {
            // Best effort: report the original error.
            let _ = self.remove(&temporary);
        }
        written?;
        self.sync_dir(parent_dir(path))
    }

    fn write_new(&self, path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
        // A file left by a crash may have another mode.
        self.remove_if_exists(path)?;
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(mode);
        let mut file = self.hook.change(FileChange::Opened(path), || options.open(path))?;
        self.hook.change(FileChange::Wrote { path, offset: 0, bytes }, || file.write_all(bytes))?;
        self.hook.change(FileChange::Synced(path), || file.sync_all())
    }

    /// Opens an existing file for reading.
    pub fn open_read(&self, path: &Path) -> Result<File> {
        self.open(path, OpenOptions::new().read(true))
    }

    /// Opens an existing file for reading and writing.
    pub fn open_update(&self, path: &Path) -> Result<File> {
        self.open(path, OpenOptions::new().read(true).write(true))
    }

    /// Opens a file for reading and writing, creating it with mode 0600 if needed.
    pub fn open_write(&self, path: &Path) -> Result<File> {
        self.open(path, OpenOptions::new().read(true).write(true).create(true).mode(FILE_MODE))
    }

    /// Creates a new file with mode 0600 and opens it for reading and writing.
    pub fn create(&self, path: &Path) -> Result<File> {
        self.open(path, OpenOptions::new().read(true).write(true).create_new(true).mode(FILE_MODE))
    }

    fn open(&self, path: &Path, options: &OpenOptions) -> Result<File> {
        let inner = self.hook.change(FileChange::Opened(path), || options.open(path))?;
        Ok(File::new(inner, path, self.hook.clone()))
    }

    /// Renames a file or directory, replacing any file at `to`.
    pub fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.hook.change(FileChange::Renamed { from, to }, || std::fs::rename(from, to))
    }

    /// Removes a file.
    pub fn remove(&self, path: &Path) -> Result<()> {
        self.hook.change(FileChange::Removed(path), || std::fs::remove_file(path))
    }

    /// Removes a file if it exists.
    pub fn remove_if_exists(&self, path: &Path) -> Result<()> {
        ignore_not_found(self.remove(path))
    }

    /// Removes a directory recursively if it exists.
    pub fn remove_dir_all(&self, path: &Path) -> Result<()> {
        ignore_not_found(self.hook.change(FileChange::Removed(path), || std::fs::remove_dir_all(path)))
    }

    /// Lists a directory, sorted by name.
    pub fn list(&self, path: &Path) -> Result<Vec<DirectoryEntry>> {
        let mut entries: Vec<DirectoryEntry> =
            self.hook.run(FileOperation::List, path, || std::fs::read_dir(path)?.map(entry).collect())?;
        entries.sort_unstable_by(|left, right| left.name.cmp(&right.name));
        Ok(entries)
    }

    /// Makes a directory's entries durable.
    pub fn sync_dir(&self, path: &Path) -> Result<()> {
        self.hook.change(FileChange::SyncedDir(path), || std::fs::File::open(path)?.sync_all())
    }

    /// Opens a directory handle that can detect when the path is replaced or unmounted.
    pub fn open_dir(&self, path: &Path) -> Result<DirHandle> {
        self.hook.run(FileOperation::Open, path, || DirHandle::open(path, self.hook.clone()))
    }

    /// Returns whether the path exists, without following symbolic links.
    pub fn exists(&self, path: &Path) -> Result<bool> {
        match self.hook.run(FileOperation::Inspect, path, || path.symlink_metadata()) {
            Ok(_) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the permission bits of a file or directory.
    pub fn mode(&self, path: &Path) -> Result<u32> {
        let metadata = self.hook.run(FileOperation::Inspect, path, || path.symlink_metadata())?;
        Ok(metadata.permissions().mode() & 0o7777)
    }

    /// Sets the permission bits of a file or directory.
    pub fn set_mode(&self, path: &Path, mode: u32) -> Result<()> {
        let permissions = std::fs::Permissions::from_mode(mode);
        self.hook.run(FileOperation::SetMode, path, || std::fs::set_permissions(path, permissions))
    }

    /// Takes an exclusive `flock` without waiting, creating the file if needed.
    ///
    /// # Errors
    /// [`LockError::Held`] if another process has the lock; otherwise the OS error.
    pub fn lock(&self, path: &Path) -> Result<LockGuard, LockError> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(FILE_MODE);
        let file = self.hook.run(FileOperation::Lock, path, || options.open(path))?;
        self.hook.after(FileChange::Opened(path));
        match file.try_lock() {
            Ok(()) => Ok(LockGuard { _file: file }),
            Err(TryLockError::WouldBlock) => Err(LockError::Held { path: path.to_owned() }),
            Err(TryLockError::Error(source)) => Err(FileOperation::Lock.error(path, source).into()),
        }
    }

    /// Returns the free and total space of the file system that contains `path`.
    pub fn free_space(&self, path: &Path) -> Result<Space> {
        let found = self.hook.run(FileOperation::FreeSpace, path, || Ok(statvfs(path)?))?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Ok(self.hook.space(path).unwrap_or(Space { free: bytes(found.f_bavail), total: bytes(found.f_blocks) }))
    }
}

/// Raises the soft `RLIMIT_NOFILE` to the hard limit and returns the resulting limit.
///
/// Shells and systemd default to 1,024 for compatibility with `select`, and expect programs that do not use it to raise
/// the limit themselves (`LimitNOFILE` in systemd.exec(5)).
pub fn raise_open_files_limit() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    raised.map_or(current, |()| maximum).unwrap_or(u64::MAX)
}

fn entry(found: io::Result<std::fs::DirEntry>) -> io::Result<DirectoryEntry> {
    let found = found?;
    Ok(DirectoryEntry { name: found.file_name(), path: found.path(), kind: found.file_type()? })
}

fn ignore_not_found(result: Result<()>) -> Result<()> {
    result.or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests;
