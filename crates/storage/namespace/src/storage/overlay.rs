//! The pending writes of a batch, layered over the database.
//!
//! Reads see the batch's own writes. Each operation's writes are staged until it commits, which adds them to the state
//! hash, or rolls back.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::ops::Bound;

use rocksdb::WriteBatch;

use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{KeyRange, next_key};
use crate::storage::cache::RowCache;
use crate::storage::database::{Database, Direction, Pair, Pairs, Rows, hit_tombstone_limit};
use crate::storage::hasher::RowHasher;
use crate::storage::shared_caches::SharedCaches;

/// Consecutive deleted rows that an iterator skips before it consults the tombstone cache.
const SKIPPED_MAX: u64 = 256;
/// What a write batch needs for a record besides its key and value, including a share of the batch's header.
const BATCH_RECORD_BYTES: usize = 16;

/// A written value, or `None` for a deletion.
type Value = Option<Vec<u8>>;

/// A write batch with read-your-writes and per-operation rollback.
pub struct Overlay<'a> {
    base: &'a Database,
    /// Caches rows of `base`.
    cache: RefCell<RowCache>,
    written: BTreeMap<Family, Written>,
    staged: Vec<Staged>,
}

/// The batch's writes to one family. Deletions are kept separately so that iterators need not skip them.
#[derive(Default)]
struct Written {
    put: BTreeMap<Vec<u8>, Vec<u8>>,
    deleted: BTreeSet<Vec<u8>>,
}

/// An undo record of the current operation.
struct Staged {
    family: Family,
    key: Vec<u8>,
    /// The batch's previous write to this key, if any.
    before: Option<Value>,
}

impl Written {
    /// Puts or deletes a row and returns the previous write to it, if any.
    fn write(&mut self, key: Vec<u8>, value: Value) -> Option<Value> {
        let was_deleted = self.deleted.remove(&key);
        let put_before = match value {
            Some(value) => self.put.insert(key, value),
            None => {
                let before = self.put.remove(&key);
                self.deleted.insert(key);
                before
            }
        };
        put_before.map(Some).or(was_deleted.then_some(None))
    }

    /// Returns about how many bytes these writes take in a write batch.
    fn batch_bytes(&self) -> usize {
        let lengths = self.put.iter().map(|(key, value)| key.len() + value.len());
        lengths.chain(self.deleted.iter().map(Vec::len)).map(|length| length + BATCH_RECORD_BYTES).sum()
    }

    fn forget(&mut self, key: &[u8]) {
        self.put.remove(key);
        self.deleted.remove(key);
    }
}

impl<'a> Overlay<'a> {
    pub const fn new(base: &'a Database, cache: RowCache) -> Self {
        Self { base, cache: RefCell::new(cache), written: BTreeMap::new(), staged: Vec::new() }
    }

    /// Puts or deletes a row.
    pub fn write(&mut self, family: Family, key: Vec<u8>, value: Value) {
        let before = self.written.entry(family).or_default().write(key.clone(), value);
        self.staged.push(Staged { family, key, before });
    }

    /// Undoes the writes since the last commit.
    pub fn rollback(&mut self) {
        while let Some(Staged { family, key, before }) = self.staged.pop() {
            let written = self.written.entry(family).or_default();
            if let Some(before) = before {
                written.write(key, before);
            } else {
                written.forget(&key);
                // The rollback may expose a row of the base.
                self.cache.get_mut().gaps.split_at(family, &key);
            }
        }
    }

    /// Commits the staged writes and hashes them in order.
    pub fn commit(&mut self, hasher: &mut RowHasher) {
        for Staged { family, key, .. } in self.staged.drain(..) {
            let value = self.written.get(&family).and_then(|written| written.put.get(&key));
            hasher.add(family, &key, value.map(Vec::as_slice));
        }
    }

    /// Returns `false` only if the batch writes no row of a family.
    pub fn may_write(&self, family: Family) -> bool {
        self.written.contains_key(&family)
    }

    /// Returns the committed writes as a batch, and the cache as it will be once that is written.
    pub fn into_batch(self) -> (RowCache, WriteBatch) {
        let mut cache = self.cache.into_inner();
        let mut batch = WriteBatch::with_capacity_bytes(self.written.values().map(Written::batch_bytes).sum());
        for (family, Written { put, deleted }) in self.written {
            let handle = self.base.family(family);
            for (key, value) in put {
                batch.put_cf(handle, &key, &value);
                cache.apply_write(family, &key, Some(value));
            }
            for key in deleted {
                batch.delete_cf(handle, &key);
                cache.apply_write(family, &key, None);
            }
        }
        (cache, batch)
    }
}

