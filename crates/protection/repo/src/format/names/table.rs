//! Table identifiers.

use derive_more::{Display, FromStr};
use serde::{Deserialize, Serialize};

/// The tables of a repository. Their names, in lower case, are part of object names and exported views.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display, FromStr)]
#[display(rename_all = "lowercase")]
#[from_str(rename_all = "lowercase")]
pub enum Table {
    /// LIN → attributes.
    Inodes,
    /// Directory and name → LIN.
    Entries,
    /// LIN and offset → block range.
    Extents,
    /// Digest → block location.
    Blocks,
    /// Number → upload object.
    Objects,
}

impl Table {
    /// All tables, in the order used by footers and commits.
    pub const ALL: [Self; 5] = [Self::Inodes, Self::Entries, Self::Extents, Self::Blocks, Self::Objects];
}
