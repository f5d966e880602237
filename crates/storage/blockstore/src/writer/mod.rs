//! The writer thread, which performs all modifications of a volume.
//!
//! It group-commits: queued puts are appended as one batch under a single sync, while the next batch accumulates.
//! Callers are acknowledged after the sync and the index update.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

mod log;
mod relocate;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use runtime::{BytePermit, Files, LockGuard, Shutdown, Worker};
use tokio::sync::{mpsc, oneshot};
use types::{BlockId, VolumeId, WritePriority};

pub(crate) use self::log::{Log, WriteFault};
use crate::format::record::RecordHeader;
use crate::format::revision::RevisionFile;
use crate::index::{Changes, Index, Row, RowState};
use crate::metrics::VolumeMetrics;
use crate::recovery::{Recovery, lost, resume};
use crate::segments::{SegmentFiles, SuspectRecords};
use crate::{BlockRanges, BlockStoreError, Options, Result};

/// A command for the writer thread.
pub(crate) enum Command {
    /// Store blocks. Consecutive puts share one sync.
    Put(Put),
    /// Run a function, after all earlier commands have finished.
    Run(Work, Reply),
    /// Quarantine a block, or release it from quarantine.
    SetState { id: BlockId, row: Row, state: RowState },
    /// Flush the index, and stop.
    Close,
}

/// A function to run on the writer thread.
pub(crate) type Work = Box<dyn FnOnce(&mut Writer) -> Result<()> + Send>;

/// The blocks of one put.
pub(crate) struct Put {
    pub(crate) records: Vec<NewRecord>,
    pub(crate) priority: WritePriority,
    /// Accounts for the memory of `records`.
    pub(crate) permit: BytePermit,
    pub(crate) reply: Reply,
}

/// A validated block, ready to append.
#[derive(Debug)]
pub(crate) struct NewRecord {
    pub(crate) header: RecordHeader,
    pub(crate) payload: Bytes,
}

/// The response channel of a command.
pub(crate) struct Reply(pub(crate) oneshot::Sender<Result<()>>);

impl Put {
    pub(crate) fn ids(&self) -> impl Iterator<Item = BlockId> {
        self.records.iter().map(|record| record.header.id)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.records.iter().map(|record| record.header.record_length()).sum()
    }
}

impl Reply {
    pub(crate) fn send(self, result: Result<()>) {
        // The caller may have been cancelled.
        let _ = self.0.send(result);
    }
}

pub(crate) struct Writer {
    pub(crate) volume: VolumeId,
    pub(crate) revision: Arc<RevisionFile>,
    pub(crate) options: Options,
    pub(crate) files: Files,
    pub(crate) index: Arc<Index>,
    pub(crate) log: Log,
    pub(crate) segments: Arc<SegmentFiles>,
    pub(crate) suspects: Arc<SuspectRecords>,
    /// Counts the starts and the ends of commands, so it stays at an odd number while the disk does not complete a write.
    pub(crate) steps: Arc<AtomicU64>,
    pub(crate) unchecked: Arc<Mutex<BlockRanges>>,
    pub(crate) metrics: VolumeMetrics,
    /// The signal of the volume's tasks. It interrupts online recovery, and the writer cancels it when it ends.
    pub(crate) stop: Shutdown,
    /// Bytes in the current batch that the index does not count yet.
    pub(crate) uncounted: u64,
    pub(crate) metadata_reserve: Arc<AtomicU64>,
    pub(crate) _lock: Arc<LockGuard>,
}

/// Changes committed under one sync.
struct Batch<'a> {
    changes: Changes<'a>,
    /// Records that the batch supersedes.
    dead: Vec<Row>,
}

impl<'a> Batch<'a> {
    fn new(index: &'a Index) -> Self {
        Self { changes: index.changes(), dead: Vec::new() }
    }
}

/// Selects the puts of one batch.
///
/// A block never appears twice in a batch. The second record would supersede the first, whose payload is then
/// punched out. After a crash that hole would look like a torn write, and recovery would truncate the acknowledged
/// records after it.
#[derive(Default)]
struct Intake {
    /// Admitted puts that have not been appended.
    puts: Vec<Put>,
    ids: BTreeSet<BlockId>,
    bytes: u64,
    /// The command that ended the batch.
    refused: Option<Command>,
}

