//! Identifiers of journals and their intervals.

use std::fmt;

use serde::{Deserialize, Serialize};
use types::{Epoch, Fence, Generation, Incarnation, NodeId, Timestamp};

use super::{Writer, number};

/// Identifies a journal: a chain of entries that starts at a backup
/// (docs/protocols/protection-backups.md#continuous-backup).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JournalId {
    /// Owner generation of the writing cluster.
    pub generation: Generation,
    /// The backup that the first entry builds on.
    pub anchor: Epoch,
    /// The cluster's revision when the journal began. It distinguishes journals with the same anchor.
    pub revision: u64,
}

/// A recovery point in a journal. It names the entry that holds the changes since the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Interval {
    /// The journal.
    pub journal: JournalId,
    /// Position in the journal, starting at 1.
    pub number: u64,
    /// Cluster time of the snapshot that ends the interval.
    pub time: Timestamp,
}

impl JournalId {
    /// Returns the writer of the journal's upload objects in one process.
    pub const fn writer(&self, node: NodeId, incarnation: Incarnation) -> Writer {
        Writer { generation: self.generation, epoch: self.anchor, fence: Fence(0), node, incarnation, sequence: 0 }
    }
}

impl Writer {
    /// Returns whether the writer is a journal's. Fencing tokens of jobs start at 1.
    pub const fn is_journal(&self) -> bool {
        self.fence.0 == 0
    }
}

impl Interval {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let numbers: Vec<u64> = text.split('-').map(number).collect::<Option<_>>()?;
        let [generation, anchor, revision, number, seconds, nanoseconds] = *numbers.as_slice() else { return None };
        let nanoseconds = u32::try_from(nanoseconds).ok().filter(|nanoseconds| *nanoseconds < 1_000_000_000)?;
        let journal = JournalId { generation: Generation(generation), anchor: Epoch(anchor), revision };
        let time = Timestamp { seconds: seconds.cast_signed(), nanoseconds };
        (number > 0).then_some(Self { journal, number, time })
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { journal, number, time: Timestamp { seconds, nanoseconds } } = self;
        let JournalId { generation: Generation(generation), anchor: Epoch(anchor), revision } = journal;
        write!(f, "{generation:016x}-{anchor:016x}-{revision:016x}-{number:016x}-{seconds:016x}-{nanoseconds:016x}")
    }
}
