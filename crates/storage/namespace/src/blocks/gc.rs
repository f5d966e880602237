//! Block garbage collection in bounded steps.
//!
//! When an extent is deleted for good, its [mapping](super::mappings) is searched for other uses. Usually the first row
//! settles it. A search that exceeds the operation's limit is saved with a cursor and resumed by later entries. When a
//! block's last mapping is unused, the block is queued for deletion on each replica node until that node acknowledges
//! it (docs/protocols/storage-data.md#freed-blocks).
//!
//! Mappings can overlap: overwriting thousands of small extents yields thousands of searches over the same 4 MiB of
//! tombstones. Tombstones cannot be charged to the budget, because their number differs between nodes, so an operation
//! scans each range once for all its searches.
//!
//! A cursor never misses a use. Trimming an extent only moves its start forward, and rows retained by a snapshot move
//! to the history, which is searched last. Only a clone can add a use, and it cancels the search.
//!
//! A range that is overwritten before each snapshot has a version for each, and a search reads only a few of them. A byte that
//! has left a mapping does not return to it. So if any version of a key uses the mapping, then so does the first that is not older
//! than the block. Only a clone into a file with a history breaks that rule, and the searches for older blocks then skip nothing.

use std::collections::{BTreeMap, BTreeSet};

use types::{BlockId, FreedReplica, NodeId, PgId, Revision};

use crate::blocks::location::location_of;
use crate::blocks::mappings::decoded;
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{ContentKey, FreedKey, KeyRange, MappingKey, next_key};
use crate::schema::rows::{BlockExtentRow, FreedRow, SearchRow, SearchTable};
use crate::schema::tables::{Blocks, Extents, Freed, Pgs, References, Searches, Table as _, Versioned as _};
use crate::storage::{Read as _, Rows, Transaction, history_key, split_history_key};

/// Extent rows scanned per operation or deferred step.
const ROWS_PER_STEP_MAX: usize = 4096;
/// Mappings searched per operation: as many extents as it can clone or clear.
const MAPPINGS_PER_STEP_MAX: usize = 4096;
/// Saved searches resumed per step; each may free a block, which takes several lookups.
const SEARCHES_PER_STEP_MAX: usize = 256;
/// Scanning this many versions of a key costs about as much as a seek.
const VERSIONS_SCANNED_MAX: usize = 8;

/// A mapping and its search cursor.
type Search = (MappingKey, SearchRow);

/// The outcome of a search.
enum Found {
    /// An extent still uses the mapping.
    Use,
    /// The mapping is unused.
    Nothing,
    /// The row limit was reached; resume at this key.
    TooMany(Vec<u8>),
}

/// Tells a search of the history which versions to skip.
struct Skipper {
    /// The birth of the block, or `None` to skip nothing.
    block_born: Option<Revision>,
    /// The head key of the last row, and how many of its versions have been read since the last seek.
    key: Vec<u8>,
    versions: usize,
}

impl Skipper {
    /// Notes a row that does not use the mapping. Returns the key at which to go on, if a seek pays.
    fn pass(&mut self, row: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some(block_born) = self.block_born else { return Ok(None) };
        let (key, birth) = split_history_key::<Extents>(row)?;
        if key != self.key {
            key.clone_into(&mut self.key);
            self.versions = 0;
        }
        self.versions += 1;
        if self.versions < VERSIONS_SCANNED_MAX {
            return Ok(None);
        }
        self.versions = 0;
        let is_older = birth < block_born;
        Ok(Some(if is_older { history_key(key, block_born) } else { next_key(&history_key(key, Revision(u64::MAX))) }))
    }
}

/// One pass over an extent table, shared by searches sorted by start key.
struct SharedScan<'a> {
    rows: &'a dyn Rows,
    family: Family,
    /// The rows read so far and the mappings they use.
    read: BTreeMap<Vec<u8>, Option<MappingKey>>,
    /// `read` is complete from the last search's start up to this key.
    reached: Vec<u8>,
}

impl SharedScan<'_> {
    /// Searches a key range for a use of a mapping, decrementing `left` per row.
    fn find(&mut self, mapping: MappingKey, range: &KeyRange, mut skipper: Skipper, left: &mut usize) -> Result<Found> {
        let rest = |start| KeyRange { start, end: range.end.clone() };
        let known = self.read.range(range.start.clone()..);
        for (key, used) in known.take_while(|(key, _)| range.end.as_ref().is_none_or(|end| *key < end)) {
            if let Some(found) = examine(mapping, key, *used, left) {
                return Ok(found);
            }
            if let Some(start) = skipper.pass(key)? {
                return find_in_history(self.rows, mapping, rest(start), skipper, left);
            }
        }
        let ahead = KeyRange { start: range.start.clone().max(self.reached.clone()), end: range.end.clone() };
        if ahead.is_empty() {
            return Ok(Found::Nothing);
        }
        for pair in self.rows.scan(self.family, ahead) {
            let pair = pair?;
            let key = pair.0.clone();
            let used = decoded(self.family, Ok(pair))?.map(|found| found.mapping);
            self.read.insert(key.clone(), used);
            self.reached = next_key(&key);
            if let Some(found) = examine(mapping, &key, used, left) {
                return Ok(found);
            }
            if let Some(start) = skipper.pass(&key)? {
                return find_in_history(self.rows, mapping, rest(start), skipper, left);
            }
        }
        if let Some(end) = &range.end {
            self.reached.clone_from(end);
        }
        Ok(Found::Nothing)
    }
}

