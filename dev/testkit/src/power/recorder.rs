//! Records every disk state of a program that uses `runtime::Files`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::ThreadId;

use parking_lot::{Mutex, MutexGuard};
use runtime::{FileChange, FileHook, FileOperation, Files};
use tempfile::TempDir;

use super::disk::{Disk, InodeNumber, OnConflict, ROOT};
use super::error::FsError;

/// Effectively unlimited.
const CAPACITY_BYTES: u64 = 1 << 40;
const FILE_MODE: u16 = 0o600;
const DIR_MODE: u16 = 0o700;

/// A point in a recording: the number of changes so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(usize);

/// Mirrors the changes made through [`Recorder::files`] and keeps the disk state after each one.
///
/// Changes made by other means, such as RocksDB's own I/O, are not recorded.
#[derive(Debug)]
pub struct Recorder {
    root: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    disk: Disk,
    /// The disk before each change, and the changed path.
    history: Vec<(Disk, PathBuf)>,
    /// Syncs in flight, with their thread and the history length at their start.
    syncs: BTreeMap<PathBuf, (ThreadId, usize)>,
}

/// Creates a temporary directory for a recording, in memory if possible. Durability is simulated, so real syncs would
/// only waste time.
///
/// # Panics
/// The directory cannot be created.
pub fn dir() -> TempDir {
    let in_memory = tempfile::tempdir_in("/dev/shm");
    in_memory.or_else(|_| tempfile::tempdir()).expect("cannot create a temporary directory")
}

impl Moment {
    /// The moment before any change.
    pub const FIRST: Self = Self(0);

    /// Returns the moment `changes` changes later.
    #[must_use]
    pub const fn later(self, changes: u64) -> Self {
        Self(self.0 + changes as usize)
    }
}

impl Recorder {
    /// Starts recording an empty directory.
    pub fn new(root: &Path) -> Arc<Self> {
        Self::of(root, Disk::new(CAPACITY_BYTES))
    }

    /// Writes a disk's contents into an empty directory and starts recording there, for example to lose power again
    /// during recovery.
    pub fn materialize(root: &Path, disk: Disk) -> io::Result<Arc<Self>> {
        write_dir(&disk, ROOT, root)?;
        Ok(Self::of(root, disk))
    }

    fn of(root: &Path, disk: Disk) -> Arc<Self> {
        let state = State { disk, history: Vec::new(), syncs: BTreeMap::new() };
        Arc::new(Self { root: root.to_owned(), state: Mutex::new(state) })
    }

    /// Returns the file API whose changes are recorded.
    pub fn files(self: &Arc<Self>) -> Files {
        Files::with_hook(Arc::clone(self) as Arc<dyn FileHook>)
    }

    /// Returns the current moment.
    pub fn now(&self) -> Moment {
        Moment(self.state().history.len())
    }

    /// Returns the disk at a moment, including unsynced changes. A future moment yields the current disk.
    pub fn disk(&self, moment: Moment) -> Disk {
        let state = self.state();
        state.history.get(moment.0).map_or(&state.disk, |(disk, _)| disk).clone()
    }

    /// Returns all moments from `first` to now.
    pub fn moments_from(&self, first: Moment) -> impl Iterator<Item = Moment> + use<> {
        (first.0..=self.now().0).map(Moment)
    }

