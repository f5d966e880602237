//! The space that no live file uses: what snapshots hold, and what is being freed.
//!
//! Apply keeps no counters for this, because an extent cannot tell whether it is the last use of its block. A walk reads
//! the dead extents and the deletion queues instead, so its cost does not depend on the number of live files. A block counts
//! at its first use, which needs no memory of the blocks seen.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use types::{Lin, PgId, Revision, SnapshotId};

use super::View;
use crate::blocks::mappings::{Use, decoded, uses};
use crate::error::Result;
use crate::fs::truncate::Truncations;
use crate::schema::keys::{Key as _, KeyRange, MappingKey, next_key};
use crate::schema::rows::FreedRow;
use crate::schema::tables::{Deadlist, Extents, Freed, Orphans, Pgs, References, Table as _, Versioned as _};
use crate::snapshot::SnapshotTable;
use crate::storage::keepers::{RowVersion, Walks, within};
use crate::storage::{HISTORIES, Read as _, Rows as _, decode_row};

/// The seeks that judge one extent cost about as much as reading this many rows.
const ROWS_PER_EXTENT: usize = 10;
/// The extents that a step keeps in memory: a few versions for each snapshot that can exist.
const NEIGHBOURS_MAX: usize = 50_000;

/// Blocks with local replicas that no live file uses, in bytes before compression and replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetainedSpace {
    /// Held by at least one live snapshot.
    pub snapshot_bytes: u64,
    /// The part of that which only the base snapshots of policies hold.
    pub base_bytes: u64,
    /// Held by nothing.
    pub freeing_bytes: u64,
    /// What each snapshot holds alone.
    pub exclusive_bytes: BTreeMap<SnapshotId, u64>,
    /// The part of `base_bytes` that each base snapshot holds, alone or with other bases.
    pub bytes_by_base: BTreeMap<SnapshotId, u64>,
    /// What the snapshots of each directory hold, alone or with other snapshots.
    pub bytes_by_directory: BTreeMap<Lin, u64>,
}

/// A measurement in steps. It is exact if the state does not change between them.
#[derive(Clone, Debug, Default)]
pub struct SpaceWalk {
    stage: Stage,
    /// The first key that the stage has not read.
    from: Vec<u8>,
    /// The sums so far.
    pub space: RetainedSpace,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    History,
    Orphans,
    Freed,
    Finished,
}

impl SpaceWalk {
    /// Returns whether the sums are complete.
    pub fn is_finished(&self) -> bool {
        self.stage == Stage::Finished
    }

    /// Returns the unread part of a range.
    fn rest(&self, range: KeyRange) -> KeyRange {
        KeyRange { start: range.start.max(self.from.clone()), end: range.end }
    }
}

/// One step of a walk.
struct Step<'a> {
    view: &'a View,
    walk: &'a mut SpaceWalk,
    snapshots: Arc<SnapshotTable>,
    walks: Walks,
    bases: BTreeSet<SnapshotId>,
    rows_left: usize,
    neighbours: Option<Neighbours>,
}

/// The extents in the key range of the last extent's block. A range that is overwritten before each snapshot has a version
/// for each, and they share one scan.
struct Neighbours {
    range: KeyRange,
    /// How many consecutive extents have had this range.
    repeats: usize,
    /// `None` before the second of them, and if there are too many.
    uses: Option<BTreeMap<MappingKey, Rc<Vec<Use>>>>,
}

impl View {
    /// Advances a walk by about `rows` rows.
    pub fn advance_space_walk(&self, walk: &mut SpaceWalk, rows: usize) -> Result<()> {
        let snapshots = self.snapshot_table()?;
        let bases = self.base_snapshots()?;
        let mut step =
            Step { view: self, walk, snapshots, walks: Walks::default(), bases, rows_left: rows, neighbours: None };
        while step.rows_left > 0 {
            let next = match step.walk.stage {
                Stage::History => step.count_extents(Extents::HISTORY, KeyRange::all()).map(|()| Stage::Orphans)?,
                Stage::Orphans => step.count_orphans().map(|()| Stage::Freed)?,
                Stage::Freed => step.count_freed().map(|()| Stage::Finished)?,
                Stage::Finished => break,
            };
            if step.rows_left > 0 {
                step.walk.stage = next;
                step.walk.from.clear();
            }
        }
        Ok(())
    }

