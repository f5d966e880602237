//! Consistency checks of the replicated state across nodes.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::NodeId;

/// Makes every node hash its state at the same log entry. Applying it only records it as the latest check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsistencyCheck {
    /// The first row to compare: a column family tag followed by a key. Empty means the first row of the store.
    pub from: Bytes,
    /// The nodes found to have diverged. Replicated, so that the finding survives leader changes.
    pub suspects: BTreeMap<NodeId, Divergence>,
}

/// The record of a node whose state has diverged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// Whether a majority agreed on a different state. If not, it is unknown which node is correct.
    pub is_outvoted: bool,
    /// The number of complete row scans since the node last differed.
    pub passes: u8,
}
