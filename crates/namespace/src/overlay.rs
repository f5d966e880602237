//! The writes of a batch before they are written, over the state that they change.
//!
//! Reads see the batch's own writes. The writes of one operation are staged: a rollback undoes them, a commit keeps
//! them and adds them to a hash.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::ops::Bound;

use blake3::Hasher;
use rocksdb::WriteBatch;

use crate::database::{Database, Direction, Pair, Pairs, Rows, is_cut_short};
use crate::error::StoreError;
use crate::family::Family;
use crate::keys::{KeyRange, next_key};
use crate::known::KnownRows;

/// Rows that a walk passes one after the other though they are gone, before it looks for a way around.
const PASSED_MAX: u64 = 256;

/// A value that was put, or none for a row that was deleted.
type Value = Option<Vec<u8>>;

/// The writes of a batch, over the state that they change.
pub struct Overlay<'a> {
    base: &'a Database,
    /// Rows of the base, and gaps among them.
    known: RefCell<KnownRows>,
    written: BTreeMap<Family, Written>,
    staged: Vec<Staged>,
}

/// What the batch has written in one family. What it has deleted is apart, so that no walk passes it.
#[derive(Default)]
struct Written {
    put: BTreeMap<Vec<u8>, Vec<u8>>,
    deleted: BTreeSet<Vec<u8>>,
}

/// A write of the current operation.
struct Staged {
    family: Family,
    key: Vec<u8>,
    /// What the batch had written there before, if anything.
    before: Option<Value>,
}

impl Written {
    /// Puts or deletes a row; gives what was written there before, if anything.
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

    fn forget(&mut self, key: &[u8]) {
        self.put.remove(key);
        self.deleted.remove(key);
    }
}

impl<'a> Overlay<'a> {
    /// Nothing written yet.
    pub const fn new(base: &'a Database, known: KnownRows) -> Self {
        Self { base, known: RefCell::new(known), written: BTreeMap::new(), staged: Vec::new() }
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
                // The base may have a row there, which is seen again.
                self.known.get_mut().gaps.part(family, &key);
            }
        }
    }

    /// Keeps the writes since the last commit and hashes them, in the order in which they were made.
    pub fn commit(&mut self, hasher: &mut Hasher) {
        for Staged { family, key, .. } in self.staged.drain(..) {
            let value = self.written.get(&family).and_then(|written| written.put.get(&key));
            hash_row(hasher, family, &key, value.map(Vec::as_slice));
        }
    }

    /// Everything that was committed, as one batch, and what is known of the base once that is written.
    pub fn into_batch(self) -> (KnownRows, WriteBatch) {
        let (mut known, mut batch) = (self.known.into_inner(), WriteBatch::default());
        for (family, Written { put, deleted }) in self.written {
            let handle = self.base.family(family);
            for (key, value) in put {
                batch.put_cf(handle, &key, &value);
                known.follow(family, &key, Some(value));
            }
            for key in deleted {
                batch.delete_cf(handle, &key);
                known.follow(family, &key, None);
            }
        }
        (known, batch)
    }
}

/// Hashes a row, or its absence, so that no two lists of rows give the same bytes.
pub fn hash_row(hasher: &mut Hasher, family: Family, key: &[u8], value: Option<&[u8]>) {
    hasher.update(&[family.tag(), u8::from(value.is_some())]);
    for bytes in [key, value.unwrap_or_default()] {
        hasher.update(&u64::try_from(bytes.len()).unwrap_or(u64::MAX).to_be_bytes());
        hasher.update(bytes);
    }
}

impl Rows for Overlay<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        if let Some(written) = self.written.get(&family) {
            if let Some(value) = written.put.get(key) {
                return Ok(Some(value.clone()));
            }
            if written.deleted.contains(key) {
                return Ok(None);
            }
        }
        let mut known = self.known.borrow_mut();
        if let Some(value) = known.get(family, key) {
            return Ok(Some(value.clone()));
        }
        let value = self.base.get(family, key)?;
        if let Some(value) = &value {
            known.learn(family, key, value);
        }
        Ok(value)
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
            Direction::Up => Box::new(put),
            Direction::Down => Box::new(put.rev()),
        };
        Box::new(Over { base: base.peekable(), put: put.peekable(), direction })
    }
}

/// Rows of the base that the batch has not deleted, in the order of a walk. Many that are gone are passed once: from then on
/// the gap is known.
struct BaseRows<'a> {
    overlay: &'a Overlay<'a>,
    deleted: Option<&'a BTreeSet<Vec<u8>>>,
    family: Family,
    direction: Direction,
    /// What lies behind the last row that was given.
    left: KeyRange,
    rows: Pairs<'a>,
}

impl<'a> BaseRows<'a> {
    fn start(overlay: &'a Overlay<'a>, family: Family, range: KeyRange, direction: Direction) -> Self {
        let deleted = overlay.written.get(&family).map(|written| &written.deleted);
        let rows = Box::new(std::iter::empty());
        let mut started = Self { overlay, deleted, family, direction, left: range, rows };
        started.go_on();
        started
    }

