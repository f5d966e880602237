//! The current state store and its replacement by a snapshot.
//!
//! The `CURRENT` file names the store's directory. A snapshot is moved to a new directory, synced, opened and checked
//! before `CURRENT` is switched to it. The old directory is removed after the next apply, or when another snapshot
//! needs the space. After a crash `CURRENT` names one of the two, and startup removes the other.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use namespace::{ClosedStore, Entry, Results, Store, View};
use parking_lot::{Mutex, RwLock};
use runtime::Files;
use tracing::{error, info, warn};

use super::{Checkpoint, StateError};
use crate::raft::{MembershipRecord, Position, position};

/// The current state store. Clones share it.
#[derive(Clone)]
pub(crate) struct StateStore {
    shared: Arc<Shared>,
}

struct Shared {
    files: Files,
    dir: PathBuf,
    current: RwLock<Store>,
    dirs: Mutex<Directories>,
    /// The first damage that the verification of a checkpoint has found.
    damage: Arc<OnceLock<String>>,
}

/// Directory numbering. Its lock is held during an installation.
struct Directories {
    current: u64,
    /// The previous store, until it is removed.
    old: Option<u64>,
    checkpoints: u64,
}

/// The directories of a store that is not open.
pub(crate) struct StoreDirs {
    pub current: PathBuf,
    /// Takes the place of `current` when that is moved away.
    pub next: PathBuf,
}

/// The applied position and membership of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedState {
    pub position: Option<Position>,
    pub membership: Option<MembershipRecord>,
}

impl AppliedState {
    /// Returns the index after the last applied entry.
    pub fn end(&self) -> u64 {
        self.position.map_or(0, |position| position.index + 1)
    }
}

impl StateStore {
    /// Opens the store named by `CURRENT`, or creates the first one, and removes all others. Blocks.
    pub fn open(files: &Files, dir: &Path) -> Result<Self, StateError> {
        Self::open_with(files, dir, None)
    }

