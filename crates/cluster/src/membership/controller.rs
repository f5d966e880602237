//! The membership controller: reconciles the Raft configuration with the registered nodes.
//!
//! It runs on every node to refresh the registry, but acts only on the leader. Each action is derived from the current
//! state by [`next_step`] and is idempotent, so a new leader simply continues.

use std::time::Duration;

use namespace::View;
use runtime::Clock;
use types::{Operation, Registration};

use super::plan::{Observation, PLACEMENT_GROUPS, Pool, RaftMember, Step, next_step};
use crate::net::{Liveness, Peers, Survey};
use crate::{ClusterError, ReplicatedState, Task};

/// Short, because an administrator who adds a node is waiting.
const INTERVAL: Duration = Duration::from_millis(250);
/// The task that adds, promotes and demotes Raft members and creates the first pool.
pub struct MembershipController {
    /// The registered nodes and the Raft group.
    pub state: ReplicatedState,
    /// The registry to refresh, and the failure detector.
    pub peers: Peers,
    /// Reports which nodes lack secrets.
    pub survey: Survey,
    /// The number of nodes that the cluster bootstraps with.
    pub bootstrap_expect: usize,
}

impl Task for MembershipController {
    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        self.peers.registry.refresh(&self.state).await?;
        if !self.state.consensus.is_leader() {
            return Ok(INTERVAL);
        }
        match next_step(&self.observe().await?) {
            // Once the cluster reports ready, any voter must be able to sign certificates.
            Some(Step::FormPool { .. }) if self.any_node_lacks_secrets().await? => Ok(INTERVAL),
            Some(step) => self.apply(step).await.map(|()| Duration::ZERO),
            None => Ok(INTERVAL),
        }
    }
}

impl MembershipController {
    /// Ignores nodes that do not respond.
    async fn any_node_lacks_secrets(&self) -> Result<bool, ClusterError> {
        Ok(self.survey.nodes().await?.iter().any(|node| !node.missing_secrets.is_empty()))
    }

    async fn observe(&self) -> Result<Observation, ClusterError> {
        let read = |view: View| Ok::<_, ClusterError>((view.nodes()?, view.pools()?.len(), view.placement_groups()?));
        let (nodes, pools, groups) = self.state.read(read).await?;
        let status = self.state.consensus.status();
        Ok(Observation {
            bootstrap_expect: self.bootstrap_expect,
            nodes,
            members: status.members.into_iter().map(|known| raft_member(known, &self.peers.liveness)).collect(),
            last_log: status.last_log.unwrap_or_default(),
            pool: if pools > 0 { Pool::Formed } else { Pool::Missing },
            replica_nodes: groups.iter().flat_map(|group| &group.replicas).map(|replica| replica.node).collect(),
        })
    }

    async fn apply(&self, step: Step) -> Result<(), ClusterError> {
        tracing::info!(?step, "changing membership");
        let consensus = &self.state.consensus;
        match step {
            Step::UpdateAddress { node, address } | Step::AddLearner { node, address } => {
                consensus.add_learner(node, &address).await?
            }
            // The audit log derives these events from the membership entries.
            Step::Promote { node } => consensus.promote(node).await?,
            Step::Demote { node } => consensus.demote(node).await?,
            Step::FormPool { replicas, nodes } => {
                let form = Registration::FormPool { replicas, groups: PLACEMENT_GROUPS, nodes };
                self.state.propose(Operation::Register(form)).await?;
            }
        }
        Ok(())
    }
}

/// Discards the log position of an offline member, so that it is not promoted.
fn raft_member(known: consensus::Member, liveness: &Liveness) -> RaftMember {
    let matched = known.matched.filter(|_| liveness.is_alive(known.node));
    RaftMember { node: known.node, address: known.address, vote: known.vote, matched }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use consensus::Vote;
    use runtime::Clock;
    use types::{Incarnation, Node, NodeId};

    use super::*;

    fn node(id: u64) -> Node {
        let (address, key_fingerprint) = (format!("n{id}:7400"), String::new());
        Node {
            id: NodeId(id),
            name: "node".to_owned(),
            address,
            volumes: Vec::new(),
            incarnation: Incarnation(0),
            key_fingerprint,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn offline_learner_is_not_promoted() {
        let clock = Clock::real();
        let liveness = Liveness::new(clock.clone());
        let member = |id, vote| {
            let known = consensus::Member { node: NodeId(id), address: node(id).address, vote, matched: Some(1000) };
            raft_member(known, &liveness)
        };
        let next = || {
            next_step(&Observation {
                bootstrap_expect: 3,
                nodes: [1, 5, 9].map(node).to_vec(),
                members: vec![member(1, Vote::Voter), member(5, Vote::Voter), member(9, Vote::Learner)],
                last_log: 1000,
                pool: Pool::Missing,
                replica_nodes: BTreeSet::new(),
            })
        };
        assert_eq!(next(), Some(Step::Promote { node: NodeId(9) }));
        clock.sleep(Duration::from_secs(60)).await;
        assert_eq!(next(), None);
        liveness.record_heartbeat(NodeId(9));
        assert_eq!(next(), Some(Step::Promote { node: NodeId(9) }));
    }
}
