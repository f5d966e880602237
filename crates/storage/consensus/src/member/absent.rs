//! Keeps the log for members that are absent or far behind, so that they need no snapshot
//! (docs/protocols/storage-cluster.md#write-ahead-log).
//!
//! Any member may be the leader by the time that another returns, so each asks all others for the end of their logs before it
//! purges. Nothing is stored: a member that has not answered since this one started may need every entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use runtime::blocking;
use types::NodeId;

use super::LocalMember;
use crate::log::LogStore;
use crate::state::StateError;
use crate::{Options, StateSource, Status};

/// What the other members still need of this one's log.
pub(crate) struct AbsentMembers {
    pub member: Arc<LocalMember>,
    /// The last log index that each has reported.
    pub positions: BTreeMap<NodeId, u64>,
}

impl AbsentMembers {
    /// Returns the highest index that may be purged now, if there is a limit. `catching_up` is the lowest position of the
    /// members that are being sent a snapshot, or have just got one.
    pub async fn purge_limit(&mut self, status: &Status, catching_up: Option<u64>, log: &LogStore) -> Option<u64> {
        let retention = self.member.options.retention;
        if !retention.keeps_for_absent {
            return None;
        }
        let slowest = self.slowest(status, catching_up).await;
        let bytes = log.bytes();
        let fits = self.bytes_max(bytes).await.is_ok_and(|bytes_max| bytes <= bytes_max);
        // The end of its log may be unsynced, or differ from the leader's.
        let needed = slowest.filter(|_| fits).map(|position| position.saturating_sub(retention.keep_entries_min));
        // Appends wait while segments are deleted, so a long log is purged in several steps.
        let step = bytes.checked_sub(retention.log_bytes).and_then(|rest| log.index_with_bytes_behind(rest));
        needed.into_iter().chain(step).min()
    }

    /// Returns the lowest position from which a member can still follow the log. One that is behind the start of the log needs a
    /// snapshot anyway.
    pub async fn slowest(&mut self, status: &Status, catching_up: Option<u64>) -> Option<u64> {
        let purged = status.purged.unwrap_or(0);
        self.ask_members(status, purged).await;
        self.positions.values().copied().chain(catching_up).filter(|position| *position >= purged).min()
    }

    async fn ask_members(&mut self, status: &Status, purged: u64) {
        let LocalMember { transport, clock, .. } = &*self.member;
        let from = status.node;
        let mut answers = Vec::new();
        for member in status.members.iter().filter(|member| member.node != from) {
            let known = self.positions.get(&member.node).copied().unwrap_or(purged);
            let other =
                StateSource { from, node: member.node, address: &member.address, transport: &**transport, clock };
            answers.push(async move { (other.node, other.last_index().await.unwrap_or(known)) });
        }
        self.positions = join_all(answers).await.into_iter().collect();
    }

    /// Returns the size up to which a log that now has `bytes` is kept. A longer one would cost more to send than the state, or
    /// take more than a quarter of the space that would be free without it.
    async fn bytes_max(&self, bytes: u64) -> Result<u64, StateError> {
        let Options { dir, reserve_bytes, retention, .. } = self.member.options.clone();
        let files = self.member.files.clone();
        let store = self.member.store.clone();
        blocking(move || {
            let room = files.free_space(&dir)?.free.saturating_add(bytes).saturating_sub(reserve_bytes);
            Ok(store.bytes()?.max(retention.log_bytes).min(room / 4))
        })
        .await
    }
}
