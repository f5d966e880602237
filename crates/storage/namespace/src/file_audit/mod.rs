//! The file audit: one event for each change, read or denial (docs/protocols/storage-cluster.md#file-audit).
//!
//! An event is written in the same entry as its change, so neither exists without the other. It first joins its stream's
//! open block. The 256th event seals the block, which is then [packed](block) into one row and gets a [summary].
//! Each entry ends by storing what it has added to the open blocks, and by pruning the largest [shares] to the size limit.
//!
//! The audit starts with the first request that has an origin. Until then nothing here writes a row.

pub mod block;
mod describe;
mod guard;
mod removed;
pub mod shares;
pub mod summary;

use types::{Actor, Author, Change, Create, FileAuditOperation, FileEvent, Operation, Outcome, Request, Revision};

use self::block::Sealed;
pub use self::guard::check_expected;
use crate::error::{Failure, Result};
use crate::schema::keys::{EventBlockKey, SessionHandleKey, SlotKey, Stream, SummaryKey};
use crate::schema::rows::{FileAuditRow, HandleRow, ProgressRow, StreamCounts, SummaryRow};
use crate::schema::tables::{EventBlocks, EventSummaries, OpenEvents, SessionHandle};
use crate::storage::{Read as _, Transaction};

const BYTES_DEFAULT: u64 = 1 << 30;
const BYTES_MIN: u64 = 1 << 20;
/// Reads and denials get this fraction of the limit.
const ACCESSES_DIVISOR: u64 = 8;
/// The events in one row of an open block. Stale rows are not deleted, and this bounds their size.
const EVENTS_PER_PART_MAX: usize = 16;

/// Returns the state of the audit. If it is off or has not started, every change so far counts as missing.
pub fn current(progress: &ProgressRow) -> FileAuditRow {
    let row = match progress.file_audit {
        Some(row) if row.bytes_max > 0 => return row,
        Some(row) => row,
        None => FileAuditRow { bytes_max: BYTES_DEFAULT, ..FileAuditRow::default() },
    };
    let complete_since = (progress.last_change > Revision::default()).then_some(progress.time.now);
    FileAuditRow { complete_after: progress.last_change, complete_since, is_pruned: false, ..row }
}

