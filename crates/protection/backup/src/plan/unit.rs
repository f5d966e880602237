//! Work units: the work that a worker receives from one pull.

use serde::{Deserialize, Serialize};
use types::{Lin, NodeId};

/// An inode, or a range of a large file, whose changes need packing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Item {
    /// The inode.
    pub lin: Lin,
    /// The item covers extents that start at or after this offset. The item at offset 0 also covers the metadata.
    pub from: u64,
    /// It covers none that start at or after this offset; `None` is the end of the file.
    pub until: Option<u64>,
}

impl Item {
    /// Returns an item that covers the entire inode.
    pub const fn whole(lin: Lin) -> Self {
        Self { lin, from: 0, until: None }
    }

    /// Returns whether the item covers the inode's attributes and names.
    pub const fn has_metadata(&self) -> bool {
        self.from == 0
    }

    /// Returns whether the item covers an extent that starts at `offset`.
    pub fn covers(&self, offset: u64) -> bool {
        offset >= self.from && self.until.is_none_or(|until| offset < until)
    }
}

/// A hash of a unit's items. Lets a new coordinator skip reported units without confusing units that were split
/// differently.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display)]
pub struct UnitName(String);

impl UnitName {
    /// The length of every name: 16 hex digits, a hyphen and 32 hex digits.
    pub const LENGTH: usize = 49;

    fn of(items: &[Item]) -> Self {
        let mut hasher = blake3::Hasher::new();
        for item in items {
            hasher.update(&item.lin.get().to_be_bytes());
            hasher.update(&item.from.to_be_bytes());
            hasher.update(&item.until.unwrap_or(u64::MAX).to_be_bytes());
        }
        let first = items.first().map_or(Lin(0), |item| item.lin);
        let hash = hasher.finalize().to_hex();
        Self(format!("{:016x}-{}", first.get(), &hash.as_str().get(..32).unwrap_or_default()))
    }

    /// Wraps a name from a report.
    pub fn from_report(text: &str) -> Self {
        Self(text.to_owned())
    }
}

/// A unit of work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unit {
    /// The name derived from `items`.
    pub name: UnitName,
    /// The items to pack, in directory order.
    pub items: Vec<Item>,
    /// Estimated content size in bytes.
    pub bytes: u64,
    /// The node that stores most of the content.
    pub preferred: Option<NodeId>,
}

impl Unit {
    /// Creates a unit and derives its name.
    pub fn new(items: Vec<Item>, bytes: u64, preferred: Option<NodeId>) -> Self {
        Self { name: UnitName::of(&items), items, bytes, preferred }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_depends_only_on_items() {
        let items = vec![Item::whole(Lin(7)), Item { lin: Lin(8), from: 0, until: Some(9) }];
        let unit = Unit::new(items.clone(), 1, None);
        assert_eq!(unit.name, Unit::new(items.clone(), 2, Some(NodeId(3))).name);
        let mut other = items;
        other[1].until = None;
        assert_ne!(unit.name, Unit::new(other, 1, None).name);
    }

    #[test]
    fn ranges_partition_extents() {
        let ranges =
            [(0, Some(100)), (100, Some(200)), (200, None)].map(|(from, until)| Item { lin: Lin(1), from, until });
        for offset in [0, 99, 100, 199, 200, u64::MAX] {
            assert_eq!(ranges.iter().filter(|range| range.covers(offset)).count(), 1, "{offset}");
        }
        assert_eq!(ranges.map(|range| range.has_metadata()), [true, false, false]);
    }
}