    /// Verifies that the real directory matches the mirror. A mismatch means that an unrecorded change has invalidated
    /// the recording.
    ///
    /// # Errors
    /// Names the first file that differs or cannot be read.
    pub fn check_mirror(&self) -> io::Result<()> {
        let disk = self.disk(self.now());
        compare_dir(&disk, ROOT, &self.root)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl FileHook for Recorder {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        if matches!(operation, FileOperation::Sync | FileOperation::SyncDir) {
            let mut state = self.state();
            let begun = state.history.len();
            state.syncs.insert(path.to_owned(), (std::thread::current().id(), begun));
        }
        Ok(())
    }

    fn after(&self, change: FileChange<'_>) {
        let Ok(path) = change.path().strip_prefix(&self.root) else { return };
        let mut state = self.state();
        if let FileChange::Synced(path) | FileChange::SyncedDir(path) = change {
            state.check_sync(path);
        }
        let before = state.disk.clone();
        state.history.push((before, change.path().to_owned()));
        // Changes to an unlinked open file cannot survive, so `NotFound` is ignored.
        let outcome = mirror(&mut state.disk, change, path, &self.root);
        debug_assert!(matches!(outcome, Ok(()) | Err(FsError::NotFound)), "{change:?}: {outcome:?}");
    }
}

impl State {
    /// Syncs are recorded on completion, which is accurate only if the file did not change meanwhile.
    fn check_sync(&mut self, path: &Path) {
        let (thread, begun) = self.syncs.remove(path).unwrap_or((std::thread::current().id(), 0));
        let during = self.history.get(begun..).unwrap_or_default();
        let meanwhile = during.iter().any(|(_, changed)| changed == path || changed.parent() == Some(path));
        assert!(
            thread == std::thread::current().id() && !meanwhile,
            "{} changed during its sync, so its durable state is unknown",
            path.display()
        );
    }
}

fn mirror(disk: &mut Disk, change: FileChange<'_>, path: &Path, root: &Path) -> Result<(), FsError> {
    match change {
        FileChange::CreatedDirs(_) => create_dirs(disk, path).map(drop),
        FileChange::Opened(_) => {
            let (dir, name) = split_path(disk, path)?;
            match disk.create(dir, name, FILE_MODE) {
                Err(FsError::Exists) => Ok(()),
                created => created.map(drop),
            }
        }
        FileChange::Wrote { offset, bytes, .. } => disk.write(find(disk, path)?, offset, bytes),
        FileChange::Resized { length, .. } => disk.resize(find(disk, path)?, length),
        FileChange::Punched { offset, length, .. } => disk.punch(find(disk, path)?, offset, length),
        FileChange::Synced(_) | FileChange::SyncedDir(_) => disk.sync(find(disk, path)?),
        FileChange::Renamed { to, .. } => {
            let to = to.strip_prefix(root).map_err(|_| FsError::Invalid)?;
            let from = split_path(disk, path)?;
            let to = split_path(disk, to)?;
            disk.rename(from, to, OnConflict::Replace)
        }
        FileChange::Removed(_) => {
            let (dir, name) = split_path(disk, path)?;
            remove(disk, dir, name)
        }
    }
}

fn names(path: &Path) -> impl Iterator<Item = &OsStr> {
    path.iter().filter(|name| name.as_bytes() != b".")
}

fn find(disk: &Disk, path: &Path) -> Result<InodeNumber, FsError> {
    names(path).try_fold(ROOT, |dir, name| disk.lookup(dir, name))
}

/// Returns a path's parent directory and final name.
fn split_path<'p>(disk: &Disk, path: &'p Path) -> Result<(InodeNumber, &'p OsStr), FsError> {
    let name = path.file_name().ok_or(FsError::Invalid)?;
    Ok((find(disk, path.parent().unwrap_or(Path::new("")))?, name))
}

fn create_dirs(disk: &mut Disk, path: &Path) -> Result<InodeNumber, FsError> {
    names(path).try_fold(ROOT, |dir, name| match disk.lookup(dir, name) {
        Err(FsError::NotFound) => disk.create_directory(dir, name, DIR_MODE),
        found => found,
    })
}

/// Removes a file or a directory tree.
fn remove(disk: &mut Disk, dir: InodeNumber, name: &OsStr) -> Result<(), FsError> {
    let number = disk.lookup(dir, name)?;
    if !disk.status(number)?.is_directory {
        return disk.unlink(dir, name);
    }
    for inner in disk.list(number)?.keys() {
        remove(disk, number, inner)?;
    }
    disk.remove_directory(dir, name)
}

