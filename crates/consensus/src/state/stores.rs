//! The state store that counts, and its replacement by a received one.
//!
//! `CURRENT` names the directory of the store. A received state becomes a directory of its own, is synced and opened, and only
//! then named by `CURRENT`; the old directory stays until the new store has applied an entry, or another state needs the room.
//! A crash in between leaves `CURRENT` at one of the two, and what it does not name is removed at the next start.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use namespace::{Store, View};
use runtime::Files;
use tracing::{info, warn};

use super::{Checkpoint, StateError};
use crate::position::{self, MembershipRecord, Position};

/// The state store that counts; clones share it.
#[derive(Clone)]
pub(crate) struct Stores {
    shared: Arc<Shared>,
}

struct Shared {
    files: Files,
    dir: PathBuf,
    current: RwLock<Store>,
    names: Mutex<Names>,
}

/// Which directories are in use; the lock is held while one is replaced.
struct Names {
    current: u64,
    /// The directory of the store before, until somebody confirms the new one.
    old: Option<u64>,
    checkpoints: u64,
}

/// How far a store is, in the words of this crate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedState {
    pub position: Option<Position>,
    pub membership: Option<MembershipRecord>,
}

impl AppliedState {
    /// The number after the last applied entry.
    pub fn end(&self) -> u64 {
        self.position.map_or(0, |position| position.index + 1)
    }
}