impl Rows for Overlay<'_> {
    fn visit(&self, family: Family, key: &[u8], visitor: &mut dyn FnMut(&[u8])) -> Result<()> {
        if let Some(written) = self.written.get(&family) {
            if let Some(value) = written.put.get(key) {
                visitor(value);
                return Ok(());
            }
            if written.deleted.contains(key) {
                return Ok(());
            }
        }
        let mut cache = self.cache.borrow_mut();
        if let Some(cached) = cache.get(family, key) {
            cached.into_iter().for_each(visitor);
            return Ok(());
        }
        let found = self.base.get(family, key)?;
        found.as_deref().into_iter().for_each(visitor);
        cache.fill(family, key, found);
        Ok(())
    }

    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_> {
        if range.is_empty() {
            return Box::new(std::iter::empty());
        }
        let base = BaseRows::start(self, family, range.clone(), direction);
        let Some(Written { put, .. }) = self.written.get(&family) else { return Box::new(base) };
        let end = range.end.map_or(Bound::Unbounded, Bound::Excluded);
        let put = put.range((Bound::Included(range.start), end));
        let put: PutRows<'_> = match direction {
            Direction::Forward => Box::new(put),
            Direction::Reverse => Box::new(put.rev()),
        };
        Box::new(Merged { base: base.peekable(), put: put.peekable(), direction })
    }

    fn caches(&self) -> Option<&SharedCaches> {
        self.base.caches()
    }
}

/// Iterates over the base rows that the batch has not deleted, recording and skipping long tombstone ranges.
struct BaseRows<'a> {
    overlay: &'a Overlay<'a>,
    deleted: Option<&'a BTreeSet<Vec<u8>>>,
    family: Family,
    direction: Direction,
    /// The part of the range not yet visited.
    remaining: KeyRange,
    rows: Pairs<'a>,
}

impl<'a> BaseRows<'a> {
    fn start(overlay: &'a Overlay<'a>, family: Family, range: KeyRange, direction: Direction) -> Self {
        let deleted = overlay.written.get(&family).map(|written| &written.deleted);
        let rows = Box::new(std::iter::empty());
        let mut started = Self { overlay, deleted, family, direction, remaining: range, rows };
        started.restart();
        started
    }

    /// Restarts the iterator on the remaining range, skipping a leading gap.
    fn restart(&mut self) {
        let Self { overlay, family, direction, .. } = *self;
        overlay.cache.borrow().gaps.skip(family, &mut self.remaining, direction);
        self.rows = match self.remaining.is_empty() {
            true => Box::new(std::iter::empty()),
            false => overlay.base.walk_bounded(family, self.remaining.clone(), direction, SKIPPED_MAX),
        };
    }

    /// Finds the next live row after many deleted ones, and records the gap.
    fn search(&mut self) -> Result<Option<Pair>> {
        let Self { overlay, family, direction, .. } = *self;
        loop {
            overlay.cache.borrow().gaps.skip(family, &mut self.remaining, direction);
            if self.remaining.is_empty() {
                self.rows = Box::new(std::iter::empty());
                return Ok(None);
            }
            let part = overlay.cache.borrow().gaps.up_to_next(family, &self.remaining, direction);
            let mut rows = overlay.base.walk(family, part.clone(), direction);
            let is_live = |row: &Result<Pair, _>| row.as_ref().map_or(true, |(key, _)| !self.is_deleted(key));
            let Some((key, value)) = rows.find(is_live).transpose()? else {
                self.advance_over(&part);
                overlay.cache.borrow_mut().gaps.record(family, part);
                continue;
            };
            let skipped = match direction {
                Direction::Forward => KeyRange { start: part.start, end: Some(key.clone()) },
                Direction::Reverse => KeyRange { start: next_key(&key), end: part.end },
            };
            overlay.cache.borrow_mut().gaps.record(family, skipped);
            self.advance_past(&key);
            self.restart();
            return Ok(Some((key, value)));
        }
    }

    fn is_deleted(&self, key: &[u8]) -> bool {
        self.deleted.is_some_and(|deleted| deleted.contains(key))
    }

    /// Advances the remaining range past `key`.
    fn advance_past(&mut self, key: &[u8]) {
        match self.direction {
            Direction::Forward => self.remaining.start = next_key(key),
            Direction::Reverse => self.remaining.end = Some(key.to_vec()),
        }
    }

