//! The access figures of a link, in tables of bounded size.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{NodeId, Record};
use wire::v1;

/// The keys of a table. Further ones are counted under [`OTHER`].
const KEYS_MAX: usize = 256;
const KEY_LENGTH_MAX: usize = 200;
const OTHER: &str = "(other)";

/// The figures of the link of the same name. They are a record of their own, which is created and deleted with the link,
/// so that traffic neither conflicts with changes to the link nor makes it slower to read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Figures {
    /// By path within the link.
    pub contents: Table,
    pub regions: Table,
    /// The last batch that each node has added.
    pub batches: BTreeMap<NodeId, u64>,
}

impl Record for Figures {
    const KIND: &'static str = "share figures";
}

impl Figures {
    pub fn add(&mut self, other: &Self) {
        other.contents.0.iter().for_each(|(key, counts)| self.contents.add(key, *counts));
        other.regions.0.iter().for_each(|(key, counts)| self.regions.add(key, *counts));
    }

    pub fn total(&self) -> Counts {
        self.regions.0.values().copied().fold(Counts::default(), Counts::plus)
    }
}

/// Counts by key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Table(BTreeMap<String, Counts>);

impl Table {
    pub fn add(&mut self, key: &str, counts: Counts) {
        let key = key.get(..key.floor_char_boundary(KEY_LENGTH_MAX)).unwrap_or(key);
        let key = if self.0.len() < KEYS_MAX || self.0.contains_key(key) { key } else { OTHER };
        let sum = self.0.entry(key.to_owned()).or_default();
        *sum = sum.plus(counts);
    }

    pub fn message(&self) -> BTreeMap<String, v1::AccessCounts> {
        self.0.iter().map(|(key, counts)| (key.clone(), (*counts).into())).collect()
    }
}

/// See [`v1::AccessCounts`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    pub views: u64,
    pub downloads: u64,
    pub bytes: u64,
}

impl Counts {
    pub const VIEW: Self = Self { views: 1, downloads: 0, bytes: 0 };

    const fn plus(self, other: Self) -> Self {
        Self {
            views: self.views.saturating_add(other.views),
            downloads: self.downloads.saturating_add(other.downloads),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}

impl From<Counts> for v1::AccessCounts {
    fn from(Counts { views, downloads, bytes }: Counts) -> Self {
        Self { views, downloads, bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_bounded_and_loses_no_counts() {
        let mut table = Table::default();
        (0..1000).for_each(|number| table.add(&format!("{number}{}", "é".repeat(2000)), Counts::VIEW));
        assert_eq!(table.0.len(), KEYS_MAX + 1);
        assert!(table.0.keys().all(|key| key.len() <= KEY_LENGTH_MAX));
        assert_eq!(table.0.values().map(|counts| counts.views).sum::<u64>(), 1000);
    }
}
