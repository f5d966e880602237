//! What the leader has to do next for the membership: a pure decision.
//!
//! A member that says that it is elsewhere now is noted there. A node that is registered and not in the Raft group
//! becomes a learner. While the cluster forms, the first nodes become voters one after another once they have caught
//! up, and when all are, the pool is formed. Later nodes stay learners, until one of them gets the blocks of a voter
//! that is lost (rule P13): it gets the vote, too. So there are always as many voters as there were first nodes, and
//! one more for the moment between the two changes.

use std::collections::BTreeSet;

use types::{Node, NodeId};

/// How far behind a learner may be to be called caught up, in entries.
const LAG_MAX: u64 = 100;
/// Placement groups of the first pool: several for each of the volumes of a small cluster, so that the load is even,
/// and few enough that their table is read at a glance.
pub const GROUPS: u32 = 64;

/// What the decision is made of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Situation {
    /// How many nodes the cluster begins with.
    pub first_nodes: usize,
    /// The nodes that are registered, by number, which is the order in which they came.
    pub nodes: Vec<Node>,
    /// The members of the Raft group.
    pub members: Vec<Standing>,
    /// The last entry of the leader's log.
    pub last_log: u64,
    /// Whether the pool is there.
    pub pool: Pool,
    /// The nodes that have replicas in placement groups.
    pub holders: BTreeSet<NodeId>,
}

/// A member of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Its number.
    pub node: NodeId,
    /// Where the group looks for it.
    pub address: String,
    /// Whether it votes.
    pub vote: consensus::Vote,
    /// The last entry that it has, as the leader knows; nothing is known of one that is not there now.
    pub matched: Option<u64>,
}

/// Whether the first pool has been made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    /// It is there.
    Formed,
    /// It is not.
    Missing,
}

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Note that a member is elsewhere.
    Move {
        /// The node.
        node: NodeId,
        /// Where it is.
        address: String,
    },
    /// Let a registered node have all entries.
    AddLearner {
        /// The node.
        node: NodeId,
        /// Where it is.
        address: String,
    },
    /// Give a learner a vote.
    Promote {
        /// The node.
        node: NodeId,
    },
    /// Take the vote of a node that stays a learner.
    Demote {
        /// The node.
        node: NodeId,
    },
    /// Make the first pool over these nodes.
    FormPool {
        /// Copies of each block.
        replicas: u16,
        /// The nodes.
        nodes: Vec<NodeId>,
    },
}

/// The next thing to do, if there is any.
#[must_use]
pub fn next_step(situation: &Situation) -> Option<Step> {
    let steps = [move_member, add_learner, promote, form_pool, hand_vote_over];
    steps.iter().find_map(|step| step(situation))
}

fn move_member(situation: &Situation) -> Option<Step> {
    let has_moved =
        |node: &Node| situation.members.iter().any(|member| member.node == node.id && member.address != node.address);
    let node = situation.nodes.iter().find(|node| has_moved(node))?;
    Some(Step::Move { node: node.id, address: node.address.clone() })
}

fn add_learner(situation: &Situation) -> Option<Step> {
    let is_member = |node: &Node| situation.members.iter().any(|member| member.node == node.id);
    let node = situation.nodes.iter().find(|node| !is_member(node))?;
    Some(Step::AddLearner { node: node.id, address: node.address.clone() })
}

fn promote(situation: &Situation) -> Option<Step> {
    if situation.pool == Pool::Formed {
        return None;
    }
    let founding: Vec<NodeId> = first_nodes(situation);
    let is_ready = |member: &&Standing| founding.contains(&member.node) && may_vote(member, situation);
    situation.members.iter().find(is_ready).map(|member| Step::Promote { node: member.node })
}

/// Whether it is a learner that has caught up.
fn may_vote(member: &Standing, situation: &Situation) -> bool {
    let caught_up = member.matched.is_some_and(|matched| matched + LAG_MAX >= situation.last_log);
    member.vote == consensus::Vote::Learner && caught_up
}

/// Gives the vote of a node whose replicas have passed to others to one that has replicas and no vote.
fn hand_vote_over(situation: &Situation) -> Option<Step> {
    if situation.pool == Pool::Missing {
        return None;
    }
    let is_holder = |member: &Standing| situation.holders.contains(&member.node);
    let voters: Vec<_> = situation.members.iter().filter(|member| member.vote == consensus::Vote::Voter).collect();
    let idle = voters.iter().find(|voter| !is_holder(voter))?;
    if voters.len() > situation.first_nodes {
        return Some(Step::Demote { node: idle.node });
    }
    let heir = situation.members.iter().find(|member| is_holder(member) && may_vote(member, situation));
    heir.map(|heir| Step::Promote { node: heir.node })
}

fn form_pool(situation: &Situation) -> Option<Step> {
    let voters = situation.members.iter().filter(|member| member.vote == consensus::Vote::Voter).count();
    let complete = situation.first_nodes > 0 && voters >= situation.first_nodes;
    if situation.pool == Pool::Formed || !complete {
        return None;
    }
    let replicas = if situation.first_nodes >= 3 { 3 } else { 1 };
    Some(Step::FormPool { replicas, nodes: first_nodes(situation) })
}