fn write_dir(disk: &Disk, dir: InodeNumber, path: &Path) -> io::Result<()> {
    visit(disk, dir, path, &mut |disk, number, path| {
        if disk.status(number).is_ok_and(|status| status.is_directory) {
            std::fs::create_dir(path)?;
            return std::fs::set_permissions(path, std::fs::Permissions::from_mode(DIR_MODE.into()));
        }
        std::fs::write(path, bytes_of(disk, number)?)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(FILE_MODE.into()))
    })
}

fn compare_dir(disk: &Disk, dir: InodeNumber, path: &Path) -> io::Result<()> {
    visit(disk, dir, path, &mut |disk, number, path| {
        if disk.status(number).is_ok_and(|status| status.is_directory) {
            return std::fs::symlink_metadata(path).map(drop);
        }
        match std::fs::read(path)? == bytes_of(disk, number)? {
            true => Ok(()),
            false => Err(io::Error::other(format!("{} differs from the recording", path.display()))),
        }
    })
}

type Visit<'a> = &'a mut dyn FnMut(&Disk, InodeNumber, &Path) -> io::Result<()>;

/// Calls `visitor` for everything below a directory, parents first.
fn visit(disk: &Disk, dir: InodeNumber, path: &Path, visitor: Visit<'_>) -> io::Result<()> {
    for (name, number) in disk.list(dir).map_err(io::Error::other)? {
        let path = path.join(&name);
        visitor(disk, number, &path)?;
        if disk.status(number).is_ok_and(|status| status.is_directory) {
            visit(disk, number, &path, visitor)?;
        }
    }
    Ok(())
}