    /// Advances the remaining range past `front`.
    fn advance_over(&mut self, front: &KeyRange) {
        match (self.direction, &front.end) {
            (Direction::Forward, Some(end)) => self.remaining.start.clone_from(end),
            (Direction::Forward, None) => self.remaining.end = Some(Vec::new()),
            (Direction::Reverse, _) => self.remaining.end = Some(front.start.clone()),
        }
    }
}

impl Iterator for BaseRows<'_> {
    type Item = Result<Pair>;

    fn next(&mut self) -> Option<Self::Item> {
        for _ in 0..=SKIPPED_MAX {
            match self.rows.next() {
                Some(Ok((key, _))) if self.is_deleted(&key) => {}
                Some(Ok((key, value))) => {
                    self.advance_past(&key);
                    return Some(Ok((key, value)));
                }
                Some(Err(error)) if hit_tombstone_limit(&error) => break,
                end => return end,
            }
        }
        self.search().transpose()
    }
}

type PutRows<'a> = Box<dyn Iterator<Item = (&'a Vec<u8>, &'a Vec<u8>)> + 'a>;

/// Merges the base rows with the batch's puts.
struct Merged<'a> {
    base: Peekable<BaseRows<'a>>,
    put: Peekable<PutRows<'a>>,
    direction: Direction,
}

