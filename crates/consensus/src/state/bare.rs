//! The state of a member without the log, the group and the network around it: for what measures it (`holdfast-load store`),
//! and for nobody else.

use std::path::Path;
use std::sync::Arc;

use namespace::{Entry, Results, Store};
use runtime::{Clock, Files};
use types::Batch;

use super::{Checkpoint, Chunk, Incoming, StateError, Stores};
use crate::network::CHUNK_BYTES;
use crate::position::{self, Position};

/// The state of a member, whose owner stands for log and leader. All calls block.
pub struct BareState {
    stores: Stores,
    incoming: Incoming,
}

/// A copy of a state. Its files go with it, unless it is installed.
pub struct BareCopy(Arc<Checkpoint>);

impl BareState {
    /// Opens the state in a directory, or makes one there.
    ///
    /// # Errors
    /// The directory cannot be used, or holds no state that this program knows.
    pub fn open(dir: &Path) -> Result<Self, StateError> {
        let stores = Stores::open(&Files::real(), dir)?;
        let incoming = Incoming::new(Files::real(), stores.clone(), Clock::real(), 0);
        Ok(Self { stores, incoming })
    }

    /// The store that counts now.
    #[must_use]
    pub fn store(&self) -> Store {
        self.stores.current()
    }

    /// Applies a batch as the next entry of the log.
    ///
    /// # Errors
    /// The store failed.
    pub fn apply(&self, batch: Batch) -> Result<Results, StateError> {
        let index = self.stores.applied()?.end();
        let position = position::encode(&Position { term: 1, leader: 1, index }).into();
        let entry = Entry { index, position, membership: None, batch: Some(batch) };
        Ok(self.stores.apply(&[entry])?.pop().unwrap_or_default())
    }

    /// Copies the state, as for a member that is too far behind.
    ///
    /// # Errors
    /// The store failed.
    pub fn copy(&self) -> Result<BareCopy, StateError> {
        Ok(BareCopy(Arc::new(self.stores.checkpoint()?)))
    }

    /// Takes in the copy of another state piece by piece; all of it is checked and on the medium when this returns. None if the
    /// disk did not keep it as it was.
    ///
    /// # Errors
    /// One of the disks failed, or is full.
    pub fn receive(&self, copy: &BareCopy) -> Result<Option<BareCopy>, StateError> {
        let (_, received) = send(&copy.0, &self.incoming, CHUNK_BYTES, u64::MAX)?;
        Ok(received.map(BareCopy))
    }

    /// Makes a copy that was received the state that counts.
    ///
    /// # Errors
    /// The disk failed, or another state is in the copy. The old one counts then.
    pub fn install(&self, received: BareCopy) -> Result<(), StateError> {
        self.stores.install(received.0)
    }
}

impl BareCopy {
    /// Takes the digests of all files, as a leader does before it offers a copy; gives how many bytes they have.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn describe(&self) -> Result<u64, StateError> {
        Ok(self.0.contents()?.length())
    }
}

/// Sends what a member lacks of a copy, as a leader does, one piece after the other and until so many bytes are sent. Gives how
/// many were, and the copy if all of it has arrived.
pub(super) fn send(
    copy: &Checkpoint,
    to: &Incoming,
    piece: u64,
    bytes_max: u64,
) -> Result<(u64, Option<Arc<Checkpoint>>), StateError> {
    let contents = copy.contents()?;
    let (transfer, have) = to.offer(contents.clone())?;
    let mut sent = 0;
    for (number, (entry, have)) in contents.files.iter().zip(have).enumerate() {
        let file = copy.open_file(&entry.name)?;
        let mut offset = have;
        while offset < entry.length {
            let length = piece.min(entry.length - offset).min(bytes_max - sent);
            if length == 0 {
                return Ok((sent, None));
            }
            let bytes = file.read_exact_at(offset, length as usize)?;
            let crc = crc32fast::hash(&bytes);
            sent += length;
            if !to.chunk(&Chunk { transfer, file: number, offset, crc, bytes: &bytes })? {
                copy.note_refusal(entry, offset + length);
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
        assert!(state.apply(batch).expect("applied").iter().all(Result::is_ok));
    }

    #[test]
    fn a_state_that_was_received_is_the_same_and_goes_on_as_the_first_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let [one, other] = ["one", "other"].map(|name| BareState::open(&dir.path().join(name)).expect("a state"));
        (0..3).for_each(|_| open_session(&one));
        let copy = one.copy().expect("copied");
        assert!(copy.describe().expect("described") > 0);
        let received = other.receive(&copy).expect("received").expect("all of it");
        other.install(received).expect("installed");
        assert_eq!(other.store().digest(), one.store().digest());
        [&one, &other].into_iter().for_each(open_session);
        assert_eq!(other.store().digest(), one.store().digest());
        assert_eq!(other.store().applied(), one.store().applied());
    }
}
