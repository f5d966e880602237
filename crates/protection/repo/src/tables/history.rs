//! Reads a table once for all backups, as the check and prune do: each row version with the backups in which it is visible.
//!
//! A row version is visible from its epoch until that of the next version. Comparing spans of backups instead of single
//! backups lets one pass over the rows check them all.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::{Epoch, Lin, SetId};

use crate::tables::merge::RowMerge;
use crate::tables::rows::{Row, Version};
use crate::{BackupInfo, InodeRow, Result};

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

/// A version, possibly a tombstone, that is visible in at least one backup.
pub(crate) struct Visible<R> {
    pub(crate) row: R,
    pub(crate) span: Span,
}

/// Scans a table once for all backups, in key order.
pub(crate) struct Versions<'a, R: Row> {
    merge: RowMerge<R>,
    timeline: &'a Timeline<'a>,
    next: Option<Visible<R>>,
    /// The number of rows read.
    pub(crate) rows: u64,
}

impl<'a, R: Version> Versions<'a, R> {
    pub(crate) async fn new(merge: RowMerge<R>, timeline: &'a Timeline<'a>) -> Result<Self> {
        let mut versions = Self { merge, timeline, next: None, rows: 0 };
        versions.advance().await?;
        Ok(versions)
    }

    pub(crate) fn peek(&self) -> Option<&R> {
        self.next.as_ref().map(|visible| &visible.row)
    }

    /// Consumes the next version if it satisfies the predicate.
    pub(crate) async fn next_if(&mut self, predicate: impl FnOnce(&R) -> bool) -> Result<Option<Visible<R>>> {
        if !self.peek().is_some_and(predicate) {
            return Ok(None);
        }
        let taken = self.next.take();
        self.advance().await?;
        Ok(taken)
    }

    async fn advance(&mut self) -> Result<()> {
        while let Some(row) = self.merge.next().await? {
            self.rows += 1;
            self.skip_voided(&row).await?;
            let next = self.merge.peek().filter(|next| next.key() == row.key()).map(Row::from);
            let span = self.timeline.span(row.set(), Row::from(&row), next);
            if let Some(span) = span.filter(|_| !self.timeline.voids.contains(&Row::from(&row))) {
                self.next = Some(Visible { row, span });
                break;
            }
        }
        Ok(())
    }

    /// Skips the following voided versions of the same key, which must not end the span of `row`.
    async fn skip_voided(&mut self, row: &R) -> Result<()> {
        let is_void = |next: &R| self.timeline.voids.contains(&Row::from(next)) && next.key() == row.key();
        while self.merge.peek().is_some_and(is_void) {
            self.merge.next().await?;
            self.rows += 1;
        }
        Ok(())
    }
}

impl Versions<'_, InodeRow> {
    /// Returns the spans in which an inode exists, oldest first, and skips the inodes before it.
    pub(crate) async fn lifetime(&mut self, inode: InodeKey) -> Result<Vec<Span>> {
        let mut spans = Vec::new();
        while let Some(Visible { row, span }) = self.next_if(|row| (row.set, row.lin) <= inode).await? {
            spans.extend(((row.set, row.lin) == inode && row.inode.is_some()).then_some(span));
        }
        Ok(spans)
    }
}
