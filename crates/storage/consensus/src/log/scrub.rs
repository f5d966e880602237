//! Verifies an open log as it is on the disk, and remembers the first damage that any read has found.

use std::sync::{Arc, OnceLock};

use super::LogError;
use super::journal::SharedTable;
use super::segment::{SEGMENT_HEADER_LENGTH, Segment, Span, decode_header};
use super::vote_file::VoteFile;

/// Clones share the record of damage.
#[derive(Clone)]
pub(crate) struct LogScrubber {
    table: SharedTable,
    vote: VoteFile,
    damage: Arc<OnceLock<String>>,
}

impl LogScrubber {
    pub(super) fn new(table: SharedTable, vote: VoteFile) -> Self {
        Self { table, vote, damage: Arc::default() }
    }

    /// Describes the first damage that was found.
    pub fn damage(&self) -> Option<String> {
        self.damage.get().cloned()
    }

    /// Remembers an error if it shows damage.
    pub(super) fn observe(&self, error: &LogError) {
        if error.is_damage() {
            self.damage.get_or_init(|| error.to_string());
        }
    }

    /// Heals the vote, verifies every synced record, and returns the bytes checked. Blocks.
    pub fn scrub(&self) -> Result<u64, LogError> {
        // Truncation and purging replace or unlink files, so the synced bytes of an open one never change.
        let spans: Vec<_> = self.table.read().segments.iter().map(Segment::synced_records).collect();
        let mut bytes = self.vote.heal(None)?;
        for span in &spans {
            verify(span).inspect_err(|error| self.observe(error))?;
            bytes += span.start.offset + span.length as u64;
        }
        Ok(bytes)
    }
}

fn verify(span: &Span) -> Result<(), LogError> {
    let damaged = |offset| LogError::Damaged { path: span.file.path().into(), offset };
    span.file.evict_cached()?;
    let length = span.file.len()?;
    if length < span.start.offset + span.length as u64 {
        return Err(damaged(length));
    }
    decode_header(&span.file.read_exact_at(0, SEGMENT_HEADER_LENGTH)?, span.start.node).ok_or_else(|| damaged(0))?;
    span.read().map(drop)
}
