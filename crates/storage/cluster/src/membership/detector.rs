//! The failure detector: marks nodes down, out and up again (docs/protocols/storage-cluster.md#failure-detection). Acts
//! on the leader.
//!
//! Every heartbeat response lists the nodes that the responder cannot reach. A node is *down* when most of the online
//! nodes that share data with it, and the leader, agree on that, so one broken link is not enough. It is *out* when it
//! has stayed down for the down timeout. Timers are local to a term, so a new leader starts them again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::Task;
use namespace::View;
use runtime::Clock;
use tokio::time::Instant;
use types::{Action, Node, NodeId, Operation, PlacementGroup, RecordUpdate, Timestamp};

use super::{Health, Mode, NodeState, NodeStates, Outage, down_timeout};
use crate::net::Peers;
use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_millis(500);
/// Longer than a round of heartbeats, so that a leader that was paused, or a node that has just joined, is up to date.
const CONFIRMATION: Duration = Duration::from_secs(2);
/// How long a node that is out must stay reachable to come back in, unless the down timeout is shorter.
const STABILIZATION_PERIOD: Duration = Duration::from_mins(1);
/// Bounds the size of a node's record.
const OUTAGES_MAX: usize = 64;

/// For each online node, the nodes that it cannot reach.
type Reports = BTreeMap<NodeId, BTreeSet<NodeId>>;

/// The task that maintains [`NodeState::health`] and the outage history.
pub struct FailureDetector {
    state: ReplicatedState,
    peers: Peers,
    term: u64,
    /// Whether each node is reachable by agreement, and since when.
    reachability: BTreeMap<NodeId, (bool, Instant)>,
}

/// What the detector knows about a node.
#[derive(Clone, Copy, Debug)]
struct Observation {
    is_reachable: bool,
    /// How long that has been so.
    age: Duration,
    /// Whether so many nodes are unreachable that the network is the likelier cause.
    is_mass_failure: bool,
}

impl FailureDetector {
    /// Creates the task.
    pub const fn new(state: ReplicatedState, peers: Peers) -> Self {
        Self { state, peers, term: 0, reachability: BTreeMap::new() }
    }

    fn observe(&mut self, nodes: &[Node], groups: &[PlacementGroup], reports: &Reports, now: Instant) {
        let current = |node: &Node| {
            let is_reachable = !is_unreachable(node.id, self.state.node, groups, reports);
            let unchanged = self.reachability.get(&node.id).copied().filter(|(before, _)| *before == is_reachable);
            (node.id, unchanged.unwrap_or((is_reachable, now)))
        };
        self.reachability = nodes.iter().map(current).collect();
    }

    /// Commits `update`, and keeps a node from committing the writes that it has buffered for NFS clients, whenever it returns.
    async fn fence_gateway(&self, node: NodeId, update: RecordUpdate) -> Result<()> {
        let label = format!("{}{node}", namespace::GATEWAY_LABEL);
        let found = self.state.read_local(move |view| view.find_sessions(|session| session.label == label)).await?;
        let fenced = found.iter().filter(|_| !runtime::host::fault_point("planted-unfenced-write"));
        let sessions = fenced.map(|session| session.id).collect();
        self.state.propose(Operation::FenceSessions { sessions, update }).await.map(drop)
    }

    /// Returns whether at least half of the nodes that are in use are unreachable.
    fn is_mass_failure(&self, states: &NodeStates) -> bool {
        let is_used = |state: &NodeState| state.health != Health::Out && !state.mode.is_leaving();
        let used = self.reachability.iter().filter(|(node, _)| is_used(states.of(**node)));
        let (reachable, unreachable): (Vec<bool>, Vec<bool>) =
            used.map(|(_, (is_reachable, _))| *is_reachable).partition(|is_up| *is_up);
        unreachable.len() >= reachable.len()
    }
}

impl Task for FailureDetector {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let raft = self.state.consensus.status();
        let mut reports = self.peers.liveness.reports();
        reports.insert(raft.node, self.peers.unreachable());
        let has_quorum = 2 * raft.voters().filter(|voter| reports.contains_key(voter)).count() > raft.voters().count();
        if !raft.is_leader() || !has_quorum || raft.term != self.term {
            self.term = raft.term;
            self.reachability.clear();
            return Ok(INTERVAL);
        }
        let read = |view: View| -> Result<_> {
            Ok((view.nodes()?, view.placement_groups()?, NodeStates::read(&view)?, down_timeout(&view)?))
        };
        let (nodes, groups, states, timeout) = self.state.read_local(read).await?;
        let now = clock.now();
        let wall = control::wall_time(clock);
        self.observe(&nodes, &groups, &reports, now);
        let is_mass_failure = self.is_mass_failure(&states);
        for node in &nodes {
            let Some(&(is_reachable, since)) = self.reachability.get(&node.id) else { continue };
            let before = states.of(node.id);
            let observation = Observation { is_reachable, age: now - since, is_mass_failure };
            let Some(after) = next_state(before, observation, timeout, wall) else { continue };
            let mut update = states.update(node.id, &after);
            if after.health == Health::Out {
                update = update.audited(Action::MarkNodeOut, node.name.clone());
            }
            if before.health == Health::Up && after.health == Health::Down {
                self.fence_gateway(node.id, update).await?;
            } else {
                self.state.propose(update).await?;
            }
            if after.health != before.health {
                tracing::warn!(node = %node.id, name = node.name, health = ?after.health, "node health changed");
            }
        }
        Ok(INTERVAL)
    }
}