impl Intake {
    fn admit(&mut self, put: Put) {
        self.bytes += put.bytes();
        self.ids.extend(put.ids());
        self.puts.push(put);
    }

    /// Admits queued puts up to about `bytes_max` in all, and takes the one with the lowest ID. That restores the order of a
    /// file whose requests have overtaken each other.
    fn next_put(&mut self, queue: &mut mpsc::Receiver<Command>, bytes_max: u64) -> Option<Put> {
        while self.bytes < bytes_max && self.refused.is_none() {
            match queue.try_recv() {
                Ok(Command::Put(put)) if put.ids().all(|id| !self.ids.contains(&id)) => self.admit(put),
                Ok(other) => self.refused = Some(other),
                Err(_) => break,
            }
        }
        let (lowest, _) = self.puts.iter().enumerate().min_by_key(|(_, put)| put.ids().next())?;
        Some(self.puts.swap_remove(lowest))
    }
}

impl Worker for Writer {
    type Command = Command;
    type Output = Result<()>;

    fn batch(&mut self, first: Command, queue: &mut mpsc::Receiver<Command>) -> ControlFlow<(), Option<Command>> {
        if self.revision.check_superseded() {
            tracing::error!(volume = %self.volume, "the volume has been used without this process; closing it");
            return ControlFlow::Break(());
        }
        let mut next = None;
        let before = self.steps.fetch_add(1, Ordering::Relaxed);
        match first {
            Command::Put(first) => next = self.put(first, queue),
            Command::Run(work, reply) => reply.send(work(self)),
            Command::SetState { id, row, state } => {
                if let Err(error) = self.set_state(id, &row, state) {
                    tracing::error!(volume = %self.volume, block = %id, %error, ?state, "cannot update block state");
                }
            }
            Command::Close => return ControlFlow::Break(()),
        }
        self.steps.store(before + 2, Ordering::Relaxed);
        ControlFlow::Continue(next)
    }

    /// Flushes the index and releases the writer's files, and only then stops the volume's other tasks.
    fn finish(self) -> Result<()> {
        let is_clean = !self.log.is_read_only() && !self.revision.is_superseded();
        let flushed = self.index.swap_closed(is_clean).and_then(|_| self.index.flush());
        let stop = self.stop.clone();
        drop(self);
        stop.cancel();
        flushed
    }
}

impl Writer {
    /// Stores `first` under one sync with the puts that are queued or arrive while it writes. Returns a dequeued command that
    /// did not fit.
    fn put(&mut self, first: Put, queue: &mut mpsc::Receiver<Command>) -> Option<Command> {
        let index = Arc::clone(&self.index);
        let mut batch = Batch::new(&index);
        let mut waiting = Vec::new();
        let mut intake = Intake::default();
        intake.admit(first);
        // A failure lasts until the end of the batch, so a retry must wait for the next one.
        while let Some(put) = intake.next_put(queue, if self.log.is_read_only() { 0 } else { self.options.batch_bytes })
        {
            match self.append_put(put.records, put.priority, &mut batch) {
                Ok(()) => waiting.push((put.reply, put.permit)),
                Err(error) => put.reply.send(Err(error)),
            }
        }
        let failed = self.make_durable(batch).err();
        self.uncounted = 0;
        for (reply, _permit) in waiting {
            reply.send(failed.as_ref().map_or(Ok(()), |failure| Err(self.error(failure))));
        }
        // Any earlier, a listing could miss the blocks.
        self.unchecked.lock().extend(intake.ids);
        intake.refused
    }

    /// Appends the new blocks of a put. Appends nothing if the digest or space check fails.
    fn append_put(&mut self, records: Vec<NewRecord>, priority: WritePriority, batch: &mut Batch<'_>) -> Result<()> {
        let fresh = self.fresh(records, &batch.changes)?;
        self.check_space(fresh.iter().map(|record| record.header.record_length()).sum(), priority)?;
        for NewRecord { header, payload } in fresh {
            let row = self.append(header, &payload, batch)?;
            self.segments.cache.keep_head(self.volume, header.id, row, &payload);
            self.uncounted += header.record_length();
            batch.dead.extend(batch.changes.row(header.id)?);
            batch.changes.set(header.id, row)?;
            self.metrics.puts.inc();
            self.metrics.put_bytes.inc_by(u64::from(header.payload_length));
        }
        Ok(())
    }

