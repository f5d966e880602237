//! Fault injection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use backup::{PullResponse, Report};
use bytes::Bytes;
use control::StateError;
use parking_lot::{Condvar, Mutex};
use types::{BlockId, JobOperation, NodeId, ObjectReport};

/// Injected faults and request counters for all nodes.
#[derive(Default)]
pub struct Faults {
    /// Number of pull responses still to drop.
    responses_to_drop: Mutex<u64>,
    /// Whether commits exceed the Raft entry size limit.
    has_small_log: AtomicBool,
    /// Nodes whose keystore has no keys.
    keyless: Mutex<BTreeSet<NodeId>>,
    /// Nodes whose keys do not match the repository.
    wrong_keys: Mutex<BTreeSet<NodeId>>,
    /// Nodes on which opening the site blocks.
    hung_mounts: Mutex<BTreeSet<NodeId>>,
    mounts_changed: Condvar,
    /// Nodes whose block reads never complete.
    stalled: Mutex<BTreeSet<NodeId>>,
    /// Nodes whose outgoing requests are dropped. They still serve incoming ones.
    muted: Mutex<BTreeSet<NodeId>>,
    units_given: Mutex<BTreeMap<NodeId, u64>>,
    key_queries: Mutex<u64>,
    /// The node whose first object is always rejected, and that object's name once known.
    rejected: Mutex<Option<(NodeId, Option<String>)>>,
    max_units_recorded: Mutex<usize>,
    /// A block that is corrupted on read.
    damaged: Mutex<Option<BlockId>>,
    /// While this is locked, the copies of the metadata do not catch up.
    pub copies: tokio::sync::Mutex<()>,
    /// Notified whenever a node begins to wait for them.
    pub awaits_copies: tokio::sync::Notify,
}

impl Faults {
    /// Drops the next `number` pull responses that carry a unit.
    pub fn drop_responses(&self, number: u64) {
        *self.responses_to_drop.lock() = number;
    }

    pub fn responses_to_drop(&self) -> u64 {
        *self.responses_to_drop.lock()
    }

    /// Returns whether a pull response is delivered, and counts it if so.
    pub fn is_delivered(&self, at: NodeId, pulled: &PullResponse) -> bool {
        if !matches!(pulled, PullResponse::Unit(_)) {
            return true;
        }
        let mut lost = self.responses_to_drop.lock();
        if *lost > 0 {
            *lost -= 1;
            return false;
        }
        *self.units_given.lock().entry(at).or_default() += 1;
        true
    }

    /// Returns the number of units that a node pulled from other nodes.
    pub fn units_given(&self, node: NodeId) -> u64 {
        self.units_given.lock().get(&node).copied().unwrap_or(0)
    }

    /// Rejects every report of the node's first object.
    pub fn reject_first_object(&self, of: NodeId) {
        *self.rejected.lock() = Some((of, None));
    }

    pub fn rejects(&self, from: NodeId, report: &Report) -> bool {
        let Some(object) = &report.object else { return false };
        match &mut *self.rejected.lock() {
            Some((node, name)) if *node == from => *name.get_or_insert_with(|| object.name.clone()) == object.name,
            _ => false,
        }
    }

    pub fn has_rejected(&self) -> bool {
        matches!(&*self.rejected.lock(), Some((_, Some(_))))
    }

    pub fn record(&self, object: &ObjectReport) {
        let mut most = self.max_units_recorded.lock();
        *most = (*most).max(object.units.len());
    }

    /// Returns the largest number of units recorded with one object.
    pub fn max_units_recorded(&self) -> usize {
        *self.max_units_recorded.lock()
    }

    /// Makes commits exceed the Raft entry size limit.
    pub fn shrink_log(&self) {
        self.has_small_log.store(true, Ordering::Relaxed);
    }

    /// Rejects an operation that exceeds the Raft entry size limit.
    pub fn fits(&self, operation: &JobOperation) -> Result<(), StateError> {
        let is_commit = matches!(operation, JobOperation::PrepareCommit { .. });
        if is_commit && self.has_small_log.load(Ordering::Relaxed) {
            return Err(StateError::TooLarge { source: "9 MiB exceeds 8 MiB".into() });
        }
        Ok(())
    }

    pub fn remove_keys(&self, node: NodeId) {
        self.keyless.lock().insert(node);
    }

    /// Gives a node keys that do not match the repository.
    pub fn change_keys(&self, node: NodeId) {
        self.wrong_keys.lock().insert(node);
    }

    pub fn has_wrong_keys(&self, node: NodeId) -> bool {
        self.wrong_keys.lock().contains(&node)
    }

    /// Makes opening the site block on a node.
    pub fn hang_mount(&self, node: NodeId) {
        self.hung_mounts.lock().insert(node);
    }

    /// Unblocks all hung mounts.
    pub fn recover_mounts(&self) {
        self.hung_mounts.lock().clear();
        self.mounts_changed.notify_all();
    }

    /// Blocks while the node's mount is hung.
    pub fn wait_for_mount(&self, node: NodeId) {
        let mut hung = self.hung_mounts.lock();
        self.mounts_changed.wait_while(&mut hung, |hung| hung.contains(&node));
    }

    /// Serves and counts a `has_keys` query.
    pub fn query_keys(&self, node: NodeId) -> bool {
        *self.key_queries.lock() += 1;
        self.has_keys(node) && !self.has_wrong_keys(node)
    }

    pub fn key_queries(&self) -> u64 {
        *self.key_queries.lock()
    }

    pub fn has_keys(&self, node: NodeId) -> bool {
        !self.keyless.lock().contains(&node)
    }

    /// Corrupts a block on every read.
    pub fn damage(&self, block: BlockId) {
        *self.damaged.lock() = Some(block);
    }

    pub fn repair(&self, block: BlockId) {
        self.damaged.lock().take_if(|damaged| *damaged == block);
    }

    /// Applies any injected corruption to a block's stored bytes.
    pub fn as_read(&self, block: BlockId, stored: Bytes) -> Bytes {
        if *self.damaged.lock() != Some(block) {
            return stored;
        }
        let mut stored = stored.to_vec();
        *stored.last_mut().unwrap() ^= 1;
        stored.into()
    }

    /// Makes a node's block reads hang.
    pub fn stall(&self, node: NodeId) {
        self.stalled.lock().insert(node);
    }

    /// Drops all of a node's outgoing requests.
    pub fn mute(&self, node: NodeId) {
        self.muted.lock().insert(node);
    }

    pub fn unmute(&self, node: NodeId) {
        self.muted.lock().remove(&node);
    }

    pub fn is_muted(&self, node: NodeId) -> bool {
        self.muted.lock().contains(&node)
    }

    /// Lets a node's future block reads complete.
    pub fn recover(&self, node: NodeId) {
        self.stalled.lock().remove(&node);
    }

    pub fn is_stalled(&self, node: NodeId) -> bool {
        self.stalled.lock().contains(&node)
    }
}
