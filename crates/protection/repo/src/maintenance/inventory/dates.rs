//! Finds the objects that have been written a second time (docs/protocols/protection-repository.md#rewritten-objects).
//!
//! Nothing is uploaded after the commit that lists it, so a later date in a listing shows that an object may have changed, even
//! if its size has not. All dates are the store's, in whole seconds since 1970.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{Epoch, Fence, Generation, Timestamp};

use super::Inventory;
use crate::names::{COMMITS_PREFIX, Name};
use crate::{ObjectNumber, Result, Writer, mirror};

/// What a verification leaves for the next one. The commits by which it has judged may be swept by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermark {
    /// The generation of the commits. A copy of the repository has other dates, and continues under a new one.
    pub generation: Generation,
    /// Whatever was rewritten up to this date has been read.
    date: i64,
    /// A commit that was stored by that date, or zero.
    commit: u64,
    /// The largest object number in that commit.
    last_object: ObjectNumber,
}

/// A data object that is dated after its commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rewrite {
    /// When it was stored, in seconds since 1970.
    pub date: i64,
    /// The object.
    pub number: ObjectNumber,
    /// Its size in bytes.
    pub size: u64,
}

/// The latest dates that the objects of one commit can have. The default allows any.
#[derive(Debug, Default)]
pub struct UploadDates {
    /// `None` if the store has dated no commit.
    known: Option<Watermark>,
    /// The dates of the generation's commits by number, each that of its earlier copy.
    commits: BTreeMap<u64, i64>,
    /// The number of the commit of each listed backup.
    backups: BTreeMap<Epoch, u64>,
    /// The number of the last commit with each epoch.
    epochs: BTreeMap<Epoch, u64>,
    /// The number of the last commit with each fencing token.
    fences: BTreeMap<Fence, u64>,
    pruned: Option<u64>,
    head: u64,
}

impl Inventory {
    /// Lists the commits. `known` is the watermark of the previous verification, and `now` the wall clock time.
    pub async fn upload_dates(&self, known: Option<Watermark>, now: Timestamp) -> Result<UploadDates> {
        let Some(head) = &self.head else { return Ok(UploadDates::default()) };
        let generation = head.commit.writer.generation;
        let mut dates =
            UploadDates { pruned: head.manifest.pruned, head: head.commit.number, ..UploadDates::default() };
        for copy in mirror::list_copies(&self.shared.site, COMMITS_PREFIX, None).await? {
            if let Some((Name::Commit { number, writer }, date)) = Name::of_copy(&copy.name).zip(copy.modified)
                && writer.generation == generation
                && number <= dates.head
            {
                dates.add_commit(number, writer, date);
            }
        }
        dates.backups.extend(head.manifest.backups.iter().map(|backup| (backup.epoch, backup.number)));
        // A date in the future comes from a clock that was ahead.
        let latest = dates.commits.values().copied().fold(now.seconds, i64::max);
        let applies =
            |known: &Watermark| known.generation == generation && known.commit <= dates.head && known.date <= latest;
        let first = dates.commits.values().min();
        let first = first.map(|&date| Watermark { generation, date, commit: 0, last_object: ObjectNumber(0) });
        dates.known = known.filter(applies).or(first);
        Ok(dates)
    }
}

impl UploadDates {
    fn add_commit(&mut self, number: u64, writer: Writer, date: i64) {
        let earliest = self.commits.entry(number).or_insert(date);
        *earliest = date.min(*earliest);
        for last in [self.epochs.entry(writer.epoch).or_default(), self.fences.entry(writer.fence).or_default()] {
            *last = number.max(*last);
        }
    }

    /// Returns the date up to which no object counts as rewritten.
    pub(super) fn floor(&self) -> i64 {
        self.known.map_or(i64::MAX, |known| known.date)
    }

    /// Returns the latest date of what a commit lists.
    fn limit(&self, commit: u64) -> i64 {
        if self.known.is_some_and(|known| commit <= known.commit) {
            return self.floor();
        }
        self.commits.range(commit..).next().map_or(i64::MAX, |(_, date)| self.floor().max(*date))
    }

    pub(super) fn is_object_rewritten(&self, object: ObjectNumber, date: i64) -> bool {
        // A backup that has ended late adds smaller numbers than the commits before it, so its own commit comes first.
        let limit = match self.backups.get(&object.epoch()).filter(|_| !object.is_repacked()) {
            Some(commit) => self.limit(*commit),
            None if self.known.is_some_and(|known| object <= known.last_object) => self.floor(),
            None if object.is_repacked() => self.limit(self.pruned.unwrap_or(self.head)),
            None => self.limit(self.epochs.get(&object.epoch()).copied().unwrap_or(self.head)),
        };
        date > limit
    }

    /// For a run or a saved configuration. One whose commit is gone counts as rewritten if it is new, which costs only a read.
    pub(super) fn is_metadata_rewritten(&self, writer: Writer, date: i64) -> bool {
        date > self.fences.get(&writer.fence).map_or_else(|| self.floor(), |commit| self.limit(*commit))
    }

    /// Returns the watermark of a verification that began at `now`, and has read the first `read` of the sorted `rewrites`.
    /// `last_object` is the largest number that it has listed.
    pub fn watermark(
        &self,
        rewrites: &[Rewrite],
        read: usize,
        last_object: ObjectNumber,
        now: Timestamp,
    ) -> Option<Watermark> {
        let known = self.known?;
        if let Some(unread) = rewrites.get(read) {
            return Some(Watermark { date: known.date.max(unread.date - 1), ..known });
        }
        // The listing may have missed what was rewritten while it ran.
        let rewritten = rewrites.last().map_or(known.date, |last| last.date.min(now.seconds));
        let date = self.commits.values().copied().fold(known.date.max(rewritten), i64::max);
        Some(Watermark { date, commit: self.head, last_object, ..known })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_that_reads_only_some_rewritten_objects_leaves_the_others_to_the_next() {
        let known = Watermark { generation: Generation(1), date: 100, commit: 1, last_object: ObjectNumber(9) };
        let mut dates =
            UploadDates { known: Some(known), commits: [(2, 500)].into(), head: 2, ..UploadDates::default() };
        let rewrites = [200, 300, 600].map(|date| Rewrite { date, number: ObjectNumber(1), size: 1 });
        let now = Timestamp { seconds: 700, nanoseconds: 0 };
        for (read, expected) in [(0, [true; 3]), (1, [false, true, true]), (3, [false; 3])] {
            dates.known = dates.watermark(&rewrites, read, ObjectNumber(9), now);
            assert_eq!(rewrites.map(|rewrite| dates.is_object_rewritten(rewrite.number, rewrite.date)), expected);
        }
    }
}