impl Stores {
    /// Opens the store that `CURRENT` names, or makes the first one, and removes all others. Blocks.
    pub fn open(files: &Files, dir: &Path) -> Result<Self, StateError> {
        files.create_dirs(dir)?;
        let current = match read_pointer(files, dir)? {
            Some(current) => current,
            None => {
                write_pointer(files, dir, 1)?;
                1
            }
        };
        remove_all_but(files, dir, current)?;
        // RocksDB would make its directory too, and never sync that name: all that it flushes could be lost with it.
        files.create_dirs(&store_dir(dir, current))?;
        let store = Store::open(store_dir(dir, current))?;
        let names = Mutex::new(Names { current, old: None, checkpoints: 0 });
        let shared = Shared { files: files.clone(), dir: dir.to_owned(), current: RwLock::new(store), names };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Removes what has come of a state that was not received in full, if the disk has less than so much free: the log comes
    /// before it, and has to be written at each start. Blocks.
    pub fn make_room(files: &Files, dir: &Path, reserve: u64) -> Result<(), StateError> {
        let parts = parts_dir(dir);
        if !files.exists(&parts)? {
            return Ok(());
        }
        let free = files.free_space(&parts)?.free;
        if free < reserve {
            warn!(free, reserve, "the disk is almost full: remove a state snapshot that was not received in full");
            files.remove_dir_all(&parts)?;
        }
        Ok(())
    }

    /// The store that counts now.
    pub fn current(&self) -> Store {
        self.shared.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The state of this moment, for reading.
    pub fn view(&self) -> Result<View, StateError> {
        Ok(self.current().view()?)
    }

    /// Makes what is applied durable, and gives the entry that the log may be purged up to (rule P5); none if the store
    /// was replaced meanwhile. Blocks.
    pub fn flush(&self) -> Result<Option<u64>, StateError> {
        self.flush_of(&self.numbered())
    }

    /// A flush of a store that does not count any more says nothing of the one that does. It may even fail, because the
    /// directory is gone.
    fn flush_of(&self, (number, store): &(u64, Store)) -> Result<Option<u64>, StateError> {
        let flushed = store.flush();
        if self.names().current != *number {
            return Ok(None);
        }
        Ok(Some(flushed?))
    }

    /// The store that counts now, with its number.
    fn numbered(&self) -> (u64, Store) {
        let names = self.names();
        (names.current, self.current())
    }

    /// Applies entries together, after which a store before this one is not needed any more. Blocks.
    pub fn apply(&self, entries: &[namespace::Entry]) -> Result<Vec<namespace::Results>, StateError> {
        let results = self.current().apply(entries)?;
        self.confirm();
        Ok(results)
    }

    /// Whether the next application does more than its entries ask for: a store before this one is still to be removed, or
    /// earlier operations have left something to it.
    pub fn has_leftovers(&self) -> bool {
        self.names().old.is_some() || self.current().has_leftovers()
    }

    /// How far the store is.
    pub fn applied(&self) -> Result<AppliedState, StateError> {
        applied_state(&self.current().applied())
    }

    /// Copies the store between two batches. Blocks.
    pub fn checkpoint(&self) -> Result<Checkpoint, StateError> {
        let number = {
            let mut names = self.names();
            names.checkpoints += 1;
            names.checkpoints
        };
        let dir = self.shared.dir.join(format!("checkpoint-{number:08}"));
        let applied = applied_state(&self.current().checkpoint(&dir)?)?;
        Checkpoint::open(&self.shared.files, &dir, applied)
    }

    /// Where the files of a state are kept until all of them are there.
    pub fn parts_dir(&self) -> PathBuf {
        parts_dir(&self.shared.dir)
    }

    /// An empty directory for a state that was received. Blocks.
    pub fn incoming_dir(&self, number: u64) -> Result<PathBuf, StateError> {
        let dir = self.shared.dir.join(format!("incoming-{number:08}"));
        self.shared.files.remove_dir_all(&dir)?;
        self.shared.files.create_dirs(&dir)?;
        Ok(dir)
    }

    /// Makes a copied or received state the one that counts. Blocks.
    pub fn install(&self, checkpoint: Arc<Checkpoint>) -> Result<(), StateError> {
        let shared = &self.shared;
        self.confirm();
        let mut names = self.names();
        let (next, announced) = (names.current + 1, checkpoint.position());
        let dir = store_dir(&shared.dir, next);
        shared.files.remove_dir_all(&dir)?;
        checkpoint.move_to(&dir)?;
        shared.files.sync_dir(&shared.dir)?;
        let store = Store::open(&dir)?;
        let found = applied_state(&store.applied())?.position;
        if found != announced {
            drop(store);
            shared.files.remove_dir_all(&dir)?;
            let index = |position: Option<Position>| position.map(|position| position.index);
            return Err(StateError::WrongState { found: index(found), announced: index(announced) });
        }
        write_pointer(&shared.files, &shared.dir, next)?;
        *shared.current.write().unwrap_or_else(PoisonError::into_inner) = store;
        info!(entry = announced.map(|last| last.index), dir = %dir.display(), "installed a state snapshot");
        names.old = Some(names.current);
        names.current = next;
        Ok(())
    }

    /// Removes the store before, to which no crash leads back. Blocks.
    pub fn confirm(&self) {
        // Nobody waits for the names while the files of a whole state are removed.
        let old = self.names().old.take();
        let Some(old) = old else { return };
        let dir = store_dir(&self.shared.dir, old);
        if let Err(error) = self.shared.files.remove_dir_all(&dir) {
            warn!(%error, "cannot remove the old state store; the next start does");
        }
    }

    fn names(&self) -> MutexGuard<'_, Names> {
        self.shared.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Translates what the store keeps for us.
fn applied_state(applied: &namespace::Applied) -> Result<AppliedState, StateError> {
    let position = match &applied.position {
        Some(bytes) => Some(position::decode::<Position>(bytes).ok_or(StateError::Position)?),
        None => None,
    };
    let membership = match &applied.membership {
        Some(bytes) => Some(position::decode::<MembershipRecord>(bytes).ok_or(StateError::Position)?),
        None => None,
    };
    Ok(AppliedState { position, membership })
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

fn read_pointer(files: &Files, dir: &Path) -> Result<Option<u64>, StateError> {
    let path = pointer(dir);
    // What it does not name is removed next.
    let bytes = match files.read_for_good(&path) {
        Err(error) if error.is_not_found() => return Ok(None),
        other => other?,
    };
    decode_pointer(&bytes).map(Some).ok_or(StateError::Pointer { path })
}

fn write_pointer(files: &Files, dir: &Path, number: u64) -> Result<(), StateError> {
    Ok(files.write_atomic(&pointer(dir), encode_pointer(number).as_bytes(), 0o600)?)
}

/// What `CURRENT` holds.
pub(crate) fn encode_pointer(number: u64) -> String {
    format!("store-{number:08}\n")
}

/// The number of the store that `CURRENT` names.
pub(crate) fn decode_pointer(bytes: &[u8]) -> Option<u64> {
    std::str::from_utf8(bytes).ok()?.strip_prefix("store-")?.strip_suffix('\n')?.parse().ok()
}

/// Removes stores that do not count, copies and unfinished receptions.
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

    fn stores() -> (TempDir, Stores) {
        let dir = tempfile::tempdir().expect("a directory");
        let stores = Stores::open(&Files::real(), &dir.path().join("state")).expect("a store");
        (dir, stores)
    }

    fn entry(index: u64) -> namespace::Entry {
        let position = position::encode(&Position { term: 1, leader: 1, index }).into();
        namespace::Entry { index, position, membership: None, batch: None }
    }

    /// A process that installs a state is killed before the directory is synced. The next one goes by what it finds.
    #[test]
    fn a_pointer_by_which_a_store_was_removed_survives_the_power() {
        let dir = testkit::power::dir();
        let recorder = Recorder::new(dir.path());
        let (files, state) = (recorder.files(), dir.path().join("state"));
        for number in 1..=2 {
            files.create_dirs(&store_dir(&state, number)).expect("made");
        }
        write_pointer(&files, &state, 1).expect("written");
        let new = files.create(&state.join("CURRENT.new")).expect("made");
        new.write_all_at(0, b"store-00000002\n").expect("written");
        new.sync_data().expect("synced");
        files.rename(&state.join("CURRENT.new"), &pointer(&state)).expect("renamed");

        drop(Stores::open(&files, &state).expect("opened"));
        for seed in 0..100 {
            let left = testkit::power::dir();
            let disk = recorder.disk(recorder.now()).after_power_loss(&Seed::fixed(seed));
            let left_files = Recorder::lay_out(left.path(), disk).expect("laid out").files();
            let state = left.path().join("state");
            let current = read_pointer(&left_files, &state).expect("read").expect("there is one");
            assert!(left_files.exists(&store_dir(&state, current)).expect("looked"), "seed {seed}: store {current}");
        }
    }

    #[test]
    fn the_first_application_after_an_installation_has_a_store_to_remove() {
        let (_dir, stores) = stores();
        stores.apply(&[entry(1)]).expect("applied");
        assert!(!stores.has_leftovers());
        let received = Arc::new(stores.checkpoint().expect("a copy"));
        stores.install(received).expect("installed");
        assert!(stores.has_leftovers());
        stores.apply(&[entry(2)]).expect("applied");
        assert!(!stores.has_leftovers());
    }

    #[test]
    fn the_flush_of_a_store_that_was_replaced_meanwhile_bounds_no_purge() {
        let (_dir, stores) = stores();
        stores.current().apply(&[entry(1), entry(2)]).expect("applied");
        assert_eq!(stores.flush().expect("flushed"), Some(2));
        let flushing = stores.numbered();

        let received = Arc::new(stores.checkpoint().expect("a copy"));
        stores.install(received).expect("installed");
        stores.current().apply(&[entry(3)]).expect("applied");
        stores.confirm();
        assert_eq!(stores.flush_of(&flushing).expect("no failure: its directory may be gone"), None);
        assert_eq!(stores.flush().expect("flushed"), Some(3));
    }
}
