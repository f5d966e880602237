//! Rows as they are, and as a snapshot sees them (rules P7 and P8).
//!
//! A row in the head carries its birth. A row that dies while a snapshot sees it goes to the history under its key and
//! its birth, with its death. The versions of one key have lifetimes that do not overlap, so at most one of them is
//! seen at any revision: the head's if it was born by then, else the one in the history that spans the revision.

use std::cmp::Ordering;
use std::iter::Peekable;

use types::Revision;

use crate::database::{Direction, Pair, Rows};
use crate::error::StoreError;
use crate::keys::{Key, KeyRange};
use crate::read::{decode_key, decode_row};
use crate::rows::Dated;
use crate::tables::{Table, Versioned};

/// The state that is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The newest one.
    Head,
    /// The one after this operation; a live snapshot must hold it.
    At(Revision),
}

/// A version of a row: its birth and what it holds.
pub type Version<T> = Dated<<T as Table>::Row>;

/// Versions with their keys, in order.
pub type Versions<'a, T> = Box<dyn Iterator<Item = Keyed<T>> + 'a>;

/// A version with its key.
pub type KeyAndVersion<T> = (<T as Table>::Key, Version<T>);

type Keyed<T> = Result<KeyAndVersion<T>, StoreError>;

/// The version of a key that is seen at a moment.
pub fn version<T: Versioned>(rows: &impl Rows, moment: Moment, key: &T::Key) -> Result<Option<Version<T>>, StoreError> {
    let key = key.encode();
    let head = rows.get(T::FAMILY, &key)?;
    let head: Option<Version<T>> = head.map(|value| decode_row(T::FAMILY, &key, &value)).transpose()?;
    let Moment::At(at) = moment else { return Ok(head) };
    if let Some(head) = head.filter(|head| head.revision <= at) {
        return Ok(Some(head));
    }
    // Lives do not overlap: only the version that was born last by then can be seen, however many there are.
    let born_by_then = KeyRange { end: Some(history_key(&key, at.next())), start: key };
    let Some(last) = rows.walk(T::HISTORY, born_by_then, Direction::Down).next() else { return Ok(None) };
    Ok(old_version::<T>(last, at)?.1)
}

/// The versions of a range of keys that are seen at a moment, in the order of their keys.
pub fn versions<'a, T: Versioned + 'a>(rows: &'a impl Rows, moment: Moment, range: KeyRange) -> Versions<'a, T> {
    Box::new(passed::<T>(rows, moment, range, Direction::Up).filter_map(seen::<T>))
}

/// The versions of a range of keys that are seen at a moment, the largest key first.
pub fn versions_down<'a, T: Versioned + 'a>(rows: &'a impl Rows, moment: Moment, range: KeyRange) -> Versions<'a, T> {
    Box::new(passed::<T>(rows, moment, range, Direction::Down).filter_map(seen::<T>))
}

/// The version with the largest key of a range that is seen at a moment.
pub fn last_version<T: Versioned>(
    rows: &impl Rows,
    moment: Moment,
    range: KeyRange,
) -> Result<Option<KeyAndVersion<T>>, StoreError> {
    versions_down::<T>(rows, moment, range).next().transpose()
}

/// What a walk comes by: a key, and its version if that is seen.
pub type Passed<T> = Result<(<T as Table>::Key, Option<Version<T>>), StoreError>;

fn seen<T: Versioned>(passed: Passed<T>) -> Option<Keyed<T>> {
    passed.map(|(key, version)| version.map(|version| (key, version))).transpose()
}

/// Every row that is looked at for a range of keys, in the order of the walk: whoever has to end counts them.
pub fn passed<'a, T: Versioned + 'a>(
    rows: &'a impl Rows,
    moment: Moment,
    range: KeyRange,
    direction: Direction,
) -> Box<dyn Iterator<Item = Passed<T>> + 'a> {
    let head = rows.walk(T::FAMILY, range.clone(), direction).map(move |pair| head_version::<T>(pair, moment));
    let Moment::At(at) = moment else { return Box::new(head.map(keyed::<T>)) };
    let old = rows.walk(T::HISTORY, range, direction).map(move |pair| old_version::<T>(pair, at));
    Box::new(Merge { head: head.peekable(), old: old.peekable(), direction }.map(keyed::<T>))
}

/// The bytes of a key in the head, and its version if that is seen.
type Stored<T> = Result<(Vec<u8>, Option<Version<T>>), StoreError>;

fn keyed<T: Versioned>(row: Stored<T>) -> Passed<T> {
    let (key, version) = row?;
    Ok((decode_key(T::FAMILY, &key)?, version))
}

fn head_version<T: Versioned>(pair: Result<Pair, StoreError>, moment: Moment) -> Stored<T> {
    let (key, value) = pair?;
    let version: Version<T> = decode_row(T::FAMILY, &key, &value)?;
    let is_seen = match moment {
        Moment::Head => true,
        Moment::At(at) => version.revision <= at,
    };
    Ok((key, is_seen.then_some(version)))
}

fn old_version<T: Versioned>(pair: Result<Pair, StoreError>, at: Revision) -> Stored<T> {
    let (key, value) = pair?;
    let (head_key, birth) = split_history_key::<T>(&key)?;
    if birth > at {
        return Ok((head_key.to_vec(), None));
    }
    let old: Version<T> = decode_row(T::HISTORY, &key, &value)?;
    let is_seen = old.revision > at;
    Ok((head_key.to_vec(), is_seen.then_some(Dated { revision: birth, row: old.row })))
}

/// The head's key and the birth that a history key consists of.
pub fn split_history_key<T: Versioned>(key: &[u8]) -> Result<(&[u8], Revision), StoreError> {
    let (head, birth) = key
        .split_last_chunk::<8>()
        .ok_or_else(|| StoreError::corrupt(T::HISTORY.name(), key, "this is no key of the family"))?;
    Ok((head, Revision(u64::from_be_bytes(*birth))))
}

/// The key of an old version.
pub fn history_key(key: &[u8], birth: Revision) -> Vec<u8> {
    [key, &birth.0.to_be_bytes()].concat()
}

/// Two streams of different keys, merged in the order of the walk.
struct Merge<A: Iterator, B: Iterator> {
    head: Peekable<A>,
    old: Peekable<B>,
    direction: Direction,
}

impl<R, A, B> Iterator for Merge<A, B>
where
    A: Iterator<Item = Result<(Vec<u8>, R), StoreError>>,
    B: Iterator<Item = Result<(Vec<u8>, R), StoreError>>,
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
    fn an_inode_is_found_in_a_snapshot_without_a_look_at_its_other_versions() {
        let (_dir, store, _) = store_with_session();
        let (mut index, mut snapshots) = (1, Vec::new());
        let mut change = |change| {
            index += 1;
            apply(&store, index, Request { key: None, author: None, operation: Operation::Change(change) }).0.unwrap()
        };
        for mode in 1..=100 {
            let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
            change(Change::SetAttributes { lin: Lin::ROOT, changes });
            match change(Change::CreateSnapshot { name: mode.to_string() }) {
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
            let passed = counted.metric(PerfMetric::InternalKeySkippedCount);
            set_perf_stats(PerfStatsLevel::Disable);
            assert_eq!(found, mode);
            assert!(passed <= 2, "{passed} versions were passed for the one of {mode}");
        }
    }
}