/// Applies a request through `apply`, and records its event if it has changed a file.
pub fn audited(
    tx: &mut Transaction<'_>,
    request: &Request,
    apply: impl FnOnce(&mut Transaction<'_>, &Operation) -> Result<Outcome, Failure>,
) -> Result<Outcome, Failure> {
    let Some(change) = request.operation.change() else { return apply(tx, &request.operation) };
    let author = request.author.as_ref();
    let attributed = author.filter(|author| author.origin.is_some());
    if attributed.is_some() {
        tx.start_file_audit();
    }
    let intent = if tx.is_auditing_files() { describe::intent(tx, change)? } else { None };
    let outcome = apply(tx, &request.operation)?;
    if let Some(author) = attributed {
        note_opener(tx, author, change, &outcome);
    }
    // A repeated logged change, or a rename onto the same inode, succeeds without an effect.
    if let Some(intent) = intent.filter(|_| tx.progress.last_change == tx.revision())
        && let Some(event) = intent.into_event(tx, Actor::of(author), &outcome)?
    {
        tx.append_event(Stream::Changes, event)?;
    }
    Ok(outcome)
}

fn note_opener(tx: &mut Transaction<'_>, author: &Author, change: &Change, outcome: &Outcome) {
    let opens = matches!(change, Change::OpenHandle { .. } | Change::Create(Create { open: true, .. }));
    if let (true, Outcome::Inode(opened), Some(session)) = (opens, outcome, tx.caller) {
        let row = HandleRow { opener: Some(Actor::of(Some(author))) };
        tx.put::<SessionHandle>(&SessionHandleKey { session, lin: opened.lin }, &row);
    }
}

/// Applies an operation on the file audit.
pub fn perform(tx: &mut Transaction<'_>, operation: &FileAuditOperation) -> Result<Outcome, Failure> {
    tx.start_file_audit();
    match operation {
        FileAuditOperation::Resize { bytes } => resize(&mut tx.progress, *bytes),
        FileAuditOperation::Observe { access, count } if tx.is_auditing_files() => {
            let event = describe::access_event(tx, access, *count)?;
            tx.append_event(Stream::Accesses, event)?;
        }
        FileAuditOperation::Observe { .. } => {}
    }
    Ok(Outcome::Done)
}

fn resize(progress: &mut ProgressRow, bytes: u64) {
    let before = current(progress);
    let bytes_max = if bytes == 0 { 0 } else { bytes.max(BYTES_MIN) };
    let is_pruned = before.is_pruned && bytes_max <= before.bytes_max;
    progress.file_audit = Some(FileAuditRow { bytes_max, is_pruned, ..before });
}

impl Transaction<'_> {
    fn start_file_audit(&mut self) {
        if self.progress.file_audit.is_none() {
            self.progress.file_audit = Some(current(&self.progress));
        }
    }

    fn is_auditing_files(&self) -> bool {
        self.progress.file_audit.as_ref().is_some_and(|audit| audit.bytes_max > 0)
    }

    /// Returns the events of a stream's open block, oldest first.
    fn open_events(&mut self, stream: Stream) -> Result<&mut Vec<FileEvent>> {
        if !self.event_cache.open.contains_key(&stream) {
            let events = block::read_open(&*self, stream, current(&self.progress).counts(stream))?;
            self.event_cache.open.insert(stream, events);
        }
        Ok(self.event_cache.open.entry(stream).or_default())
    }

    fn append_event(&mut self, stream: Stream, event: FileEvent) -> Result<()> {
        self.budget.charge(1);
        let events = self.open_events(stream)?;
        events.push(event);
        if events.len() > usize::from(u8::MAX) {
            let events = std::mem::take(events);
            self.seal_events(stream, events)?;
        }
        Ok(())
    }

    /// Writes a block that ends with the current revision.
    fn seal_events(&mut self, stream: Stream, events: Vec<FileEvent>) -> Result<()> {
        let last = self.revision();
        self.budget.charge(events.len());
        let exports = shares::exports_of(&*self, &events)?;
        let block = Sealed { events, exports };
        self.charge_shares(stream, &block)?;
        let bytes = self.put_events(SummaryKey { stream, last }, &block);
        if let Some(audit) = &mut self.progress.file_audit {
            let counts = audit.counts_mut(stream);
            let sealed_bytes = counts.sealed_bytes + bytes;
            *counts = StreamCounts { open: 0, open_bytes: 0, sealed_bytes, newest: last, pruned: counts.pruned };
        }
        Ok(())
    }

    /// Writes a sealed block and its summary. Returns the bytes that they count toward the size limit.
    fn put_events(&mut self, key: SummaryKey, block: &Sealed) -> u64 {
        let packed = block.pack();
        let summary = summary::summarize(&block.events, &packed);
        self.put::<EventBlocks>(&EventBlockKey { stream: key.stream, last: key.last }, &packed);
        self.put::<EventSummaries>(&key, &summary);
        summary::sealed_bytes(&summary)
    }

    fn delete_events(&mut self, audit: &mut FileAuditRow, key: SummaryKey, summary: &SummaryRow) {
        self.delete::<EventSummaries>(&key);
        self.delete::<EventBlocks>(&EventBlockKey { stream: key.stream, last: key.last });
        let counts = audit.counts_mut(key.stream);
        counts.sealed_bytes = counts.sealed_bytes.saturating_sub(summary::sealed_bytes(summary));
    }

    /// Ends an entry: stores its events, and prunes to the size limit. An audit that is off keeps its events.
    pub fn finish_file_audit(&mut self) -> Result<()> {
        let Some(mut audit) = self.progress.file_audit else { return Ok(()) };
        for stream in Stream::ALL {
            self.store_open_events(stream, audit.counts_mut(stream));
        }
        if audit.bytes_max > 0 {
            let for_accesses = audit.bytes_max / ACCESSES_DIVISOR;
            let for_changes = audit.bytes_max - for_accesses;
            self.prune_shares(&mut audit, Stream::Changes, for_changes)?;
            self.prune_shares(&mut audit, Stream::Accesses, for_accesses)?;
        }
        self.progress.file_audit = Some(audit);
        Ok(())
    }

    /// Writes the events of an open block that `counts` does not include yet. A row for each would slow every change down.
    fn store_open_events(&mut self, stream: Stream, counts: &mut StreamCounts) {
        let Some(events) = self.event_cache.open.remove(&stream) else { return };
        for part in events.get(usize::from(counts.open)..).unwrap_or_default().chunks(EVENTS_PER_PART_MAX) {
            self.put::<OpenEvents>(&SlotKey { stream, slot: counts.open }, &block::pack(part));
            block::count_open(counts, part);
        }
        self.event_cache.open.insert(stream, events);
    }

    fn oldest_events(&self, audit: &FileAuditRow, stream: Stream) -> Result<Option<(SummaryKey, SummaryRow)>> {
        self.rows::<EventSummaries>(SummaryKey::after(stream, audit.counts(stream).pruned)).next().transpose()
    }

    /// Deletes the oldest block of a stream, whoever has made its events.
    fn prune_oldest_events(&mut self, audit: &mut FileAuditRow, key: SummaryKey, summary: &SummaryRow) {
        self.delete_events(audit, key, summary);
        audit.counts_mut(key.stream).pruned = key.last;
        if key.stream == Stream::Changes && key.last > audit.complete_after {
            audit.complete_after = key.last;
            audit.complete_since = Some(summary.latest);
            audit.is_pruned = true;
        }
    }
}
