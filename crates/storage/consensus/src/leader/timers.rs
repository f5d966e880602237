//! Heartbeats and elections on a tighter schedule than openraft's own timers allow.
//!
//! - openraft gives up on a heartbeat after one heartbeat interval, so a distant or busy follower would never count
//!   towards the leader's lease. It is therefore configured with a long interval, and heartbeats are triggered here.
//! - openraft campaigns a random election timeout after the leader's lease has expired. Here the voters campaign as
//!   soon as it has, one after the other to avoid a split vote. They begin with a pre-vote, which a voter that still
//!   hears the leader rejects. If none wins, openraft's timers apply.
//! - A leader that is far from most voters would delay every write, so it transfers leadership.

use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use types::NodeId;

use crate::member::LocalMember;
use crate::raft::{Fatal, Status};
use crate::{Role, Timing};

/// The number of consecutive heartbeats for which a leader must be distant before it transfers leadership.
const DISTANT_HEARTBEATS: u32 = 40;

impl LocalMember {
    /// The heartbeat and election task.
    pub async fn run_timers(self: Arc<Self>) {
        let timing = self.options.timing;
        // Both end only when the core stops, which the core monitor reports.
        let _stopped = futures::future::join(self.send_heartbeats(timing), self.campaign(timing)).await;
    }

    async fn send_heartbeats(&self, timing: Timing) -> Result<(), Fatal> {
        let mut ticks = self.clock.interval(timing.heartbeat);
        let mut distant_for = 0_u32;
        let mut limit = DISTANT_HEARTBEATS;
        loop {
            ticks.tick().await;
            let status = self.status();
            let is_distant = status.is_leader() && is_distant(&self.acknowledgement_ages(&status), timing);
            distant_for = if is_distant { distant_for.saturating_add(1) } else { 0 };
            if distant_for >= limit && self.leader_transfer.begin() {
                tracing::warn!("most voters are far from this node; transferring leadership");
                // Back off, in case all voters are far from each other.
                (distant_for, limit) = (0, limit.saturating_mul(4));
            }
            if status.is_leader() {
                self.raft.trigger().heartbeat().await?;
            }
        }
    }

    async fn campaign(&self, timing: Timing) -> Result<(), Fatal> {
        loop {
            let heard = self.raft.with_raft_state(|state| state.vote_last_modified()).await?;
            let silence = heard.map_or(Duration::ZERO, |heard| heard.elapsed());
            let remaining = campaign_delay(&self.status(), timing).map(|delay| delay.saturating_sub(silence));
            if remaining == Some(Duration::ZERO) && self.election_gate.is_open() {
                self.raft.trigger().elect(true).await?;
            }
            self.clock.sleep(remaining.filter(|left| !left.is_zero()).unwrap_or(timing.election_max)).await;
        }
    }

    /// Returns, for each other voter, the time since the last message that it acknowledged was sent.
    fn acknowledgement_ages(&self, status: &Status) -> Vec<Duration> {
        let acknowledged = self.raft.metrics().borrow_watched().heartbeat.clone().unwrap_or_default();
        let age = |voter: NodeId| acknowledged.get(&voter.get())?.as_ref().map(|sent| sent.elapsed());
        status.voters().filter(|voter| *voter != status.node).map(|voter| age(voter).unwrap_or(Duration::MAX)).collect()
    }
}

/// Returns how long after the leader's last message this node campaigns, or `None` unless it is a follower.
fn campaign_delay(status: &Status, timing: Timing) -> Option<Duration> {
    let leader = status.leader.filter(|_| status.role == Role::Follower)?;
    let turn = status.voters().filter(|voter| *voter != leader).position(|voter| voter == status.node)?;
    Some(timing.election_max + timing.heartbeat * (2 * u32::try_from(turn).ok()? + 1) / 3)
}

/// Returns whether the leader's quorum includes a distant voter, although the other voters could form one without the
/// leader. A near voter's acknowledgement is about one heartbeat old.
fn is_distant(ages: &[Duration], timing: Timing) -> bool {
    let quorum = ages.len().div_ceil(2) + 1;
    let younger_than = |limit: Duration| ages.iter().filter(|age| **age < limit).count();
    younger_than(timing.heartbeat * 2) + 1 < quorum && younger_than(timing.election_max) >= quorum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn distant(ages_ms: &[u64]) -> bool {
        let ages: Vec<_> = ages_ms.iter().copied().map(Duration::from_millis).collect();
        is_distant(&ages, Timing::default())
    }

    #[test]
    fn leader_is_distant_only_if_another_could_do_better() {
        assert!(distant(&[700, 900]));
        assert!(distant(&[250, 700, 900, 700]));
        assert!(!distant(&[250, 900]), "the follower is the distant one");
        assert!(!distant(&[700, 60_000]), "every quorum includes the slow link");
        assert!(!distant(&[700]));
        assert!(!distant(&[]));
    }
}
