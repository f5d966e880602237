//! The log of a [copy of the metadata](crate::copy): segments of committed entries, without a vote.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use runtime::Files;

use super::entry::{from_record, to_record};
use super::journal::{Journal, SharedTable};
use super::table::SegmentTable;
use super::{LogError, LogStore};
use crate::Options;
use crate::raft::{Entry, Position};

/// A purge frees whole segments, so they are smaller than those of the member, which set the least length of this log.
const SEGMENT_DIVISOR: u64 = 8;

/// The log of a copy. Clones share it. The methods that return a `Result` block.
#[derive(Clone)]
pub(crate) struct CopiedLog {
    journal: Arc<Mutex<Journal>>,
    table: SharedTable,
}

impl CopiedLog {
    /// Creates an empty log that begins after `previous`, in place of any other in `dir`.
    pub fn create(files: &Files, dir: &Path, member: &Options, previous: Position) -> Result<Self, LogError> {
        files.remove_dir_all(dir)?;
        let log = Self::new(Journal::create(files, dir, member.node, member.segment_bytes / SEGMENT_DIVISOR)?);
        log.purge(previous).map(|()| log)
    }

    /// Opens a log, and truncates a torn tail.
    pub fn open(files: &Files, dir: &Path, member: &Options) -> Result<Self, LogError> {
        Journal::open(files, dir, member.node, member.segment_bytes / SEGMENT_DIVISOR).map(Self::new)
    }

    fn new(journal: Journal) -> Self {
        Self { table: journal.table(), journal: Arc::new(Mutex::new(journal)) }
    }

    /// Returns the last position, even if it was purged.
    pub fn last(&self) -> Option<Position> {
        self.table.read().last()
    }

    /// Returns the index after the last entry.
    pub fn end(&self) -> u64 {
        self.table.read().end()
    }

    /// Returns the total size of all segments.
    pub fn bytes(&self) -> u64 {
        self.table.read().bytes()
    }

    /// Reads the last `count` entries, or all if there are fewer.
    pub fn tail(&self, count: u64) -> Result<Vec<Entry>, LogError> {
        let end = self.end();
        let mut from = end.saturating_sub(count);
        let mut entries = Vec::new();
        while let Some((span, next)) = SegmentTable::load_span(&self.table, from, end, usize::MAX)? {
            entries.extend(span.read()?.into_iter().filter_map(from_record));
            from = next;
        }
        Ok(entries)
    }

    /// Durably appends entries.
    pub fn append(&self, entries: &[Entry]) -> Result<(), LogError> {
        let mut journal = self.journal.lock();
        journal.append(&entries.iter().map(to_record).collect::<Vec<_>>())?;
        journal.sync()
    }

    /// Durably removes the segments that hold only entries up to `upto`, which may be past the end.
    pub fn purge(&self, upto: Position) -> Result<(), LogError> {
        let mut journal = self.journal.lock();
        journal.detach(upto)?.iter().try_for_each(|segment| journal.remove(segment))
    }
}

impl LogStore {
    /// Returns whether this log continues another that ends at `end` with the entries `tail`, or `None` if it has been purged too far to tell.
    pub async fn has_history(&self, end: Position, tail: &[Entry]) -> Result<Option<bool>, LogError> {
        let own = async |index: u64| {
            let entries = self.chunk(index, index + 1).await?;
            Ok::<_, LogError>(entries.first().map(to_record))
        };
        for other in tail.iter().map(to_record) {
            if own(other.position.index).await?.is_some_and(|own| own != other) {
                return Ok(Some(false));
            }
        }
        if let Some(own) = own(end.index).await? {
            return Ok(Some(own.position == end));
        }
        Ok(match self.purged() {
            Some(purged) if purged.index > end.index => None,
            purged => Some(purged == Some(end)),
        })
    }
}
