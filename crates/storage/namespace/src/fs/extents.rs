//! Updates to a file's extent map.

use std::collections::BTreeMap;

use types::{BLOCK_LENGTH_MAX, NewExtent, Quantity, Revision};

use crate::blocks::publish::{self, EXTENTS_MAX, check_shape};
use crate::error::{Failure, Result, out_of_range};
use crate::fs::truncate::Truncations;
use crate::schema::keys::{ContentKey, ExtentKey, Key as _, KeyRange, MappingKey};
use crate::schema::rows::{BlockExtentRow, ExtentRow, end_of};
use crate::schema::tables::{Extents, Table as _};
use crate::storage::{KeyAndVersion, ReadPoint, Retired, Transaction, tree, versions};

/// Total weight of the extents read per batch.
const PAGE: usize = 1024;

/// A half-open byte range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileRange {
    pub start: u64,
    pub end: u64,
}

/// A bounded batch of extents, including orphans.
pub struct ExtentBatch {
    pub extents: Vec<KeyAndVersion<Extents>>,
    pub weight: usize,
    /// The end offset of the last extent, if more may follow.
    pub end: Option<u64>,
}

impl ExtentBatch {
    /// Collects extents until their weight reaches `weight_max`; at least one, if any exist.
    pub fn of(all: impl Iterator<Item = Result<KeyAndVersion<Extents>>>, weight_max: usize) -> Result<Self> {
        let mut first = Self { extents: Vec::new(), weight: 0, end: None };
        for found in all {
            let (key, version) = found?;
            first.weight += version.row.weight();
            let end = end_of(key.offset, &version.row);
            first.extents.push((key, version));
            if first.weight >= weight_max {
                first.end = Some(end);
                break;
            }
        }
        Ok(first)
    }
}

/// The prefix of a range that was cleared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cleared {
    pub end: u64,
    /// Total weight of the extents removed.
    pub weight: usize,
}

