//! Log retention for lagging members.
//!
//! A snapshot transfer can take hours on a slow link. If the entries written meanwhile were purged, the member would
//! need another snapshot, and might never catch up. So the leader retains the log after the snapshot while it is being
//! sent and while the member keeps making progress, up to the byte limit in [`crate::Retention`]. Nothing is retained
//! for a member that accepts no offer: it is offline or out of space, possibly for good.
//!
//! openraft never purges entries that are in flight to a member, so a live member that is slower than the writers would
//! let the log grow without bound. When the log exceeds its byte limit, replication to that member is *abandoned*: its
//! in-flight request fails, and it is sent a snapshot instead.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Clock;
use tokio::sync::watch;
use tokio::time::Instant;
use types::NodeId;

/// Tracks members that are receiving a snapshot or catching up after one. Clones share the state.
#[derive(Clone)]
pub(crate) struct LaggingMembers {
    clock: Clock,
    /// How long the log is retained for a member that makes no progress.
    timeout: Duration,
    members: Arc<Mutex<BTreeMap<NodeId, CatchUp>>>,
    /// The highest index that must be purged even if members still need it.
    abandon_through: Arc<watch::Sender<u64>>,
}

/// A member's position: its snapshot's last index, or its match index if higher.
struct CatchUp {
    entry: u64,
    /// When it last made progress; `None` if it never accepted an offer.
    last_progress: Option<Instant>,
    /// The number of snapshot transfers in flight.
    transfers: usize,
}

/// Retains the log for a member for the duration of a snapshot transfer.
#[must_use]
pub(crate) struct TransferGuard {
    lagging: LaggingMembers,
    node: NodeId,
    accepted: bool,
}

impl TransferGuard {
    /// Records that the member accepted the offer, so the log is retained if the transfer is interrupted.
    pub fn mark_accepted(&mut self) {
        self.accepted = true;
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        if let Some(member_state) = self.lagging.members.lock().get_mut(&self.node) {
            member_state.transfers = member_state.transfers.saturating_sub(1);
            if self.accepted {
                member_state.last_progress = Some(self.lagging.clock.now());
            }
        }
    }
}

impl LaggingMembers {
    pub fn new(clock: Clock, timeout: Duration) -> Self {
        Self { clock, timeout, members: Arc::default(), abandon_through: Arc::default() }
    }

    /// Registers the transfer of a snapshot that ends at `entry`.
    pub fn begin_transfer(&self, node: NodeId, entry: u64) -> TransferGuard {
        let mut members = self.members.lock();
        let member_state = members.entry(node).or_insert(CatchUp { entry, last_progress: None, transfers: 0 });
        (member_state.entry, member_state.transfers) = (entry, member_state.transfers + 1);
        TransferGuard { lagging: self.clone(), node, accepted: false }
    }

    /// Returns the highest index that can be purged without affecting a tracked member, if there is one.
    ///
    /// `matched` returns a member's match index. Members that reached `caught_up` are no longer tracked.
    pub fn purge_limit(&self, caught_up: u64, matched: impl Fn(NodeId) -> Option<u64>) -> Option<u64> {
        let now = self.clock.now();
        self.members.lock().retain(|node, member_state| {
            // A lower match index predates the snapshot.
            let match_index = matched(*node).filter(|entry| *entry >= member_state.entry);
            if let Some(entry) = match_index.filter(|entry| *entry > member_state.entry) {
                (member_state.entry, member_state.last_progress) = (entry, Some(now));
            }
            let is_recent = |progress| now.saturating_duration_since(progress) < self.timeout;
            let progressing = member_state.last_progress.is_some_and(is_recent);
            member_state.transfers > 0 || (match_index.is_none_or(|entry| entry < caught_up) && progressing)
        });
        self.slowest()
    }

    /// Returns the lowest position of a tracked member.
    pub fn slowest(&self) -> Option<u64> {
        self.members.lock().values().map(|member_state| member_state.entry).min()
    }

    /// Abandons replication to members that lack `entry`.
    pub fn abandon(&self, entry: u64) {
        self.abandon_through.send_replace(entry);
    }

    /// Completes when replication of the entries after `previous` is abandoned.
    pub async fn abandoned(&self, previous: Option<u64>) {
        let mut updates = self.abandon_through.subscribe();
        while updates.changed().await.is_ok() {
            if previous < Some(*updates.borrow_and_update()) {
                return;
            }
        }
        pending().await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(120);

    #[tokio::test(start_paused = true)]
    async fn retains_log_until_member_catches_up_or_times_out() {
        let clock = Clock::real();
        let node = NodeId(3);
        let lagging = LaggingMembers::new(clock.clone(), TIMEOUT);
        let purge_limit = |match_index: u64| lagging.purge_limit(1000, |_| Some(match_index));
        assert_eq!(purge_limit(5), None, "no member is tracked");
        let mut guards = [lagging.begin_transfer(node, 100), lagging.begin_transfer(NodeId(4), 700)];
        clock.sleep(2 * TIMEOUT).await;
        assert_eq!(purge_limit(5), Some(100), "transfer in flight");
        guards.iter_mut().for_each(TransferGuard::mark_accepted);
        drop(guards);
        assert_eq!(
            lagging.purge_limit(1000, |member| (member == node).then_some(800)),
            Some(700),
            "the slowest member sets the limit"
        );
        clock.sleep(TIMEOUT / 2).await;
        assert_eq!(purge_limit(900), Some(900));
        clock.sleep(TIMEOUT / 2).await;
        assert_eq!(purge_limit(900), Some(900), "progress resets the timeout");
        assert_eq!(purge_limit(1000), None, "both caught up");

        lagging.begin_transfer(node, 100).mark_accepted();
        assert_eq!(purge_limit(5), Some(100), "an interrupted transfer may resume");
        clock.sleep(TIMEOUT / 2).await;
        drop(lagging.begin_transfer(node, 100));
        clock.sleep(TIMEOUT / 2).await;
        assert_eq!(purge_limit(5), None, "unaccepted offers do not reset the timeout");
    }

    #[tokio::test]
    async fn abandons_only_members_that_lack_the_entry() {
        let lagging = LaggingMembers::new(Clock::real(), TIMEOUT);
        lagging.abandon(90);
        let mut new = pin!(lagging.abandoned(None));
        let mut slow = pin!(lagging.abandoned(Some(99)));
        let mut fast = pin!(lagging.abandoned(Some(100)));
        assert!(poll!(&mut new).is_pending(), "earlier notifications are ignored");
        assert!(poll!(&mut slow).is_pending() && poll!(&mut fast).is_pending());
        lagging.abandon(100);
        assert!(poll!(&mut new).is_ready() && poll!(&mut slow).is_ready());
        assert!(poll!(&mut fast).is_pending(), "it has every purged entry");
    }
}
