//! The inodes of a plan.

use std::collections::BTreeMap;

use repo::{ExtentRecord, InodeRecord, ObjectNumber};
use serde::{Deserialize, Serialize};
use types::{Lin, Name};

use crate::job::{Counts, Scope};

/// An inode to restore. Its LINs are relative to [`Job::lin_offset`](crate::job::Job::lin_offset).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// Where its data starts in the repository. Items are sorted by it, so that a unit reads adjacent ranges.
    pub position: (ObjectNumber, u64),
    pub lin: Lin,
    /// Its names; none for the root directory.
    pub links: Vec<(Lin, Name)>,
    pub inode: InodeRecord,
    pub data: Data,
    /// Uncompressed data, without holes.
    pub bytes: u64,
    /// The estimated size of one replica of its blocks.
    pub stored_bytes: u64,
    pub versions: Versions,
    /// Some of the files in the plan whose blocks it repeats.
    pub originals: Vec<Lin>,
}

/// The inodes in the cluster that may have some of a file's data. These LINs are not relative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The file that was backed up, if it is restored to its own path.
    pub original: Option<Lin>,
    /// The file that it overwrites.
    pub replaced: Option<Lin>,
}

/// The data of an inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Data {
    /// All extents, by file offset.
    Listed(Vec<(u64, ExtentRecord)>),
    /// Too much for one operation. The extents are those of this LIN in the backup.
    Large(Lin),
    /// The backup is partial and lacks it.
    Unreadable,
    /// An earlier attempt has restored this LIN from another backup, and clients may have changed it since.
    Outdated,
}

impl Item {
    /// Stands for the existing directory into which a path is restored.
    pub const DESTINATION: Lin = Lin(0);

    /// Marks the LIN of a directory that an overwrite keeps. No relative LIN is that large.
    const EXISTING: u64 = 1 << 63;

    /// Returns the LIN by which a plan names an existing directory.
    pub const fn of_existing(lin: Lin) -> Lin {
        Lin(lin.0 | Self::EXISTING)
    }

    /// Inverts [`Self::of_existing`].
    pub fn existing(planned: Lin) -> Option<Lin> {
        planned.0.checked_sub(Self::EXISTING).map(Lin)
    }

    /// Returns an item without data.
    pub fn new(lin: Lin, links: Vec<(Lin, Name)>, inode: InodeRecord) -> Self {
        let position = Default::default();
        let data = Data::Listed(Vec::new());
        Self {
            position,
            lin,
            links,
            inode,
            data,
            bytes: 0,
            stored_bytes: 0,
            versions: Versions::default(),
            originals: Vec::new(),
        }
    }

    pub fn counts(&self) -> Counts {
        let hard_links = self.links.len().saturating_sub(1) as u64;
        let mut counts = Counts { hard_links, bytes: self.bytes, ..Counts::default() };
        counts.add_inode(self.inode.kind);
        counts
    }

    pub fn extents(&self) -> &[(u64, ExtentRecord)] {
        if let Data::Listed(extents) = &self.data { extents } else { &[] }
    }

    /// Returns the uncompressed bytes that `scope` downloads for the listed extents.
    pub fn download_length(&self, scope: &Scope) -> u64 {
        let blocks = self.extents().iter().map(|(_, extent)| (extent.digest, scope.download_length(extent)));
        BTreeMap::from_iter(blocks).values().sum()
    }

    /// Returns the approximate memory footprint in bytes, including heap allocations.
    pub fn memory_size(&self) -> usize {
        let links = self.links.iter().map(|link| size_of_val(link) + link.1.as_bytes().len());
        size_of::<Self>()
            + self.inode.variable_length()
            + size_of_val(self.extents())
            + size_of_val(&*self.originals)
            + links.sum::<usize>()
    }
}
