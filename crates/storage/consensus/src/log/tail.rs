//! An in-memory cache of unwritten and recently written entries.

use std::collections::VecDeque;

use openraft::entry::RaftEntry;

use crate::raft::{Entry, EntryPayload, Position};

/// Enough to serve the state machine and followers that keep up.
const CACHE_BYTES: usize = 32 << 20;

/// The cached end of the log, and the log's bounds as seen by readers.
#[derive(Debug, Default)]
pub(super) struct TailCache {
    /// A contiguous suffix of the log.
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The last position, even if it was purged.
    pub last: Option<Position>,
    /// The last purged position.
    pub purged: Option<Position>,
    /// The index of the first retained entry, which may not exist yet.
    pub first: u64,
}

impl TailCache {
    pub fn new(first: u64, last: Option<Position>, purged: Option<Position>) -> Self {
        Self { first, last, purged, ..Self::default() }
    }

    /// Returns the index after the last entry.
    pub fn end(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    pub fn first_cached(&self) -> u64 {
        self.end() - self.entries.len() as u64
    }

    /// Appends entries and evicts old ones, but only those below the index `written`.
    pub fn append(&mut self, entries: &[Entry], written: u64) {
        if let Some(entry) = entries.first().filter(|_| self.end() <= self.first) {
            self.first = entry.index();
        }
        for entry in entries {
            self.bytes += weight(entry);
            self.last = Some(entry.log_id().into());
            self.entries.push_back(entry.clone());
        }
        while self.bytes > CACHE_BYTES && self.first_cached() < written {
            self.pop_front();
        }
    }

    /// Returns a prefix of a cached range: up to about `bytes_max`, but at least one entry.
    pub fn range(&self, from: u64, until: u64, bytes_max: usize) -> Vec<Entry> {
        let skipped = usize::try_from(from.saturating_sub(self.first_cached())).unwrap_or(usize::MAX);
        let count = usize::try_from(until.saturating_sub(from)).unwrap_or(usize::MAX);
        let mut bytes = 0;
        let within = |entry: &&Entry| {
            let first = bytes == 0;
            bytes += weight(entry);
            first || bytes <= bytes_max
        };
        self.entries.iter().skip(skipped).take(count).take_while(within).cloned().collect()
    }

    /// Removes the entries after `last`, or all entries if it is `None`.
    pub fn truncate_after(&mut self, last: Option<Position>) {
        let keep = last.map_or(0, |last| last.index + 1);
        while self.entries.back().is_some_and(|entry| entry.index() >= keep) {
            self.bytes -= self.entries.pop_back().as_ref().map_or(0, weight);
        }
        self.last = last.max(self.purged);
    }

    /// Removes the entries up to and including `upto`.
    pub fn purge(&mut self, upto: Position) {
        while self.entries.front().is_some_and(|entry| entry.index() <= upto.index) {
            self.pop_front();
        }
        self.purged = self.purged.max(Some(upto));
        self.first = self.first.max(upto.index + 1);
        if self.end() <= upto.index {
            self.last = Some(upto);
        }
    }

    fn pop_front(&mut self) {
        self.bytes -= self.entries.pop_front().as_ref().map_or(0, weight);
    }
}

/// Estimates an entry's memory use.
fn weight(entry: &Entry) -> usize {
    let payload = match &entry.payload {
        EntryPayload::Normal(payload) => payload.0.len(),
        EntryPayload::Blank => 0,
        EntryPayload::Membership(membership) => 64 * membership.nodes().count(),
    };
    payload + size_of::<Entry>()
}