/// Continues a search that has begun to skip rows, which other searches may need.
fn find_in_history(
    rows: &dyn Rows,
    mapping: MappingKey,
    mut range: KeyRange,
    mut skipper: Skipper,
    left: &mut usize,
) -> Result<Found> {
    'seek: while !range.is_empty() {
        for pair in rows.scan(Extents::HISTORY, range.clone()) {
            let pair = pair?;
            let key = pair.0.clone();
            let used = decoded(Extents::HISTORY, Ok(pair))?.map(|found| found.mapping);
            if let Some(found) = examine(mapping, &key, used, left) {
                return Ok(found);
            }
            if let Some(start) = skipper.pass(&key)? {
                range.start = start;
                continue 'seek;
            }
        }
        break;
    }
    Ok(Found::Nothing)
}

/// Examines one row and returns the outcome if it ends the search.
fn examine(mapping: MappingKey, key: &[u8], used: Option<MappingKey>, left: &mut usize) -> Option<Found> {
    let Some(rest) = left.checked_sub(1) else { return Some(Found::TooMany(key.to_vec())) };
    *left = rest;
    (used == Some(mapping)).then_some(Found::Use)
}

/// Returns the key range that a search scans in each table.
fn all_rows(mapping: &MappingKey, search: &SearchRow) -> KeyRange {
    mapping.range_of_part(search.part.clone().unwrap_or(0..search.block_length))
}

/// Returns the key range that a search has yet to scan.
fn rows_left(mapping: &MappingKey, search: &SearchRow) -> KeyRange {
    let mut rows = all_rows(mapping, search);
    if rows.start < search.from {
        rows.start.clone_from(&search.from);
    }
    rows
}

