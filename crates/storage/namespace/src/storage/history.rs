//! Multi-version reads: rows at the head or as of a snapshot.
//!
//! The head is kept apart from the history so that the common read is one point lookup. A head row carries its birth
//! revision. A row that is replaced or removed while a snapshot sees it moves to the history, keyed by key and birth,
//! and carries its death revision (docs/protocols/storage-data.md#deadlists). The lifetimes of a key's versions never
//! overlap, so a read at revision R sees the head row if it was born by R, and otherwise the history row that spans R,
//! if any.

use std::cmp::Ordering;
use std::iter::{self, Peekable};
use std::marker::PhantomData;

use types::{Lin, Revision, Snapshot};

use crate::error::{Result, StoreError};
use crate::schema::family::Family;
use crate::schema::keys::{Key, KeyRange, next_key};
use crate::schema::rows::{Stamped, revision_and_rest};
use crate::schema::tables::{Table, Versioned};
use crate::storage::database::{Direction, Pair, Pairs, Rows};
use crate::storage::read::{Read as _, decode_key, decode_row};

/// The families that hold dead rows. Tombstones of removed LINs are in the change index instead.
pub const HISTORIES: [Family; 5] =
    [Family::InodeHistory, Family::DentryHistory, Family::LinkHistory, Family::ExtentHistory, Family::XattrHistory];

/// Scanning this many versions of a key costs about as much as the two seeks that skip the others.
const VERSIONS_SCANNED_MAX: usize = 16;

/// The version of the file system to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPoint {
    /// The current state.
    Head,
    /// The state at the revision of a live snapshot.
    At {
        revision: Revision,
        /// The directory that may be read, unless that is the whole file system. Outside it, any row may be missing. The
        /// functions of this module ignore it, and those of [`tree`](super::tree) enforce it.
        root: Option<Lin>,
    },
}

impl ReadPoint {
    /// Returns the point that reads what a snapshot covers.
    pub fn of(snapshot: &Snapshot) -> Self {
        Self::At { revision: snapshot.revision, root: snapshot.root.as_ref().map(|root| root.lin) }
    }

    /// Returns the point that reads every row which is still stored for a revision.
    pub const fn at(revision: Revision) -> Self {
        Self::At { revision, root: None }
    }

    /// Returns the directory to which reads are confined, if any.
    pub const fn root(self) -> Option<Lin> {
        match self {
            Self::Head => None,
            Self::At { root, .. } => root,
        }
    }

    /// Returns the same point without its confinement, for rows that are known to be kept.
    pub const fn unconfined(self) -> Self {
        match self {
            Self::Head => Self::Head,
            Self::At { revision, .. } => Self::at(revision),
        }
    }
}

/// A row with its birth revision.
pub type Version<T> = Stamped<<T as Table>::Row>;

/// An iterator over keys and versions.
pub type Versions<'a, T> = Box<dyn Iterator<Item = Keyed<T>> + 'a>;

pub type KeyAndVersion<T> = (<T as Table>::Key, Version<T>);

type Keyed<T> = Result<KeyAndVersion<T>>;

/// Returns the version of a key visible at `point`.
pub fn version<T: Versioned>(rows: &dyn Rows, point: ReadPoint, key: &T::Key) -> Result<Option<Version<T>>> {
    let key = key.encode();
    let head = rows.get_with(T::FAMILY, &key, |value| decode_row::<Version<T>>(T::FAMILY, &key, value))?.transpose()?;
    let ReadPoint::At { revision: at, .. } = point else { return Ok(head) };
    if let Some(head) = head.filter(|head| head.revision <= at) {
        return Ok(Some(head));
    }
    // Lifetimes do not overlap, so only the latest version born by then can be visible.
    let born_by_then = KeyRange { end: Some(history_key(&key, at.next())), start: key };
    let Some(last) = rows.walk(T::HISTORY, born_by_then, Direction::Reverse).next() else { return Ok(None) };
    Ok(old_version::<T>(last, at)?.1)
}