    /// Returns the base snapshots of all policies.
    pub fn base_snapshots(&self) -> Result<BTreeSet<SnapshotId>> {
        let targets = self.policies()?.into_iter().flat_map(|policy| policy.targets);
        Ok(targets.filter_map(|target| target.base_snapshot).collect())
    }

    /// Counts the rows that only `base` and older base snapshots hold, among the first `limit` on its deadlist.
    pub fn rows_held_by_base(&self, base: SnapshotId, limit: usize) -> Result<usize> {
        let bases = self.base_snapshots()?;
        let live = &self.snapshot_table()?.live;
        let mut walks = Walks::default();
        let mut count = 0;
        for row in self.rows.rows_of::<Deadlist>(base).take(limit) {
            let (dead, _) = row?;
            let lifetime = dead.birth..Revision(base.0);
            let older = if HISTORIES.contains(&dead.family) {
                live.keepers(&*self.rows, &mut walks, &RowVersion { family: dead.family, key: &dead.key, lifetime })?
                    .lists
            } else {
                vec![within(live.all(), &lifetime)]
            };
            count += usize::from(older.into_iter().flatten().all(|id| bases.contains(id)));
        }
        Ok(count)
    }
}

impl<'a> Step<'a> {
    const fn charge(&mut self, rows: usize) {
        self.rows_left = self.rows_left.saturating_sub(rows);
    }

    /// Counts the extents that truncations of large files have left in the head.
    fn count_orphans(&mut self) -> Result<()> {
        let view = self.view;
        if view.progress.orphans == 0 {
            return Ok(());
        }
        for row in view.rows.all::<Orphans>() {
            self.count_extents(Extents::FAMILY, KeyRange::of(row?.0.content))?;
            if self.rows_left == 0 {
                break;
            }
        }
        Ok(())
    }

