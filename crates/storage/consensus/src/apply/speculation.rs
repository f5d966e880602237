//! The leader executes a small entry while it is being replicated, and writes the result once it is committed
//! (docs/protocols/storage-cluster.md#speculative-execution).

use std::sync::Arc;

use namespace::Prepared;
use openraft::entry::RaftEntry as _;
use runtime::{OnError, Tasks, blocking_unless};
use tokio::sync::{Mutex, watch};

use super::{INLINE_BYTES_MAX, StateMachine, bytes_of, is_quick, store_entry};
use crate::log::LogStore;
use crate::raft::{Entry, EntryPayload, LogId};
use crate::state::StateStore;

/// Locked while the store executes or writes entries, so that no async task blocks on the store's own lock.
pub(super) type Slot = Arc<Mutex<Option<Speculated>>>;

/// An entry that has been executed before its commit.
pub(super) struct Speculated {
    id: LogId,
    pub prepared: Box<Prepared>,
}

impl Speculated {
    /// Entries with the same ID have the same payload (Raft's Log Matching Property).
    pub fn is_first_of(&self, entries: &[Entry]) -> bool {
        entries.first().is_some_and(|first| first.log_id() == self.id)
    }
}

/// Executes the entries that this node proposes.
pub(crate) struct Speculator {
    store: StateStore,
    slot: Slot,
    applied_end: watch::Receiver<u64>,
}

impl Speculator {
    pub fn new(machine: &StateMachine) -> Self {
        let slot = Arc::clone(&machine.speculated);
        Self { store: machine.store.clone(), slot, applied_end: machine.applied_end.subscribe() }
    }

    pub fn start(self, tasks: &Tasks, log: &LogStore) {
        let mut proposed = log.watch_proposed();
        let shutdown = tasks.shutdown();
        tasks.spawn("speculator", OnError::Exit, async move {
            while let Some(Ok(())) = shutdown.unless_cancelled(proposed.changed()).await {
                // The entry is sent to the followers first.
                tokio::task::yield_now().await;
                let entry = proposed.borrow_and_update().clone();
                if let Some(entry) = entry {
                    self.execute(&entry).await;
                }
            }
        });
    }

    /// Does nothing if earlier entries are still pending. The node is then busy, and applies several at once.
    pub(super) async fn execute(&self, entry: &Entry) {
        let Ok(mut slot) = self.slot.try_lock() else { return };
        let is_small = matches!(entry.payload, EntryPayload::Normal(_)) && bytes_of(entry) <= INLINE_BYTES_MAX;
        if !is_small || entry.index() != *self.applied_end.borrow() || self.store.has_deferred_work() {
            return;
        }
        let Ok(decoded) = store_entry(entry, &mut None) else { return };
        let store = self.store.current();
        let prepared = blocking_unless(is_quick(&decoded), move || store.prepare(&decoded).map(Box::new)).await;
        *slot = prepared.map(|prepared| Speculated { id: entry.log_id(), prepared });
    }
}
