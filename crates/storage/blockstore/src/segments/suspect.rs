//! Suspect records: records whose last read failed with an I/O error or timed out.
//!
//! The error may be transient, so the block is not quarantined. It does not count as a replica either: it is reported
//! as missing, and a put rewrites it instead of skipping it. Reading the complete record clears the mark. Marks are
//! kept in memory only, so a restart clears them too.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use parking_lot::Mutex;
use types::BlockId;

use crate::Result;
use crate::format::segment::SegmentNumber;
use crate::index::{Index, Row};

/// With this many suspect records the entire disk has failed, and tracking more is useless.
const SUSPECTS_MAX: usize = 64 << 10;

type RecordLocation = (SegmentNumber, u64);

#[derive(Debug, Default)]
pub(crate) struct SuspectRecords(Mutex<Records>);

#[derive(Debug, Default)]
struct Records {
    locations: BTreeMap<RecordLocation, BlockId>,
    blocks: BTreeSet<(BlockId, RecordLocation)>,
}

impl SuspectRecords {
    pub(crate) fn insert(&self, id: BlockId, row: &Row) {
        let mut records = self.0.lock();
        if records.locations.len() < SUSPECTS_MAX && records.locations.insert(row.location(), id).is_none() {
            records.blocks.insert((id, row.location()));
        }
    }

    /// Clears the mark after the record was read completely, replaced or removed.
    pub(crate) fn remove(&self, row: &Row) {
        self.remove_at(row.location());
    }

    /// Clears the marks of records that a replay has replaced or removed.
    pub(crate) fn remove_dead(&self, index: &Index) -> Result<()> {
        let blocks = self.0.lock().blocks.clone();
        for (id, location) in blocks {
            if index.row(id)?.is_none_or(|row| row.location() != location) {
                self.remove_at(location);
            }
        }
        Ok(())
    }

    fn remove_at(&self, location: RecordLocation) {
        let mut records = self.0.lock();
        if let Some(id) = records.locations.remove(&location) {
            records.blocks.remove(&(id, location));
        }
    }

    pub(crate) fn contains(&self, row: &Row) -> bool {
        self.0.lock().locations.contains_key(&row.location())
    }

    /// Returns up to `limit` distinct suspect blocks after `after`, in order. A relocated block may have two records.
    pub(crate) fn blocks(&self, after: Option<BlockId>, limit: usize) -> Vec<BlockId> {
        let last = (SegmentNumber(u64::MAX), u64::MAX);
        let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded((after, last)));
        let records = self.0.lock();
        let ids = records.blocks.range((start, Bound::Unbounded)).map(|(id, _)| *id);
        let mut before = None;
        ids.filter(|id| before.replace(*id) != Some(*id)).take(limit).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().locations.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use types::{Digest, PgId, SessionId};

    use super::*;
    use crate::index::RowState;

    fn row(offset: u64) -> Row {
        Row {
            state: RowState::Live,
            segment: SegmentNumber::FIRST,
            offset,
            payload_length: 0,
            plain_length: 0,
            pg: PgId(1),
            digest: Digest::default(),
        }
    }

    fn id(sequence: u64) -> BlockId {
        BlockId { session: SessionId(1), sequence }
    }

    #[test]
    fn lists_each_block_once_across_pages() {
        let suspects = SuspectRecords::default();
        (0..10).for_each(|offset| suspects.insert(id(9 - offset), &row(offset)));
        suspects.insert(id(3), &row(10));
        let mut listed: Vec<BlockId> = Vec::new();
        for _ in 0..4 {
            let page = suspects.blocks(listed.last().copied(), 3);
            listed.extend(page);
        }
        assert_eq!(listed, (0..10).map(id).collect::<Vec<_>>());
        assert_eq!(suspects.blocks(listed.last().copied(), 3), []);
    }

    #[test]
    fn set_size_is_bounded() {
        let suspects = SuspectRecords::default();
        let max = SUSPECTS_MAX as u64;
        (0..=max).for_each(|offset| suspects.insert(id(offset), &row(offset)));
        assert!(suspects.contains(&row(0)) && !suspects.contains(&row(max)));
        suspects.remove(&row(0));
        suspects.insert(id(max), &row(max));
        assert!(!suspects.contains(&row(0)) && suspects.contains(&row(max)));
        assert_eq!(suspects.blocks(None, 2), [1, 2].map(id));
    }
}
