//! Chooses the membership controller's next action. Pure.
//!
//! Address changes come first. Every registered node then becomes a learner. During bootstrap the expected nodes are
//! promoted as they catch up, and the pool is created once all of them are voters. From then on [`super::voters`]
//! chooses the voters. Nodes and volumes that are being removed are unregistered once nothing depends on them.

use std::collections::BTreeSet;

use consensus::Vote;
use types::{Node, NodeId, VolumeId};

use super::{Health, Mode, voters};

/// The lag, in log entries, up to which a learner counts as caught up.
const LAG_MAX: u64 = 100;
/// Placement groups in the first pool: several per volume of a small cluster, for an even load.
pub const PLACEMENT_GROUPS: u32 = 64;

/// The input of the decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The number of nodes that the cluster bootstraps with.
    pub bootstrap_expect: usize,
    /// The node that decides.
    pub leader: NodeId,
    /// The registered nodes, in order of joining.
    pub nodes: Vec<Node>,
    /// The members of the Raft group.
    pub members: Vec<RaftMember>,
    /// The index of the leader's last log entry.
    pub last_log: u64,
    /// Whether the leader and the voters have been the same for a while.
    pub is_settled: bool,
    /// Whether the first pool exists.
    pub has_pool: bool,
    /// Volumes that placement groups or copies of the metadata depend on.
    pub in_use: BTreeSet<VolumeId>,
    /// Volumes that are to be removed.
    pub retiring: BTreeSet<VolumeId>,
}

/// A member of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMember {
    pub node: NodeId,
    /// The address in the Raft configuration.
    pub address: String,
    pub vote: Vote,
    /// The last log index replicated to it; `None` if it is offline.
    pub matched: Option<u64>,
    pub mode: Mode,
    pub health: Health,
    /// Its failure domain.
    pub location: String,
    /// Whether it is far from most other nodes.
    pub is_distant: bool,
}

impl RaftMember {
    pub fn is_voter(&self) -> bool {
        self.vote == Vote::Voter
    }

    /// Returns whether it is a learner that is in service and has caught up with `last_log`.
    pub fn is_promotable(&self, last_log: u64) -> bool {
        let caught_up = self.matched.is_some_and(|matched| matched + LAG_MAX >= last_log);
        !self.is_voter() && caught_up && self.mode == Mode::InService && self.health == Health::Up
    }
}

/// An action of the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    UpdateAddress { node: NodeId, address: String },
    AddLearner { node: NodeId, address: String },
    RemoveLearner { node: NodeId },
    Promote { node: NodeId },
    Demote { node: NodeId },
    TransferLeadership,
    FormPool { replicas: u16, nodes: Vec<NodeId> },
    RemoveVolume { node: NodeId, volume: VolumeId },
    RemoveNode { node: NodeId },
}

/// Returns the next action, if any.
pub fn next_step(observed: &Observation) -> Option<Step> {
    let choose_voters: fn(&Observation) -> Option<Step> = if observed.has_pool { voters::next_step } else { bootstrap };
    let steps = [update_address, add_learner, remove_learner, choose_voters, remove_volume, remove_node];
    steps.iter().find_map(|step| step(observed))
}

fn update_address(observed: &Observation) -> Option<Step> {
    let has_moved =
        |node: &Node| observed.members.iter().any(|member| member.node == node.id && member.address != node.address);
    let node = observed.nodes.iter().find(|node| has_moved(node))?;
    Some(Step::UpdateAddress { node: node.id, address: node.address.clone() })
}

fn add_learner(observed: &Observation) -> Option<Step> {
    let is_member = |node: &Node| observed.members.iter().any(|member| member.node == node.id);
    let node = observed.nodes.iter().find(|node| !is_member(node))?;
    Some(Step::AddLearner { node: node.id, address: node.address.clone() })
}

fn remove_learner(observed: &Observation) -> Option<Step> {
    let is_registered = |member: &RaftMember| observed.nodes.iter().any(|node| node.id == member.node);
    let member = observed.members.iter().find(|member| !member.is_voter() && !is_registered(member))?;
    Some(Step::RemoveLearner { node: member.node })
}

fn remove_volume(observed: &Observation) -> Option<Step> {
    observed.nodes.iter().find_map(|node| {
        let is_empty = |volume: &&VolumeId| observed.retiring.contains(*volume) && !observed.in_use.contains(*volume);
        node.volumes.iter().find(is_empty).map(|&volume| Step::RemoveVolume { node: node.id, volume })
    })
}

fn remove_node(observed: &Observation) -> Option<Step> {
    let mut leaving = observed.members.iter().filter(|member| member.mode == Mode::Removing && !member.is_voter());
    leaving.find_map(|member| {
        let node = observed.nodes.iter().find(|node| node.id == member.node)?;
        let is_empty = node.volumes.iter().all(|volume| !observed.in_use.contains(volume));
        is_empty.then_some(Step::RemoveNode { node: node.id })
    })
}

