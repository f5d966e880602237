//! Translates between node names, which users see, and node IDs, which the API uses.

use std::collections::BTreeMap;

use client::Client;
use types::NodeId;
use wire::v1;

use crate::error::CliError;

/// The names of a cluster's nodes, by ID.
#[derive(Debug, Default)]
pub struct NodeNames(pub BTreeMap<u64, String>);

impl NodeNames {
    pub async fn fetch(client: &Client) -> Result<Self, CliError> {
        Ok(Self::of(&client.status().await?))
    }

    pub fn of(status: &v1::ClusterStatus) -> Self {
        let nodes = status.nodes.iter().filter_map(|status| status.node.as_ref());
        Self(nodes.map(|node| (node.id, node.name.clone())).collect())
    }

    /// Returns a node's name, or its ID if the node is unknown.
    pub fn name(&self, id: u64) -> String {
        self.0.get(&id).cloned().unwrap_or_else(|| id.to_string())
    }

    /// Resolves a name or an ID. Names are never numbers.
    pub fn resolve(&self, node: &str) -> Result<NodeId, CliError> {
        let named = self.0.iter().find(|(_, name)| *name == node).map(|(id, _)| *id);
        let id = named.or_else(|| node.parse().ok());
        id.map(NodeId).ok_or_else(|| CliError::NotFound { what: "node", name: node.to_owned() })
    }
}
