//! Keeps a member from following a leader that has another history (docs/protocols/storage-cluster.md#diverged-histories).
//!
//! Raft assumes that a leader has every committed entry, and that entries with the same position are equal. Neither holds once a
//! majority has been reverted. A member therefore answers a leader with an [`Excerpt`] of its log, until that leader has compared
//! it with its own. Nothing is stored, so each leadership and each restart begins with a comparison.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use types::NodeId;

use crate::log::{LogStore, WeakLog};
use crate::raft::{Entry, EntryPayload, Position, Vote};

/// The committed entries in an excerpt. The last one alone could be blank, and so be equal in both histories.
const COMMITTED_ENTRIES: u64 = 4;
/// Bounds an excerpt, which is long only if a power failure has left an old commit hint.
const ENTRIES_MAX: u64 = 4096;

/// The part of a member's log around its last committed entry.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Excerpt {
    committed: Option<Position>,
    /// Consecutive entries, as far as they are retained and readable.
    entries: Vec<Fingerprint>,
}

/// Tells an entry from that of another history. A payload includes the time of its proposal, in nanoseconds.
#[derive(Debug, Serialize, Deserialize)]
struct Fingerprint {
    position: Position,
    payload_crc: u32,
}

impl From<&Entry> for Fingerprint {
    fn from(entry: &Entry) -> Self {
        let payload_crc =
            if let EntryPayload::Normal(payload) = &entry.payload { crc32fast::hash(&payload.0) } else { 0 };
        Self { position: entry.log_id.into(), payload_crc }
    }
}

impl Excerpt {
    /// Returns whether a leader's log cannot continue this one. `same_range` has its entries at the indexes of the excerpt.
    fn conflicts_with(&self, same_range: &[Fingerprint], purged: Option<Position>, last: Option<Position>) -> bool {
        let crcs: BTreeMap<_, _> = same_range.iter().map(|entry| (entry.position, entry.payload_crc)).collect();
        let differs = |entry: &Fingerprint| crcs.get(&entry.position).is_some_and(|crc| *crc != entry.payload_crc);
        let lacks = |committed: Position| {
            // Within one history, the order of positions, which compares terms first, is that of their indexes.
            let is_misplaced = |other: &Position| other.cmp(&committed) != other.index.cmp(&committed.index);
            last < Some(committed) || crcs.keys().chain(&purged).chain(&last).any(is_misplaced)
        };
        self.entries.iter().any(differs) || self.committed.is_some_and(lacks)
    }
}

/// One term of office. A node that was reverted can win the same term again, but only in another process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub vote: Vote,
    /// See [`crate::Transport::process`].
    pub process: u64,
}

/// The comparisons of this member's log with others.
pub(crate) struct History {
    log: WeakLog,
    /// The leader whose messages this member accepts.
    pub followed: Mutex<Option<Leadership>>,
    /// The members whose logs conflict with this one, each with the term in which this member found that as the leader.
    pub conflicts: Mutex<BTreeMap<NodeId, u64>>,
}

impl History {
    pub fn new(log: &LogStore) -> Self {
        Self { log: log.downgrade(), followed: Mutex::default(), conflicts: Mutex::default() }
    }

    /// Describes the log of a member whose state has reached `applied`. Returns `None` if the member has stopped.
    pub async fn excerpt(&self, applied: Option<Position>) -> Option<Excerpt> {
        let log = self.log.upgrade()?;
        let committed = log.committed().max(log.purged()).max(applied);
        Some(Excerpt { committed, entries: fingerprints(&log, committed, u64::MAX).await })
    }

    /// Returns whether this member, as the leader of `term`, may replicate to `node`. Records a conflict otherwise.
    pub async fn continues(&self, node: NodeId, term: u64, excerpt: &Excerpt) -> bool {
        let Some(log) = self.log.upgrade() else { return false };
        let positions = excerpt.entries.iter().map(|entry| entry.position).chain(excerpt.committed);
        let until = positions.map(|position| position.index.saturating_add(1)).max().unwrap_or(0);
        let same_range = fingerprints(&log, excerpt.committed, until).await;
        if !excerpt.conflicts_with(&same_range, log.purged(), log.last()) {
            self.conflicts.lock().remove(&node);
            return true;
        }
        if self.conflicts.lock().insert(node, term).is_none() {
            tracing::warn!(%node, "a node has changes that this one lacks: it has diverged, or there is a newer leader");
        }
        false
    }
}

/// Reads the range of an excerpt, up to the index `until`. Stops at damage, which the log reports itself.
async fn fingerprints(log: &LogStore, committed: Option<Position>, until: u64) -> Vec<Fingerprint> {
    let mut from = committed.map_or(0, |committed| committed.index.saturating_sub(COMMITTED_ENTRIES - 1));
    let until = until.min(from.saturating_add(ENTRIES_MAX));
    let mut entries = Vec::new();
    // This bounds the bytes. A chunk has at least one entry.
    for _ in 0..=COMMITTED_ENTRIES {
        let chunk = log.chunk(from, until).await.unwrap_or_default();
        let Some(last) = chunk.last() else { break };
        from = last.log_id.index + 1;
        entries.extend(chunk.iter().map(Fingerprint::from));
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses entries from index 0, each a term and a payload.
    fn log(text: &str) -> Vec<Fingerprint> {
        let entry = |(index, entry): (u64, &str)| Fingerprint {
            position: Position { term: entry[..1].parse().unwrap(), leader: 1, index },
            payload_crc: entry.as_bytes()[1].into(),
        };
        (0..).zip(text.split(' ')).map(entry).collect()
    }

    /// Compares a member that has committed `1a 2b` with a leader that has purged this many entries.
    fn conflicts(leader: &str, purged: usize) -> bool {
        let entries = log("1a 2b 2c");
        let leader = log(leader);
        let end = |entries: &[Fingerprint]| entries.last().map(|entry| entry.position);
        let excerpt = Excerpt { committed: end(&entries[..2]), entries };
        excerpt.conflicts_with(&leader[purged..], end(&leader[..purged]), end(&leader))
    }

    #[test]
    fn leader_may_lack_only_uncommitted_entries() {
        for leader in ["1a 2b", "1a 2b 2c 2d", "1a 2b 3x"] {
            assert!(!conflicts(leader, 0) && !conflicts(leader, 2), "{leader}");
        }
        for leader in ["1a", "3x", "1a 3x 3y", "1a 1x 2c", "1a 2x", "1a 2b 2x"] {
            assert!(conflicts(leader, 0), "{leader}");
        }
        assert!(conflicts("1a 1x 1y 3z", 3), "the purged entries have an earlier term");
    }
}
