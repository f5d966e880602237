//! Atomic index updates.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use rocksdb::WriteBatch;
use types::BlockId;

use super::{Index, LogPosition, Row, RowState, SegmentUse, keys, row};
use crate::Result;
use crate::format::segment::SegmentNumber;

/// A write batch that reads its own writes. Other readers see nothing until it is committed.
pub(crate) struct Changes<'a> {
    index: &'a Index,
    rows: BTreeMap<BlockId, Change>,
    dead_records: BTreeMap<(BlockId, SegmentNumber), DeadRecord>,
    tombstones: BTreeMap<BlockId, Option<SegmentNumber>>,
    uses: BTreeMap<SegmentNumber, SegmentUse>,
    covered: Option<LogPosition>,
}

struct Change {
    before: Option<Row>,
    after: Option<Row>,
}

/// An update of the marker that a segment contains dead records of a block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DeadRecord {
    Added,
    Dropped,
}

impl<'a> Changes<'a> {
    pub(super) const fn new(index: &'a Index) -> Self {
        Self {
            index,
            rows: BTreeMap::new(),
            dead_records: BTreeMap::new(),
            tombstones: BTreeMap::new(),
            uses: BTreeMap::new(),
            covered: None,
        }
    }

    /// Returns a block's row, including pending changes.
    pub(crate) fn row(&self, id: BlockId) -> Result<Option<Row>> {
        self.rows.get(&id).map_or_else(|| self.index.row(id), |change| Ok(change.after))
    }

    /// Returns the segment of a block's live tombstone, including pending changes.
    pub(crate) fn tombstone(&self, id: BlockId) -> Result<Option<SegmentNumber>> {
        self.tombstones.get(&id).map_or_else(|| self.index.tombstone(id), |changed| Ok(*changed))
    }

    pub(crate) fn set(&mut self, id: BlockId, row: Row) -> Result<()> {
        if self.replace(id, Some(row))?.is_none() {
            self.drop_tombstone(id)?;
        }
        Ok(())
    }

    /// Removes a block. Its tombstone, written to segment `tombstone`, stays live while dead records of the block
    /// exist.
    pub(crate) fn remove(&mut self, id: BlockId, tombstone: SegmentNumber) -> Result<()> {
        self.replace(id, None)?;
        self.drop_tombstone(id)?;
        if self.has_dead_record(id)? {
            self.segment_use(tombstone)?.tombstones += 1;
            self.tombstones.insert(id, Some(tombstone));
        }
        Ok(())
    }

    /// Drops a block's dead records in a retired segment, and its tombstone if those were the last.
    pub(crate) fn drop_dead_record(&mut self, id: BlockId, number: SegmentNumber) -> Result<()> {
        self.dead_records.insert((id, number), DeadRecord::Dropped);
        if self.has_dead_record(id)? { Ok(()) } else { self.drop_tombstone(id) }
    }

    /// Advances the log position that the index covers.
    pub(crate) fn cover(&mut self, covered: LogPosition) -> Result<()> {
        self.segment_use(covered.segment)?.length = covered.offset;
        self.covered = Some(covered);
        Ok(())
    }

    /// Records that a segment file was found truncated.
    pub(crate) fn shorten(&mut self, number: SegmentNumber, length: u64) -> Result<()> {
        self.segment_use(number)?.length = length;
        Ok(())
    }

    /// Returns the pending changes, leaving `self` empty.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.index))
    }

    pub(crate) fn commit(self) -> Result<()> {
        let mut batch = WriteBatch::default();
        for (id, change) in &self.rows {
            change.before.iter().for_each(|row| remove(&mut batch, *id, row));
            change.after.iter().for_each(|row| insert(&mut batch, *id, row));
        }
        for ((id, number), dead_record) in &self.dead_records {
            match dead_record {
                DeadRecord::Added => batch.put(keys::dead_record(*id, *number), []),
                DeadRecord::Dropped => batch.delete(keys::dead_record(*id, *number)),
            }
        }
        for (id, tombstone) in &self.tombstones {
            match tombstone {
                Some(segment) => batch.put(keys::tombstone(*id), row::tombstone_to_bytes(*segment)),
                None => batch.delete(keys::tombstone(*id)),
            }
        }
        for (number, used) in &self.uses {
            batch.put(keys::segment(*number), used.to_bytes());
        }
        self.covered.iter().for_each(|covered| batch.put(keys::COVERED, covered.to_bytes()));
        let written = self.index.write(batch);
        self.index.invalidate(|cached| self.rows.keys().for_each(|id| _ = cached.remove(id)));
        written
    }

    /// Replaces a block's row and returns the previous one.
    fn replace(&mut self, id: BlockId, after: Option<Row>) -> Result<Option<Row>> {
        let replaced = self.row(id)?;
        if let Some(row) = replaced {
            self.segment_use(row.segment)?.subtract(&row);
            if after.is_none_or(|after| after.location() != row.location()) {
                self.dead_records.insert((id, row.segment), DeadRecord::Added);
            }
        }
        if let Some(row) = after {
            self.segment_use(row.segment)?.add(&row);
        }
        // `before` must remain the committed row across repeated replacements.
        self.rows.entry(id).or_insert(Change { before: replaced, after }).after = after;
        Ok(replaced)
    }

    fn drop_tombstone(&mut self, id: BlockId) -> Result<()> {
        if let Some(segment) = self.tombstone(id)? {
            let used = self.segment_use(segment)?;
            used.tombstones = used.tombstones.saturating_sub(1);
            self.tombstones.insert(id, None);
        }
        Ok(())
    }

    fn has_dead_record(&self, id: BlockId) -> Result<bool> {
        let changed = self.dead_records.range((id, SegmentNumber(0))..=(id, SegmentNumber(u64::MAX)));
        if changed.map(|(_, dead_record)| dead_record).any(|dead_record| *dead_record == DeadRecord::Added) {
            return Ok(true);
        }
        let dead_records = self.index.dead_records(id)?;
        Ok(dead_records.into_iter().any(|number| !self.dead_records.contains_key(&(id, number))))
    }

    fn segment_use(&mut self, number: SegmentNumber) -> Result<&mut SegmentUse> {
        Ok(match self.uses.entry(number) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(self.index.segment_use(number)?),
        })
    }
}

fn insert(batch: &mut WriteBatch, id: BlockId, row: &Row) {
    batch.put(keys::block(id), row.to_bytes());
    match row.state {
        RowState::Live => batch.put(keys::in_group(row.pg, id), []),
        RowState::Quarantined => batch.put(keys::quarantined(id), []),
    }
}

fn remove(batch: &mut WriteBatch, id: BlockId, row: &Row) {
    batch.delete(keys::block(id));
    match row.state {
        RowState::Live => batch.delete(keys::in_group(row.pg, id)),
        RowState::Quarantined => batch.delete(keys::quarantined(id)),
    }
}