impl Iterator for Merged<'_> {
    type Item = Result<Pair>;

    fn next(&mut self) -> Option<Self::Item> {
        let order = match (self.base.peek(), self.put.peek()) {
            (Some(Ok((base, _))), Some((put, _))) => self.direction.compare(base, put),
            (Some(_), _) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        if order == Ordering::Less {
            return self.base.next();
        }
        if order == Ordering::Equal {
            self.base.next();
        }
        self.put.next().map(|(key, value)| Ok((key.clone(), value.clone())))
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    use runtime::Seed;

    use super::*;

    const FAMILY: Family = Family::Xattr;

    fn rows(overlay: &Overlay<'_>, range: KeyRange, direction: Direction) -> Vec<Pair> {
        overlay.walk(FAMILY, range, direction).map(Result::unwrap).collect()
    }

    /// Asserts that all ranges match `expected` in both directions.
    fn assert_matches(overlay: &Overlay<'_>, expected: &BTreeMap<Vec<u8>, Vec<u8>>) {
        for start in 0..10_u8 {
            for end in start..10 {
                let range = KeyRange { start: vec![start], end: Some(vec![end]) };
                let mut pairs: Vec<Pair> =
                    expected.range(vec![start]..vec![end]).map(|(key, value)| (key.clone(), value.clone())).collect();
                assert_eq!(rows(overlay, range.clone(), Direction::Forward), pairs, "up {range:?}");
                pairs.reverse();
                assert_eq!(rows(overlay, range, Direction::Reverse), pairs, "down");
            }
        }
        for key in 0..10_u8 {
            assert_eq!(overlay.get(FAMILY, &[key]).unwrap(), expected.get(&vec![key]).cloned());
        }
    }

    #[test]
    fn reads_see_writes_until_rollback() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let mut expected = BTreeMap::new();
        let mut below = Overlay::new(&database, RowCache::default());
        for key in [1, 3, 4, 6, 8] {
            below.write(FAMILY, vec![key], Some(vec![key, 0]));
            expected.insert(vec![key], vec![key, 0]);
        }
        below.commit(&mut RowHasher::default());
        database.write(below.into_batch().1).unwrap();

        let mut overlay = Overlay::new(&database, RowCache::default());
        assert_matches(&overlay, &expected);
        for (key, value) in [(0, Some(1)), (3, None), (4, Some(1)), (5, Some(1)), (7, None), (8, None), (9, Some(1))] {
            let value = value.map(|value| vec![key, value]);
            overlay.write(FAMILY, vec![key], value.clone());
            match value {
                Some(value) => expected.insert(vec![key], value),
                None => expected.remove(&vec![key]),
            };
        }
        assert_matches(&overlay, &expected);
        overlay.commit(&mut RowHasher::default());
        for key in 0..10 {
            overlay.write(FAMILY, vec![key], (key % 2 == 0).then(|| vec![9]));
            overlay.write(FAMILY, vec![key], (key % 3 == 0).then(|| vec![9]));
        }
        overlay.rollback();
        assert_matches(&overlay, &expected);
    }

    fn key(number: u64) -> Vec<u8> {
        number.to_be_bytes().to_vec()
    }

    /// Asserts that one range matches `expected` in both directions.
    fn assert_range_matches(overlay: &Overlay<'_>, expected: &BTreeMap<Vec<u8>, Vec<u8>>, ends: [u64; 2]) {
        let [start, end] = [ends[0].min(ends[1]), ends[0].max(ends[1])].map(key);
        let mut pairs: Vec<Pair> =
            expected.range(start.clone()..end.clone()).map(|(k, v)| (k.clone(), v.clone())).collect();
        let range = KeyRange { start, end: Some(end) };
        assert!(rows(overlay, range.clone(), Direction::Forward) == pairs, "up {range:?}");
        pairs.reverse();
        assert!(rows(overlay, range.clone(), Direction::Reverse) == pairs, "down {range:?}");
        let range = KeyRange { end: None, ..range };
        let mut pairs: Vec<Pair> = expected.range(range.start.clone()..).map(|(k, v)| (k.clone(), v.clone())).collect();
        assert!(rows(overlay, range.clone(), Direction::Forward) == pairs, "up {range:?}");
        pairs.reverse();
        assert!(rows(overlay, range.clone(), Direction::Reverse) == pairs, "down {range:?}");
    }

    #[test]
    fn gap_skipping_never_hides_live_rows() {
        const KEYS: u64 = 3000;
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let seed = Seed::fixed(1);
        let mut cache = RowCache::default();
        let mut expected = BTreeMap::new();
        for _ in 0..12 {
            let mut overlay = Overlay::new(&database, cache);
            for _ in 0..8 {
                let mut changed = expected.clone();
                // Delete or put a contiguous range, or put sparse keys.
                let (value, step) =
                    [(None, 1), (None, 1), (Some(vec![1]), 1), (Some(vec![2]), 97)][seed.below(4) as usize].clone();
                let start = seed.below(KEYS);
                for number in (start..KEYS.min(start + seed.below(KEYS))).step_by(step) {
                    overlay.write(FAMILY, key(number), value.clone());
                    match value.clone() {
                        Some(value) => changed.insert(key(number), value),
                        None => changed.remove(&key(number)),
                    };
                }
                assert_range_matches(&overlay, &changed, [seed.below(KEYS), seed.below(KEYS)]);
                if seed.below(3) == 0 {
                    overlay.rollback();
                } else {
                    overlay.commit(&mut RowHasher::default());
                    expected = changed;
                }
                assert_range_matches(&overlay, &expected, [seed.below(KEYS), seed.below(KEYS)]);
            }
            let (next, batch) = overlay.into_batch();
            database.write(batch).unwrap();
            cache = next;
        }
    }

    /// Returns the deleted rows skipped by 300 scans that start or end among them.
    fn tombstones_skipped(overlay: &Overlay<'_>, end: Option<&Vec<u8>>) -> u64 {
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counted = PerfContext::default();
        counted.reset();
        for from in 4900..5000 {
            let above = KeyRange { start: key(from), end: end.cloned() };
            let below = KeyRange { start: Vec::new(), end: Some(key(from)) };
            for (range, direction) in
                [(&above, Direction::Forward), (&above, Direction::Reverse), (&below, Direction::Reverse)]
            {
                assert!(rows(overlay, range.clone(), direction).is_empty());
            }
        }
        let skipped = counted.metric(PerfMetric::NextOnMemtableCount) + counted.metric(PerfMetric::PrevOnMemtableCount);
        set_perf_stats(PerfStatsLevel::Disable);
        skipped
    }

    #[test]
    fn repeated_scans_skip_tombstones_once() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let write_all = |value: Option<Vec<u8>>| {
            let mut overlay = Overlay::new(&database, RowCache::default());
            for number in 0..10_000 {
                overlay.write(FAMILY, key(number), value.clone());
            }
            overlay.commit(&mut RowHasher::default());
            overlay
        };
        database.write(write_all(Some(vec![1])).into_batch().1).unwrap();

        // No live rows follow, so the scans reach the end of the family.
        let ends = [Some(key(20_000)), None];
        for end in &ends {
            let skipped = tombstones_skipped(&write_all(None), end.as_ref());
            assert!((10_000..50_000).contains(&skipped), "skipped {skipped} rows deleted by the batch, up to {end:?}");
        }
        database.write(write_all(None).into_batch().1).unwrap();
        for end in &ends {
            let skipped = tombstones_skipped(&Overlay::new(&database, RowCache::default()), end.as_ref());
            assert!((10_000..50_000).contains(&skipped), "skipped {skipped} tombstones, up to {end:?}");
        }
    }
}