impl Transaction<'_> {
    /// Publishes new blocks and writes their extents over the existing data. Returns the end offset of the last extent.
    pub fn publish(&mut self, content: ContentKey, extents: &[NewExtent]) -> Result<u64, Failure> {
        let truncations = self.truncations(content)?;
        self.publish_over(content, Some(&truncations), extents)
    }

    /// Like [`Self::publish`] for a file that the operation creates, which saves the searches for data to replace.
    pub fn publish_first(&mut self, content: ContentKey, extents: &[NewExtent]) -> Result<u64, Failure> {
        self.publish_over(content, None, extents)
    }

    /// `existing` is `None` if the file is known to be empty.
    fn publish_over(
        &mut self,
        content: ContentKey,
        existing: Option<&Truncations>,
        extents: &[NewExtent],
    ) -> Result<u64, Failure> {
        check_shape(extents)?;
        self.claim_blocks(extents)?;
        self.budget.charge(extents.len());
        let records_parts = extents.len() > 1 && self.has_level_4()?;
        if records_parts {
            self.add_packed_mappings(content, extents);
        }
        let mut replaced = 0;
        let mut first_mappings = BTreeMap::new();
        for new in extents {
            let extent = &new.extent;
            let key = ExtentKey { content, offset: extent.offset };
            let row = BlockExtentRow::new(extent, self.revision());
            let mapping = MappingKey::of(key, &row);
            match first_mappings.get(&extent.block) {
                Some(_) if records_parts => {}
                Some(&first) => self.add_mapping(first, mapping),
                None => {
                    first_mappings.insert(extent.block, mapping);
                    if !self.imported.contains_key(&extent.block) {
                        let pg = self.check_quorum(&new.replicas(), publish::Form::Replicas)?;
                        self.convert_if_wanted(Some(content.lin), &pg, extent.block_length)?;
                        self.queue_missing_replicas(&new.replicas(), &pg)?;
                    }
                }
            }
            if let Some(truncations) = existing {
                let range = FileRange { start: extent.offset, end: publish::end_of(extent) };
                replaced += self.clear_range(content, truncations, range, EXTENTS_MAX - replaced)?;
                self.churn.add_extent(extent.offset, extent.length.into());
            }
            self.put_extent(key, ExtentRow::Block(row))?;
        }
        Ok(extents.last().map_or(0, |last| publish::end_of(&last.extent)))
    }

    /// Punches a hole, trimming extents that straddle the range. Returns the weight of the extents affected, and fails
    /// if it exceeds `limit`. The caller passes `truncations` because one operation may clear thousands of ranges.
    pub fn clear_range(
        &mut self,
        content: ContentKey,
        truncations: &Truncations,
        range: FileRange,
        limit: usize,
    ) -> Result<usize, Failure> {
        if range.start >= range.end {
            return Ok(0);
        }
        let mut from = self.first_key_in(content, range)?;
        let mut weight = 0;
        while from.offset < range.end {
            let cleared = self.clear_from(from, range, truncations, PAGE)?;
            // No extent straddles this offset, so there is no need to seek back over the new tombstones.
            from.offset = cleared.end;
            weight += cleared.weight;
            if weight > limit {
                return Err(out_of_range(Quantity::ReplacedExtents, weight, EXTENTS_MAX).into());
            }
        }
        Ok(weight)
    }

    /// Punches a hole from the start of a range until extents of total weight `limit` are affected.
    pub fn clear_front(&mut self, content: ContentKey, range: FileRange, limit: usize) -> Result<Cleared> {
        if range.start >= range.end {
            return Ok(Cleared { end: range.end, weight: 0 });
        }
        let truncations = self.truncations(content)?;
        self.clear_from(self.first_key_in(content, range)?, range, &truncations, limit)
    }

    /// Like [`Self::clear_front`], starting at a known key.
    fn clear_from(
        &mut self,
        from: ExtentKey,
        range: FileRange,
        truncations: &Truncations,
        limit: usize,
    ) -> Result<Cleared> {
        let ExtentBatch { extents, weight, end } = self.first_between(from, range.end, limit)?;
        self.budget.charge(weight);
        let end = end.map_or(range.end, |end| end.min(range.end));
        for (key, extent) in extents {
            match truncations.death(key.offset, extent.revision) {
                Some(death) => self.drop_extent(key, &extent.row, death)?,
                None => self.trim_extent(key, &extent.row, range)?,
            }
        }
        Ok(Cleared { end, weight })
    }

    /// Replaces an extent with its parts outside `range`.
    pub fn trim_extent(&mut self, key: ExtentKey, row: &ExtentRow, range: FileRange) -> Result<()> {
        let ExtentKey { content, offset } = key;
        let start = offset.max(range.start);
        let removed = end_of(offset, row).min(range.end).saturating_sub(start);
        self.churn.remove(start, removed, matches!(row, ExtentRow::Tail(_)));
        self.drop_extent(key, row, self.revision())?;
        if removed < row.length() {
            self.retain_extent(key, row)?;
        }
        if let Some(left) = slice_extent(offset, row, offset, range.start) {
            self.put_extent(key, left)?;
        }
        if let Some(right) = slice_extent(offset, row, range.end, end_of(offset, row)) {
            self.put_extent(ExtentKey { content, offset: range.end }, right)?;
        }
        Ok(())
    }

    /// Returns the first extents that start at or after a key.
    pub fn first_from(&self, from: ExtentKey, weight_max: usize) -> Result<ExtentBatch> {
        let rest = KeyRange::of(from.content).from(&from);
        ExtentBatch::of(versions::<Extents>(self, ReadPoint::Head, rest), weight_max)
    }

    /// Returns the first extents that overlap a range.
    pub fn first_in(&self, content: ContentKey, range: FileRange, weight_max: usize) -> Result<ExtentBatch> {
        self.first_between(self.first_key_in(content, range)?, range.end, weight_max)
    }

    /// Returns the first extents that start between a key and `end`.
    fn first_between(&self, from: ExtentKey, end: u64, weight_max: usize) -> Result<ExtentBatch> {
        let keys = KeyRange { start: from.encode(), end: Some(ExtentKey { offset: end, ..from }.encode()) };
        ExtentBatch::of(versions::<Extents>(self, ReadPoint::Head, keys), weight_max)
    }

    /// Returns the lowest key whose extent can overlap a range.
    fn first_key_in(&self, content: ContentKey, range: FileRange) -> Result<ExtentKey> {
        let start = ExtentKey { content, offset: range.start };
        Ok(tree::extent_across(self, ReadPoint::Head, start)?.map_or(start, |(key, _)| key))
    }

    /// Inserts an extent into a hole.
    pub fn put_extent(&mut self, key: ExtentKey, row: ExtentRow) -> Result<()> {
        if let ExtentRow::Tail(_) = row {
            self.set_tail_length(key.content, self.tail_length(key.content)? + row.length());
        }
        *self.added_extents.entry(key.content.lin).or_default() += 1;
        self.growth.entry(key.content).or_default().added.add(&row);
        self.note_added(key, end_of(key.offset, &row))?;
        self.put_version::<Extents>(&key, row)
    }

    /// Deletes an extent as of revision `death`.
    pub fn drop_extent(&mut self, key: ExtentKey, row: &ExtentRow, death: Revision) -> Result<()> {
        if let ExtentRow::Tail(_) = row {
            self.set_tail_length(key.content, self.tail_length(key.content)?.saturating_sub(row.length()));
        }
        self.growth.entry(key.content).or_default().dropped.add(row);
        if death == self.revision() {
            *self.added_extents.entry(key.content.lin).or_default() -= 1;
            self.note_dropped(key, end_of(key.offset, row))?;
        }
        if self.delete_version_as_of::<Extents>(&key, death)? == Retired::Gone {
            self.release_extent(Extents::FAMILY, key, row);
        }
        Ok(())
    }
}

