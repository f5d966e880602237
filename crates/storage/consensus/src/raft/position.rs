//! Log positions and memberships in an encoding that is independent of openraft's.

use std::collections::{BTreeMap, BTreeSet};

use openraft::BasicNode;
use serde::{Deserialize, Serialize};
use types::{Action, AuditEvent, NodeId, encoding};

use crate::raft::{LeaderId, LogId, Membership, StoredMembership};

const VERSION: u8 = 2;

/// A log position: the index, and the term and leader that created the entry.
///
/// Positions are ordered as in Raft's election restriction (section 5.4.1 of the paper), by their terms first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The term in which the entry was created.
    pub term: u64,
    /// The ID of the node that led that term.
    pub leader: u64,
    /// The entry's index, from 0.
    pub index: u64,
}

/// The voter sets (two during joint consensus) and the addresses of all members.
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
    /// Converts a membership that was logged at `at`.
    pub fn new(at: Option<Position>, membership: &Membership) -> Self {
        let nodes = membership.nodes().map(|(node, address)| (*node, address.addr.clone())).collect();
        Self { at, voters: membership.get_joint_config().clone(), nodes }
    }

    /// Returns whether `node` is the only member.
    pub fn is_only(&self, node: NodeId) -> bool {
        self.nodes.keys().eq([&node.get()])
    }

    /// Converts to openraft's type. Returns `None` if there is no voter or a voter has no address.
    pub fn membership(&self) -> Option<Membership> {
        let nodes: BTreeMap<_, _> = self.nodes.iter().map(|(node, address)| (*node, BasicNode::new(address))).collect();
        Membership::new(self.voters.clone(), nodes).ok()
    }

    /// Returns audit events for promotions and demotions since `before`. A joint configuration counts as its target, so
    /// each change is reported once.
    pub fn audit_events_since(&self, before: &Self) -> Vec<AuditEvent> {
        let none = BTreeSet::new();
        let old = before.voters.last().unwrap_or(&none);
        let new = self.voters.last().unwrap_or(&none);
        let event = |action| move |node: &u64| AuditEvent { action, resource: format!("node {node}") };
        let promoted = new.difference(old).map(event(Action::PromoteNode));
        promoted.chain(old.difference(new).map(event(Action::DemoteNode))).collect()
    }

    /// Converts to openraft's type, including the log position.
    pub fn stored(&self) -> Option<StoredMembership> {
        Some(StoredMembership::new(self.at.map(Into::into), self.membership()?))
    }
}

/// Encodes a position or a membership record.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encoding::append(value, vec![VERSION])
}

/// Decodes the output of [`encode`]; returns `None` for anything else.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    encoding::decode(bytes.strip_prefix(&[VERSION])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_and_membership_round_trip() {
        let position = Position { term: 3, leader: 2, index: 700 };
        assert_eq!(decode::<Position>(&encode(&position)), Some(position));
        assert_eq!(Position::from(LogId::from(position)), position);

        let record = MembershipRecord {
            at: Some(position),
            voters: vec![BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3])],
            nodes: BTreeMap::from([(1, "a:1".to_owned()), (2, "b:2".to_owned()), (3, "c:3".to_owned())]),
        };
        assert_eq!(decode::<MembershipRecord>(&encode(&record)), Some(record.clone()));
        assert_eq!(MembershipRecord::new(record.at, &record.membership().unwrap()), record);
    }

    #[test]
    fn joint_change_is_audited_once() {
        let record = |voters: &[&[u64]]| MembershipRecord {
            at: None,
            voters: voters.iter().map(|voters| voters.iter().copied().collect()).collect(),
            nodes: BTreeMap::new(),
        };
        let three = record(&[&[1, 2, 3]]);
        let joint = record(&[&[1, 2, 3], &[1, 2, 4]]);
        let other = record(&[&[1, 2, 4]]);
        let event = |action, resource: &str| AuditEvent { action, resource: resource.to_owned() };
        let expected = [event(Action::PromoteNode, "node 4"), event(Action::DemoteNode, "node 3")];
        assert_eq!(joint.audit_events_since(&three), expected);
        assert_eq!(other.audit_events_since(&joint), []);
        assert_eq!(other.audit_events_since(&three), expected, "in one step");
    }

    #[test]
    fn rejects_invalid_bytes() {
        assert_eq!(decode::<Position>(&[]), None);
        assert_eq!(decode::<Position>(&[9, 1, 2, 3]), None);
        assert_eq!(decode::<Position>(&[VERSION, 1]), None);
    }
}