    /// Like [`Self::open`], for a store that may be known to have `damage`; see [`Store::open_damaged`]. Blocks.
    pub fn open_with(files: &Files, dir: &Path, damage: Option<&str>) -> Result<Self, StateError> {
        let current = find_current(files, dir)?;
        remove_all_but(files, dir, current)?;
        // RocksDB would create the directory without syncing its entry, so a crash could lose all flushed data.
        files.create_dirs(&store_dir(dir, current))?;
        let store = match damage {
            Some(reason) => Store::open_damaged(&store_dir(dir, current), reason)?,
            None => Store::open(store_dir(dir, current))?,
        };
        let dirs = Mutex::new(Directories { current, old: None, checkpoints: 0 });
        let current = RwLock::new(store);
        let shared = Shared { files: files.clone(), dir: dir.to_owned(), current, dirs, damage: Arc::default() };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Finds the store that [`Self::open`] would open. Blocks.
    pub fn locate(files: &Files, dir: &Path) -> Result<StoreDirs, StateError> {
        let current = find_current(files, dir)?;
        Ok(StoreDirs { current: store_dir(dir, current), next: store_dir(dir, current + 1) })
    }

    /// Durably makes a checkpoint the store that [`Self::open`] will open. No store in `dir` may be open. Performs blocking I/O.
    pub fn replace_closed(files: &Files, dir: &Path, checkpoint: Checkpoint) -> Result<(), StateError> {
        let next = find_current(files, dir)? + 1;
        files.remove_dir_all(&store_dir(dir, next))?;
        Arc::new(checkpoint).move_to(&store_dir(dir, next))?;
        files.sync_dir(dir)?;
        write_pointer(files, dir, next)
    }

    /// Describes the first damage that a verification, read or write has found.
    pub fn damage(&self) -> Option<String> {
        self.shared.damage.get().cloned().or_else(|| self.current().damage())
    }

    /// Flushes the store, verifies it as it is on the disk, and returns its size in bytes. Blocks.
    pub fn scrub(&self) -> Result<u64, StateError> {
        if let Some(reason) = self.damage() {
            return Err(StateError::Damaged { reason });
        }
        let Shared { files, dir, .. } = &*self.shared;
        // A checkpoint links the tables, but copies the manifest.
        for name in manifests(files, &store_dir(dir, self.numbered().0))? {
            match files.open_read(&name) {
                // RocksDB has just replaced this manifest with a shorter one.
                Err(error) if error.is_not_found() => {}
                opened => opened?.evict_cached()?,
            }
        }
        self.checkpoint()?.verify()
    }

    /// Returns the size of the store's files, except those that a compaction deletes meanwhile. Blocks.
    pub fn bytes(&self) -> Result<u64, StateError> {
        let Shared { files, dir, .. } = &*self.shared;
        let entries = files.list(&store_dir(dir, self.numbered().0))?;
        Ok(entries.iter().filter_map(|entry| files.open_read(&entry.path).ok()?.len().ok()).sum())
    }

    /// Removes a partially received snapshot if less than `reserve` is free, because startup must write to the log.
    /// Blocks.
    pub fn free_space_for_log(files: &Files, dir: &Path, reserve: u64) -> Result<(), StateError> {
        let parts = parts_dir(dir);
        if !files.exists(&parts)? {
            return Ok(());
        }
        let free = files.free_space(&parts)?.free;
        if free < reserve {
            warn!(free, reserve, "disk is nearly full; removing a partially received Raft snapshot");
            files.remove_dir_all(&parts)?;
        }
        Ok(())
    }

    pub fn current(&self) -> Store {
        self.shared.current.read().clone()
    }

    /// Returns a point-in-time view.
    pub fn view(&self) -> Result<View, StateError> {
        Ok(self.current().view()?)
    }

    /// Flushes the store and returns the highest index that may be purged from the log
    /// (docs/protocols/storage-cluster.md#write-ahead-log), or `None` if the store was replaced meanwhile. Blocks.
    pub fn flush(&self) -> Result<Option<u64>, StateError> {
        self.flush_of(&self.numbered())
    }

    /// Ignores the result if the store was replaced: it says nothing about the new one, and may be an error because the
    /// directory is gone.
    fn flush_of(&self, (number, store): &(u64, Store)) -> Result<Option<u64>, StateError> {
        let flushed = store.flush();
        if self.shared.dirs.lock().current != *number {
            return Ok(None);
        }
        Ok(Some(flushed?))
    }

    /// Returns the current store and its directory number.
    fn numbered(&self) -> (u64, Store) {
        let dirs = self.shared.dirs.lock();
        (dirs.current, self.current())
    }

    /// Applies entries in one write batch, then removes any previous store. Blocks.
    pub fn apply(&self, entries: &[Entry]) -> Result<Vec<Results>, StateError> {
        self.apply_with(entries, &|| {})
    }

    /// Like [`Self::apply`], but calls `between` between the entries.
    pub fn apply_with(&self, entries: &[Entry], between: &dyn Fn()) -> Result<Vec<Results>, StateError> {
        let results = self.current().apply_with(entries, between)?;
        self.remove_previous();
        Ok(results)
    }

    /// Returns whether the next apply has extra work: removing the previous store, or work deferred by earlier
    /// operations.
    pub fn has_deferred_work(&self) -> bool {
        self.shared.dirs.lock().old.is_some() || self.current().has_deferred_work()
    }

    pub fn applied(&self) -> Result<AppliedState, StateError> {
        applied_state(&self.current().applied())
    }

    /// Creates a checkpoint between two batches. Blocks.
    pub fn checkpoint(&self) -> Result<Checkpoint, StateError> {
        let number = {
            let mut dirs = self.shared.dirs.lock();
            dirs.checkpoints += 1;
            dirs.checkpoints
        };
        let dir = self.shared.dir.join(format!("checkpoint-{number:08}"));
        let applied = applied_state(&self.current().checkpoint(&dir)?)?;
        Checkpoint::open(&self.shared.files, &dir, applied, Arc::clone(&self.shared.damage))
    }

    /// Returns the directory for partially received snapshot files.
    pub fn parts_dir(&self) -> PathBuf {
        parts_dir(&self.shared.dir)
    }

    /// Creates an empty directory for a received snapshot. Blocks.
    pub fn incoming_dir(&self, number: u64) -> Result<PathBuf, StateError> {
        let dir = self.shared.dir.join(format!("incoming-{number:08}"));
        self.shared.files.remove_dir_all(&dir)?;
        self.shared.files.create_dirs(&dir)?;
        Ok(dir)
    }

    /// Makes a snapshot the current store. Blocks.
    pub fn install(&self, checkpoint: Arc<Checkpoint>) -> Result<(), StateError> {
        let shared = &self.shared;
        self.remove_previous();
        let mut dirs = self.shared.dirs.lock();
        let next = dirs.current + 1;
        let announced = checkpoint.position();
        let dir = store_dir(&shared.dir, next);
        shared.files.remove_dir_all(&dir)?;
        checkpoint.move_to(&dir)?;
        shared.files.sync_dir(&shared.dir)?;
        let store = Store::open(&dir)?;
        store.resize_cache(self.current().cache_bytes());
        let found = applied_state(&store.applied())?.position;
        if found != announced {
            drop(store);
            shared.files.remove_dir_all(&dir)?;
            let index = |position: Option<Position>| position.map(|position| position.index);
            return Err(StateError::WrongState { found: index(found), announced: index(announced) });
        }
        write_pointer(&shared.files, &shared.dir, next)?;
        *shared.current.write() = store;
        info!(entry = announced.map(|last| last.index), dir = %dir.display(), "installed a Raft snapshot");
        dirs.old = Some(dirs.current);
        dirs.current = next;
        Ok(())
    }

    /// Removes the previous store, which `CURRENT` can no longer revert to. Blocks.
    pub fn remove_previous(&self) {
        // Release the lock before the slow removal.
        let old = self.shared.dirs.lock().old.take();
        let Some(old) = old else { return };
        let dir = store_dir(&self.shared.dir, old);
        if let Err(error) = self.shared.files.remove_dir_all(&dir) {
            warn!(%error, "cannot remove the old state store; it will be removed at the next start");
        }
    }
}

/// Reads the position of the closed store in `dir` without changing it. A missing store has applied nothing. Blocks.
pub(crate) fn read_applied(files: &Files, dir: &Path) -> Result<AppliedState, StateError> {
    if !files.exists(&pointer(dir))? {
        return Ok(AppliedState::default());
    }
    applied_state(&ClosedStore::open(dir)?.applied()?)
}

/// Decodes the position and membership that the store keeps as opaque bytes.
pub(crate) fn applied_state(applied: &namespace::Applied) -> Result<AppliedState, StateError> {
    let position = applied.position.as_ref().map(|bytes| position::decode(bytes).ok_or(StateError::Position));
    let membership = applied.membership.as_ref().map(|bytes| position::decode(bytes).ok_or(StateError::Position));
    Ok(AppliedState { position: position.transpose()?, membership: membership.transpose()? })
}

fn store_dir(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("store-{number:08}"))
}