/// Iterates over the visible versions in a range, in ascending key order.
pub fn versions<'a, T: Versioned + 'a>(rows: &'a dyn Rows, point: ReadPoint, range: KeyRange) -> Versions<'a, T> {
    Box::new(scan_versions::<T>(rows, point, range, Direction::Forward).filter_map(visible::<T>))
}

/// Iterates over the visible versions in a range, in descending key order.
pub fn versions_down<'a, T: Versioned + 'a>(rows: &'a dyn Rows, point: ReadPoint, range: KeyRange) -> Versions<'a, T> {
    Box::new(scan_versions::<T>(rows, point, range, Direction::Reverse).filter_map(visible::<T>))
}

/// A scanned key, with its version if that is visible.
pub type Scanned<T> = Result<(<T as Table>::Key, Option<Version<T>>)>;

fn visible<T: Versioned>(scanned: Scanned<T>) -> Option<Keyed<T>> {
    scanned.map(|(key, version)| version.map(|version| (key, version))).transpose()
}

/// Iterates over the rows in a range, visible or not, so that callers can bound their work. It skips invisible versions of a
/// key that has many.
pub fn scan_versions<'a, T: Versioned + 'a>(
    rows: &'a dyn Rows,
    point: ReadPoint,
    range: KeyRange,
    direction: Direction,
) -> Box<dyn Iterator<Item = Scanned<T>> + 'a> {
    let head = rows.walk(T::FAMILY, range.clone(), direction).map(move |pair| head_version::<T>(pair, point));
    let ReadPoint::At { revision: at, .. } = point else { return Box::new(head.map(keyed::<T>)) };
    let old = OldVersions::<T>::new(rows, at, range, direction);
    Box::new(Merge { head: head.peekable(), old: old.peekable(), direction }.map(keyed::<T>))
}

/// The history rows of a range. After a few versions of one key, it seeks the only one that can be visible, so the cost of a
/// read does not grow with the number of snapshots.
struct OldVersions<'a, T> {
    rows: &'a dyn Rows,
    at: Revision,
    range: KeyRange,
    direction: Direction,
    pairs: Pairs<'a>,
    /// The head key of the last row, and how many of its versions have been read.
    key: Vec<u8>,
    versions: usize,
    table: PhantomData<T>,
}

impl<'a, T: Versioned> OldVersions<'a, T> {
    fn new(rows: &'a dyn Rows, at: Revision, range: KeyRange, direction: Direction) -> Self {
        let pairs = rows.walk(T::HISTORY, range.clone(), direction);
        Self { rows, at, range, direction, pairs, key: Vec::new(), versions: 0, table: PhantomData }
    }

    fn version(&mut self, pair: Result<Pair>) -> Stored<T> {
        let pair = pair?;
        let (key, _) = split_history_key::<T>(&pair.0)?;
        if key != self.key {
            key.clone_into(&mut self.key);
            self.versions = 0;
        }
        self.versions += 1;
        if self.versions <= VERSIONS_SCANNED_MAX { old_version::<T>(Ok(pair), self.at) } else { self.seek(pair.0) }
    }

    /// Returns the newest version that was born in time, among that at `reached` and the unread ones. Continues with the next key.
    fn seek(&mut self, reached: Vec<u8>) -> Stored<T> {
        let too_new = history_key(&self.key, self.at.next());
        let (candidates, rest) = match self.direction {
            Direction::Forward => {
                let start = next_key(&history_key(&self.key, Revision(u64::MAX)));
                (KeyRange { start: reached, end: Some(too_new) }, KeyRange { start, end: self.range.end.clone() })
            }
            Direction::Reverse => (
                KeyRange { start: self.key.clone(), end: Some(too_new.min(next_key(&reached))) },
                KeyRange { start: self.range.start.clone(), end: Some(self.key.clone()) },
            ),
        };
        let rows = self.rows;
        let walk = |range: KeyRange, direction| -> Pairs<'a> {
            if range.is_empty() { Box::new(iter::empty()) } else { rows.walk(T::HISTORY, range, direction) }
        };
        self.pairs = walk(rest, self.direction);
        match walk(candidates, Direction::Reverse).next() {
            Some(pair) => old_version::<T>(pair, self.at),
            None => Ok((self.key.clone(), None)),
        }
    }
}

impl<T: Versioned> Iterator for OldVersions<'_, T> {
    type Item = Stored<T>;

    fn next(&mut self) -> Option<Self::Item> {
        let pair = self.pairs.next()?;
        Some(self.version(pair))
    }
}

/// An encoded head key, with its version if that is visible.
type Stored<T> = Result<(Vec<u8>, Option<Version<T>>)>;

