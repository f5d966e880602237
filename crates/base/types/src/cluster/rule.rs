//! The placement rules of directories (docs/protocols/storage-data.md#pool-assignment). Both records are named by a
//! LIN.

use serde::{Deserialize, Serialize};

use crate::{PoolId, Record};

/// Assigns the files below a directory to a pool, whose constraint selects the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRule {
    /// The pool.
    pub pool: PoolId,
    /// Whether the rule is suspended while its pool accepts no writes. Otherwise they fail.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub best_effort: bool,
    /// Whether new blocks go to the default pool for now.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_suspended: bool,
}

impl Record for PlacementRule {
    const KIND: &'static str = "placement rule";
}

/// Marks a file or a directory tree that may have blocks in the wrong pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementCheck {
    /// Why the last attempt did not move every block.
    pub error: Option<String>,
}

impl Record for PlacementCheck {
    const KIND: &'static str = "placement check";
}
