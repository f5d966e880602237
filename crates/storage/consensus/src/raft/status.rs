//! A member's view of itself and the group.

use std::cmp::Reverse;

use openraft::ServerState;
use openraft::metrics::RaftMetrics;
use types::NodeId;

use super::{LogId, TypeConfig};

/// A member's local view of itself and the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This node.
    pub node: NodeId,
    /// Its Raft role.
    pub role: Role,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// The members, ordered by id.
    pub members: Vec<Member>,
    /// Whether a joint configuration is in effect, which needs majorities of both the old and the new voters.
    pub is_changing: bool,
    /// The last log index.
    pub last_log: Option<u64>,
    /// The last index known to be committed.
    pub committed: Option<u64>,
    /// The last index applied to the state store.
    pub applied: Option<u64>,
    /// The last purged index.
    pub purged: Option<u64>,
    /// Whether the Raft core is running. The process shuts down when it stops.
    pub running: bool,
}

/// A node's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Orders and replicates operations.
    Leader,
    /// Replicates the log and votes.
    Follower,
    /// Is campaigning for leadership.
    Candidate,
    /// Replicates the log without voting, or has not joined a group yet.
    Learner,
    /// Is shutting down.
    Stopped,
}

/// A member of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its node id.
    pub node: NodeId,
    /// Its `host:port`.
    pub address: String,
    /// Whether it votes.
    pub vote: Vote,
    /// Its match index; known only on the leader.
    pub matched: Option<u64>,
}

/// Whether a member votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vote {
    /// Counts towards quorums.
    Voter,
    /// Receives all entries but does not count towards quorums.
    Learner,
}

impl Status {
    /// Returns the voters, ordered by id.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|member| member.vote == Vote::Voter).map(|member| member.node)
    }

    /// Returns the other voters, most up-to-date first. Empty unless this node is the leader.
    pub fn successors(&self) -> Vec<NodeId> {
        let others = self.members.iter().filter(|member| member.vote == Vote::Voter && member.node != self.node);
        let others = others.filter(|_| self.is_leader());
        let mut others: Vec<_> = others.map(|member| (member.matched, member.node)).collect();
        others.sort_unstable_by_key(|other| Reverse(*other));
        others.into_iter().map(|(_, node)| node).collect()
    }

    pub(crate) fn address_of(&self, node: NodeId) -> Option<&str> {
        self.members.iter().find(|member| member.node == node).map(|member| member.address.as_str())
    }

    /// Returns whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }
}

pub(crate) fn leads_in(term: u64, metrics: &RaftMetrics<TypeConfig>) -> bool {
    metrics.state == ServerState::Leader && metrics.current_term == term
}

/// Builds a [`Status`] from openraft's metrics.
pub(crate) fn status_of(metrics: &RaftMetrics<TypeConfig>) -> Status {
    let index = |id: &Option<LogId>| id.as_ref().map(|id| id.index);
    let membership = metrics.membership_config.membership();
    let voters: Vec<u64> = membership.voter_ids().collect();
    let matched = |node: &u64| metrics.replication.as_ref()?.get(node)?.as_ref().map(|matched| matched.index);
    let members = membership.nodes().map(|(node, address)| Member {
        node: NodeId(*node),
        address: address.addr.clone(),
        vote: if voters.contains(node) { Vote::Voter } else { Vote::Learner },
        matched: matched(node),
    });
    Status {
        node: NodeId(metrics.id),
        role: match metrics.state {
            ServerState::Leader => Role::Leader,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Learner => Role::Learner,
            ServerState::Shutdown => Role::Stopped,
        },
        leader: metrics.current_leader.map(NodeId),
        term: metrics.current_term,
        members: members.collect(),
        is_changing: membership.get_joint_config().len() > 1,
        last_log: metrics.last_log_index,
        committed: index(&metrics.local_committed),
        applied: index(&metrics.last_applied),
        purged: index(&metrics.purged),
        running: metrics.running_state.is_ok(),
    }
}