/// Returns whether most observers cannot reach `node`. They are the leader and the online nodes that share a placement
/// group with it, or all online nodes if there are none.
fn is_unreachable(node: NodeId, leader: NodeId, groups: &[PlacementGroup], reports: &Reports) -> bool {
    let shared = groups.iter().filter(|group| group.replica_of(node).is_some()).flat_map(|group| &group.replicas);
    let is_online_peer = |peer: &NodeId| *peer != node && reports.contains_key(peer);
    let mut observers: BTreeSet<NodeId> = shared.map(|replica| replica.node).filter(is_online_peer).collect();
    observers.insert(leader);
    if observers.len() == 1 {
        observers.extend(reports.keys().copied().filter(is_online_peer));
    }
    let reporters = observers.iter().filter(|peer| reports.get(*peer).is_some_and(|lost| lost.contains(&node))).count();
    node != leader && 2 * reporters > observers.len()
}

/// Returns the new state of a node, if it changes.
fn next_state(before: &NodeState, observation: Observation, timeout: Duration, now: Timestamp) -> Option<NodeState> {
    let Observation { is_reachable, age, is_mass_failure } = observation;
    let may_go_out = before.mode != Mode::Maintenance && !is_mass_failure;
    let health = match (before.health, is_reachable) {
        (Health::Up, false) if age >= CONFIRMATION => Health::Down,
        (Health::Down, false) if age >= timeout && may_go_out => Health::Out,
        (Health::Down, true) => Health::Up,
        (Health::Out, true) if age >= timeout.min(STABILIZATION_PERIOD) => Health::Up,
        (health, _) => health,
    };
    let mut after = NodeState { health, ..before.clone() };
    let at = Timestamp { seconds: now.seconds.saturating_sub_unsigned(age.as_secs()), ..now };
    if is_reachable && health == Health::Up {
        after.observed_since.get_or_insert(at);
        if let Some(outage) = after.outages.last_mut() {
            outage.end.get_or_insert(at.max(outage.start));
        }
    } else if before.health == Health::Up && health == Health::Down && before.observed_since.is_some() {
        after.outages.push(Outage { start: at, end: None, planned: before.mode != Mode::InService });
        if after.outages.len() > OUTAGES_MAX {
            after.observed_since = after.outages.remove(0).end;
        }
    }
    (after != *before).then_some(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(600);

    /// Feeds a node periods in which it is reachable or not, each with its length in seconds.
    fn after(mode: Mode, is_mass_failure: bool, periods: &[(bool, u64)]) -> NodeState {
        let mut state = NodeState { mode, ..NodeState::default() };
        let mut now = Timestamp::default();
        for &(is_reachable, length) in periods {
            for age in (0..length).map(Duration::from_secs) {
                state = next_state(&state, Observation { is_reachable, age, is_mass_failure }, TIMEOUT, now)
                    .unwrap_or(state);
                now.seconds += 1;
            }
        }
        state
    }

    #[test]
    fn node_goes_out_after_timeout_and_returns_after_stabilization_period() {
        let health = |periods: &[(bool, u64)]| after(Mode::InService, false, periods).health;
        assert_eq!(health(&[(false, 1)]), Health::Up);
        assert_eq!(health(&[(false, 600)]), Health::Down);
        assert_eq!(health(&[(false, 601)]), Health::Out);
        assert_eq!(health(&[(false, 601), (true, 30), (false, 5), (true, 59)]), Health::Out);
        let returned = after(Mode::InService, false, &[(true, 10), (false, 700), (true, 61)]);
        let seconds = |outage: &Outage| (outage.start.seconds, outage.end.unwrap().seconds);
        assert_eq!((returned.health, returned.outages.iter().map(seconds).collect()), (Health::Up, vec![(10, 710)]));
    }

    #[test]
    fn flapping_maintenance_and_mass_failure_mark_nothing_out() {
        let flapping = after(Mode::InService, false, &[(true, 1), (false, 20)].repeat(100));
        assert_eq!((flapping.health, flapping.outages.len()), (Health::Down, OUTAGES_MAX));
        assert_eq!(flapping.observed_since.unwrap().seconds, 36 * 21, "the history covers a shorter period");
        assert_eq!(after(Mode::Maintenance, false, &[(false, 2000)]).health, Health::Down);
        assert_eq!(after(Mode::InService, true, &[(false, 2000)]).health, Health::Down);
    }

    #[test]
    fn one_broken_link_is_no_agreement() {
        let is_down = |reporters: &[u64]| {
            let report = |node| (NodeId(node), reporters.contains(&node).then_some(NodeId(3)).into_iter().collect());
            is_unreachable(NodeId(3), NodeId(1), &[], &[1, 2].map(report).into())
        };
        assert_eq!([is_down(&[1]), is_down(&[2]), is_down(&[1, 2])], [false, false, true]);
    }
}
