//! Serialized membership changes.
//!
//! Changing the voters uses joint consensus and takes two entries. If the second was never proposed, because the leader
//! failed or the request timed out, the current leader proposes it. Each change is conditional on the membership it was
//! planned from.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, RaftError};
use openraft::metrics::RaftMetrics;
use openraft::raft::Precondition;
use openraft::{BasicNode, ChangeMembers, ServerState};
use runtime::{OnError, Tasks};
use tokio::sync::{Semaphore, SemaphorePermit};
use types::NodeId;

use crate::Timing;
use crate::apply::Raft;
use crate::raft::status::{Status, Vote};
use crate::raft::{Change, LogId, Rejection, TypeConfig, WriteError, not_leader};

/// The maximum lag, in entries, of a learner being promoted: about one second of a busy log. Until it catches up, a new
/// voter raises the quorum without contributing to it.
const PROMOTION_LAG_MAX: u64 = 1000;

/// Allows one membership change at a time and completes interrupted ones; cheap to clone.
#[derive(Clone)]
pub(crate) struct MembershipChanger {
    raft: Raft,
    lock: Arc<Semaphore>,
}

impl MembershipChanger {
    /// Starts the task that completes interrupted changes.
    pub fn start(raft: Raft, tasks: &Tasks, clock: &runtime::Clock, timing: Timing) -> Self {
        let this = Self { raft, lock: Arc::new(Semaphore::new(1)) };
        let changes = this.clone();
        let clock = clock.clone();
        let shutdown = tasks.shutdown();
        tasks.spawn("membership", OnError::Exit, async move {
            let mut ticks = clock.interval(timing.election_min);
            while shutdown.unless_cancelled(ticks.tick()).await.is_some() {
                let completing = clock.timeout(timing.request_deadline, changes.complete());
                if let Some(Ok(Err(rejection))) = shutdown.unless_cancelled(completing).await {
                    tracing::info!(%rejection, "cannot complete the voter change yet");
                }
            }
        });
        this
    }

    pub fn try_lock(&self) -> Result<SemaphorePermit<'_>, Rejection> {
        self.lock.try_acquire().map_err(|_| Rejection::Busy { reason: "another change is in flight".into() })
    }

    /// Leaves a joint configuration, if this node is the leader and no change is in flight.
    async fn complete(&self) -> Result<(), Rejection> {
        let Ok(_guard) = self.try_lock() else { return Ok(()) };
        let (voters, at) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let configurations = metrics.membership_config.membership().get_joint_config();
            if metrics.state != ServerState::Leader || configurations.len() < 2 {
                return Ok(());
            }
            let Some(new) = configurations.last().cloned() else { return Ok(()) };
            (new, *metrics.membership_config.log_id())
        };
        tracing::info!(?voters, "completing an interrupted voter change");
        propose_change(&self.raft, ChangeMembers::ReplaceAllVoters(voters), at).await
    }
}

type Members = ChangeMembers<u64, BasicNode>;

/// A demoted voter remains a learner.
const KEEP_AS_LEARNER: bool = true;

/// Validates a change and translates it for openraft. Returns `None` if it is already in effect.
pub(crate) fn plan(change: &Change, status: &Status) -> Result<Option<Members>, Rejection> {
    let member = |node: NodeId| status.members.iter().find(|member| member.node == node);
    let reject = |reason: String| Err(Rejection::Membership { reason });
    let one = |node: NodeId| BTreeSet::from([node.get()]);
    let members = match change {
        Change::AddLearner { node, address } => {
            let nodes = BTreeMap::from([(node.get(), BasicNode::new(address))]);
            match member(*node) {
                Some(member) if member.address == *address => return Ok(None),
                Some(_) => ChangeMembers::SetNodes(nodes),
                None => ChangeMembers::AddNodes(nodes),
            }
        }
        Change::Promote { node } => match member(*node) {
            Some(member) if member.vote == Vote::Voter => return Ok(None),
            Some(member) => {
                // The learner or the leader is new, and the first response has not arrived.
                let matched = member.matched.ok_or(Rejection::ProgressUnknown { node: *node })?;
                let lag = status.last_log.unwrap_or(0).saturating_sub(matched);
                if lag > PROMOTION_LAG_MAX {
                    return reject(format!("node {node} is {lag} entries behind: wait until it has caught up"));
                }
                ChangeMembers::AddVoterIds(one(*node))
            }
            None => return reject(format!("node {node} is not a member: add it as a learner first")),
        },
        Change::Demote { node } => match member(*node) {
            Some(member) if member.vote == Vote::Voter => {
                if status.voters().count() == 1 {
                    return reject(format!("node {node} is the only voter"));
                }
                ChangeMembers::RemoveVoters(one(*node))
            }
            _ => return Ok(None),
        },
        Change::Remove { node } => match member(*node) {
            Some(member) if member.vote == Vote::Voter => {
                return reject(format!("node {node} is a voter: demote it first"));
            }
            Some(_) => ChangeMembers::RemoveNodes(one(*node)),
            None => return Ok(None),
        },
    };
    Ok(Some(members))
}

/// Proposes a change, on condition that the current membership is still the one at `at`.
pub(crate) async fn propose_change(raft: &Raft, members: Members, at: Option<LogId>) -> Result<(), Rejection> {
    let unchanged: Precondition<TypeConfig> = Precondition::LastMembershipLogId { last_membership_log_id: at };
    match raft.change_membership_if(members, KEEP_AS_LEARNER, [unchanged]).await {
        Ok(response) => {
            // The response can overtake the metrics, from which the next change is planned. Stale ones would make
            // that change look invalid, or already in effect.
            let is_shown =
                |metrics: &RaftMetrics<TypeConfig>| *metrics.membership_config.log_id() >= Some(response.log_id);
            raft.wait(None).metrics(is_shown, "membership").await.map(drop).map_err(|_| Rejection::OutcomeUnknown)
        }
        Err(RaftError::APIError(WriteError::ForwardToLeader(forward))) => Err(not_leader(forward.leader_id)),
        Err(RaftError::APIError(WriteError::LogEntryDiscarded(_)) | RaftError::Fatal(_)) => {
            Err(Rejection::OutcomeUnknown)
        }
        Err(RaftError::APIError(WriteError::ChangeMembershipError(error))) => Err(match error {
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                Rejection::Busy { reason: error.to_string() }
            }
            ChangeMembershipError::EmptyMembership(_)
            | ChangeMembershipError::LearnerNotFound(_)
            | ChangeMembershipError::UnsupportedMembershipTransition(_)
            | ChangeMembershipError::NodeMetadataChanged(_) => Rejection::Membership { reason: error.to_string() },
        }),
        Err(RaftError::APIError(error @ WriteError::PreconditionFailed(_))) => {
            Err(Rejection::Busy { reason: error.to_string() })
        }
    }
}
