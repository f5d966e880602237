//! Checks the locations of moved blocks, and the usage of sites.

use std::collections::BTreeMap;

use types::{BlockId, BlockLocation, SiteId, TieredUsage};

use super::Checker;
use super::set_checksum::{SetChecksum, bucket_of};
use crate::error::StoreError;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange};
use crate::schema::tables::{Blocks, Locations, Sites, Tiered};
use crate::storage::read::Read as _;

impl Checker<'_> {
    /// Checks that each moved block is somewhere. In `checksum`, the block takes the place of its replicas.
    pub(super) fn locations(&mut self, checksum: &mut SetChecksum) -> Result<(), StoreError> {
        let mut usage = BTreeMap::<SiteId, TieredUsage>::new();
        for row in self.rows.rows::<Locations>(KeyRange::all()) {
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
        let counted = self.rows.rows::<Tiered>(KeyRange::all()).collect::<Result<BTreeMap<_, _>, _>>()?;
        self.expect(counted == usage, Family::Tiered, &[], format!("found {usage:?}, counters say {counted:?}"));
        Ok(())
    }

    /// Replaces the replicas of moved blocks with the blocks themselves, among the live blocks of a checksum bucket.
    pub(super) fn substitute_moved_blocks(
        &mut self,
        bucket: usize,
        mappings: &mut BTreeMap<BlockId, u64>,
    ) -> Result<(), StoreError> {
        for row in self.rows.rows::<Locations>(KeyRange::all()) {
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
