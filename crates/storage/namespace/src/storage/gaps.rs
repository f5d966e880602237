//! A cache of key ranges known to contain only tombstones.
//!
//! RocksDB keeps tombstones until compaction, and iterators skip them one by one. Deleting a file of a million extents
//! leaves a million tombstones that each later step would scan again. An iterator that skips many therefore records the
//! range, and later ones seek past it. Rows deleted by the current batch count as tombstones too.
//!
//! A range must be split when a key in it becomes live: when a batch that puts the key is written, or when a rollback
//! restores it. Deletions need no invalidation.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::schema::family::Family;
use crate::schema::keys::{KeyRange, next_key};
use crate::storage::database::Direction;

/// Maximum number of ranges; on overflow the cache is cleared.
const GAPS_MAX: usize = 4096;

/// Disjoint, non-adjacent ranges per family, as start key → exclusive end (`None` if unbounded).
#[derive(Debug, Default)]
pub struct Gaps {
    families: BTreeMap<Family, BTreeMap<Vec<u8>, Option<Vec<u8>>>>,
}

impl Gaps {
    /// Narrows `range` past the gap, if any, in which iteration would start.
    pub fn skip(&self, family: Family, range: &mut KeyRange, direction: Direction) {
        let Some(gaps) = self.families.get(&family) else { return };
        match direction {
            Direction::Forward => {
                let gap = gaps.range::<[u8], _>((Bound::Unbounded, Bound::Included(&range.start[..]))).next_back();
                match gap {
                    Some((_, Some(end))) if *end > range.start => range.start.clone_from(end),
                    // The gap covers the rest of the range.
                    Some((_, None)) => range.end = Some(range.start.clone()),
                    _ => {}
                }
            }
            Direction::Reverse => {
                let before = range.end.as_deref();
                let starts = (Bound::Unbounded, before.map_or(Bound::Unbounded, Bound::Excluded));
                let gap = gaps.range::<[u8], _>(starts).next_back();
                if let Some((start, _)) = gap.filter(|(_, end)| reaches(end.as_deref(), before)) {
                    range.end = Some(start.clone());
                }
            }
        }
    }

    /// Returns the part of `range` before the next gap. `range` must be non-empty and must not start in a gap.
    pub fn up_to_next(&self, family: Family, range: &KeyRange, direction: Direction) -> KeyRange {
        let mut part = range.clone();
        let Some(gaps) = self.families.get(&family) else { return part };
        let end = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        match direction {
            Direction::Forward => {
                if let Some((start, _)) = gaps.range::<[u8], _>((Bound::Included(&range.start[..]), end)).next() {
                    part.end = Some(start.clone());
                }
            }
            Direction::Reverse => {
                // An unbounded gap would contain the starting point.
                if let Some((_, Some(end))) = gaps.range::<[u8], _>((Bound::Unbounded, end)).next_back()
                    && *end > range.start
                {
                    part.start.clone_from(end);
                }
            }
        }
        part
    }

    /// Records that a range has no live rows.
    pub fn record(&mut self, family: Family, empty: KeyRange) {
        if empty.is_empty() {
            return;
        }
        let KeyRange { mut start, mut end } = empty;
        let gaps = self.families.entry(family).or_default();
        let before = gaps.range(..=start.clone()).next_back();
        if let Some((before, _)) = before.filter(|(_, reached)| reaches(reached.as_deref(), Some(start.as_slice()))) {
            start.clone_from(before);
        }
        let last = end.as_deref().map_or(Bound::Unbounded, Bound::Included);
        let touched: Vec<_> =
            gaps.range::<[u8], _>((Bound::Included(&start[..]), last)).map(|(begin, _)| begin.clone()).collect();
        for begin in touched {
            if let Some(reached) = gaps.remove(&begin)
                && reaches(reached.as_deref(), end.as_deref())
            {
                end = reached;
            }
        }
        self.insert(family, KeyRange { start, end });
    }

    /// Splits the gap, if any, that contains a key which became live.
    pub fn split_at(&mut self, family: Family, key: &[u8]) {
        let Some(gaps) = self.families.get_mut(&family) else { return };
        let gap = gaps.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        let gap = gap.filter(|(_, end)| end.as_deref().is_none_or(|end| end > key));
        let Some((start, end)) = gap.map(|(start, end)| (start.clone(), end.clone())) else { return };
        gaps.remove(&start);
        self.insert(family, KeyRange { start, end: Some(key.to_vec()) });
        self.insert(family, KeyRange { start: next_key(key), end });
    }

    fn insert(&mut self, family: Family, gap: KeyRange) {
        if gap.is_empty() {
            return;
        }
        if self.families.values().map(BTreeMap::len).sum::<usize>() >= GAPS_MAX {
            self.families.clear();
        }
        self.families.entry(family).or_default().insert(gap.start, gap.end);
    }
}

/// Returns whether `end` is at or after `other`, where `None` is unbounded.
fn reaches(end: Option<&[u8]>, other: Option<&[u8]>) -> bool {
    end.is_none_or(|end| other.is_some_and(|other| end >= other))
}