impl Transaction<'_> {
    /// Removes freed replicas that a node has deleted from its queue.
    pub fn acknowledge_freed(&mut self, node: NodeId, replicas: &[FreedReplica]) {
        for &replica in replicas {
            self.delete::<Freed>(&FreedKey { node, replica });
        }
    }

    /// Frees the blocks that lost their last use in this operation, deferring searches beyond the limits.
    pub fn free_unused_blocks(&mut self) -> Result<()> {
        if self.progress.last_clone_over_history.is_none() && self.has_level_4()? {
            // Release 0.4.0 kept no record of its clones.
            self.progress.last_clone_over_history = Some(self.revision());
        }
        let mut searches = Vec::new();
        let mut unused = Vec::new();
        for (mapping, released) in std::mem::take(&mut self.released) {
            if self.is_searched(&mapping)? {
                continue;
            }
            let BlockExtentRow { pg, block_length, block_born, .. } = released.row;
            let block_born = self.has_level_4()?.then_some(block_born);
            let may_be_packed = released.row.length < block_length && self.has_level_4()?;
            let part = if may_be_packed { self.part_of(&mapping)? } else { None };
            let search =
                SearchRow { pg, block_length, searched: SearchTable::Head, from: Vec::new(), block_born, part };
            if searches.len() + unused.len() >= MAPPINGS_PER_STEP_MAX {
                self.save_search(&mapping, &search);
            } else if search.part.as_ref().is_some_and(|part| released.was_only_use_of(part)) {
                unused.push(mapping);
            } else {
                searches.push((mapping, search));
            }
        }
        unused.extend(self.search(searches)?);
        self.remove_mappings(unused)
    }

    /// Must follow each clone into a file, once the extents that it replaces have been dropped.
    pub fn note_clone_into(&mut self, content: ContentKey) -> Result<()> {
        let is_tracked = self.progress.last_clone_over_history.is_some();
        if is_tracked && self.scan(Extents::HISTORY, KeyRange::of(content)).next().transpose()?.is_some() {
            self.progress.last_clone_over_history = Some(self.revision());
        }
        Ok(())
    }

    /// Resumes a batch of saved searches.
    pub fn resume_searches(&mut self) -> Result<()> {
        if self.progress.searches == 0 {
            return Ok(());
        }
        let saved = self.all::<Searches>().take(SEARCHES_PER_STEP_MAX).collect::<Result<Vec<_>, _>>()?;
        self.budget.charge(saved.len());
        for (mapping, _) in &saved {
            self.end_search(mapping)?;
        }
        let unused = self.search(saved)?;
        self.remove_mappings(unused)
    }

    /// Cancels the saved search for a mapping, if any.
    pub fn end_search(&mut self, mapping: &MappingKey) -> Result<()> {
        if self.is_searched(mapping)? {
            self.delete::<Searches>(mapping);
            self.progress.searches = self.progress.searches.saturating_sub(1);
        }
        Ok(())
    }

    fn is_searched(&self, mapping: &MappingKey) -> Result<bool> {
        Ok(self.progress.searches > 0 && self.row::<Searches>(mapping)?.is_some())
    }

    /// Saves a search for later entries.
    fn save_search(&mut self, mapping: &MappingKey, search: &SearchRow) {
        self.put::<Searches>(mapping, search);
        self.progress.searches += 1;
    }

    /// Runs searches up to the row limit and returns the mappings found unused.
    fn search(&mut self, searches: Vec<Search>) -> Result<Vec<MappingKey>> {
        let mut left = ROWS_PER_STEP_MAX;
        let in_head = |(_, search): &Search| search.searched == SearchTable::Head;
        let (head, mut history): (Vec<_>, Vec<_>) = searches.into_iter().partition(in_head);
        for (mapping, search) in self.search_family(Extents::FAMILY, head, &mut left)? {
            // This passes the older versions of the first key even if they are tombstones.
            let first = search.block_born.map(|born| history_key(&all_rows(&mapping, &search).start, born));
            let from = first.unwrap_or_default();
            history.push((mapping, SearchRow { searched: SearchTable::History, from, ..search }));
        }
        let unused = self.search_family(Extents::HISTORY, history, &mut left)?;
        self.budget.charge(ROWS_PER_STEP_MAX - left);
        Ok(unused.into_iter().map(|(mapping, _)| mapping).collect())
    }

    /// Removes unused mappings, and frees the blocks that have no other.
    fn remove_mappings(&mut self, unused: Vec<MappingKey>) -> Result<()> {
        let mut references = self.references_of(unused.clone())?;
        for mapping in unused {
            let others = references.entry(mapping.block).or_default();
            if !others.is_empty() {
                self.delete::<References>(&mapping);
                others.remove(&mapping);
            }
            if others.is_empty()
                && let Some(location) = location_of(self, mapping.block)?
            {
                self.release_location(mapping.block, &location, self.quarantine_start())?;
            }
        }
        Ok(())
    }

    /// Returns the searches that found no use in `family`, and saves those that hit the row limit.
    fn search_family(&mut self, family: Family, mut searches: Vec<Search>, left: &mut usize) -> Result<Vec<Search>> {
        searches.sort_by_cached_key(|(mapping, search)| rows_left(mapping, search).start);
        let mut unused = Vec::new();
        let mut unfinished = Vec::new();
        let mut scan = SharedScan { rows: &*self, family, read: BTreeMap::new(), reached: Vec::new() };
        let last_clone = self.progress.last_clone_over_history.filter(|_| family == Extents::HISTORY);
        for (mapping, search) in searches {
            let block_born = search.block_born.filter(|born| last_clone.is_some_and(|clone| clone < *born));
            let skipper = Skipper { block_born, key: Vec::new(), versions: 0 };
            match scan.find(mapping, &rows_left(&mapping, &search), skipper, left)? {
                Found::Use => {}
                Found::Nothing => unused.push((mapping, search)),
                Found::TooMany(from) => unfinished.push((mapping, SearchRow { from, ..search })),
            }
        }
        for (mapping, search) in &unfinished {
            self.save_search(mapping, search);
        }
        Ok(unused)
    }

    /// Returns the reference rows of the blocks of `unused` mappings: all of a block, or enough to include one that stays.
    fn references_of(&self, mut unused: Vec<MappingKey>) -> Result<BTreeMap<BlockId, BTreeSet<MappingKey>>> {
        unused.sort_unstable();
        let mut references = BTreeMap::new();
        for mappings in unused.chunk_by(|one, next| one.block == next.block) {
            let Some(first) = mappings.first() else { continue };
            let all = KeyRange::of(first.block);
            // Older clones tend to be removed first, so their tombstones are scanned last.
            let ranges = [all.clone().from(first), all.until(first)];
            let rows = ranges.into_iter().flat_map(|range| self.rows::<References>(range)).take(mappings.len() + 1);
            references.insert(first.block, rows.map(|row| row.map(|(key, _)| key)).collect::<Result<_, _>>()?);
        }
        Ok(references)
    }

    /// Returns the [`FreedReplica::since`] of a replica that is freed now with a quarantine.
    pub fn quarantine_start(&self) -> u64 {
        self.progress.ticks.max(FreedReplica::NO_QUARANTINE + 1)
    }

    /// Queues a block for deletion on all its replica nodes and cancels its repairs.
    pub fn free_block(&mut self, block: BlockId, pg: PgId, since: u64) -> Result<()> {
        self.delete::<Blocks>(&block);
        // Unreachable: only empty placement groups are deleted.
        let Some(group) = self.row::<Pgs>(&pg)? else { return Ok(()) };
        let length = self.leave_group(block, &group)?;
        for replica in &group.replicas {
            let freed = FreedReplica { since, block: group.stored_id(replica, block) };
            let row = FreedRow { pg, revision: self.revision(), length };
            self.put::<Freed>(&FreedKey { node: replica.node, replica: freed }, &row);
        }
        Ok(())
    }
}
