//! The persistent vote, replaced atomically and synced before the vote is granted, together with its second copy.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use runtime::Files;
use types::NodeId;

use super::LogError;
use super::fields::{is_sealed, seal, take_u64};
use crate::raft::Position;

const MAGIC: [u8; 4] = *b"HFLV";
pub(crate) const VERSION: u8 = 1;
const LENGTH: usize = 40;

/// The term and candidate of this node's vote, and whether the candidate was elected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteRecord {
    pub term: u64,
    pub leader: u64,
    pub elected: bool,
}

#[derive(Clone, Debug)]
pub(super) struct VoteFile {
    files: Files,
    path: PathBuf,
    node: NodeId,
    /// Keeps a scrub from restoring the file while a vote is being written.
    lock: Arc<Mutex<()>>,
}

impl VoteFile {
    pub fn new(files: &Files, path: PathBuf, node: NodeId) -> Self {
        Self { files: files.clone(), path, node, lock: Arc::default() }
    }

    /// Durably replaces the vote. `None` means that this node has never voted.
    pub fn write(&self, vote: Option<VoteRecord>) -> Result<(), LogError> {
        let _lock = self.lock.lock();
        Ok(self.files.write_mirrored(&self.path, &self.encode(vote))?)
    }

    /// Restores either copy from the other, and returns the bytes checked. A second copy from before the term of the log's `last`
    /// entry is out of date, and is not used. The second copy of a missing file is kept.
    pub fn heal(&self, last: Option<Position>) -> Result<u64, LogError> {
        let _lock = self.lock.lock();
        if !self.files.exists(&self.path)? {
            return Ok(0);
        }
        let is_recent = |vote: Option<VoteRecord>| vote.map_or(0, |vote| vote.term) >= last.map_or(0, |last| last.term);
        let is_damaged =
            |bytes: &[u8], copy: &[u8]| self.decode(bytes).is_none() && self.decode(copy).is_some_and(is_recent);
        Ok(self.files.heal_mirrored(&self.path, is_damaged)?)
    }

    pub fn encode(&self, vote: Option<VoteRecord>) -> Vec<u8> {
        let flags = vote.map_or(0, |vote| 1 | u8::from(vote.elected) << 1);
        let fields = [self.node.get(), vote.map_or(0, |vote| vote.term), vote.map_or(0, |vote| vote.leader)];
        seal(&[MAGIC, [VERSION, flags, 0, 0]].concat(), &fields, LENGTH)
    }

    /// Reads the vote and ensures it is durable, since the node may grant it again without another write.
    pub fn read(&self) -> Result<Option<VoteRecord>, LogError> {
        let bytes = self.files.read_durable(&self.path)?;
        self.decode(&bytes).ok_or_else(|| LogError::Foreign { path: self.path.clone(), what: "vote" })
    }

    #[expect(clippy::option_option, reason = "the outer None is an invalid file, the inner None is no vote")]
    pub fn decode(&self, bytes: &[u8]) -> Option<Option<VoteRecord>> {
        let intact = bytes.len() == LENGTH && is_sealed(bytes, LENGTH);
        let ours = bytes.get(..4)? == MAGIC && *bytes.get(4)? == VERSION && take_u64(bytes, 8)? == self.node.get();
        let flags = *bytes.get(5)?;
        let vote = VoteRecord { term: take_u64(bytes, 16)?, leader: take_u64(bytes, 24)?, elected: flags & 2 != 0 };
        (intact && ours).then_some((flags & 1 != 0).then_some(vote))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_corruption() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::real();
        let file = VoteFile::new(&files, dir.path().join("vote"), NodeId(2));
        file.write(None).unwrap();
        assert_eq!(file.read().unwrap(), None);
        let vote = VoteRecord { term: 9, leader: 2, elected: true };
        file.write(Some(vote)).unwrap();
        assert_eq!(file.read().unwrap(), Some(vote));

        let other = VoteFile::new(&files, file.path.clone(), NodeId(3));
        assert!(matches!(other.read(), Err(LogError::Foreign { .. })), "the vote of another node");
        let mut bytes = files.read(&file.path).unwrap();
        bytes[17] ^= 4;
        files.write_atomic(&file.path, &bytes, 0o600).unwrap();
        assert!(matches!(file.read(), Err(LogError::Foreign { .. })), "a flipped bit");
        file.heal(Some(Position { term: 9, leader: 2, index: 5 })).unwrap();
        assert_eq!(file.read().unwrap(), Some(vote));

        files.remove(&file.path).unwrap();
        file.heal(None).unwrap();
        files.write_atomic(&file.path, &[], 0o600).unwrap();
        file.heal(None).unwrap();
        assert_eq!(file.read().unwrap(), Some(vote), "the second copy outlasts the first");

        files.write_atomic(&file.path, &bytes, 0o600).unwrap();
        file.heal(Some(Position { term: 10, leader: 2, index: 6 })).unwrap();
        assert!(file.read().is_err(), "the second copy is out of date");
    }
}
