//! Table identifiers.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The tables of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display)]
#[display("{}", self.name())]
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

    /// Returns the name used in object names and exported views.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Inodes => "inodes",
            Self::Entries => "entries",
            Self::Extents => "extents",
            Self::Blocks => "blocks",
            Self::Objects => "objects",
        }
    }
}

impl FromStr for Table {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        Self::ALL.into_iter().find(|table| table.name() == text).ok_or(())
    }
}
