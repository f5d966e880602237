//! The state store and snapshot transfer without a log or network, for benchmarks (`holdfast-load store`).

use std::path::Path;
use std::sync::Arc;

use namespace::{Entry, Results, Store};
use runtime::{Clock, Files};
use types::Batch;

use super::{CHUNK_BYTES, Chunk, SnapshotReceiver};
use crate::raft::{Position, position};
use crate::state::{Checkpoint, StateError, StateStore};

/// A standalone state store. All methods block.
pub struct BareState {
    store: StateStore,
    receiver: SnapshotReceiver,
}

/// A Raft snapshot. Its files are removed on drop unless it was installed.
pub struct BareSnapshot(Arc<Checkpoint>);

impl BareState {
    /// Opens or creates the state store in `dir`.
    ///
    /// # Errors
    /// An I/O error occurred, or the store has an unsupported format.
    pub fn open(dir: &Path) -> Result<Self, StateError> {
        let store = StateStore::open(&Files::real(), dir)?;
        let receiver = SnapshotReceiver::new(Files::real(), store.clone(), Clock::real(), 0);
        Ok(Self { store, receiver })
    }

    /// Returns the current store.
    pub fn store(&self) -> Store {
        self.store.current()
    }

    /// Applies a batch as the next log entry.
    pub fn apply(&self, batch: Batch) -> Result<Results, StateError> {
        let first = Position { term: 1, leader: 1, index: 0 };
        let next = self.store.applied()?.position.map_or(first, |last| Position { index: last.index + 1, ..last });
        let position = position::encode(&next).into();
        let entry = Entry { index: next.index, position, membership: None, batch: Some(batch) };
        Ok(self.store.apply(&[entry])?.pop().unwrap_or_default())
    }

    /// Creates a snapshot.
    pub fn snapshot(&self) -> Result<BareSnapshot, StateError> {
        Ok(BareSnapshot(Arc::new(self.store.checkpoint()?)))
    }

    /// Receives, verifies and syncs another store's snapshot. Returns `None` if verification failed.
    ///
    /// # Errors
    /// A disk failed or is full.
    pub fn receive(&self, snapshot: &BareSnapshot) -> Result<Option<BareSnapshot>, StateError> {
        let (_, received) = send(&snapshot.0, &self.receiver, CHUNK_BYTES, u64::MAX)?;
        Ok(received.map(BareSnapshot))
    }

    /// Replaces the current store with a received snapshot.
    ///
    /// # Errors
    /// An I/O error occurred, or the snapshot does not match its manifest. The old store then remains current.
    pub fn install(&self, received: BareSnapshot) -> Result<(), StateError> {
        self.store.install(received.0)
    }
}

impl BareSnapshot {
    /// Hashes all files, as a leader does before an offer, and returns their total size in bytes.
    pub fn describe(&self) -> Result<u64, StateError> {
        Ok(self.0.manifest()?.length())
    }
}

/// Transfers the missing parts of a snapshot, up to `bytes_max`. Returns the bytes sent and, if complete, the received
/// snapshot.
pub(super) fn send(
    snapshot: &Checkpoint,
    to: &SnapshotReceiver,
    chunk_bytes: u64,
    bytes_max: u64,
) -> Result<(u64, Option<Arc<Checkpoint>>), StateError> {
    let manifest = snapshot.manifest()?;
    let (transfer, have) = to.offer(manifest.clone())?;
    let mut sent = 0;
    for (number, (entry, have)) in manifest.files.iter().zip(have).enumerate() {
        let file = snapshot.open_file(&entry.name)?;
        let mut offset = have;
        while offset < entry.length {
            let length = chunk_bytes.min(entry.length - offset).min(bytes_max - sent);
            if length == 0 {
                return Ok((sent, None));
            }
            let bytes = file.read_exact_at(offset, length as usize)?;
            let crc = crc32fast::hash(&bytes);
            sent += length;
            if !to.chunk(&Chunk { transfer, file: number, offset, crc, bytes: &bytes })? {
                snapshot.record_rejection(entry, offset + length);
                return Ok((sent, None));
            }
            offset += length;
        }
    }
    Ok((sent, to.finish(transfer)?))
}

#[cfg(test)]
mod tests {
    use types::{Operation, Request};

    use super::*;

    fn open_session(state: &BareState) {
        let operation = Operation::OpenSession { label: "bare".to_owned() };
        let batch = Batch { requests: vec![Request { key: None, author: None, operation }], ..Batch::default() };
        assert!(state.apply(batch).unwrap().iter().all(Result::is_ok));
    }

    #[test]
    fn installed_snapshot_matches_source() {
        let dir = tempfile::tempdir().unwrap();
        let [one, other] = ["one", "other"].map(|name| BareState::open(&dir.path().join(name)).unwrap());
        (0..3).for_each(|_| open_session(&one));
        let snapshot = one.snapshot().unwrap();
        assert!(snapshot.describe().unwrap() > 0);
        let received = other.receive(&snapshot).unwrap().unwrap();
        other.install(received).unwrap();
        assert_eq!(other.store().digest(), one.store().digest());
        [&one, &other].into_iter().for_each(open_session);
        assert_eq!(other.store().digest(), one.store().digest());
        assert_eq!(other.store().applied(), one.store().applied());
    }
}
