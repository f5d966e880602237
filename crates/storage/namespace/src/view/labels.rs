//! Queries for the labels of nodes and the distances between them.

use std::collections::BTreeMap;

use types::{Distances, Labels, NodeId, Record, RoundTrips};

use super::View;
use crate::error::StoreError;

impl View {
    /// Returns the labels of every registered node; the default for a node that has declared none.
    pub fn node_labels(&self) -> Result<BTreeMap<NodeId, Labels>, StoreError> {
        self.record_of_each_node()
    }

    /// Returns the round trips that the registered nodes have published.
    pub fn distances(&self) -> Result<Distances, StoreError> {
        self.record_of_each_node::<RoundTrips>().map(Distances)
    }

    fn record_of_each_node<R: Record + Default>(&self) -> Result<BTreeMap<NodeId, R>, StoreError> {
        let mut records = BTreeMap::new();
        for node in self.nodes()? {
            let stored = self.record::<R>(&node.id.to_string())?;
            records.insert(node.id, stored.map(|stored| stored.value).unwrap_or_default());
        }
        Ok(records)
    }
}
