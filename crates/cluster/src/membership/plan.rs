//! Chooses the membership controller's next action. Pure.
//!
//! Address changes come first. Every registered node then becomes a learner. During bootstrap the expected nodes are
//! promoted as they catch up, and the pool is created once all of them are voters.
//!
//! Later nodes stay learners until one takes over the replicas of a lost voter, whose vote it then takes too (rule
//! P13). The number of voters thus stays constant, except for one extra between promotion and demotion.

use std::collections::BTreeSet;

use types::{Node, NodeId};

/// The lag, in log entries, up to which a learner counts as caught up.
const LAG_MAX: u64 = 100;
/// Placement groups in the first pool: several per volume of a small cluster, for an even load.
pub const PLACEMENT_GROUPS: u32 = 64;

/// The input of the decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The number of nodes that the cluster bootstraps with.
    pub bootstrap_expect: usize,
    /// The registered nodes, in order of joining.
    pub nodes: Vec<Node>,
    /// The members of the Raft group.
    pub members: Vec<RaftMember>,
    /// The index of the leader's last log entry.
    pub last_log: u64,
    pub pool: Pool,
    /// Nodes with a replica in any placement group.
    pub replica_nodes: BTreeSet<NodeId>,
}

/// A member of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMember {
    pub node: NodeId,
    /// The address in the Raft configuration.
    pub address: String,
    pub vote: consensus::Vote,
    /// The last log index replicated to it; `None` if it is offline.
    pub matched: Option<u64>,
}

/// Whether the first pool exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    Formed,
    Missing,
}

/// An action of the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    UpdateAddress { node: NodeId, address: String },
    AddLearner { node: NodeId, address: String },
    Promote { node: NodeId },
    Demote { node: NodeId },
    FormPool { replicas: u16, nodes: Vec<NodeId> },
}

/// Returns the next action, if any.
#[must_use]
pub fn next_step(observed: &Observation) -> Option<Step> {
    let steps = [update_address, add_learner, promote, form_pool, transfer_vote];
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

fn promote(observed: &Observation) -> Option<Step> {
    if observed.pool == Pool::Formed {
        return None;
    }
    let expected: Vec<NodeId> = bootstrap_nodes(observed);
    let is_ready = |member: &&RaftMember| expected.contains(&member.node) && is_promotable(member, observed);
    observed.members.iter().find(is_ready).map(|member| Step::Promote { node: member.node })
}

fn is_promotable(member: &RaftMember, observed: &Observation) -> bool {
    let caught_up = member.matched.is_some_and(|matched| matched + LAG_MAX >= observed.last_log);
    member.vote == consensus::Vote::Learner && caught_up
}

/// Moves the vote of a node without replicas to a learner with replicas.
fn transfer_vote(observed: &Observation) -> Option<Step> {
    if observed.pool == Pool::Missing {
        return None;
    }
    let has_replicas = |member: &RaftMember| observed.replica_nodes.contains(&member.node);
    let voters: Vec<_> = observed.members.iter().filter(|member| member.vote == consensus::Vote::Voter).collect();
    let idle = voters.iter().find(|voter| !has_replicas(voter))?;
    if voters.len() > observed.bootstrap_expect {
        return Some(Step::Demote { node: idle.node });
    }
    let successor = observed.members.iter().find(|member| has_replicas(member) && is_promotable(member, observed));
    successor.map(|successor| Step::Promote { node: successor.node })
}

fn form_pool(observed: &Observation) -> Option<Step> {
    let voters = observed.members.iter().filter(|member| member.vote == consensus::Vote::Voter).count();
    let complete = observed.bootstrap_expect > 0 && voters >= observed.bootstrap_expect;
    if observed.pool == Pool::Formed || !complete {
        return None;
    }
    let replicas = if observed.bootstrap_expect >= 3 { 3 } else { 1 };
    Some(Step::FormPool { replicas, nodes: bootstrap_nodes(observed) })
}

fn bootstrap_nodes(observed: &Observation) -> Vec<NodeId> {
    observed.nodes.iter().take(observed.bootstrap_expect).map(|node| node.id).collect()
}

#[cfg(test)]
mod tests {
    use consensus::Vote;
    use types::{Incarnation, VolumeId};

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

    fn raft_member(id: u64, vote: Vote, matched: u64) -> RaftMember {
        RaftMember { node: NodeId(id), address: format!("n{id}:7400"), vote, matched: Some(matched) }
    }

    fn observed(nodes: &[u64], members: Vec<RaftMember>) -> Observation {
        let nodes = nodes.iter().copied().map(node).collect();
        let replica_nodes = BTreeSet::new();
        Observation { bootstrap_expect: 3, nodes, members, last_log: 1000, pool: Pool::Missing, replica_nodes }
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
                Step::FormPool { .. } => now.pool = Pool::Formed,
                Step::UpdateAddress { .. } | Step::Demote { .. } => panic!("{step:?}"),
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
    fn later_node_stays_learner() {
        let voters = [1, 5, 9].map(|id| raft_member(id, Vote::Voter, 1000));
        let mut grown = observed(&[1, 5, 9, 40], voters.to_vec());
        grown.pool = Pool::Formed;
        assert!(matches!(next_step(&grown), Some(Step::AddLearner { node: NodeId(40), .. })));
        grown.members.push(raft_member(40, Vote::Learner, 1000));
        assert_eq!(next_step(&grown), None);
    }

    #[test]
    fn vote_follows_replicas() {
        let members = [(1, Vote::Voter), (5, Vote::Voter), (9, Vote::Voter), (40, Vote::Learner)];
        let mut now = observed(&[1, 5, 9, 40], members.map(|(id, vote)| raft_member(id, vote, 1000)).to_vec());
        (now.pool, now.replica_nodes) = (Pool::Formed, [1, 5, 9].map(NodeId).into());
        assert_eq!(next_step(&now), None);
        now.replica_nodes = [1, 9, 40].map(NodeId).into();
        now.members[3].matched = Some(10);
        assert_eq!(next_step(&now), None, "the learner is lagging");
        now.members[3].matched = Some(1000);
        assert_eq!(next_step(&now), Some(Step::Promote { node: NodeId(40) }));
        now.members[3].vote = Vote::Voter;
        assert_eq!(next_step(&now), Some(Step::Demote { node: NodeId(5) }));
        now.members[1].vote = Vote::Learner;
        assert_eq!(next_step(&now), None);
    }
}
