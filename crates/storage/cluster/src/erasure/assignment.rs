//! Decides which node converts a block.
//!
//! Nodes need not agree on who is online: each counts itself, so every block has a node, and a second one loses the relocation.

use namespace::View;
use types::{BlockId, NodeId, PgId};

use crate::net::Peers;
use crate::{ReplicatedState, Result};

/// This many consecutive blocks of a session go to one node, so that it reads in sequence.
const RUN_BLOCKS: u64 = 8;

/// This node's part of the conversion.
pub struct Assignment {
    pub node: NodeId,
    is_leader: bool,
    peers: Peers,
}

impl Assignment {
    pub fn new(state: &ReplicatedState, peers: Peers) -> Self {
        Self { node: state.node, is_leader: state.consensus.is_leader(), peers }
    }

    /// Returns whether this node is the first of `nodes` that is online, or else the leader.
    pub fn is_first_of(&self, nodes: impl IntoIterator<Item = NodeId>) -> bool {
        let first = nodes.into_iter().find(|node| self.peers.is_online(*node));
        first.map_or(self.is_leader, |first| first == self.node)
    }

    /// Returns whether this node converts a block that is in the group `pg`. The members take turns, because the oldest node
    /// can be the first of every group.
    pub fn includes(&self, view: &View, pg: PgId, block: BlockId) -> Result<bool> {
        let mut members = view.placement_group(pg)?.replicas;
        let turn = block.session.0.wrapping_add(block.sequence / RUN_BLOCKS).checked_rem(members.len() as u64);
        members.rotate_left(turn.unwrap_or_default() as usize);
        Ok(self.is_first_of(members.iter().map(|member| member.node)))
    }
}
