//! Lost blocks, and the files that use them (docs/protocols/storage-data.md#lost-blocks).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use types::{
    Backfill, BackfillScan, BlockId, BlockLocation, Extent, Lin, NodeId, OperationError, PgId, PlacementGroup, Replica,
    Revision, Snapshot, VolumeId,
};

use super::View;
use crate::blocks::mappings::decoded;
use crate::blocks::replicas::queued_repairs;
use crate::error::{Failure, Result};
use crate::schema::keys::KeyRange;
use crate::schema::tables::{Extents, Locations, Table as _};
use crate::storage::{Read as _, Rows as _, tree};
use crate::topology::pools::GROUPS_PER_OPERATION_MAX;

/// The inodes that one page examines in every snapshot.
const PAGE_FILES: usize = 128;
/// A page ends once it has this many blocks. A file lists at most twice as many.
const PAGE_BLOCKS: usize = 100_000;
/// The paths in a [`LostSample`].
const SAMPLE_EXAMPLES: usize = 3;

/// Tells which blocks of a view are lost. Its methods block the calling thread.
pub struct Losses {
    view: View,
    /// The groups whose complete members do not suffice for a read.
    groups: BTreeMap<PgId, IncompleteGroup>,
}

/// Remembers that [`Losses::has_given_up`] has found no block, by the revision of the last loss before that. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct GivenUpSearch(Arc<Mutex<Option<Revision>>>);

struct IncompleteGroup {
    group: PlacementGroup,
    blocks: u64,
    /// The members that may have every block.
    complete: Vec<NodeId>,
    /// The members that have the blocks which are not in their repair queues.
    partial: Vec<NodeId>,
    /// Those of `partial` that move between their own volumes, with the only blocks that they lack.
    moving: BTreeMap<NodeId, BTreeSet<BlockId>>,
    /// Those of `partial` that are new, and so also lack the blocks that their scans have not queued yet.
    scanning: BTreeMap<NodeId, Backfill>,
}

/// A number of lost blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LostCount {
    /// The blocks that were counted.
    pub blocks: u64,
    /// Whether counting stopped at its limit.
    pub has_more: bool,
}

/// The files in the head that have lost blocks, as far as a bounded search has found them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostSample {
    /// The inodes of the files.
    pub files: BTreeSet<Lin>,
    /// The paths of the first three.
    pub examples: Vec<Bytes>,
    /// Whether the search stopped at its limit.
    pub has_more: bool,
}

/// A file with lost blocks, under one of the paths that it has in the head and in snapshots.
#[derive(Debug)]
pub struct LostFile {
    /// The inode.
    pub lin: Lin,
    /// Its first name, or `<inode N>` if it has none.
    pub path: Bytes,
    /// Whether the file in the head has lost blocks.
    pub is_current: bool,
    /// The snapshots in which it has lost blocks, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// An extent of each lost block.
    pub blocks: BTreeMap<BlockId, LostExtent>,
}

/// An extent whose block is lost.
#[derive(Clone, Debug)]
pub struct LostExtent {
    /// The extent.
    pub extent: Extent,
    /// Whether the file in the head uses the block.
    pub is_current: bool,
    /// Whether an administrator has accepted the loss.
    pub is_given_up: bool,
}

/// Files with lost blocks, in the order of their inodes.
#[derive(Debug)]
pub struct LostPage {
    /// The files; may be empty even if more follow.
    pub files: Vec<LostFile>,
    /// The cursor of the next page, if more may follow.
    pub next: Option<Lin>,
}

impl View {
    /// Returns the revision that last gave up a block; 0 if none has.
    pub fn last_loss(&self) -> Revision {
        self.progress.last_loss
    }

    /// Returns the extent with which a lost block of the file `lin` is restored. A block that has been given up is in no
    /// placement group, so its extent names one of the pool that the placement rules demand.
    pub fn extent_to_heal(&self, lin: Lin, mut extent: Extent) -> Result<Extent> {
        // Caching the digest saves a search when the block is restored.
        self.cache_digest(&extent)?;
        if self.block_location(extent.block)? == Some(BlockLocation::Lost) {
            let pool = self.pool_for_block(lin, extent.block)?;
            if let Some(group) = self.placement_groups()?.into_iter().find(|group| group.pool == pool) {
                extent.pg = group.id;
            }
        }
        Ok(extent)
    }

