//! Checks the file audit's blocks against their summaries and counters.

use std::collections::BTreeMap;

use types::{FileEvent, Revision};

use super::Checker;
use crate::error::StoreError;
use crate::file_audit::{self, block, shares, summary};
use crate::schema::family::Family;
use crate::schema::keys::{EventBlockKey, Key as _, ShareKey, Stream, SummaryKey};
use crate::schema::rows::StreamCounts;
use crate::schema::tables::EventSummaries;
use crate::storage::meta::PROGRESS_KEY;
use crate::storage::read::{Read as _, count};

impl Checker<'_> {
    pub(super) fn file_audit(&mut self) -> Result<(), StoreError> {
        for stream in Stream::ALL {
            let counts = file_audit::current(&self.progress).counts(stream);
            let mut found = self.sealed_events(stream, counts.pruned)?;
            let open = block::read_open(self.rows, stream, counts)?;
            let is_ordered = follow(&open, found.newest) && counts.newest <= self.progress.revision;
            self.expect(is_ordered, Family::Meta, PROGRESS_KEY, "open file events are out of order");
            block::count_open(&mut found, &open);
            let reason = format!("file audit contains {found:?}, counters say {counts:?}");
            self.expect(found == counts, Family::Meta, PROGRESS_KEY, reason);
        }
        Ok(())
    }

    /// Checks a stream's sealed blocks, and returns their counters.
    fn sealed_events(&mut self, stream: Stream, pruned: Revision) -> Result<StreamCounts, StoreError> {
        let mut found = StreamCounts { newest: pruned, pruned, ..StreamCounts::default() };
        let mut summaries = 0;
        let mut sizes = BTreeMap::new();
        for row in self.rows.rows::<EventSummaries>(SummaryKey::after(stream, Revision::default())) {
            let (key, stored) = row?;
            let block = block::read_sealed(self.rows, stream, key.last)?;
            shares::add_sizes(&mut sizes, stream, &block);
            let is_ordered = follow(&block.events, found.newest)
                && block.events.last().is_some_and(|last| last.revision <= key.last);
            self.expect(is_ordered, Family::AuditClass, &key.encode(), "file events are pruned or out of order");
            let is_current = stored == summary::summarize(&block.events, &block.pack());
            self.expect(is_current, Family::AuditClass, &key.encode(), "summary does not match its block");
            found.newest = key.last;
            found.sealed_bytes += summary::sealed_bytes(&stored);
            summaries += 1;
        }
        let range = EventBlockKey::after(stream, Revision::default());
        let blocks = count(self.rows.scan(Family::AuditClass, range.clone()))?;
        self.expect(blocks == summaries, Family::AuditClass, &range.start, "a block of file events has no summary");
        let counted = shares::read(self.rows, stream)?.into_iter().map(|(key, share)| (key, share.bytes));
        let is_counted = counted.filter(|(_, bytes)| *bytes > 0).eq(sizes);
        self.expect(is_counted, Family::AuditClass, &ShareKey::all(stream).start, "shares do not match their events");
        Ok(found)
    }
}

/// Returns whether the revisions of the events increase, starting after `previous`.
fn follow(events: &[FileEvent], previous: Revision) -> bool {
    std::iter::once(previous).chain(events.iter().map(|event| event.revision)).is_sorted_by(|one, next| one < next)
}