    /// Returns the deduplicated records that must be written: new, quarantined or suspect blocks, and blocks moving to
    /// another placement group, as when a client retries a partly replicated put on a different group.
    ///
    /// A record that would replace a live one is verified against its digest, since the CRCs prove nothing about its content.
    fn fresh(&self, records: Vec<NewRecord>, changes: &Changes<'_>) -> Result<Vec<NewRecord>> {
        let mut seen = BTreeMap::new();
        let mut fresh = Vec::new();
        for record in records {
            let id = record.header.id;
            let given = record.header.digest;
            let row = changes.row(id)?;
            let known = seen.get(&id).copied().or(row.map(|row| row.digest));
            if let Some(stored) = known.filter(|stored| *stored != given) {
                return Err(BlockStoreError::DigestMismatch { id, stored, given });
            }
            let is_current = |row: Row| row.is_live() && row.pg == record.header.pg && !self.suspects.contains(&row);
            if !row.is_some_and(is_current) && seen.insert(id, given).is_none() {
                if row.is_some_and(|row| row.is_live()) {
                    block::decode_shared(&record.payload, &given)
                        .map_err(|source| BlockStoreError::BadBlock { id, source })?;
                }
                fresh.push(record);
            }
        }
        Ok(fresh)
    }

    /// Writes tombstones for existing blocks. Once they are durable, adds to `holes` the records that the caller is to punch out.
    pub(crate) fn remove(&mut self, ids: &[BlockId], holes: &mut Vec<Row>) -> Result<()> {
        let index = Arc::clone(&self.index);
        let mut batch = Batch::new(&index);
        let appended = ids.iter().try_for_each(|id| self.append_tombstone(*id, &mut batch));
        if batch.dead.is_empty() && appended.is_ok() {
            // Nothing to write, so succeed even on a read-only volume.
            return Ok(());
        }
        // Commit even after an error, so that no appended tombstone leaks into the next batch.
        let dead = std::mem::take(&mut batch.dead);
        self.make_durable(batch).map_err(|failure| self.error(&failure))?;
        dead.iter().for_each(|row| self.suspects.remove(row));
        holes.extend(dead);
        appended
    }

    /// Reclaims the space of replaced or removed records.
    fn reclaim(&self, dead: &[Row]) {
        for row in dead {
            self.segments.punch_hole(row);
            self.suspects.remove(row);
        }
    }

    fn append_tombstone(&mut self, id: BlockId, batch: &mut Batch<'_>) -> Result<()> {
        if let Some(row) = batch.changes.row(id)? {
            let tombstone = self.append(RecordHeader::tombstone(id), &[], batch)?;
            batch.changes.remove(id, tombstone.segment)?;
            batch.dead.push(row);
            self.metrics.removals.inc();
        }
        Ok(())
    }

    /// Sets a block's state, unless its row has changed since it was read.
    fn set_state(&self, id: BlockId, read: &Row, state: RowState) -> Result<()> {
        let mut changes = self.index.changes();
        if changes.row(id)? == Some(*read) {
            changes.set(id, Row { state, ..*read })?;
            if state == RowState::Quarantined {
                self.metrics.quarantined.inc();
            }
        }
        changes.commit()
    }

    /// Appends a record, starting a new segment if the active one is full.
    fn append(&mut self, header: RecordHeader, payload: &[u8], batch: &mut Batch<'_>) -> Result<Row> {
        let is_full = self.log.is_full(header.record_length());
        let ready = if is_full { self.begin_segment(batch) } else { Ok(()) };
        let appended = ready.and_then(|()| self.log.append(header, payload));
        appended.map_err(|failure| self.error(&failure))
    }

