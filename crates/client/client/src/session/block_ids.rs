//! Block ID allocation and the session's block mark.
//!
//! An ID is reserved before its block is stored, and the reservation lives until the block is published or abandoned.
//! The block mark is the lowest reserved ID; the cluster may garbage collect unreferenced blocks below it
//! (docs/protocols/storage-data.md#orphans). Even a session with too many gaps accepts the block at the mark, so some
//! writer always makes progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use types::{BlockId, NodeId, SessionId};

/// How far the mark may advance before it is reported. Each report costs a Raft operation.
const MARK_STEP: u64 = 4096;

/// When to report the block mark to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportMark {
    /// Once it has advanced by [`MARK_STEP`].
    Lazily,
    /// As soon as it has advanced.
    Now,
}

/// Allocates the block IDs of a session.
#[derive(Debug)]
pub struct BlockIds {
    session: SessionId,
    numbers: Mutex<Numbers>,
}

#[derive(Debug)]
struct Numbers {
    next: u64,
    /// Sequence numbers that may still be published; bounded by the writes in flight.
    reserved: BTreeSet<u64>,
    /// How many of the reserved blocks each node has taken.
    put_nodes: BTreeMap<NodeId, usize>,
    /// The highest mark that the cluster has acknowledged.
    reported: u64,
    /// A write has failed, and may abandon blocks below this sequence number.
    failed_below: Option<u64>,
}

impl Numbers {
    /// Returns the sequence number below which every block is published or abandoned.
    fn mark(&self) -> u64 {
        self.reserved.first().copied().unwrap_or(self.next)
    }
}

/// A reserved block ID. Drop it once the block is published or abandoned.
#[derive(Debug)]
pub struct Reserved {
    ids: Arc<BlockIds>,
    sequence: u64,
    /// The node that has taken the block's put.
    put_node: Option<NodeId>,
}

impl Reserved {
    pub fn id(&self) -> BlockId {
        BlockId { session: self.ids.session, sequence: self.sequence }
    }

    /// Records the node that has taken the block's put, which the session names until the block is published or abandoned.
    pub fn taken_by(mut self, node: NodeId) -> Self {
        debug_assert!(self.put_node.is_none(), "a block is stored once");
        *self.ids.numbers.lock().put_nodes.entry(node).or_default() += 1;
        self.put_node = Some(node);
        self
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        let mut numbers = self.ids.numbers.lock();
        numbers.reserved.remove(&self.sequence);
        if let Some(count) = self.put_node.and_then(|node| numbers.put_nodes.get_mut(&node)) {
            *count -= 1;
        }
    }
}

impl BlockIds {
    pub fn new(session: SessionId) -> Arc<Self> {
        let numbers =
            Numbers { next: 1, reserved: BTreeSet::new(), put_nodes: BTreeMap::new(), reported: 1, failed_below: None };
        Arc::new(Self { session, numbers: Mutex::new(numbers) })
    }

    /// Reserves the next ID.
    pub fn reserve(self: &Arc<Self>) -> Reserved {
        let mut numbers = self.numbers.lock();
        let sequence = numbers.next;
        numbers.next += 1;
        numbers.reserved.insert(sequence);
        Reserved { ids: Arc::clone(self), sequence, put_node: None }
    }

    /// Returns the IDs of the nodes that have taken the puts of unpublished blocks.
    pub fn put_nodes(&self) -> Vec<u64> {
        self.numbers.lock().put_nodes.iter().filter(|(_, count)| **count > 0).map(|(node, _)| node.0).collect()
    }

    pub fn mark(&self) -> u64 {
        self.numbers.lock().mark()
    }

    /// Returns the mark if it is due to be reported.
    pub fn mark_to_report(&self, when: ReportMark) -> Option<u64> {
        let numbers = self.numbers.lock();
        let step = if when == ReportMark::Now { 1 } else { MARK_STEP };
        let mark = numbers.mark();
        (mark >= numbers.reported.saturating_add(step)).then_some(mark)
    }

    /// Records that a write has failed. Returns whether that begins a release, which ends with [`Self::end_release`].
    pub fn begin_release(&self) -> bool {
        let mut numbers = self.numbers.lock();
        let next = numbers.next;
        next > numbers.reported && numbers.failed_below.replace(next).is_none()
    }

    /// Ends the release, and returns `true`, if the reported mark has passed the blocks of all failed writes.
    pub fn end_release(&self) -> bool {
        let mut numbers = self.numbers.lock();
        let reported = numbers.reported;
        numbers.failed_below = numbers.failed_below.filter(|below| *below > reported);
        numbers.failed_below.is_none()
    }

    /// Records that the cluster has acknowledged a mark.
    pub fn reported(&self, mark: u64) {
        let mut numbers = self.numbers.lock();
        numbers.reported = numbers.reported.max(mark);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_is_lowest_reserved_id() {
        let ids = BlockIds::new(SessionId(7));
        let [first, second, third] = [ids.reserve(), ids.reserve(), ids.reserve()];
        assert_eq!(second.id(), BlockId { session: SessionId(7), sequence: 2 });
        assert_eq!(ids.mark_to_report(ReportMark::Now), None);
        drop(second);
        assert_eq!(ids.mark_to_report(ReportMark::Now), None, "the first ID is still reserved");
        drop(first);
        assert_eq!(ids.mark_to_report(ReportMark::Now), Some(3));
        drop(third);
        assert_eq!(ids.mark_to_report(ReportMark::Now), Some(4));
    }

    #[test]
    fn nodes_are_named_while_their_blocks_are_unpublished() {
        let ids = BlockIds::new(SessionId(7));
        let [first, second, _third] = [2, 3, 3].map(|node| ids.reserve().taken_by(NodeId(node)));
        assert_eq!(ids.put_nodes(), [2, 3]);
        drop((first, second));
        assert_eq!(ids.put_nodes(), [3]);
    }

    #[test]
    fn unacknowledged_mark_is_reported_again() {
        let ids = BlockIds::new(SessionId(1));
        (0..MARK_STEP).for_each(|_| drop(ids.reserve()));
        let mark = ids.mark_to_report(ReportMark::Lazily).unwrap();
        assert_eq!(ids.mark_to_report(ReportMark::Lazily), Some(mark), "the report was not acknowledged");
        ids.reported(mark);
        drop(ids.reserve());
        assert_eq!(ids.mark_to_report(ReportMark::Lazily), None);
        assert_eq!(ids.mark_to_report(ReportMark::Now), Some(mark + 1));
    }
}