fn bytes_of(disk: &Disk, number: InodeNumber) -> io::Result<Vec<u8>> {
    disk.read(number, 0, u64::MAX).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use runtime::Seed;

    use super::*;

    /// A strategy for durably replacing a file's value.
    type Save = fn(&Files, &Path, u8) -> Result<(), runtime::FileError>;

    const VALUES: u8 = 4;

    /// Returns each durability violation as the last acknowledged value and the content found after a power loss.
    fn violations(save: Save) -> BTreeSet<(u8, Option<Vec<u8>>)> {
        let dir = dir();
        let path = dir.path().join("value");
        let recorder = Recorder::new(dir.path());
        let files = recorder.files();
        let mut acknowledged = Vec::new();
        for value in 1..=VALUES {
            save(&files, &path, value).unwrap();
            acknowledged.push((recorder.now(), value));
        }
        recorder.check_mirror().unwrap();
        let mut broken = BTreeSet::new();
        for moment in recorder.moments_from(Moment::FIRST) {
            let promised = acknowledged.iter().rev().find(|(at, _)| *at <= moment).map_or(0, |(_, value)| *value);
            for seed in 0..60 {
                let left = recorder.disk(moment).after_power_loss(&Seed::fixed(seed));
                let found = find(&left, Path::new("value")).ok().map(|file| left.read(file, 0, 9000).unwrap());
                let kept = |value| found == Some(vec![value; 9000]) || (value == 0 && found.is_none());
                if !kept(promised) && !kept(promised + 1) {
                    broken.insert((promised, found));
                }
            }
        }
        broken
    }

    fn write_new(files: &Files, path: &Path, value: u8) -> Result<runtime::File, runtime::FileError> {
        let new = path.with_extension("new");
        files.remove_if_exists(&new)?;
        let file = files.create(&new)?;
        file.write_all_at(0, &[value; 9000])?;
        Ok(file)
    }

    #[test]
    fn atomic_write_is_durable() {
        assert!(violations(|files, path, value| files.write_atomic(path, &[value; 9000], 0o600)).is_empty());
    }

    #[test]
    fn detects_missing_directory_sync() {
        let broken = violations(|files, path, value| {
            write_new(files, path, value)?.sync_data()?;
            files.rename(&path.with_extension("new"), path)
        });
        assert!(broken.contains(&(1, None)), "the file is lost");
        assert!(broken.contains(&(3, Some(vec![1; 9000]))), "an older version reappears");
        let torn = |bytes: &Vec<u8>| bytes.len() != 9000 || bytes.iter().any(|byte| *byte != bytes[0]);
        assert!(!broken.iter().any(|(_, found)| found.as_ref().is_some_and(torn)), "no version is torn");
    }

    #[test]
    fn detects_missing_file_sync() {
        let broken = violations(|files, path, value| {
            write_new(files, path, value)?;
            files.rename(&path.with_extension("new"), path)?;
            files.sync_dir(path.parent().unwrap_or(path))
        });
        assert!(broken.iter().any(|(_, found)| *found == Some(Vec::new())), "an empty file");
        assert!(broken.iter().any(|(_, found)| *found == Some(vec![0; 9000])), "a zero-filled file");
    }

    #[test]
    fn detects_in_place_write() {
        let broken = violations(|files, path, value| {
            let file = files.open_write(path)?;
            file.write_all_at(0, &[value; 9000])?;
            file.sync_data()?;
            files.sync_dir(path.parent().unwrap_or(path))
        });
        let mixed = |bytes: &Vec<u8>| bytes.contains(&1) && bytes.contains(&2);
        assert!(broken.iter().any(|(_, found)| found.as_ref().is_some_and(mixed)), "torn between two values");
    }

    #[test]
    fn created_directories_survive_with_synced_contents() {
        let root = dir();
        let recorder = Recorder::new(root.path());
        let deep = root.path().join("a/b/c");
        recorder.files().create_dirs(&deep).unwrap();
        recorder.files().write_atomic(&deep.join("file"), b"kept", 0o600).unwrap();
        for seed in 0..60 {
            let left = recorder.disk(recorder.now()).after_power_loss(&Seed::fixed(seed));
            assert!(find(&left, Path::new("a/b/c/file")).is_ok(), "seed {seed}");
        }
    }

    #[test]
    fn directories_left_by_killed_process_are_synced_by_next() {
        let first = dir();
        let recorder = Recorder::new(first.path());
        recorder.files().create_dirs(&first.path().join("a/b/c")).unwrap();
        for moment in recorder.moments_from(Moment::FIRST) {
            for seed in 0..20 {
                let root = dir();
                let next = Recorder::materialize(root.path(), recorder.disk(moment)).unwrap();
                let deep = root.path().join("a/b/c");
                next.files().create_dirs(&deep).unwrap();
                next.files().write_atomic(&deep.join("file"), b"kept", 0o600).unwrap();
                let left = next.disk(next.now()).after_power_loss(&Seed::fixed(seed));
                assert!(find(&left, Path::new("a/b/c/file")).is_ok(), "{moment:?}, seed {seed}");
            }
        }
    }

    #[test]
    fn materialized_disk_matches_recording() {
        let before = dir();
        let after = dir();
        let recorder = Recorder::new(before.path());
        let files = recorder.files();
        let deep = before.path().join("a/b");
        files.create_dirs(&deep).unwrap();
        let file = files.create(&deep.join("file")).unwrap();
        file.write_all_at(5000, b"behind a hole").unwrap();
        file.write_all_at(0, &[7; 5000]).unwrap();
        file.punch_hole(0, 4096).unwrap();
        file.set_len(5006).unwrap();
        files.write_atomic(&before.path().join("gone"), b"", 0o600).unwrap();
        files.remove(&before.path().join("gone")).unwrap();
        files.rename(&before.path().join("a"), &before.path().join("z")).unwrap();
        recorder.check_mirror().unwrap();

        let again = Recorder::materialize(after.path(), recorder.disk(recorder.now())).unwrap();
        again.check_mirror().unwrap();
        let bytes = again.files().read(&after.path().join("z/b/file")).unwrap();
        assert_eq!((bytes.len(), &bytes[..4096], &bytes[4999..]), (5006, &[0; 4096][..], &b"\x07behind"[..]));
        assert_eq!(again.files().list(after.path()).unwrap().len(), 1);
        Files::real().write_atomic(&after.path().join("z/b/file"), b"behind its back", 0o600).unwrap();
        assert!(again.check_mirror().is_err());
    }
}
