//! Table rows and their Parquet schemas.
//!
//! Rows of `inodes`, `entries` and `extents` are versioned. A backup sees, for each key, the version with the largest
//! `from` at or before its epoch; a version without a value is a tombstone. A worker therefore writes only what changed
//! and never has to look up the previous version.

mod block;
mod column;
mod entry;
mod extent;
mod inode;
mod location;
mod object;
mod schema;

pub use block::BlockRow;
pub(crate) use column::{Column, ColumnRow, Fields};
pub use entry::{EntryRecord, EntryRow};
pub use extent::{ExtentRecord, ExtentRow};
pub use inode::{InodeRecord, InodeRow};
pub(crate) use location::{BUNDLED_LENGTH_MAX, SLOT_LENGTH_MAX};
pub use location::{Location, MemberCodec};
pub use object::ObjectRow;
pub(crate) use schema::{GROUP_LENGTH_MAX, schema_of};

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;
use types::{Epoch, Lin, SetId};

pub use crate::format::keys::KeyedDigest;
pub use crate::names::{ObjectNumber, Table};

/// A table row. The crate-private supertrait maps it to Parquet columns.
pub trait Row:
    ColumnRow + Clone + fmt::Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    /// The primary sort key, followed by `from` and `seq`.
    type Key: Ord + Clone + fmt::Debug + Send + Sync;

    /// The table.
    const TABLE: Table;

    /// Returns the key.
    fn key(&self) -> Self::Key;

    /// Returns `from`, and `seq`: the object whose footer supplied the row. Between rows of equal key, the larger pair wins.
    fn version(&self) -> (Epoch, ObjectNumber);

    /// Returns the first backup that contains the row.
    fn from(&self) -> Epoch {
        self.version().0
    }

    /// Returns the key's leading integer columns, padded with zeros.
    #[doc(hidden)]
    fn key_numbers(&self) -> [u64; 3];

    /// Returns the name that follows the key's integer columns, if the table has one.
    #[doc(hidden)]
    fn key_name(&self) -> &[u8] {
        &[]
    }

    /// Returns the approximate memory footprint in bytes.
    #[doc(hidden)]
    fn memory_size(&self) -> usize {
        size_of::<Self>()
    }

    /// Returns `from` and `seq`, unless the key implies them.
    #[doc(hidden)]
    fn version_mut(&mut self) -> Option<(&mut Epoch, &mut ObjectNumber)> {
        None
    }

    /// Returns the block location in the row, if it has one.
    #[doc(hidden)]
    fn location_mut(&mut self) -> Option<&mut Location> {
        None
    }
}

/// A versioned row within a backup set.
pub trait Version: Row {
    /// Returns the backup set, which is the first column of the key.
    fn set(&self) -> SetId {
        SetId(self.key_numbers()[0])
    }

    /// Returns the inode that the row describes or names. The tombstone of a name does not say.
    fn subject(&self) -> Option<Lin> {
        Some(Lin(self.key_numbers()[1]))
    }

    /// Returns whether this version is a tombstone.
    fn is_removal(&self) -> bool;
}