    /// Begins with what is left, behind the gap that it may begin in.
    fn go_on(&mut self) {
        let Self { overlay, family, direction, .. } = *self;
        overlay.known.borrow().gaps.leap(family, &mut self.left, direction);
        self.rows = match self.left.is_empty() {
            true => Box::new(std::iter::empty()),
            false => overlay.base.walk_briefly(family, self.left.clone(), direction, PASSED_MAX),
        };
    }

    /// Searches the next row behind many that are gone, and notes where those are.
    fn search(&mut self) -> Result<Option<Pair>, StoreError> {
        let Self { overlay, family, direction, .. } = *self;
        loop {
            overlay.known.borrow().gaps.leap(family, &mut self.left, direction);
            if self.left.is_empty() {
                self.rows = Box::new(std::iter::empty());
                return Ok(None);
            }
            let part = overlay.known.borrow().gaps.up_to_next(family, &self.left, direction);
            let mut rows = overlay.base.walk(family, part.clone(), direction);
            let is_there = |row: &Result<Pair, _>| row.as_ref().map_or(true, |(key, _)| !self.is_deleted(key));
            let Some((key, value)) = rows.find(is_there).transpose()? else {
                self.leave(&part);
                overlay.known.borrow_mut().gaps.learn(family, part);
                continue;
            };
            let passed = match direction {
                Direction::Up => KeyRange { start: part.start, end: Some(key.clone()) },
                Direction::Down => KeyRange { start: next_key(&key), end: part.end },
            };
            overlay.known.borrow_mut().gaps.learn(family, passed);
            self.pass(&key);
            self.go_on();
            return Ok(Some((key, value)));
        }
    }

    fn is_deleted(&self, key: &[u8]) -> bool {
        self.deleted.is_some_and(|deleted| deleted.contains(key))
    }

    /// Takes a row off what is left, and all before it.
    fn pass(&mut self, key: &[u8]) {
        match self.direction {
            Direction::Up => self.left.start = next_key(key),
            Direction::Down => self.left.end = Some(key.to_vec()),
        }
    }

    /// Takes the front off what is left.
    fn leave(&mut self, front: &KeyRange) {
        match (self.direction, &front.end) {
            (Direction::Up, Some(end)) => self.left.start.clone_from(end),
            (Direction::Up, None) => self.left.end = Some(Vec::new()),
            (Direction::Down, _) => self.left.end = Some(front.start.clone()),
        }
    }
}

impl Iterator for BaseRows<'_> {
    type Item = Result<Pair, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        for _ in 0..=PASSED_MAX {
            match self.rows.next() {
                Some(Ok((key, _))) if self.is_deleted(&key) => {}
                Some(Ok((key, value))) => {
                    self.pass(&key);
                    return Some(Ok((key, value)));
                }
                Some(Err(error)) if is_cut_short(&error) => break,
                end => return end,
            }
        }
        self.search().transpose()
    }
}

type PutRows<'a> = Box<dyn Iterator<Item = (&'a Vec<u8>, &'a Vec<u8>)> + 'a>;

/// Rows of the base with what was put over them.
struct Over<'a> {
    base: Peekable<BaseRows<'a>>,
    put: Peekable<PutRows<'a>>,
    direction: Direction,
}

