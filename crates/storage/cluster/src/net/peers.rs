//! Connections to the other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use runtime::{Clock, Seed};
use tonic::{Response, Status};
use types::{ClusterId, ErrorKind, Node, NodeId, OperationError};
use wire::{Authority, ChannelPool, ConnectError, Connection, ErrorCode, Failure, Identity, v1};

use super::{Links, Liveness, Processes, Registry, node_id};
use crate::{Result, format_level};

/// Connection pools, one per traffic class: a heartbeat queued behind 64 MiB of blocks would trigger an election.
#[derive(Debug)]
pub struct Channels {
    urgent: ChannelPool,
    log: ChannelPool,
    bulk: ChannelPool,
}

/// A traffic class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Heartbeats, votes and small control RPCs.
    Urgent,
    /// Log entries and forwarded requests.
    Log,
    /// Blocks and Raft snapshots.
    Bulk,
}

impl Channels {
    /// Creates the pools of a node that authenticates as `identity`.
    pub fn new(cluster: ClusterId, authority: &Authority, identity: &Identity) -> Self {
        let pool = || ChannelPool::new(cluster, authority.clone(), identity.clone());
        Self { urgent: pool(), log: pool(), bulk: pool() }
    }

    /// Returns the channel to a node. It connects on first use.
    pub fn get(&self, node: NodeId, address: &str, traffic: Traffic) -> Result<Connection, ConnectError> {
        match traffic {
            Traffic::Urgent => self.urgent.get(node, address),
            Traffic::Log => self.log.get(node, address),
            Traffic::Bulk => self.bulk.get(node, address),
        }
    }
}

/// A handle for finding and calling the other nodes. Clones share their state.
#[derive(Clone, Debug)]
pub struct Peers {
    /// The addresses of all nodes.
    pub registry: Registry,
    /// The failure detector.
    pub liveness: Liveness,
    /// The measured links to the other nodes.
    pub links: Links,
    /// The process that is accepted for each node.
    pub processes: Processes,
    pub(super) node: NodeId,
    channels: Arc<Channels>,
    pub(super) clock: Clock,
}

impl Peers {
    /// Creates the handle of `node` and starts the failure detector's grace period.
    pub fn new(node: NodeId, channels: Arc<Channels>, registry: Registry, clock: Clock, seed: &Seed) -> Self {
        let liveness = Liveness::new(clock.clone());
        let links = Links::new(clock.clone());
        Self { registry, liveness, links, processes: Processes::new(clock.clone(), seed), node, channels, clock }
    }

    /// Returns all registered nodes except this one, ordered by ID.
    pub fn others(&self) -> Vec<Node> {
        self.registry.nodes().into_iter().filter(|node| node.id != self.node).collect()
    }

    /// Returns those of [`Self::others`] that have responded recently.
    pub fn online_others(&self) -> Vec<NodeId> {
        self.others().into_iter().map(|node| node.id).filter(|node| self.is_online(*node)).collect()
    }

    /// Returns whether `node` is this node or has responded recently.
    pub fn is_online(&self, node: NodeId) -> bool {
        node == self.node || (self.liveness.is_alive(node) && !self.registry.is_fenced(node))
    }

    /// Returns the registered nodes that have not responded recently.
    pub fn unreachable(&self) -> BTreeSet<NodeId> {
        self.others().into_iter().map(|node| node.id).filter(|node| !self.is_online(*node)).collect()
    }

    /// Authenticates as `identity` from now on.
    pub fn set_identity(&self, identity: &Identity) {
        for pool in [&self.channels.urgent, &self.channels.log, &self.channels.bulk] {
            pool.set_identity(identity.clone());
        }
    }

    /// Orders nodes for a read: this one first, then the online ones by [`Links::sort`], then the offline ones.
    pub fn by_nearness(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
        let mut nodes = Vec::from_iter(nodes);
        self.links.sort(&mut nodes);
        nodes.sort_by_cached_key(|node| (*node != self.node, !self.is_online(*node)));
        nodes
    }

    /// Returns the channel to a node, preferring the address that it last announced.
    pub fn channel(&self, node: &Node, traffic: Traffic) -> Result<Connection, ConnectError> {
        let known = self.registry.node(node.id);
        self.channel_at(node.id, &known.as_ref().unwrap_or(node).address, traffic)
    }

    /// Returns the channel to a node at `address`, unless the node is fenced: it may be running with another history.
    pub(super) fn channel_at(&self, node: NodeId, address: &str, traffic: Traffic) -> Result<Connection, ConnectError> {
        if self.registry.is_fenced(node) {
            let reason = format!("node {node} was fenced when a new cluster was forced");
            return Err(ConnectError::Unreachable { address: address.to_owned(), reason });
        }
        self.channels.get(node, address, traffic)
    }

    /// Returns the channel to a registered node.
    ///
    /// # Errors
    /// The node is unknown or its address is invalid.
    pub fn connect(&self, node: NodeId, traffic: Traffic) -> Result<Connection> {
        let known = self.registry.node(node).ok_or(OperationError::NoNode { node })?;
        Ok(self.channel_at(node, &known.address, traffic)?)
    }

    /// Returns what a node reports about itself, if it responds in time.
    pub(crate) async fn status_of(&self, node: &Node, timeout: Duration) -> Option<v1::NodeStatus> {
        // A process that was resumed from a snapshot reports intact volumes until it gets a stamp.
        if self.processes.is_silent(node.id) {
            Box::pin(self.probe(node, timeout)).await?;
        }
        let mut client = self.channel(node, Traffic::Urgent).ok()?.cluster();
        let response = self.call(node.id, timeout, client.status(v1::ClusterStatusRequest {})).await.ok()?;
        response.nodes.into_iter().find(|status| node_id(status) == node.id).filter(format_level::takes_part)
    }

    /// Awaits an RPC to `node` and returns its response.
    ///
    /// # Errors
    /// The RPC failed or exceeded `timeout`.
    pub async fn call<T>(
        &self,
        node: NodeId,
        timeout: Duration,
        rpc: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Failure> {
        Ok(self.clock.timeout(timeout, rpc).await.map_err(|_| timed_out(node))??.into_inner())
    }
}

/// Returns the error for a node that did not respond in time.
pub fn timed_out(node: NodeId) -> Failure {
    Failure::new(ErrorKind::Unavailable, ErrorCode::NoAnswer, format!("node {node} did not respond in time"))
}
