//! Places in the log and memberships, as bytes of our own that outlive a change of openraft.

use std::collections::{BTreeMap, BTreeSet};

use openraft::BasicNode;
use serde::{Deserialize, Serialize};
use types::{Act, Action};

use crate::raft_types::{LeaderId, LogId, Membership, StoredMembership};

/// The version of both encodings.
const VERSION: u8 = 1;

/// A place in the log: its number, and the leader and term that put it there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

/// A membership: joint configurations of voters (one, or two during a change) and all nodes with their addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembershipRecord {
    pub at: Option<Position>,
    pub voters: Vec<BTreeSet<u64>>,
    pub nodes: BTreeMap<u64, String>,
}

impl From<LogId> for Position {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
    }
}

impl From<Position> for LogId {
    fn from(position: Position) -> Self {
        Self::new(LeaderId { term: position.term, node_id: position.leader }, position.index)
    }
}

impl MembershipRecord {
    /// The record of a membership that is in the log at `at`.
    pub fn new(at: Option<Position>, membership: &Membership) -> Self {
        let nodes = membership.nodes().map(|(node, address)| (*node, address.addr.clone())).collect();
        Self { at, voters: membership.get_joint_config().clone(), nodes }
    }

    /// The membership alone; `None` if it has no voter, or one without an address.
    pub fn membership(&self) -> Option<Membership> {
        let nodes: BTreeMap<_, _> = self.nodes.iter().map(|(node, address)| (*node, BasicNode::new(address))).collect();
        Membership::new(self.voters.clone(), nodes).ok()
    }

    /// What was done to the votes of nodes since an earlier one, for the audit log. The last configuration counts: while a
    /// change is under way, it is that which it will end with.
    pub fn acts_since(&self, before: &Self) -> Vec<Act> {
        let none = BTreeSet::new();
        let (were, are) = (before.voters.last().unwrap_or(&none), self.voters.last().unwrap_or(&none));
        let act = |action| move |node: &u64| Act { action, object: format!("node {node}") };
        let promoted = are.difference(were).map(act(Action::PromoteNode));
        promoted.chain(were.difference(are).map(act(Action::DemoteNode))).collect()
    }

    /// The membership with its place.
    pub fn stored(&self) -> Option<StoredMembership> {
        Some(StoredMembership::new(self.at.map(Into::into), self.membership()?))
    }
}

/// Encodes a position or a membership record.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_extend(value, vec![VERSION]).expect("plain values always encode")
}

/// Decodes what [`encode`] made; `None` if it is something else.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    match bytes.split_first() {
        Some((&VERSION, body)) => postcard::from_bytes(body).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_and_a_membership_come_back_as_they_were() {
        let position = Position { term: 3, leader: 2, index: 700 };
        assert_eq!(decode::<Position>(&encode(&position)), Some(position));
        assert_eq!(Position::from(LogId::from(position)), position);

        let record = MembershipRecord {
            at: Some(position),
            voters: vec![BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3])],
            nodes: BTreeMap::from([(1, "a:1".to_owned()), (2, "b:2".to_owned()), (3, "c:3".to_owned())]),
        };
        assert_eq!(decode::<MembershipRecord>(&encode(&record)), Some(record.clone()));
        assert_eq!(MembershipRecord::new(record.at, &record.membership().expect("a membership")), record);
    }

    #[test]
    fn a_vote_is_given_or_taken_once_in_the_two_steps_of_a_change() {
        let record = |voters: &[&[u64]]| MembershipRecord {
            at: None,
            voters: voters.iter().map(|voters| voters.iter().copied().collect()).collect(),
            nodes: BTreeMap::new(),
        };
        let (three, joint, other) = (record(&[&[1, 2, 3]]), record(&[&[1, 2, 3], &[1, 2, 4]]), record(&[&[1, 2, 4]]));
        let act = |action, object: &str| Act { action, object: object.to_owned() };
        let expected = [act(Action::PromoteNode, "node 4"), act(Action::DemoteNode, "node 3")];
        assert_eq!(joint.acts_since(&three), expected);
        assert_eq!(other.acts_since(&joint), []);
        assert_eq!(other.acts_since(&three), expected, "in one step");
    }

    #[test]
    fn foreign_bytes_are_refused() {
        assert_eq!(decode::<Position>(&[]), None);
        assert_eq!(decode::<Position>(&[9, 1, 2, 3]), None);
        assert_eq!(decode::<Position>(&[VERSION, 1]), None);
    }
}