impl Iterator for Over<'_> {
    type Item = Result<Pair, StoreError>;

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

    /// Every range over the keys, both ways, is that of a plain map.
    fn is(overlay: &Overlay<'_>, expected: &BTreeMap<Vec<u8>, Vec<u8>>) {
        for start in 0..10_u8 {
            for end in start..10 {
                let range = KeyRange { start: vec![start], end: Some(vec![end]) };
                let mut pairs: Vec<Pair> =
                    expected.range(vec![start]..vec![end]).map(|(key, value)| (key.clone(), value.clone())).collect();
                assert_eq!(rows(overlay, range.clone(), Direction::Up), pairs, "up {range:?}");
                pairs.reverse();
                assert_eq!(rows(overlay, range, Direction::Down), pairs, "down");
            }
        }
        for key in 0..10_u8 {
            assert_eq!(overlay.get(FAMILY, &[key]).unwrap(), expected.get(&vec![key]).cloned());
        }
    }

    #[test]
    fn a_walk_sees_what_was_written_over_the_base_until_it_is_undone() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let mut expected = BTreeMap::new();
        let mut below = Overlay::new(&database, KnownRows::default());
        for key in [1, 3, 4, 6, 8] {
            below.write(FAMILY, vec![key], Some(vec![key, 0]));
            expected.insert(vec![key], vec![key, 0]);
        }
        below.commit(&mut Hasher::new());
        database.write(below.into_batch().1).unwrap();

        let mut overlay = Overlay::new(&database, KnownRows::default());
        is(&overlay, &expected);
        for (key, value) in [(0, Some(1)), (3, None), (4, Some(1)), (5, Some(1)), (7, None), (8, None), (9, Some(1))] {
            let value = value.map(|value| vec![key, value]);
            overlay.write(FAMILY, vec![key], value.clone());
            match value {
                Some(value) => expected.insert(vec![key], value),
                None => expected.remove(&vec![key]),
            };
        }
        is(&overlay, &expected);
        overlay.commit(&mut Hasher::new());
        for key in 0..10 {
            overlay.write(FAMILY, vec![key], (key % 2 == 0).then(|| vec![9]));
            overlay.write(FAMILY, vec![key], (key % 3 == 0).then(|| vec![9]));
        }
        overlay.rollback();
        is(&overlay, &expected);
    }

    fn key(number: u64) -> Vec<u8> {
        number.to_be_bytes().to_vec()
    }

    /// Some range of keys, both ways, is that of a plain map.
    fn part_is(overlay: &Overlay<'_>, expected: &BTreeMap<Vec<u8>, Vec<u8>>, ends: [u64; 2]) {
        let [start, end] = [ends[0].min(ends[1]), ends[0].max(ends[1])].map(key);
        let mut pairs: Vec<Pair> =
            expected.range(start.clone()..end.clone()).map(|(k, v)| (k.clone(), v.clone())).collect();
        let range = KeyRange { start, end: Some(end) };
        assert!(rows(overlay, range.clone(), Direction::Up) == pairs, "up {range:?}");
        pairs.reverse();
        assert!(rows(overlay, range.clone(), Direction::Down) == pairs, "down {range:?}");
        let range = KeyRange { end: None, ..range };
        let mut pairs: Vec<Pair> = expected.range(range.start.clone()..).map(|(k, v)| (k.clone(), v.clone())).collect();
        assert!(rows(overlay, range.clone(), Direction::Up) == pairs, "up {range:?}");
        pairs.reverse();
        assert!(rows(overlay, range.clone(), Direction::Down) == pairs, "down {range:?}");
    }

    #[test]
    fn walks_leap_over_long_gaps_and_over_nothing_that_is_there() {
        const KEYS: u64 = 3000;
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let seed = Seed::fixed(1);
        let (mut known, mut expected) = (KnownRows::default(), BTreeMap::new());
        for _ in 0..12 {
            let mut overlay = Overlay::new(&database, known);
            for _ in 0..8 {
                let mut changed = expected.clone();
                // A run of rows is deleted or put, or some are put far from each other.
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
                part_is(&overlay, &changed, [seed.below(KEYS), seed.below(KEYS)]);
                if seed.below(3) == 0 {
                    overlay.rollback();
                } else {
                    overlay.commit(&mut Hasher::new());
                    expected = changed;
                }
                part_is(&overlay, &expected, [seed.below(KEYS), seed.below(KEYS)]);
            }
            let (next, batch) = overlay.into_batch();
            database.write(batch).unwrap();
            known = next;
        }
    }

    /// How many deleted rows are passed by walks, up and down, that begin or end in the midst of them: a hundred from there up
    /// to such an end, if there is one, as many back, and as many down.
    fn passed_by_walks(overlay: &Overlay<'_>, end: Option<&Vec<u8>>) -> u64 {
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counted = PerfContext::default();
        counted.reset();
        for from in 4900..5000 {
            let above = KeyRange { start: key(from), end: end.cloned() };
            let below = KeyRange { start: Vec::new(), end: Some(key(from)) };
            for (range, direction) in [(&above, Direction::Up), (&above, Direction::Down), (&below, Direction::Down)] {
                assert!(rows(overlay, range.clone(), direction).is_empty());
            }
        }
        let passed = counted.metric(PerfMetric::NextOnMemtableCount) + counted.metric(PerfMetric::PrevOnMemtableCount);
        set_perf_stats(PerfStatsLevel::Disable);
        passed
    }

    #[test]
    fn walks_pass_what_is_gone_once_however_many_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let write_all = |value: Option<Vec<u8>>| {
            let mut overlay = Overlay::new(&database, KnownRows::default());
            for number in 0..10_000 {
                overlay.write(FAMILY, key(number), value.clone());
            }
            overlay.commit(&mut Hasher::new());
            overlay
        };
        database.write(write_all(Some(vec![1])).into_batch().1).unwrap();

        // There is nothing behind them, so that the walks come to the end of the family.
        let ends = [Some(key(20_000)), None];
        for end in &ends {
            let passed = passed_by_walks(&write_all(None), end.as_ref());
            assert!((10_000..50_000).contains(&passed), "{passed} rows that the batch has deleted, up to {end:?}");
        }
        database.write(write_all(None).into_batch().1).unwrap();
        for end in &ends {
            let passed = passed_by_walks(&Overlay::new(&database, KnownRows::default()), end.as_ref());
            assert!((10_000..50_000).contains(&passed), "{passed} rows that are deleted, up to {end:?}");
        }
    }
}