/// Returns the part of an extent within `start..end`, if any.
pub fn slice_extent(offset: u64, row: &ExtentRow, start: u64, end: u64) -> Option<ExtentRow> {
    let end = end.min(end_of(offset, row));
    let skipped = u32::try_from(start.saturating_sub(offset)).ok()?;
    let length = u32::try_from(end.checked_sub(start)?).ok().filter(|&length| length > 0)?;
    debug_assert!(skipped <= BLOCK_LENGTH_MAX, "an extent is never longer than a block");
    Some(match row {
        ExtentRow::Block(row) => {
            let block_offset = row.block_offset.checked_add(skipped)?;
            ExtentRow::Block(BlockExtentRow { length, block_offset, ..*row })
        }
        ExtentRow::Tail(bytes) => ExtentRow::Tail(bytes.slice(skipped as usize..skipped as usize + length as usize)),
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use types::{BlockId, Digest, PgId, Revision};

    use super::*;

    fn row() -> ExtentRow {
        ExtentRow::Block(BlockExtentRow {
            length: 100,
            block: BlockId::default(),
            block_offset: 7,
            block_length: 200,
            digest: Digest::default(),
            pg: PgId(1),
            block_born: Revision(3),
        })
    }

    fn block_slice(start: u64, end: u64) -> BlockExtentRow {
        match slice_extent(1000, &row(), start, end) {
            Some(ExtentRow::Block(row)) => row,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn slice_keeps_block_offset_and_birth() {
        let left = block_slice(1000, 1040);
        assert_eq!((left.length, left.block_offset, left.block_born), (40, 7, Revision(3)));
        let right = block_slice(1040, 1100);
        assert_eq!((right.length, right.block_offset, right.block_born), (60, 47, Revision(3)));
    }

    #[test]
    fn slice_of_tail_keeps_its_bytes() {
        let tail = ExtentRow::Tail(Bytes::from_static(b"0123456789"));
        let kept = |start, end| slice_extent(1000, &tail, start, end);
        assert_eq!(kept(1000, 1003), Some(ExtentRow::Tail(Bytes::from_static(b"012"))));
        assert_eq!(kept(1007, u64::MAX), Some(ExtentRow::Tail(Bytes::from_static(b"789"))));
        assert_eq!(kept(1010, u64::MAX), None);
    }

    #[test]
    fn empty_slice_is_none() {
        assert_eq!(slice_extent(1000, &row(), 1000, 1000), None);
        assert_eq!(slice_extent(1000, &row(), 1000, 900), None);
        assert_eq!(slice_extent(1000, &row(), 1100, 1100), None);
        assert_eq!(slice_extent(1000, &row(), u64::MAX, 1100), None);
    }
}