    /// Commits the batch so far and starts a new segment.
    fn begin_segment(&mut self, batch: &mut Batch<'_>) -> Result<(), WriteFault> {
        self.log.commit(batch.changes.take())?;
        self.reclaim(&std::mem::take(&mut batch.dead));
        self.uncounted = 0;
        self.log.begin_segment(&self.index)
    }

    /// Syncs the batch, commits it to the index, then reclaims superseded records.
    fn make_durable(&mut self, batch: Batch<'_>) -> Result<(), WriteFault> {
        let result = self.log.make_durable(batch.changes);
        self.metrics.syncs.inc_by(self.log.take_syncs());
        if result.is_ok() {
            self.reclaim(&batch.dead);
        }
        result
    }

    /// Runs on the writer thread, so that segment usage cannot change during the check.
    pub(crate) fn detect_lost_segments(&mut self) -> Result<()> {
        // This takes long on a large disk, which is no stall.
        self.steps.fetch_add(1, Ordering::Relaxed);
        let numbers = SegmentFiles::list(&self.files, &self.options.dir)?;
        let end = self.log.covered();
        if !self.log.is_read_only() && lost::length_of(&self.segments, &numbers, end.segment)? < end.offset {
            self.log.abandon_lost_segment(&self.index);
        }
        lost::detect_lost_segments(&self.index, &self.segments, &numbers, &mut Recovery::default())
    }

    /// Runs recovery online. The index is kept unless it has failed.
    pub(crate) fn reopen(&mut self) -> Result<()> {
        if !self.log.is_read_only() && self.index.check().is_ok() {
            return Ok(());
        }
        let active = resume(&self.index, &self.segments, &self.stop)?;
        self.log.resume(active);
        *self.unchecked.lock() = BlockRanges::all();
        self.metrics.reopened.inc();
        tracing::info!(volume = %self.volume, "volume is writable again");
        self.suspects.remove_dead(&self.index)
    }

    pub(crate) fn check_space(&self, needed: u64, priority: WritePriority) -> Result<()> {
        if needed == 0 {
            return Ok(());
        }
        let for_clients = self.reserve_for_clients(priority)?;
        self.check_capacity(needed, for_clients, priority.overdraft_bytes())?;
        let reserve = self.options.reserve_bytes;
        let overdraft = priority.overdraft_bytes().min(reserve / 2);
        let for_others = for_clients.saturating_add(self.metadata_reserve.load(Ordering::Relaxed));
        self.check_free(needed, (reserve - overdraft).saturating_add(for_others))
    }

    fn reserve_for_clients(&self, priority: WritePriority) -> Result<u64> {
        // Saves a system call in the common case.
        if priority == WritePriority::Client {
            return Ok(0);
        }
        let total = self.files.free_space(&self.options.dir)?.total;
        Ok(priority.reserve_bytes(self.options.capacity_bytes.map_or(total, |limit| limit.min(total))))
    }

    fn check_free(&self, needed: u64, reserve: u64) -> Result<()> {
        let volume = self.volume;
        let free = self.files.free_space(&self.options.dir)?.free;
        let wanted = needed.saturating_add(reserve).saturating_add(self.log.unwritten());
        if free >= wanted { Ok(()) } else { Err(BlockStoreError::NoSpace { volume, free, needed, reserve }) }
    }

    fn check_capacity(&self, needed: u64, reserve: u64, overdraft: u64) -> Result<()> {
        let Some(capacity) = self.options.capacity_bytes else { return Ok(()) };
        let (_, used) = self.index.total_use()?;
        let free = capacity.saturating_add(overdraft).saturating_sub(used.live_bytes).saturating_sub(self.uncounted);
        if free >= needed.saturating_add(reserve) {
            return Ok(());
        }
        Err(BlockStoreError::NoSpace { volume: self.volume, free, needed, reserve })
    }

    fn error(&self, failure: &WriteFault) -> BlockStoreError {
        let volume = self.volume;
        let reserve = self.options.reserve_bytes;
        match failure {
            WriteFault::NoSpace { needed } => BlockStoreError::NoSpace { volume, free: 0, needed: *needed, reserve },
            WriteFault::ReadOnly { reason } => BlockStoreError::Unwritable { volume, reason: reason.clone() },
        }
    }
}

#[cfg(test)]
mod tests;
