//! Connects the `import` crate to this node.

use cluster::balance::{Topology, observe};
use cluster::data::{BlockWriter, PreviousBlocks, Put};
use cluster::leases::Holders;
use cluster::maintenance::MetadataSpace;
use cluster::net::{Peers, Survey};
use cluster::secrets::Keyring;
use cluster::{ClusterError, ReplicatedState};
use control::secrets::SharedSecret;
use futures::future::BoxFuture;
use types::{Constraint, Lin, NodeId, Principal, ReplicaSet, WritePriority};

/// The parts of the node that restore jobs use.
pub struct ImportHost {
    pub state: ReplicatedState,
    pub survey: Survey,
    pub writer: BlockWriter,
    pub metadata_space: MetadataSpace,
    pub peers: Peers,
    pub keyring: Keyring,
    pub previous: PreviousBlocks,
}

impl import::Host for ImportHost {
    fn store(&self, put: Put, priority: WritePriority) -> BoxFuture<'_, Result<ReplicaSet, ClusterError>> {
        Box::pin(self.writer.store(put, priority))
    }

    fn topology(&self) -> BoxFuture<'_, Result<Topology, ClusterError>> {
        Box::pin(observe(&self.state, &self.survey))
    }

    fn check_growth(&self) -> Result<(), ClusterError> {
        self.metadata_space.check_growth()
    }

    fn flush_holders(&self) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(self.state.flush_holders(Holders::ALL))
    }

    fn set_rule(
        &self,
        directory: Lin,
        constraint: Constraint,
        best_effort: bool,
    ) -> BoxFuture<'_, Result<(), ClusterError>> {
        let principal = Principal::Node(self.state.node);
        Box::pin(cluster::rules::set(&self.state, &self.survey, principal, directory, constraint, best_effort))
    }

    fn previous_blocks(&self) -> Option<&PreviousBlocks> {
        Some(&self.previous)
    }

    fn is_online(&self, node: NodeId) -> bool {
        self.peers.is_online(node)
    }

    fn distribute(&self, name: SharedSecret, bytes: Vec<u8>) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(self.keyring.distribute(name, bytes))
    }

    fn request(&self, name: SharedSecret) -> BoxFuture<'_, ()> {
        Box::pin(self.keyring.request(name))
    }
}