fn bootstrap(observed: &Observation) -> Option<Step> {
    let is_staying =
        |node: &NodeId| observed.members.iter().any(|member| member.node == *node && !member.mode.is_leaving());
    let nodes: Vec<_> =
        observed.nodes.iter().map(|node| node.id).filter(is_staying).take(observed.bootstrap_expect).collect();
    let expected = || observed.members.iter().filter(|member| nodes.contains(&member.node));
    if let Some(member) = expected().find(|member| member.is_promotable(observed.last_log)) {
        return Some(Step::Promote { node: member.node });
    }
    let voters = expected().filter(|member| member.is_voter()).count();
    let replicas = if observed.bootstrap_expect >= 3 { 3 } else { 1 };
    (observed.bootstrap_expect > 0 && voters >= observed.bootstrap_expect).then_some(Step::FormPool { replicas, nodes })
}

#[cfg(test)]
pub(super) mod tests {
    use types::Incarnation;

    use super::*;

    fn node(id: u64) -> Node {
        Node {
            id: NodeId(id),
            name: "node".to_owned(),
            address: format!("n{id}:7400"),
            volumes: vec![VolumeId(uuid::Uuid::from_u128(id.into()))],
            incarnation: Incarnation(0),
            key_fingerprint: String::new(),
        }
    }

    pub fn raft_member(id: u64, vote: Vote, matched: u64) -> RaftMember {
        RaftMember {
            node: NodeId(id),
            address: format!("n{id}:7400"),
            vote,
            matched: Some(matched),
            mode: Mode::InService,
            health: Health::Up,
            location: String::new(),
            is_distant: false,
        }
    }

    pub fn observed(nodes: &[u64], members: Vec<RaftMember>) -> Observation {
        Observation {
            bootstrap_expect: 3,
            leader: NodeId(1),
            nodes: nodes.iter().copied().map(node).collect(),
            members,
            last_log: 1000,
            is_settled: true,
            has_pool: false,
            in_use: BTreeSet::new(),
            retiring: BTreeSet::new(),
        }
    }

    #[test]
    fn three_nodes_bootstrap_step_by_step() {
        let mut now = observed(&[1, 5, 9], vec![raft_member(1, Vote::Voter, 1000)]);
        let mut steps = Vec::new();
        while let Some(step) = next_step(&now) {
            match &step {
                Step::AddLearner { node, .. } => now.members.push(raft_member(node.0, Vote::Learner, 990)),
                Step::Promote { node } => {
                    let member = now.members.iter_mut().find(|member| member.node == *node).unwrap();
                    member.vote = Vote::Voter;
                }
                Step::FormPool { .. } => now.has_pool = true,
                _ => panic!("{step:?}"),
            }
            steps.push(step);
        }
        let address = |id| format!("n{id}:7400");
        assert_eq!(
            steps,
            [
                Step::AddLearner { node: NodeId(5), address: address(5) },
                Step::AddLearner { node: NodeId(9), address: address(9) },
                Step::Promote { node: NodeId(5) },
                Step::Promote { node: NodeId(9) },
                Step::FormPool { replicas: 3, nodes: vec![NodeId(1), NodeId(5), NodeId(9)] },
            ]
        );
    }

    #[test]
    fn pool_waits_for_all_expected_nodes() {
        let members = vec![raft_member(1, Vote::Voter, 1000), raft_member(5, Vote::Voter, 1000)];
        assert_eq!(next_step(&observed(&[1, 5], members)), None);
    }

    #[test]
    fn lagging_learner_is_not_promoted() {
        let members = vec![
            raft_member(1, Vote::Voter, 1000),
            raft_member(5, Vote::Voter, 1000),
            raft_member(9, Vote::Learner, 100),
        ];
        assert_eq!(next_step(&observed(&[1, 5, 9], members)), None);
    }

    #[test]
    fn single_node_forms_pool_with_one_replica() {
        let mut single = observed(&[1], vec![raft_member(1, Vote::Voter, 5)]);
        single.bootstrap_expect = 1;
        assert_eq!(next_step(&single), Some(Step::FormPool { replicas: 1, nodes: vec![NodeId(1)] }));
    }

    #[test]
    fn address_change_comes_first() {
        let voters = [1, 5, 9].map(|id| raft_member(id, Vote::Voter, 1000));
        let mut moved = observed(&[1, 5, 9], voters.to_vec());
        moved.nodes[1].address = "elsewhere:7400".to_owned();
        let step = Step::UpdateAddress { node: NodeId(5), address: "elsewhere:7400".to_owned() };
        assert_eq!(next_step(&moved), Some(step));
        moved.members[1].address = "elsewhere:7400".to_owned();
        assert!(matches!(next_step(&moved), Some(Step::FormPool { .. })));
    }

    #[test]
    fn node_is_removed_only_without_replicas_and_vote() {
        let members = [(1, Vote::Voter), (5, Vote::Learner)];
        let mut now = observed(&[1, 5], members.map(|(id, vote)| raft_member(id, vote, 1000)).to_vec());
        (now.has_pool, now.in_use) = (true, node(5).volumes.into_iter().collect());
        now.members[1].mode = Mode::Removing;
        assert_eq!(next_step(&now), None);
        now.in_use.clear();
        now.members[1].vote = Vote::Voter;
        assert_eq!(next_step(&now), Some(Step::Demote { node: NodeId(5) }));
        now.members[1].vote = Vote::Learner;
        assert_eq!(next_step(&now), Some(Step::RemoveNode { node: NodeId(5) }));
        now.nodes.pop();
        assert_eq!(next_step(&now), Some(Step::RemoveLearner { node: NodeId(5) }));
    }
}
