//! Connects the `import` crate to this node.

use std::sync::Arc;

use bytes::Bytes;
use cluster::ClusterError;
use cluster::balance::{Topology, observe};
use cluster::data::{PreviousBlocks, Put};
use cluster::leases::Holders;
use cluster::secrets::Keyring;
use control::secrets::SharedSecret;
use futures::future::BoxFuture;
use service::FileContext;
use types::{Constraint, Extent, Lin, NodeId, Principal, ReplicaSet, WritePriority};

/// The parts of the node that restore jobs use.
pub struct ImportHost {
    pub files: Arc<FileContext>,
    pub keyring: Keyring,
    pub previous: PreviousBlocks,
}

impl import::Host for ImportHost {
    fn store(&self, put: Put, priority: WritePriority) -> BoxFuture<'_, Result<ReplicaSet, ClusterError>> {
        Box::pin(self.files.writer.store(put, priority))
    }

    fn read_block(&self, extent: Extent) -> BoxFuture<'_, Result<Bytes, ClusterError>> {
        let reader = self.files.reader.expecting(extent.digest);
        Box::pin(async move { Ok(reader.read(extent.pg, extent.block.into()).await?.stored) })
    }

    fn topology(&self) -> BoxFuture<'_, Result<Topology, ClusterError>> {
        Box::pin(observe(&self.files.survey))
    }

    fn check_growth(&self) -> Result<(), ClusterError> {
        self.files.metadata_space.check_growth()
    }

    fn recall_leases(&self) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async { self.files.state.recall_all_leases().await.map(drop) })
    }

    fn flush_holders(&self) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(self.files.state.flush_holders(Holders::ALL))
    }

    fn set_rule(
        &self,
        directory: Lin,
        constraint: Constraint,
        best_effort: bool,
    ) -> BoxFuture<'_, Result<(), ClusterError>> {
        let FileContext { state, survey, .. } = &*self.files;
        Box::pin(cluster::rules::set(survey, Principal::Node(state.node), directory, constraint, best_effort))
    }

    fn previous_blocks(&self) -> Option<&PreviousBlocks> {
        Some(&self.previous)
    }

    fn is_online(&self, node: NodeId) -> bool {
        self.files.peers.is_online(node)
    }

    fn distribute(&self, name: SharedSecret, bytes: Vec<u8>) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(self.keyring.distribute(name, bytes))
    }

    fn request(&self, name: SharedSecret) -> BoxFuture<'_, ()> {
        Box::pin(self.keyring.request(name))
    }
}
