//! A leader that is to lead no longer offers its place to the other voters, and takes it back if none of them takes it.
//!
//! From the first offer on openraft takes no proposal and sends no heartbeat while this node leads, and it keeps to that
//! for ever: who was told to take over may be gone, or reach too few of the others. So the next voter is told to when one
//! has not taken over in time. In the end this node ends its term itself, and stands for election in the next one.
//!
//! **Bound.** The longest election timeout and a heartbeat after the first offer, another node leads or this one stands
//! for election. By then the last heartbeat of the old term binds nobody any more (see [`crate::lease`]), so that those
//! who are there can vote at once. A voter that is lost while it stands for election leaves the others to their election
//! timeouts, as any leader does.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;
use runtime::{Clock, OnError, Tasks};
use tokio::sync::Semaphore;
use types::NodeId;

use crate::member::status_of;
use crate::options::Timing;
use crate::raft_types::{Group, Raft, Vote, VoteRequest};

/// No member has this number: they begin with 1.
const NOBODY: u64 = 0;

/// Hands the leadership of this node over; clones are the same.
#[derive(Clone)]
pub(crate) struct HandOver {
    node: NodeId,
    raft: Raft,
    clock: Clock,
    tasks: Tasks,
    timing: Timing,
    turn: Arc<Semaphore>,
}

impl HandOver {
    pub fn new(node: NodeId, raft: Raft, clock: Clock, tasks: Tasks, timing: Timing) -> Self {
        Self { node, raft, clock, tasks, timing, turn: Arc::new(Semaphore::new(1)) }
    }

    /// Begins to offer leadership to the other voters, if this node leads, there are any, and it does not do so already;
    /// says whether it began. It goes on whether or not the caller waits.
    pub fn begin(&self) -> bool {
        let status = status_of(self.node, &self.raft.metrics().borrow_watched());
        let successors = status.successors();
        if successors.is_empty() {
            return false;
        }
        let Ok(turn) = Arc::clone(&self.turn).try_acquire_owned() else { return false };
        let (offering, shutdown) = (self.clone(), self.tasks.shutdown());
        self.tasks.spawn("hand-over", OnError::Log, async move {
            let _turn = turn;
            // It ends early only with the core, which is the watcher's concern.
            shutdown.unless_cancelled(offering.offer(status.term, &successors)).await;
        });
        true
    }

    /// Offers leadership to one voter after the other, and begins anew behind the last one while there is time.
    async fn offer(&self, term: u64, successors: &[NodeId]) -> Option<()> {
        let end = self.clock.now() + self.timing.election_max + self.timing.heartbeat;
        for to in successors.iter().cycle() {
            tracing::info!(%to, "offer leadership");
            self.raft.trigger().transfer_leader(to.get()).await.ok()?;
            let left = end.saturating_duration_since(self.clock.now());
            // A voter that lacks entries waits for them as long as this before it gives up. The last one has what is left.
            let is_last = left < self.timing.election_min * 2;
            if self.is_relieved(term, if is_last { left } else { self.timing.election_min }).await {
                return Some(());
            }
            if is_last {
                return self.take_back(term).await;
            }
        }
        None
    }

    /// Ends the term with a vote for nobody in the next one, and stands for election.
    ///
    /// Within a term a vote gives way to one for a higher number, be that node elected or not. So a vote for a member could
    /// depose another one that has taken over at the last moment. That for nobody is refused as soon as this node has voted
    /// for somebody in that term.
    async fn take_back(&self, term: u64) -> Option<()> {
        tracing::warn!("nobody took leadership over: this node stands for election again");
        loop {
            let last_log_id = self.raft.with_raft_state(|state| state.log_ids.last().cloned()).await.ok()?;
            let vote = Vote::new(term + 1, NOBODY);
            let answer = self.raft.vote(VoteRequest { vote, last_log_id, leadership_transfer: false }).await.ok()?;
            if answer.vote_granted {
                break;
            }
            // A follower has answered a message that was still under way, and is bound a little longer.
            if self.is_relieved(term, self.timing.heartbeat).await {
                return Some(());
            }
        }
        self.raft.trigger().elect(true).await.ok()
    }

    /// Waits until this node does not lead in that term any more; says whether it came to that in time.
    async fn is_relieved(&self, term: u64, limit: Duration) -> bool {
        let mut news = self.raft.metrics();
        let relieved = async {
            while leads_in(term, &news.borrow_and_update()) {
                if news.changed().await.is_err() {
                    return;
                }
            }
        };
        self.clock.timeout(limit, relieved).await.is_ok()
    }
}

fn leads_in(term: u64, metrics: &RaftMetrics<Group>) -> bool {
    metrics.state == ServerState::Leader && metrics.current_term == term
}

#[cfg(test)]
mod tests {
    use openraft::Config;
    use openraft::testing::log::StoreBuilder;
    use tokio::sync::watch;

    use super::*;
    use crate::Transport;
    use crate::behind::Behind;
    use crate::conformance::Builder;
    use crate::metrics::Metrics;
    use crate::moment_tests::Nobody;
    use crate::network::Network;

    #[tokio::test]
    async fn who_takes_over_at_the_last_moment_is_not_deposed() {
        let (_dir, log, machine) = Builder.build().await.expect("a log and a state store");
        let (clock, timing, metrics) = (Clock::real(), Timing::default(), Metrics::new(&runtime::Metrics::new()));
        let transport: Arc<dyn Transport> = Arc::new(Nobody);
        let (_asked, asked) = watch::channel(());
        let network =
            Network::new(&transport, timing, &clock, &metrics, asked, &Behind::new(clock.clone(), Duration::ZERO));
        let raft = Raft::new(1, Arc::new(Config::default()), network, log, machine).await.expect("a core");
        let ask = async |vote| {
            let request = VoteRequest { vote, last_log_id: None, leadership_transfer: false };
            raft.vote(request).await.expect("an answer")
        };

        // The second of three voters stands for election in the next term, after the third was offered leadership.
        let second = Vote::new(5, 2);
        assert!(ask(second).await.vote_granted);
        let hand_over = HandOver::new(NodeId(1), raft.clone(), clock, Tasks::new("test"), timing);
        hand_over.take_back(4).await.expect("the core runs");
        assert_eq!(ask(Vote::new(1, NOBODY)).await.vote, second, "it would refuse what the second one writes");
        raft.shutdown().await.expect("an orderly stop");
    }
}