    fn count_extents(&mut self, family: crate::Family, range: KeyRange) -> Result<()> {
        let range = self.walk.rest(range);
        if range.is_empty() {
            return Ok(());
        }
        let view = self.view;
        for pair in view.rows.scan(family, range) {
            let pair = pair?;
            self.walk.from = next_key(&pair.0);
            self.charge(ROWS_PER_EXTENT);
            if let Some(extent) = decoded(family, Ok(pair))?
                && let Some(holders) = self.holders(&extent)?
                && view.block_location(extent.row.block)?.is_some_and(|location| location.pg().is_some())
            {
                self.add(extent.row.block_length.into(), &holders);
            }
            if self.rows_left == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Returns snapshots that keep the block of `extent`: all of them, or enough to show that there are several, that one is
    /// not a base, and which directories they cover. Returns `None` if a live file uses the block, or if `extent` is not its first use.
    fn holders(&mut self, extent: &Use) -> Result<Option<BTreeSet<SnapshotId>>> {
        self.read_neighbours(extent.mapping.range(extent.row.block_length))?;
        let rows = &*self.view.rows;
        let references = rows.rows_of::<References>(extent.row.block);
        let mut references = references.map(|row| row.map(|(mapping, _)| mapping)).peekable();
        let sole = references.peek().is_none().then_some(Ok(extent.mapping));
        let mut holders = None;
        for mapping in references.chain(sole) {
            let mapping = mapping?;
            for found in self.candidates(mapping, extent.row.block_length) {
                let found = found?;
                self.charge(1);
                if found.mapping != mapping {
                    continue;
                }
                if holders.is_none() && found != *extent {
                    return Ok(None);
                }
                let Some(death) = self.death(&found)? else { return Ok(None) };
                let key = &mapping.content.encode();
                let version = RowVersion { family: Extents::HISTORY, key, lifetime: found.birth..death };
                let keepers = self.snapshots.live.keepers(rows, &mut self.walks, &version)?;
                let some = keepers.lists.into_iter().flat_map(|list| list.iter().take(self.bases.len() + 2));
                holders.get_or_insert_with(BTreeSet::new).extend(some.copied());
            }
        }
        let cost = std::mem::take(&mut self.walks.cost);
        self.charge(cost);
        Ok(holders)
    }

    /// Notes the key range of the next extent's block, and reads it if the previous extent had the same.
    fn read_neighbours(&mut self, range: KeyRange) -> Result<()> {
        let same = self.neighbours.take().filter(|known| known.range == range);
        let mut neighbours = same.unwrap_or(Neighbours { range, repeats: 0, uses: None });
        neighbours.repeats += 1;
        if neighbours.repeats == 2 {
            let all = uses(&*self.view.rows, neighbours.range.clone());
            let all = all.take(NEIGHBOURS_MAX + 1).collect::<Result<Vec<_>>>()?;
            self.charge(all.len());
            if all.len() <= NEIGHBOURS_MAX {
                let by_mapping = neighbours.uses.insert(BTreeMap::new());
                all.into_iter()
                    .for_each(|found| Rc::make_mut(by_mapping.entry(found.mapping).or_default()).push(found));
            }
        }
        self.neighbours = Some(neighbours);
        Ok(())
    }

    /// Returns the extents that use a mapping, possibly among others: first those of the head, then those of the history.
    fn candidates(&self, mapping: MappingKey, block_length: u32) -> Box<dyn Iterator<Item = Result<Use>> + 'a> {
        let range = mapping.range(block_length);
        let neighbours = self.neighbours.as_ref().filter(|known| known.range == range);
        let view = self.view;
        match neighbours.and_then(|known| known.uses.as_ref()?.get(&mapping)).cloned() {
            Some(known) => Box::new((0..known.len()).filter_map(move |index| known.get(index).cloned().map(Ok))),
            None => Box::new(uses(&*view.rows, range)),
        }
    }

    fn death(&self, extent: &Use) -> Result<Option<Revision>> {
        if extent.death.is_some() || self.view.progress.orphans == 0 {
            return Ok(extent.death);
        }
        Ok(Truncations::of(&*self.view.rows, extent.mapping.content)?.death(extent.offset, extent.birth))
    }

    fn add(&mut self, bytes: u64, holders: &BTreeSet<SnapshotId>) {
        let space = &mut self.walk.space;
        let Some(&first) = holders.first() else {
            space.freeing_bytes += bytes;
            return;
        };
        space.snapshot_bytes += bytes;
        if holders.len() == 1 {
            *space.exclusive_bytes.entry(first).or_default() += bytes;
        }
        let roots = holders.iter().filter_map(|id| Some(self.snapshots.get(*id)?.root.as_ref()?.lin));
        for directory in BTreeSet::from_iter(roots) {
            *space.bytes_by_directory.entry(directory).or_default() += bytes;
        }
        if holders.is_subset(&self.bases) {
            space.base_bytes += bytes;
            for &base in holders {
                *space.bytes_by_base.entry(base).or_default() += bytes;
            }
        }
    }

    /// Counts each queued replica as its share of the block.
    fn count_freed(&mut self) -> Result<()> {
        let rows = &*self.view.rows;
        let mut groups = BTreeMap::<PgId, u64>::new();
        for pair in rows.scan(Freed::FAMILY, self.walk.rest(KeyRange::all())) {
            let (key, value) = pair?;
            let freed: FreedRow = decode_row(Freed::FAMILY, &key, &value)?;
            *groups.entry(freed.pg).or_default() += u64::from(freed.length);
            self.walk.from = next_key(&key);
            self.charge(1);
            if self.rows_left == 0 {
                break;
            }
        }
        for (pg, bytes) in groups {
            let group = rows.row::<Pgs>(&pg)?;
            let replicas = group.as_ref().map_or(0, |group| group.replicas.len());
            let data_shards = group.and_then(|group| group.scheme).map_or(1, |scheme| u64::from(scheme.data));
            self.walk.space.freeing_bytes += bytes * data_shards / replicas.max(1) as u64;
        }
        Ok(())
    }
}