    /// Prepares the search for lost blocks. `volumes` are those whose data has not been given up, with their nodes.
    /// `uncopied` has the blocks that each volume awaits from another of its node, which lacks them.
    pub fn losses(
        &self,
        volumes: &BTreeMap<VolumeId, NodeId>,
        uncopied: &BTreeMap<VolumeId, BTreeSet<BlockId>>,
    ) -> Result<Losses> {
        let mut all = self.group_usage()?;
        let mut groups = BTreeMap::new();
        for group in self.placement_groups()? {
            let usage = all.remove(&group.id).unwrap_or_default();
            // A replica that moves between the volumes of one node is its own source.
            let is_local_move = |member: &Replica| {
                let source = usage.backfills.get(&member.node).and_then(|backfill| backfill.replaces);
                source.is_some_and(|source| source != member.volume && volumes.get(&source) == Some(&member.node))
            };
            let mut complete = Vec::new();
            let mut partial = Vec::new();
            let mut moving = BTreeMap::new();
            let mut scanning = BTreeMap::new();
            for member in group.replicas.iter().filter(|member| volumes.contains_key(&member.volume)) {
                let lacking = uncopied.get(&member.volume).filter(|_| is_local_move(member));
                let backfill = usage.backfills.get(&member.node).filter(|_| !is_local_move(member));
                if let Some(backfill) = backfill.filter(|backfill| backfill.scan != BackfillScan::Complete) {
                    scanning.insert(member.node, *backfill);
                    partial.push(member.node);
                } else if usage.missing.contains_key(&member.node) && (lacking.is_some() || !is_local_move(member)) {
                    moving.extend(lacking.map(|blocks| (member.node, blocks.clone())));
                    partial.push(member.node);
                } else {
                    complete.push(member.node);
                }
            }
            if usage.live.blocks > 0 && group.spare_members(complete.iter().copied()).is_none() {
                let blocks = usage.live.blocks;
                groups.insert(group.id, IncompleteGroup { group, blocks, complete, partial, moving, scanning });
            }
        }
        Ok(Losses { view: self.clone(), groups })
    }
}

impl IncompleteGroup {
    fn is_readable_without(&self, missing: &[NodeId]) -> bool {
        let partial = self.partial.iter().filter(|node| !missing.contains(node));
        self.group.spare_members(self.complete.iter().chain(partial).copied()).is_some()
    }
}

impl Losses {
    /// Counts the lost blocks that have not been given up, in the groups that `is_wanted` selects. Examines the `limit`
    /// most urgent repairs of each member.
    pub fn count(&self, is_wanted: impl Fn(PgId) -> bool, limit: usize) -> Result<LostCount> {
        let mut count = LostCount::default();
        for (&pg, group) in self.groups.iter().filter(|(pg, _)| is_wanted(**pg)) {
            if !group.is_readable_without(&[]) {
                count.blocks += group.blocks;
                continue;
            }
            let mut lost = BTreeSet::new();
            for &node in &group.partial {
                for block in queued_repairs(&*self.view.rows, node, pg).take(limit) {
                    let block = block?;
                    if self.is_lost(pg, block)? {
                        lost.insert(block);
                    }
                }
            }
            count.blocks += lost.len() as u64;
            count.has_more |= lost.len() >= limit;
        }
        Ok(count)
    }

    /// Returns placement groups that cannot be read without a new replica whose scan is unfinished, as many as one
    /// operation can advance. Every block beyond such a scan counts as lost, even one that was written to the new replica.
    pub fn groups_awaiting_scan(&self) -> Vec<PgId> {
        let awaits_scan = |group: &&IncompleteGroup| {
            let scanning: Vec<NodeId> = group.scanning.keys().copied().collect();
            group.is_readable_without(&[]) && !group.is_readable_without(&scanning)
        };
        self.groups.values().filter(awaits_scan).map(|group| group.group.id).take(GROUPS_PER_OPERATION_MAX).collect()
    }

    /// Returns whether any block has been given up. Reads the locations of all blocks that have moved, unless it finds one,
    /// or `search` has found none and none has been given up since.
    pub fn has_given_up(&self, search: &GivenUpSearch) -> Result<bool> {
        let last_loss = Some(self.view.progress.last_loss);
        if *search.0.lock() == last_loss {
            return Ok(false);
        }
        for row in self.view.rows.all::<Locations>() {
            if row?.1 == BlockLocation::Lost {
                return Ok(true);
            }
        }
        *search.0.lock() = last_loss;
        Ok(false)
    }

    /// Counts the files in the head whose lost blocks have not been given up. Examines the first `limit` extents.
    pub fn sample(&self, limit: usize) -> Result<LostSample, Failure> {
        let pairs = self.view.rows.scan(Extents::FAMILY, KeyRange::all());
        let mut extents = pairs.filter_map(|pair| decoded(Extents::FAMILY, pair).transpose());
        let mut sample = LostSample::default();
        let mut found = BTreeSet::new();
        for extent in extents.by_ref().take(limit) {
            let mapping = extent?.mapping;
            let lin = mapping.content.lin;
            if !found.contains(&lin)
                && let Some(BlockLocation::Replicas { pg, id }) = self.view.block_location(mapping.block)?
                && self.is_lost(pg, id)?
                && found.insert(lin)
                && tree::parent(&*self.view.rows, self.view.point, lin)?.is_some()
            {
                sample.files.insert(lin);
                if sample.examples.len() < SAMPLE_EXAMPLES {
                    sample.examples.push(self.view.first_path(lin)?);
                }
            }
        }
        sample.has_more = extents.next().is_some();
        Ok(sample)
    }