fn parts_dir(dir: &Path) -> PathBuf {
    dir.join("parts")
}

fn pointer(dir: &Path) -> PathBuf {
    dir.join("CURRENT")
}

/// Returns the number of the current store. Neither our `CURRENT` file nor RocksDB's has a checksum, so one that names
/// nothing is rewritten from the directory listing.
fn find_current(files: &Files, dir: &Path) -> Result<u64, StateError> {
    files.create_dirs(dir)?;
    let entries = files.list(dir)?;
    let stores: Vec<u64> =
        entries.iter().filter_map(|entry| entry.name.to_str()?.strip_prefix("store-")?.parse().ok()).collect();
    let named = match read_pointer(files, dir) {
        Err(StateError::Pointer { .. }) => None,
        other => other?,
    };
    let current = match named.filter(|named| stores.is_empty() || stores.contains(named)) {
        Some(named) => named,
        None => {
            // A received snapshot gets its number only when it is complete.
            let newest = stores.iter().copied().max().unwrap_or(1);
            write_pointer(files, dir, newest)?;
            newest
        }
    };
    if stores.contains(&current) {
        restore_manifest_pointer(files, &store_dir(dir, current))?;
    }
    Ok(current)
}

fn restore_manifest_pointer(files: &Files, store: &Path) -> Result<(), StateError> {
    let manifests = manifests(files, store)?;
    let [manifest] = manifests.as_slice() else { return Ok(()) };
    let expected = format!("{}\n", manifest.file_name().unwrap_or_default().to_string_lossy());
    let path = pointer(store);
    if files.read(&path).is_ok_and(|found| found != expected.as_bytes()) {
        error!(path = %path.display(), "rewriting a damaged file");
        files.write_atomic(&path, expected.as_bytes(), 0o600)?;
    }
    Ok(())
}

/// Lists the files in which RocksDB records the tables of a store.
fn manifests(files: &Files, store: &Path) -> Result<Vec<PathBuf>, StateError> {
    let entries = files.list(store)?.into_iter();
    Ok(entries.filter(|entry| entry.name.to_string_lossy().starts_with("MANIFEST-")).map(|entry| entry.path).collect())
}

