//! Rows of the table `entries`.

use serde::{Deserialize, Serialize};
use types::{Epoch, FileKind, Lin, Name, SetId};

use super::{ObjectNumber, Row, Table, Version};

/// A version of a directory entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRow {
    /// The backup set.
    pub set: SetId,
    /// The parent directory.
    pub parent: Lin,
    /// The entry's name.
    pub name: Name,
    /// The first backup that contains this version.
    pub from: Epoch,
    /// The object whose footer supplied the row; set by coalescing.
    pub seq: ObjectNumber,
    /// The entry's target; `None` in a tombstone.
    pub entry: Option<EntryRecord>,
}

/// The target of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRecord {
    /// The inode.
    pub lin: Lin,
    /// The inode's file type.
    pub kind: FileKind,
}

impl Row for EntryRow {
    type Key = (SetId, Lin, Name);

    const TABLE: Table = Table::Entries;

    fn key(&self) -> Self::Key {
        (self.set, self.parent, self.name.clone())
    }

    fn version(&self) -> (Epoch, ObjectNumber) {
        (self.from, self.seq)
    }

    fn key_numbers(&self) -> [u64; 3] {
        [self.set.0, self.parent.0, 0]
    }

    fn key_name(&self) -> &[u8] {
        self.name.as_bytes()
    }

    fn memory_size(&self) -> usize {
        size_of::<Self>() + self.name.as_bytes().len()
    }

    fn version_mut(&mut self) -> Option<(&mut Epoch, &mut ObjectNumber)> {
        Some((&mut self.from, &mut self.seq))
    }
}

impl Version for EntryRow {
    fn subject(&self) -> Option<Lin> {
        self.entry.map(|entry| entry.lin)
    }

    fn is_removal(&self) -> bool {
        self.entry.is_none()
    }
}
