//! The backup history of each set, and the backups in which a row is visible.
//!
//! A row version is visible from its epoch until that of the next version. Comparing spans of backups instead of single
//! backups lets one pass over the rows check them all.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::{Epoch, Lin, SetId};

use crate::BackupInfo;

/// An inode within a backup set.
pub(crate) type InodeKey = (SetId, Lin);

/// Consecutive backups of one set, as a half-open range of indexes into its timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) start: u32,
    pub(crate) end: u32,
}

impl Span {
    /// Returns `None` if the span would be empty.
    pub(crate) fn new(start: u32, end: u32) -> Option<Self> {
        (start < end).then_some(Self { start, end })
    }

    pub(crate) const fn contains(self, index: u32) -> bool {
        self.start <= index && index < self.end
    }

    pub(crate) fn intersect(self, other: Self) -> Option<Self> {
        Self::new(self.start.max(other.start), self.end.min(other.end))
    }
}

/// The backups of each set, oldest first.
pub(crate) struct Timeline<'a> {
    sets: BTreeMap<SetId, Vec<&'a BackupInfo>>,
    voids: BTreeSet<Epoch>,
}

impl<'a> Timeline<'a> {
    pub(crate) fn new(backups: impl Iterator<Item = &'a BackupInfo>, voids: &[Epoch]) -> Self {
        let mut sets: BTreeMap<SetId, Vec<&BackupInfo>> = BTreeMap::new();
        backups.for_each(|backup| sets.entry(backup.set).or_default().push(backup));
        sets.values_mut().for_each(|timeline| timeline.sort_unstable_by_key(|backup| backup.epoch));
        Self { sets, voids: voids.iter().copied().collect() }
    }

    /// Returns the total number of backups.
    pub(crate) fn backups(&self) -> u64 {
        self.sets.values().map(|timeline| timeline.len() as u64).sum()
    }

    pub(crate) fn backup(&self, set: SetId, index: u32) -> Option<&'a BackupInfo> {
        self.sets.get(&set)?.get(usize::try_from(index).ok()?).copied()
    }

    pub(crate) fn is_void(&self, epoch: Epoch) -> bool {
        self.voids.contains(&epoch)
    }

    /// Returns the backups in which a version written at `from` and superseded at `next` is visible.
    pub(crate) fn span(&self, set: SetId, from: Epoch, next: Option<Epoch>) -> Option<Span> {
        let timeline = self.sets.get(&set)?;
        let index = |epoch| timeline.partition_point(|backup| backup.epoch < epoch);
        let end = next.map_or(timeline.len(), index);
        Span::new(u32::try_from(index(from)).ok()?, u32::try_from(end).ok()?)
    }

    /// Returns each set's root directory, in set order, with the backups that must contain it.
    pub(crate) fn roots(&self) -> impl Iterator<Item = (InodeKey, Span)> {
        let all = |count: usize| Span { start: 0, end: u32::try_from(count).unwrap_or(u32::MAX) };
        self.sets.iter().map(move |(set, timeline)| ((*set, Lin::ROOT), all(timeline.len())))
    }
}
