//! Checks block liveness and references, the locations of moved blocks, and the usage of sites.
//!
//! A block without `reference` rows has no pointer to its single mapping, so the mappings found in the extent tables
//! are compared with the `block` rows as multisets.

use std::collections::BTreeMap;
use std::ops::Range;

use types::{BLOCK_LENGTH_MAX, BlockId, BlockLocation, SiteId, TieredUsage};

use super::Checker;
use super::set_checksum::{SetChecksum, bucket_of};
use crate::blocks::location::location_of;
use crate::blocks::mappings::{Use, first_use, uses};
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange, MappingKey};
use crate::schema::rows::{BlockExtentRow, BlockRow, SearchRow, SearchTable};
use crate::schema::tables::{Blocks, Extents, Locations, Pgs, References, Searches, Sites, Tiered, Versioned as _};
use crate::storage::Read as _;

impl Checker<'_> {
    /// Checks that exactly the blocks used by extents are live, and that each has one mapping or lists all of them.
    pub(super) fn blocks(&mut self) -> Result<()> {
        let rows = self.rows;
        let mut checksum = SetChecksum::default();
        for found in uses(rows, KeyRange::all()) {
            let found = found?;
            let block = found.row.block;
            let mut live = rows.row::<Blocks>(&block)?;
            let moved = if live.is_none() { rows.row::<Locations>(&block)? } else { None };
            let in_use = moved.is_some() || live.is_some_and(|live| live.pg == found.row.pg);
            if let Some(BlockLocation::Replicas { id, .. }) = moved {
                live = rows.row::<Blocks>(&id)?;
            }
            let agrees = live.is_none_or(|live| live.digest == Some(found.row.digest));
            self.expect(agrees, found.family, &found.key, "the block's row does not have this digest");
            self.expect(in_use, found.family, &found.key, "block is not registered as live in this placement group");
            self.block_metadata(&found)?;
            if self.has_references(block)? {
                let named = rows.row::<References>(&found.mapping)?;
                self.expect(
                    named.is_some(),
                    found.family,
                    &found.key,
                    "mapping is missing from the block's references",
                );
                let used = found.row.part();
                let is_within = |part: Range<u32>| part.start <= used.start && used.end <= part.end;
                let fits = named.and_then(|row| row.part).is_none_or(is_within);
                self.expect(fits, found.family, &found.key, "extent lies outside the part of its mapping");
            } else if in_use && self.is_first(&found)? {
                checksum.add(&block.encode());
            }
        }
        self.searches(&mut checksum)?;
        for row in rows.all::<Blocks>() {
            let (block, BlockRow { pg, .. }) = row?;
            let key = block.encode();
            let exists = rows.row::<Pgs>(&pg)?.is_some();
            self.expect(exists, Family::Block, &key, "placement group does not exist");
            if !self.has_references(block)? {
                checksum.subtract(&key);
            }
        }
        self.locations(&mut checksum)?;
        checksum.first_mismatch().map_or(Ok(()), |bucket| self.count_mappings(bucket))
    }

    /// Counts a mapping with a pending search as present, whether or not an extent still uses it.
    fn searches(&mut self, checksum: &mut SetChecksum) -> Result<()> {
        let mut searches = 0;
        for row in self.rows.all::<Searches>() {
            let (mapping, search) = row?;
            searches += 1;
            if self.search(mapping, &search)? && !self.has_references(mapping.block)? {
                checksum.add(&mapping.block.encode());
            }
        }
        self.expect_count("pending searches", searches, self.progress.searches);
        Ok(())
    }

    /// Checks that a search is for a live block and has not skipped a use. Returns whether the mapping is unused.
    fn search(&mut self, mapping: MappingKey, search: &SearchRow) -> Result<bool> {
        let key = mapping.encode();
        let in_use = location_of(self.rows, mapping.block)?.is_some();
        self.expect(in_use, Family::Search, &key, "block is not registered as live");
        let Some(found) = first_use(self.rows, mapping, BLOCK_LENGTH_MAX)? else { return Ok(true) };
        let family = if found.family == Extents::HISTORY { SearchTable::History } else { SearchTable::Head };
        let is_ahead = (family, &found.key) >= (search.searched, &search.from);
        self.expect(is_ahead, Family::Search, &key, "search skipped a use of the block");
        Ok(false)
    }

    /// Reports the blocks in one bucket that do not have exactly one mapping.
    fn count_mappings(&mut self, bucket: usize) -> Result<()> {
        let mut mappings: BTreeMap<BlockId, u64> = BTreeMap::new();
        for row in self.rows.all::<Blocks>() {
            let (block, _) = row?;
            if bucket_of(&block.encode()) == bucket && !self.has_references(block)? {
                mappings.insert(block, 0);
            }
        }
        self.substitute_moved_blocks(bucket, &mut mappings)?;
        for found in uses(self.rows, KeyRange::all()) {
            let found = found?;
            if let Some(count) = mappings.get_mut(&found.row.block)
                && self.is_first(&found)?
            {
                *count += 1;
            }
        }
        for row in self.rows.all::<Searches>() {
            let (mapping, _) = row?;
            if let Some(count) = mappings.get_mut(&mapping.block)
                && first_use(self.rows, mapping, BLOCK_LENGTH_MAX)?.is_none()
            {
                *count += 1;
            }
        }
        for (block, count) in mappings.into_iter().filter(|(_, count)| *count != 1) {
            let reason = match count {
                0 => "block is live but no extent uses it".to_owned(),
                _ => format!("block has {count} mappings but no reference rows"),
            };
            self.report(Family::Block, &block.encode(), reason);
        }
        Ok(())
    }

    /// Checks that all extents of a block agree on its metadata, and that session, block and extent were created in
    /// that order. Each extent is compared with the first use of the block's first mapping.
    fn block_metadata(&mut self, found: &Use) -> Result<()> {
        let block_metadata = |row: &BlockExtentRow| (row.block_length, row.digest, row.pg, row.block_born);
        let named = self.rows.rows_of::<References>(found.row.block).next().transpose()?;
        let mapping = named.map_or(found.mapping, |(mapping, _)| mapping);
        let first = match first_use(self.rows, mapping, BLOCK_LENGTH_MAX)? {
            Some(first) => Some(first),
            // A dangling reference is reported by `references`.
            None => first_use(self.rows, found.mapping, BLOCK_LENGTH_MAX)?,
        };
        let same = first.is_some_and(|first| block_metadata(&first.row) == block_metadata(&found.row));
        self.expect(same, found.family, &found.key, "extents disagree about the block's metadata");
        let born = found.row.block_born <= found.birth;
        self.expect(born, found.family, &found.key, "extent is older than its block");
        let published = found.row.block.session.0 < found.row.block_born.0;
        self.expect(published, found.family, &found.key, "block is older than the session that published it");
        Ok(())
    }

    fn has_references(&self, block: BlockId) -> Result<bool> {
        Ok(self.rows.rows_of::<References>(block).next().transpose()?.is_some())
    }

    /// Returns whether this extent is the first use of its mapping.
    fn is_first(&self, found: &Use) -> Result<bool> {
        let first = first_use(self.rows, found.mapping, found.row.block_length)?;
        Ok(first.is_some_and(|first| (first.family, &first.key) == (found.family, &found.key)))
    }

    /// Checks that every reference row names a mapping that is in use.
    pub(super) fn references(&mut self) -> Result<()> {
        for row in self.rows.all::<References>() {
            let (mapping, _) = row?;
            let is_searched = self.rows.row::<Searches>(&mapping)?.is_some();
            let used = is_searched || first_use(self.rows, mapping, BLOCK_LENGTH_MAX)?.is_some();
            self.expect(used, Family::Reference, &mapping.encode(), "no extent uses this mapping");
        }
        Ok(())
    }

    /// Checks that each moved block is somewhere. In `checksum`, the block takes the place of its replicas.
    fn locations(&mut self, checksum: &mut SetChecksum) -> Result<()> {
        let mut usage = BTreeMap::<SiteId, TieredUsage>::new();
        for row in self.rows.all::<Locations>() {
            let (block, location) = row?;
            let key = block.encode();
            let has_moved = self.rows.row::<Blocks>(&block)?.is_none();
            self.expect(has_moved, Family::Location, &key, "block is also live under its own id");
            if !self.has_references(block)? {
                checksum.subtract(&key);
            }
            let exists = match location {
                BlockLocation::Replicas { pg, id } => {
                    checksum.add(&id.encode());
                    self.rows.row::<Blocks>(&id)?.is_some_and(|live| live.pg == pg)
                }
                BlockLocation::Cloud(copy) => {
                    let usage = usage.entry(copy.site).or_default();
                    *usage = TieredUsage { blocks: usage.blocks + 1, bytes: usage.bytes + u64::from(copy.length) };
                    self.rows.row::<Sites>(&copy.site)?.is_some()
                }
                BlockLocation::Lost => true,
            };
            self.expect(exists, Family::Location, &key, "its replicas or its site do not exist");
        }
        let counted = self.rows.all::<Tiered>().collect::<Result<BTreeMap<_, _>, _>>()?;
        self.expect(counted == usage, Family::Tiered, &[], format!("found {usage:?}, counters say {counted:?}"));
        Ok(())
    }

    /// Replaces the replicas of moved blocks with the blocks themselves, among the live blocks of a checksum bucket.
    fn substitute_moved_blocks(&mut self, bucket: usize, mappings: &mut BTreeMap<BlockId, u64>) -> Result<()> {
        for row in self.rows.all::<Locations>() {
            let (block, location) = row?;
            if let BlockLocation::Replicas { id, .. } = location
                && bucket_of(&id.encode()) == bucket
            {
                let is_own = mappings.remove(&id).is_some();
                self.expect(is_own, Family::Location, &block.encode(), "its replicas are dead or another block's");
            }
            if bucket_of(&block.encode()) == bucket && !self.has_references(block)? {
                mappings.insert(block, 0);
            }
        }
        Ok(())
    }
}
