//! Sorts the directory entries of all backups by target inode, and counts the entries of each directory.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{FileKind, Lin, Name};

use super::cycles::ParentEdge;
use crate::Result;
use crate::sort::{Sortable, Sorted, Workspace};
use crate::tables::history::{InodeKey, Span, Versions, Visible};
use crate::tables::rows::EntryRow;

/// A directory entry, ordered by target inode.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Link {
    pub(super) inode_key: InodeKey,
    pub(super) parent: Lin,
    pub(super) name: Name,
    pub(super) kind: FileKind,
    pub(super) span: Span,
}

/// A number of entries, and how many of them are directories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) names: i64,
    pub(super) directories: i64,
}

/// The change in a directory's entry count at backup index `from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct CountChange {
    pub(super) directory: InodeKey,
    pub(super) from: u32,
    pub(super) counts: Counts,
}

impl Sortable for Link {
    fn memory_size(&self) -> usize {
        size_of::<Self>() + self.name.as_bytes().len()
    }
}

impl Sortable for CountChange {}

impl Counts {
    const fn plus(self, other: Self) -> Self {
        Self { names: self.names + other.names, directories: self.directories + other.directories }
    }
}

/// Counts per backup, stored as deltas so that an entry costs two values however many backups contain it.
#[derive(Default)]
pub(super) struct CountDeltas(BTreeMap<u32, Counts>);

impl CountDeltas {
    /// Counts an entry in every backup of `span`.
    pub(super) fn add_entry(&mut self, kind: FileKind, span: Span) {
        let directories = i64::from(kind == FileKind::Directory);
        self.add(span.start, Counts { names: 1, directories });
        self.add(span.end, Counts { names: -1, directories: -directories });
    }

    /// Adds `counts` to every backup from index `from` on.
    pub(super) fn add(&mut self, from: u32, counts: Counts) {
        let delta = self.0.entry(from).or_default();
        *delta = delta.plus(counts);
    }

    /// Returns the backup indexes at which the counts change.
    pub(super) fn indexes(&self) -> impl Iterator<Item = u32> {
        self.0.keys().copied()
    }

    /// Applies the delta at `index` to the preceding counts.
    pub(super) fn count(&self, before: Counts, index: u32) -> Counts {
        before.plus(self.0.get(&index).copied().unwrap_or_default())
    }

    fn into_changes(self, directory: InodeKey) -> impl Iterator<Item = CountChange> {
        let changes = self.0.into_iter().filter(|(_, counts)| *counts != Counts::default());
        changes.map(move |(from, counts)| CountChange { directory, from, counts })
    }
}

/// The sorted entries of all backups.
pub(super) struct Entries {
    pub(super) links: Sorted<Link>,
    /// The directory links again, without names, for cycle detection.
    pub(super) edges: Sorted<ParentEdge>,
    pub(super) changes: Sorted<CountChange>,
}

impl Entries {
    /// Reads all entries, which arrive grouped by parent directory.
    pub(super) async fn read(entries: &mut Versions<'_, EntryRow>, space: &Workspace) -> Result<Self> {
        let mut links = space.sorter();
        let mut changes = space.sorter();
        let mut edges = space.sorter();
        while let Some(directory) = entries.peek().map(|row| (row.set, row.parent)) {
            let mut deltas = CountDeltas::default();
            while let Some(visible) = entries.next_if(|row| (row.set, row.parent) == directory).await? {
                let Visible { row: EntryRow { set, parent, name, entry, .. }, span } = visible;
                let Some(entry) = entry else { continue };
                deltas.add_entry(entry.kind, span);
                let link = Link { inode_key: (set, entry.lin), parent, name, kind: entry.kind, span };
                if entry.kind == FileKind::Directory {
                    edges.push(ParentEdge { inode_key: link.inode_key, parent, span }).await?;
                }
                links.push(link).await?;
            }
            for change in deltas.into_changes(directory) {
                changes.push(change).await?;
            }
        }
        Ok(Self { links: links.finish(), edges: edges.finish(), changes: changes.finish() })
    }
}