fn keyed<T: Versioned>(row: Stored<T>) -> Scanned<T> {
    let (key, version) = row?;
    Ok((decode_key(T::FAMILY, &key)?, version))
}

fn head_version<T: Versioned>(pair: Result<Pair>, point: ReadPoint) -> Stored<T> {
    let (key, value) = pair?;
    let version: Version<T> = decode_row(T::FAMILY, &key, &value)?;
    let is_visible = match point {
        ReadPoint::Head => true,
        ReadPoint::At { revision, .. } => version.revision <= revision,
    };
    Ok((key, is_visible.then_some(version)))
}

fn old_version<T: Versioned>(pair: Result<Pair>, at: Revision) -> Stored<T> {
    let (key, value) = pair?;
    let (head_key, birth) = split_history_key::<T>(&key)?;
    if birth > at {
        return Ok((head_key.to_vec(), None));
    }
    let old: Version<T> = decode_row(T::HISTORY, &key, &value)?;
    let is_visible = old.revision > at;
    Ok((head_key.to_vec(), is_visible.then_some(Stamped { revision: birth, row: old.row })))
}

/// Returns a versioned row's revision: its birth in the head, its death in the history.
pub fn revision_of(family: Family, key: &[u8], value: &[u8]) -> Result<Revision> {
    let revision = revision_and_rest(value).map(|(revision, _)| revision);
    revision.map_err(|reason| StoreError::corrupt(family.name(), key, reason))
}

/// Splits a history key into the head key and the birth revision.
pub fn split_history_key<T: Versioned>(key: &[u8]) -> Result<(&[u8], Revision)> {
    let (head, birth) =
        key.split_last_chunk::<8>().ok_or_else(|| StoreError::corrupt(T::HISTORY.name(), key, "malformed key"))?;
    Ok((head, Revision(u64::from_be_bytes(*birth))))
}

/// Returns the history key of a version.
pub fn history_key(key: &[u8], birth: Revision) -> Vec<u8> {
    [key, &birth.0.to_be_bytes()].concat()
}

/// Merges head and history rows in iteration order.
struct Merge<A: Iterator, B: Iterator> {
    head: Peekable<A>,
    old: Peekable<B>,
    direction: Direction,
}

impl<R, A, B> Iterator for Merge<A, B>
where
    A: Iterator<Item = Result<(Vec<u8>, R)>>,
    B: Iterator<Item = Result<(Vec<u8>, R)>>,
{
    type Item = A::Item;

    fn next(&mut self) -> Option<Self::Item> {
        let order = match (self.head.peek(), self.old.peek()) {
            (Some(Ok((head, _))), Some(Ok((old, _)))) => self.direction.compare(head, old),
            (Some(_), Some(Err(_))) | (None, _) => Ordering::Greater,
            (Some(_), _) => Ordering::Less,
        };
        if order == Ordering::Greater { self.old.next() } else { self.head.next() }
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    use types::{AttributeChanges, Change, Lin, Operation, Outcome, Request};

    use crate::session::tests::{apply, store_with_session};

    #[test]
    fn snapshot_lookup_skips_other_versions() {
        let (_dir, store, _) = store_with_session();
        let mut index = 1;
        let mut snapshots = Vec::new();
        let mut change = |change| {
            index += 1;
            apply(&store, index, Request { key: None, author: None, operation: Operation::Change(change) }).0.unwrap()
        };
        for mode in 1..=100 {
            let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
            change(Change::SetAttributes { lin: Lin::ROOT, changes });
            match change(Change::cluster_snapshot(mode.to_string())) {
                Outcome::Snapshot(taken) => snapshots.push((taken.id, mode)),
                other => panic!("{other:?}"),
            }
        }
        let view = store.view().unwrap();
        for (snapshot, mode) in snapshots {
            let then = view.at(snapshot).unwrap();
            set_perf_stats(PerfStatsLevel::EnableCount);
            let mut counted = PerfContext::default();
            counted.reset();
            let found = then.attributes(Lin::ROOT).unwrap().mode;
            let skipped = counted.metric(PerfMetric::InternalKeySkippedCount);
            set_perf_stats(PerfStatsLevel::Disable);
            assert_eq!(found, mode);
            assert!(skipped <= 2, "skipped {skipped} versions to find mode {mode}");
        }
    }
}
