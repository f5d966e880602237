//! The membership controller: reconciles the Raft configuration with the registered nodes and their states.
//!
//! It runs on every node to refresh the registry, but acts only on the leader. Each action is derived from the current
//! state by [`next_step`] and is idempotent, so a new leader simply continues.

use std::collections::BTreeSet;
use std::time::Duration;

use control::Task;
use control::hold::Hold;
use namespace::{AuditRetention, View};
use runtime::{Clock, blocking};
use tokio::time::Instant;
use types::{Condition, Distances, Labels, Node, NodeId, Operation, RecordUpdate, Registration, RoundTrips, VolumeId};
use wire::v1;

use super::plan::{Observation, PLACEMENT_GROUPS, RaftMember, Step, next_step};
use super::{Disposition, Health, Mode, NodeState, NodeStates};
use crate::copies::Appointments;
use crate::net::{Peers, Survey, node_id, reliable_volumes, working_volumes};
use crate::{ClusterError, ReplicatedState, Result};

/// Short, because an administrator who adds a node is waiting.
const INTERVAL: Duration = Duration::from_millis(250);
/// Enough for one election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// A voter with a longer round trip would add noticeably to the latency of every write that waits for it.
const DISTANT_MICROSECONDS: u64 = 100_000;
/// How long the leader and the voters must be unchanged before a working voter is replaced by a better one.
const SETTLING_TIME: Duration = Duration::from_secs(15);

/// The task that changes the Raft members, creates the first pool, and unregisters drained nodes and volumes.
pub struct MembershipController {
    state: ReplicatedState,
    peers: Peers,
    survey: Survey,
    bootstrap_expect: usize,
    /// When this node became the leader or last changed the membership.
    changed: Option<Instant>,
}

impl Task for MembershipController {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        self.peers.registry.refresh(&self.state).await?;
        if !self.state.consensus.is_leader() {
            self.changed = None;
            return Ok(INTERVAL);
        }
        let is_settled = clock.now() - *self.changed.get_or_insert_with(|| clock.now()) >= SETTLING_TIME;
        // The local view spares an idle cluster the quorum round. If it is stale, a later step sees the change.
        let observed = self.observe(self.state.view()?, is_settled).await?;
        if next_step(&observed).is_none() {
            return Ok(INTERVAL);
        }
        let observed = self.observe(self.state.latest().await?, is_settled).await?;
        let step = match next_step(&observed) {
            Some(
                Step::Promote { .. }
                | Step::Demote { .. }
                | Step::FormPool { .. }
                | Step::RemoveNode { .. }
                | Step::RemoveVolume { .. },
            ) => self.confirm(observed).await?,
            step => step,
        };
        let Some(step) = step else { return Ok(INTERVAL) };
        self.changed = None;
        self.apply(step).await.map(|()| Duration::ZERO)
    }
}

impl MembershipController {
    /// Creates the task for a cluster that bootstraps with `bootstrap_expect` nodes.
    pub const fn new(state: ReplicatedState, peers: Peers, survey: Survey, bootstrap_expect: usize) -> Self {
        Self { state, peers, survey, bootstrap_expect, changed: None }
    }

    async fn observe(&self, view: View, is_settled: bool) -> Result<Observation> {
        let consensus = self.state.consensus.clone();
        let peers = self.peers.clone();
        let bootstrap_expect = self.bootstrap_expect;
        let read = move || {
            let status = consensus.status();
            let nodes = view.nodes()?;
            let states = NodeStates::read(&view)?;
            let labels = view.node_labels()?;
            let distances = view.distances()?;
            let member = |consensus::Member { node, address, vote, matched }: consensus::Member| RaftMember {
                node,
                address,
                vote,
                matched: if node == status.node { status.last_log } else { matched.filter(|_| peers.is_online(node)) },
                mode: states.of(node).mode,
                health: states.of(node).health,
                location: labels.get(&node).map(|labels| labels.location.clone()).unwrap_or_default(),
                is_distant: is_distant(node, &nodes, &distances),
            };
            let all = nodes.iter().map(|node| states.of(node.id));
            Ok::<_, ClusterError>(Observation {
                bootstrap_expect,
                leader: status.node,
                members: status.members.iter().cloned().map(member).collect(),
                last_log: status.last_log.unwrap_or_default(),
                is_settled,
                has_pool: !view.pools()?.is_empty(),
                in_use: volumes_needed(&view)?.into_iter().chain(Appointments::read(&view)?.volumes()).collect(),
                retiring: all.flat_map(|of| of.retiring.iter().chain(of.successors.keys())).copied().collect(),
                nodes,
            })
        };
        blocking(read).await
    }

