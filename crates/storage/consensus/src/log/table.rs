//! The segment table, shared by the writer and readers.

use std::collections::VecDeque;

use parking_lot::RwLock;

use super::LogError;
use super::segment::{Segment, Span};
use crate::raft::Position;

/// A segment with this many bytes of log after it is *old*: a start does not read it, and its index is built on demand. That
/// bounds the time and memory that a log costs which is kept for an absent member.
pub(super) const RECENT_BYTES: u64 = if cfg!(test) { 1 << 20 } else { 128 << 20 };
/// The old segments that keep their index: one for each member that is catching up.
const REINDEXED_MAX: usize = 8;

/// The segments of the log, oldest first; never empty.
#[derive(Debug, Default)]
pub(super) struct SegmentTable {
    pub segments: VecDeque<Segment>,
    /// The last purged position.
    pub purged: Option<Position>,
    /// Counts truncations, so that a reader can detect a concurrent one.
    pub truncations: u64,
    /// The numbers of the old segments that were indexed last, latest first.
    pub reindexed: VecDeque<u64>,
}

impl SegmentTable {
    /// Returns the last position, even if it was purged.
    pub fn last(&self) -> Option<Position> {
        let written = self.segments.iter().rev().find_map(|segment| segment.last);
        written.max(self.purged)
    }

    /// Returns the index after the last entry.
    pub fn end(&self) -> u64 {
        self.last().map_or(0, |last| last.index + 1)
    }

    /// Returns the index of the first retained entry, which may not be written yet.
    pub fn first(&self) -> u64 {
        let purged = self.purged.map_or(0, |purged| purged.index + 1);
        let written = self.segments.iter().find_map(Segment::first_index).unwrap_or(purged);
        purged.max(written)
    }

    /// Returns the segment being appended to.
    pub fn active(&mut self) -> &mut Segment {
        self.segments.back_mut().expect("a log has at least one segment")
    }

    /// Returns the span for a prefix of `from..until`, and the index after it, if its segment has an index.
    pub fn span(&self, from: u64, until: u64, bytes_max: usize) -> Option<(Span, u64)> {
        let from = from.max(self.first());
        if from >= until {
            return None;
        }
        self.segments.iter().find_map(|segment| segment.span(from, until, bytes_max))
    }

    /// Like [`Self::span`], but indexes the segment if necessary. Blocks, without holding the lock.
    pub fn load_span(
        shared: &RwLock<Self>,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Result<Option<(Span, u64)>, LogError> {
        let table = shared.read();
        let Some(old) = table.segments.iter().find(|segment| segment.lacks_offset_of(from)) else {
            return Ok(table.span(from, until, bytes_max));
        };
        let records = old.synced_records();
        let last = old.last;
        drop(table);
        let offsets = records.offsets(last)?;
        let mut table = shared.write();
        if let Some(old) = table.segments.iter_mut().find(|old| old.lacks_offset_of(from) && old.last == last) {
            old.offsets = offsets;
            table.reindexed.push_front(records.start.segment);
            table.reindexed.truncate(REINDEXED_MAX);
            table.drop_old_indexes();
        }
        Ok(table.span(from, until, bytes_max))
    }

    pub fn drop_old_indexes(&mut self) {
        let mut following = 0;
        for segment in self.segments.iter_mut().rev() {
            if following >= RECENT_BYTES && !self.reindexed.contains(&segment.number) {
                segment.offsets = Vec::new();
            }
            following += segment.end;
        }
    }

    /// Returns the total size of all segments.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.end).sum()
    }

    /// Returns the highest segment-final index that is followed by at least `bytes` of log.
    pub fn index_with_bytes_behind(&self, bytes: u64) -> Option<u64> {
        let mut following = 0;
        for segment in self.segments.iter().rev() {
            if following >= bytes {
                return segment.last.map(|last| last.index);
            }
            following += segment.end;
        }
        None
    }
}