fn first_nodes(situation: &Situation) -> Vec<NodeId> {
    situation.nodes.iter().take(situation.first_nodes).map(|node| node.id).collect()
}

#[cfg(test)]
mod tests {
    use consensus::Vote;
    use types::{Incarnation, VolumeId};

    use super::*;

    fn node(id: u64) -> Node {
        Node {
            id: NodeId(id),
            address: format!("n{id}:7400"),
            volumes: vec![VolumeId(uuid::Uuid::from_u128(id.into()))],
            incarnation: Incarnation(0),
            key_fingerprint: String::new(),
        }
    }

    fn standing(id: u64, vote: Vote, matched: u64) -> Standing {
        Standing { node: NodeId(id), address: format!("n{id}:7400"), vote, matched: Some(matched) }
    }

    fn situation(nodes: &[u64], members: Vec<Standing>) -> Situation {
        let nodes = nodes.iter().copied().map(node).collect();
        let holders = BTreeSet::new();
        Situation { first_nodes: 3, nodes, members, last_log: 1000, pool: Pool::Missing, holders }
    }

    #[test]
    fn a_cluster_of_three_forms_step_by_step() {
        let mut now = situation(&[1, 5, 9], vec![standing(1, Vote::Voter, 1000)]);
        let mut steps = Vec::new();
        while let Some(step) = next_step(&now) {
            match &step {
                Step::AddLearner { node, .. } => now.members.push(standing(node.0, Vote::Learner, 990)),
                Step::Promote { node } => {
                    let member = now.members.iter_mut().find(|member| member.node == *node).unwrap();
                    member.vote = Vote::Voter;
                }
                Step::FormPool { .. } => now.pool = Pool::Formed,
                Step::Move { .. } | Step::Demote { .. } => panic!("{step:?}"),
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
    fn nothing_is_formed_before_the_last_of_the_first_nodes() {
        let members = vec![standing(1, Vote::Voter, 1000), standing(5, Vote::Voter, 1000)];
        assert_eq!(next_step(&situation(&[1, 5], members)), None);
    }

    #[test]
    fn a_learner_that_is_behind_gets_no_vote() {
        let members =
            vec![standing(1, Vote::Voter, 1000), standing(5, Vote::Voter, 1000), standing(9, Vote::Learner, 100)];
        assert_eq!(next_step(&situation(&[1, 5, 9], members)), None);
    }

    #[test]
    fn a_single_node_forms_a_pool_of_one_copy() {
        let mut single = situation(&[1], vec![standing(1, Vote::Voter, 5)]);
        single.first_nodes = 1;
        assert_eq!(next_step(&single), Some(Step::FormPool { replicas: 1, nodes: vec![NodeId(1)] }));
    }

    #[test]
    fn a_member_that_registered_another_address_is_noted_there_before_anything_else() {
        let voters = [1, 5, 9].map(|id| standing(id, Vote::Voter, 1000));
        let mut moved = situation(&[1, 5, 9], voters.to_vec());
        moved.nodes[1].address = "elsewhere:7400".to_owned();
        let step = Step::Move { node: NodeId(5), address: "elsewhere:7400".to_owned() };
        assert_eq!(next_step(&moved), Some(step));
        moved.members[1].address = "elsewhere:7400".to_owned();
        assert!(matches!(next_step(&moved), Some(Step::FormPool { .. })));
    }

    #[test]
    fn a_later_node_becomes_a_learner_and_stays_one() {
        let voters = [1, 5, 9].map(|id| standing(id, Vote::Voter, 1000));
        let mut grown = situation(&[1, 5, 9, 40], voters.to_vec());
        grown.pool = Pool::Formed;
        assert!(matches!(next_step(&grown), Some(Step::AddLearner { node: NodeId(40), .. })));
        grown.members.push(standing(40, Vote::Learner, 1000));
        assert_eq!(next_step(&grown), None);
    }

    #[test]
    fn whoever_gets_the_replicas_of_a_voter_gets_its_vote_and_the_other_gets_none_again() {
        let members = [(1, Vote::Voter), (5, Vote::Voter), (9, Vote::Voter), (40, Vote::Learner)];
        let mut now = situation(&[1, 5, 9, 40], members.map(|(id, vote)| standing(id, vote, 1000)).to_vec());
        (now.pool, now.holders) = (Pool::Formed, [1, 5, 9].map(NodeId).into());
        assert_eq!(next_step(&now), None);
        now.holders = [1, 9, 40].map(NodeId).into();
        now.members[3].matched = Some(10);
        assert_eq!(next_step(&now), None, "it has not caught up");
        now.members[3].matched = Some(1000);
        assert_eq!(next_step(&now), Some(Step::Promote { node: NodeId(40) }));
        now.members[3].vote = Vote::Voter;
        assert_eq!(next_step(&now), Some(Step::Demote { node: NodeId(5) }));
        now.members[1].vote = Vote::Learner;
        assert_eq!(next_step(&now), None);
    }
}