    /// Plans again with the nodes that respond right now. Heartbeats are seconds old, and a vote for a node that has just
    /// failed can cost the quorum.
    async fn confirm(&self, mut observed: Observation) -> Result<Option<Step>> {
        let mut online = self.survey.nodes().await?;
        online.retain(|status| status.reachable);
        let responding: BTreeSet<NodeId> = online.iter().map(node_id).collect();
        for member in &mut observed.members {
            member.matched = member.matched.filter(|_| responding.contains(&member.node));
        }
        Ok(next_step(&observed).filter(|step| match step {
            // Once the cluster reports ready, any voter must be able to sign certificates.
            Step::FormPool { .. } => online.iter().all(|status| status.missing_secrets.is_empty()),
            Step::Demote { node } => !has_sole_secret(*node, &online),
            Step::RemoveNode { node } => !has_sole_secret(*node, &online) && are_reconciled(&observed.in_use, &online),
            Step::RemoveVolume { .. } => are_reconciled(&observed.in_use, &online),
            _ => true,
        }))
    }

    async fn apply(&self, step: Step) -> Result<()> {
        tracing::info!(?step, "changing membership");
        let consensus = &self.state.consensus;
        match step {
            Step::UpdateAddress { node, address } | Step::AddLearner { node, address } => {
                consensus.add_learner(node, &address).await?
            }
            Step::RemoveLearner { node } => {
                self.state.propose(forget(node)).await?;
                consensus.remove(node).await?;
            }
            // The audit log derives these events from the membership entries.
            Step::Promote { node } => consensus.promote(node).await?,
            Step::Demote { node } => consensus.demote(node).await?,
            Step::TransferLeadership => consensus.transfer_leadership(TRANSFER_TIMEOUT).await?,
            Step::FormPool { replicas, nodes } => {
                self.register(Registration::FormPool { replicas, groups: PLACEMENT_GROUPS, nodes }).await?
            }
            Step::RemoveVolume { node, volume } => self.register(Registration::RemoveVolume { node, volume }).await?,
            Step::RemoveNode { node } => self.register(Registration::RemoveNode { node }).await?,
        }
        Ok(())
    }

    async fn register(&self, change: Registration) -> Result<()> {
        self.state.propose(Operation::Register(change)).await.map(drop)
    }
}

/// Returns the volumes that cannot be unregistered yet. A volume that has left its placement groups is still needed until
/// their new replicas are complete, unless its data has been given up, in which case they may never be. A working
/// volume is also needed during a hold, because held blocks are not copied.
pub(super) fn volumes_needed(view: &View) -> Result<BTreeSet<VolumeId>> {
    let mut needed = view.volumes_in_use()?;
    let states = NodeStates::read(view)?;
    let is_held = Hold::widest(view)?.is_some();
    for node in view.nodes()? {
        let state = states.of(node.id);
        let waits = |id| if state.mode == Mode::Removing { state.health == Health::Up } else { state.is_retiring(id) };
        needed.extend(node.volumes.iter().copied().filter(|id| is_held && waits(*id) && !state.lost.contains(id)));
        needed.retain(|volume| state.disposition(*volume) != Disposition::Abandoned);
    }
    needed.extend(view.placement_groups()?.iter().flat_map(|group| &group.replicas).map(|replica| replica.volume));
    Ok(needed)
}

/// Returns whether more than half of the measured round trips of a node are long.
fn is_distant(node: NodeId, nodes: &[Node], distances: &Distances) -> bool {
    let others = nodes.iter().filter(|other| other.id != node);
    let (long, short): (Vec<u64>, Vec<u64>) =
        others.filter_map(|other| distances.between(node, other.id)).partition(|time| *time > DISTANT_MICROSECONDS);
    long.len() > short.len()
}

/// Returns whether `node` is online and may have a secret that none of the other online voters has fetched yet.
fn has_sole_secret(node: NodeId, online: &[v1::NodeStatus]) -> bool {
    let Some(leaving) = online.iter().find(|status| node_id(status) == node) else { return false };
    let voters = || online.iter().filter(|status| node_id(status) != node && status.role() == v1::NodeRole::Voter);
    let mut missing = voters().flat_map(|voter| &voter.missing_secrets);
    missing.any(|secret| {
        !leaving.missing_secrets.contains(secret) && voters().all(|voter| voter.missing_secrets.contains(secret))
    })
}

/// Returns whether those of `volumes` that work are reconciled. Otherwise a stray replica may be the last one
/// (docs/protocols/storage-data.md#reconciliation).
fn are_reconciled(volumes: &BTreeSet<VolumeId>, online: &[v1::NodeStatus]) -> bool {
    online.iter().all(|status| {
        let reliable = reliable_volumes(status);
        working_volumes(status).iter().all(|volume| reliable.contains(volume) || !volumes.contains(volume))
    })
}

/// Deletes the records of a removed node.
fn forget(node: NodeId) -> RecordUpdate {
    let name = node.to_string();
    RecordUpdate::default()
        .delete::<NodeState>(&name, Condition::Any)
        .delete::<Labels>(&name, Condition::Any)
        .delete::<RoundTrips>(&name, Condition::Any)
        .delete::<AuditRetention>(&name, Condition::Any)
}