fn read_pointer(files: &Files, dir: &Path) -> Result<Option<u64>, StateError> {
    let path = pointer(dir);
    // The pointer must be durable, because all other stores are removed next.
    let bytes = match files.read_durable(&path) {
        Err(error) if error.is_not_found() => return Ok(None),
        other => other?,
    };
    decode_pointer(&bytes).map(Some).ok_or(StateError::Pointer { path })
}

fn write_pointer(files: &Files, dir: &Path, number: u64) -> Result<(), StateError> {
    Ok(files.write_atomic(&pointer(dir), encode_pointer(number).as_bytes(), 0o600)?)
}

/// Encodes the contents of `CURRENT`.
pub(crate) fn encode_pointer(number: u64) -> String {
    format!("store-{number:08}\n")
}

/// Parses the store number in `CURRENT`.
pub(crate) fn decode_pointer(bytes: &[u8]) -> Option<u64> {
    std::str::from_utf8(bytes).ok()?.strip_prefix("store-")?.strip_suffix('\n')?.parse().ok()
}

/// Removes other stores, checkpoints and uninstalled snapshots.
fn remove_all_but(files: &Files, dir: &Path, current: u64) -> Result<(), StateError> {
    let keep = store_dir(dir, current);
    for entry in files.list(dir)? {
        let name = entry.name.to_string_lossy();
        let ours = ["store-", "checkpoint-", "incoming-"].iter().any(|prefix| name.starts_with(prefix));
        if ours && entry.path != keep {
            files.remove_dir_all(&entry.path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use runtime::Seed;
    use tempfile::TempDir;
    use testkit::power::Recorder;

    use super::*;

    fn store() -> (TempDir, StateStore) {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(&Files::real(), &dir.path().join("state")).unwrap();
        (dir, store)
    }

    fn entry(index: u64) -> Entry {
        let position = position::encode(&Position { term: 1, leader: 1, index }).into();
        Entry { index, position, membership: None, batch: None }
    }

    /// Simulates a process killed during installation, before the directory sync.
    #[test]
    fn pointer_is_durable_before_other_stores_are_removed() {
        let dir = testkit::power::dir();
        let recorder = Recorder::new(dir.path());
        let files = recorder.files();
        let state = dir.path().join("state");
        for number in 1..=2 {
            files.create_dirs(&store_dir(&state, number)).unwrap();
        }
        write_pointer(&files, &state, 1).unwrap();
        let new = files.create(&state.join("CURRENT.new")).unwrap();
        new.write_all_at(0, b"store-00000002\n").unwrap();
        new.sync_data().unwrap();
        files.rename(&state.join("CURRENT.new"), &pointer(&state)).unwrap();

        drop(StateStore::open(&files, &state).unwrap());
        for seed in 0..100 {
            let left = testkit::power::dir();
            let disk = recorder.disk(recorder.now()).after_power_loss(&Seed::fixed(seed));
            let left_files = Recorder::materialize(left.path(), disk).unwrap().files();
            let state = left.path().join("state");
            let current = read_pointer(&left_files, &state).unwrap().unwrap();
            assert!(left_files.exists(&store_dir(&state, current)).unwrap(), "seed {seed}: store {current}");
        }
    }

    #[test]
    fn first_apply_after_install_removes_previous_store() {
        let (_dir, store) = store();
        store.apply(&[entry(1)]).unwrap();
        assert!(!store.has_deferred_work());
        let received = Arc::new(store.checkpoint().unwrap());
        store.install(received).unwrap();
        assert!(store.has_deferred_work());
        store.apply(&[entry(2)]).unwrap();
        assert!(!store.has_deferred_work());
    }

    #[test]
    fn installed_store_keeps_the_cache_size() {
        let (_dir, store) = store();
        store.apply(&[entry(1)]).unwrap();
        store.current().resize_cache(1 << 30);
        store.install(Arc::new(store.checkpoint().unwrap())).unwrap();
        assert_eq!(store.current().cache_bytes(), 1 << 30);
    }

    #[test]
    fn flush_of_replaced_store_allows_no_purge() {
        let (_dir, store) = store();
        store.current().apply(&[entry(1), entry(2)]).unwrap();
        assert_eq!(store.flush().unwrap(), Some(2));
        let flushing = store.numbered();

        let received = Arc::new(store.checkpoint().unwrap());
        store.install(received).unwrap();
        store.current().apply(&[entry(3)]).unwrap();
        store.remove_previous();
        assert_eq!(store.flush_of(&flushing).unwrap(), None);
        assert_eq!(store.flush().unwrap(), Some(3));
    }
}
