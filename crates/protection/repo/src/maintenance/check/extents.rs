//! Checks a file's extents against each other and against its size.

use std::collections::BTreeMap;

use types::FileKind;

use super::inconsistency::Inconsistency;
use super::tree::InodeVersion;
use crate::tables::history::Span;
use crate::tables::rows::ExtentRecord;

/// Maps a backup index to the end of the previous extent, for the backups from that index on. Extents arrive in offset
/// order and each one collapses its span to one entry, so the map grows only with the file's versions.
#[derive(Default)]
pub(super) struct ExtentEnds(BTreeMap<u32, u64>);

impl ExtentEnds {
    /// Adds the next extent for a span in which the inode is unchanged. Returns its inconsistencies.
    pub(super) fn add(
        &mut self,
        span: Span,
        version: &InodeVersion,
        offset: u64,
        extent: &ExtentRecord,
    ) -> Vec<Inconsistency> {
        if version.kind != FileKind::File {
            return vec![Inconsistency::NotFile { offset }];
        }
        let end = offset.saturating_add(u64::from(extent.length));
        let mut inconsistencies = Vec::new();
        if self.advance(span, end) > offset {
            inconsistencies.push(Inconsistency::Overlap { offset });
        }
        if end > version.size {
            inconsistencies.push(Inconsistency::BeyondFile { offset });
        }
        inconsistencies
    }

    /// Sets the end offset for a span. Returns the largest previous value in it.
    fn advance(&mut self, span: Span, end: u64) -> u64 {
        let before = |ends: &Self, index| ends.0.range(..=index).next_back().map_or(0, |(_, end)| *end);
        let first = before(self, span.start);
        let after = before(self, span.end);
        let inside: Vec<u32> = self.0.range(span.start..span.end).map(|(index, _)| *index).collect();
        let inside = inside.into_iter().filter_map(|index| self.0.remove(&index)).max();
        self.0.insert(span.start, end);
        self.0.insert(span.end, after);
        first.max(inside.unwrap_or(0))
    }
}