    /// Returns the next page of files after `after` whose blocks are lost or have been given up. All pages together read
    /// every extent.
    pub fn files(&self, after: Option<Lin>) -> Result<LostPage, Failure> {
        let candidates = self.view.files_with_blocks(after, |location| self.is_lost_at(location))?;
        let all = self.view.snapshots()?;
        let mut page = LostPage { files: Vec::new(), next: candidates.next };
        for (examined, lin) in (1..).zip(candidates.files) {
            let covering = self.view.snapshots_covering(lin)?;
            let snapshots = all.iter().filter(|snapshot| covering.binary_search(&snapshot.id).is_ok());
            page.files.extend(self.versions(lin, &Vec::from_iter(snapshots))?);
            if examined == PAGE_FILES || page.files.iter().map(|file| file.blocks.len()).sum::<usize>() >= PAGE_BLOCKS {
                page.next = Some(lin);
                break;
            }
        }
        Ok(page)
    }

    fn is_lost(&self, pg: PgId, id: BlockId) -> Result<bool> {
        let Some(group) = self.groups.get(&pg) else { return Ok(false) };
        let mut missing = self.view.nodes_missing(pg, id)?;
        missing.retain(|node| group.moving.get(node).is_none_or(|lacking| lacking.contains(&id)));
        missing.extend(group.scanning.iter().filter(|(_, scan)| !scan.has_scanned(id)).map(|(node, _)| *node));
        Ok(!group.is_readable_without(&missing))
    }

    /// Returns whether the block at a location is lost or has been given up. A tiered one is neither.
    pub fn is_lost_at(&self, location: &BlockLocation) -> Result<bool> {
        match location {
            BlockLocation::Replicas { pg, id } => self.is_lost(*pg, *id),
            BlockLocation::Cloud(_) => Ok(false),
            BlockLocation::Lost => Ok(true),
        }
    }

    /// Describes an inode once for each path under which it has lost blocks.
    fn versions(&self, lin: Lin, snapshots: &[&Snapshot]) -> Result<Vec<LostFile>, Failure> {
        let mut files = BTreeMap::new();
        let mut examined: Option<Revision> = None;
        let mut lost = Vec::new();
        for snapshot in std::iter::once(None).chain(snapshots.iter().copied().map(Some)) {
            let view = snapshot.map_or_else(|| Ok(self.view.clone()), |snapshot| self.view.at_covered(snapshot.id))?;
            let changed = match view.file(lin) {
                Err(Failure::Rejected(OperationError::NoInode { .. })) => continue,
                file => file?.changed,
            };
            // Consecutive snapshots mostly have the same version.
            if examined.replace(changed) != Some(changed) {
                lost = self.lost_extents(&view, lin, snapshot.is_none())?;
            }
            if !lost.is_empty() {
                let path = view.first_path(lin)?;
                files.entry(path.clone()).or_insert_with(|| LostFile::new(lin, path)).add(snapshot, &lost);
            }
        }
        Ok(files.into_values().collect())
    }

    fn lost_extents(&self, view: &View, lin: Lin, is_current: bool) -> Result<Vec<LostExtent>, Failure> {
        let mut lost = Vec::new();
        view.visit_extents(lin, |published| {
            if let Some(location) = view.block_location(published.extent.block)?
                && self.is_lost_at(&location)?
            {
                let extent =
                    LostExtent { extent: published.extent, is_current, is_given_up: location == BlockLocation::Lost };
                if extent.fits_after(lost.len()) {
                    lost.push(extent);
                }
            }
            Ok(())
        })?;
        Ok(lost)
    }
}

impl LostFile {
    const fn new(lin: Lin, path: Bytes) -> Self {
        Self { lin, path, is_current: false, snapshots: Vec::new(), blocks: BTreeMap::new() }
    }

    /// Adds the version in a snapshot, or else in the head.
    fn add(&mut self, snapshot: Option<&Snapshot>, lost: &[LostExtent]) {
        self.is_current |= snapshot.is_none();
        self.snapshots.extend(snapshot.cloned());
        for extent in lost {
            if extent.fits_after(self.blocks.len()) {
                self.blocks.entry(extent.extent.block).or_insert_with(|| extent.clone());
            }
        }
    }
}

impl LostExtent {
    /// Blocks that have been given up leave room for the others, so that repeating a page reaches all of those.
    const fn fits_after(&self, listed: usize) -> bool {
        listed < if self.is_given_up { PAGE_BLOCKS } else { 2 * PAGE_BLOCKS }
    }
}
