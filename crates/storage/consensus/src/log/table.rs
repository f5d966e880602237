//! The segment table, shared by the writer and readers.

use std::collections::VecDeque;

use super::segment::{Segment, Span};
use crate::raft::position::Position;

/// The segments of the log, oldest first; never empty.
#[derive(Debug)]
pub(super) struct SegmentTable {
    pub segments: VecDeque<Segment>,
    /// The last purged position.
    pub purged: Option<Position>,
    /// Counts truncations, so that a reader can detect a concurrent one.
    pub truncations: u64,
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

    /// Returns the span for a prefix of `from..until`, and the index after it.
    pub fn span(&self, from: u64, until: u64, bytes_max: usize) -> Option<(Span, u64)> {
        let from = from.max(self.first());
        if from >= until {
            return None;
        }
        self.segments.iter().find_map(|segment| segment.span(from, until, bytes_max))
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
