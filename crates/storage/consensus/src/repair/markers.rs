//! The facts that must outlast a damaged log and state. Each file holds an encoded value and its CRC-32.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use runtime::{Files, OnError, Tasks, blocking};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::{NodeId, encoding};

use crate::LogError;
use crate::apply::Raft;
use crate::raft::{MembershipRecord, Position};

const INCOMPLETE: &str = "incomplete";
const MEMBERSHIP: &str = "membership";

/// Records that a repair has discarded entries, until the member has caught up with a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Incomplete {
    /// Where the log ended before the repair, if that is known.
    pub former_end: Option<Position>,
    /// Whether the state was discarded too.
    pub has_lost_state: bool,
}

impl Incomplete {
    /// Reads the record in a member's directory. A damaged record is treated as the worst case. Blocks.
    pub fn read(files: &Files, dir: &Path) -> Result<Option<Self>, LogError> {
        let path = dir.join(INCOMPLETE);
        let worst = Self { former_end: None, has_lost_state: true };
        Ok(files.exists(&path)?.then(|| read(files, &path).unwrap_or(worst)))
    }

    /// Durably writes the record. Blocks.
    pub fn write(self, files: &Files, dir: &Path) -> Result<(), LogError> {
        write(files, &dir.join(INCOMPLETE), &self)
    }

    /// Durably removes the record. Blocks.
    pub fn remove(files: &Files, dir: &Path) -> Result<(), LogError> {
        files.remove_if_exists(&dir.join(INCOMPLETE))?;
        Ok(files.sync_dir(dir)?)
    }

    /// Adds the losses of an earlier repair.
    pub fn merged(self, earlier: Option<Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        let former_end = self.former_end.zip(earlier.former_end).map(|(one, other)| one.max(other));
        Self { former_end, has_lost_state: self.has_lost_state || earlier.has_lost_state }
    }

    /// Returns whether the former log would have allowed a vote for a candidate whose log ends at `candidate`.
    pub fn admits(self, candidate: Option<Position>) -> bool {
        self.former_end.is_some() && candidate >= self.former_end
    }
}

/// The other voter of a group of two. Every committed entry has reached it.
pub(crate) struct Partner {
    pub node: NodeId,
    pub address: String,
    /// Both voters, ordered by id.
    pub voters: Vec<u64>,
    /// The position of the membership that names them.
    pub since: Option<Position>,
}

impl Partner {
    /// Returns the partner of `node` in the newest membership that it has recorded. Blocks.
    pub fn read(files: &Files, dir: &Path, node: NodeId) -> Option<Self> {
        let membership = read_membership(files, dir)?;
        let [voters] = membership.voters.as_slice() else { return None };
        if voters.len() != 2 || !voters.contains(&node.get()) {
            return None;
        }
        let other = voters.iter().copied().find(|voter| *voter != node.get())?;
        let address = membership.nodes.get(&other)?.clone();
        Some(Self { node: NodeId(other), address, voters: voters.iter().copied().collect(), since: membership.at })
    }
}

/// Reads the membership that [`record_membership`] has stored. Blocks.
pub(super) fn read_membership(files: &Files, dir: &Path) -> Option<MembershipRecord> {
    read(files, &dir.join(MEMBERSHIP))
}

/// Starts the task that stores the newest membership, so that a member without a readable state knows whether it is alone.
pub(crate) fn record_membership(tasks: &Tasks, raft: &Raft, files: Files, dir: PathBuf) {
    let mut updates = raft.server_metrics();
    let shutdown = tasks.shutdown();
    tasks.spawn("raft-membership", OnError::Log, async move {
        loop {
            let stored = Arc::clone(&updates.borrow_and_update().membership_config);
            let current = MembershipRecord::new((*stored.log_id()).map(Position::from), stored.membership());
            let files = files.clone();
            let dir = dir.clone();
            if let Err(error) = blocking(move || store_if_newer(&files, &dir, &current)).await {
                tracing::warn!(%error, "cannot record the Raft membership");
            }
            if !matches!(shutdown.unless_cancelled(updates.changed()).await, Some(Ok(()))) {
                return;
            }
        }
    });
}

/// Stores a membership if it is newer than the stored one. A member that replays the log passes through earlier ones.
fn store_if_newer(files: &Files, dir: &Path, current: &MembershipRecord) -> Result<(), LogError> {
    let known = read_membership(files, dir).and_then(|known| known.at);
    if current.at > known { write(files, &dir.join(MEMBERSHIP), current) } else { Ok(()) }
}

pub(crate) fn read<T: DeserializeOwned>(files: &Files, path: &Path) -> Option<T> {
    let bytes = files.read(path).ok()?;
    let (body, crc) = bytes.split_last_chunk()?;
    (crc32fast::hash(body) == u32::from_le_bytes(*crc)).then(|| encoding::decode(body).ok())?
}

pub(crate) fn write(files: &Files, path: &Path, value: &impl Serialize) -> Result<(), LogError> {
    let mut bytes = encoding::encode(value);
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    Ok(files.write_atomic(path, &bytes, 0o600)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_follow_the_former_log_through_repeated_repairs() {
        let at = |term, index| Some(Position { term, leader: 1, index });
        let ended = |former_end| Incomplete { former_end, has_lost_state: false };
        let twice = ended(at(1, 3)).merged(Some(ended(at(2, 10))));
        assert!(twice.admits(at(2, 10)) && twice.admits(at(3, 5)));
        assert!(!twice.admits(at(2, 9)) && !twice.admits(at(1, 20)) && !twice.admits(None));
        assert!(!twice.merged(Some(ended(None))).admits(at(9, 99)), "an unknown end admits no one");
    }
}
