//! Accepting writes into a file's buffer. [`super::write_back`] commits them.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use client::{Piece, UPDATE_RANGES_MAX};
use futures::future::BoxFuture;
use runtime::buffers::Buffer;
use rustix::io::Errno;
use tokio::time::Instant;
use types::{AttributeChanges, Attributes, Headroom, Lin, Timestamp};

use super::buffer::{BUFFER_BYTES_MAX, WriteBuffer};
use super::mapped::{Destination, Mappings};
use super::stream::Waiting;
use super::write_back::Batch;
use super::{FileHandle, OpenFile};
use crate::allowance::PLACE_TTL;
use crate::attributes::{SET_ID, allocate};
use crate::log::queue::combine;
use crate::session::Tenure;
use crate::{Error, Requester, Result, Vfs};

/// A writer waits while this many of its file's batches are being committed. A disk syncs half of them while the rest arrive.
const BATCHES_IN_FLIGHT_MAX: usize = 12;
/// A file without write-back in progress may exceed the memory for uncommitted bytes by one part in this many. A stream keeps that
/// memory full, and would otherwise make every small write wait for a commit.
const RESERVE_PARTS: usize = 3;

/// Where a write goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// At a byte offset.
    At(u64),
    /// At the end of the file (`O_APPEND`). Appends from different clients do not overwrite each other.
    Append,
    /// Like [`Self::Append`], but the rest of the same system call may follow, and should be committed with it.
    AppendPart,
}

#[derive(Default)]
pub struct WriteState {
    pub(super) buffer: WriteBuffer,
    /// When the buffer received its first write, and its latest.
    pub(super) first_write: Option<Instant>,
    pub(super) last_write: Option<Instant>,
    /// Whether the buffer holds appends, whose final offset the cluster decides.
    pub(super) appending: bool,
    /// Whether any uncommitted write was accepted under an exclusive lease, after the last batch that bypassed the log.
    /// Writes to a locked file do not count, because the lock outlasts the lease.
    pub(super) is_leased: bool,
    /// Whether the latest write was an [`WriteMode::AppendPart`].
    pub(super) expects_more: bool,
    /// The requester that made the buffered writes, and in whose name they are committed.
    pub(super) writer: Option<Requester>,
    /// The file's owner as of the latest write, who gets the data if it is rescued.
    pub(super) owner: Option<u32>,
    /// That of all uncommitted writes, and whether they have begun to go to a conflict copy because it has ended.
    pub(super) tenure: Tenure,
    pub(super) is_late: bool,
    /// The batches that are being committed, oldest first, and how many have been started.
    pub(super) in_flight: VecDeque<Arc<Batch>>,
    pub(super) batches_started: u64,
    /// How often the whole buffer has moved to a batch or to the log.
    pub(super) buffers_taken: u64,
    /// The batches that are stored and wait for their turn, by number.
    pub(super) waiting: BTreeMap<u64, Waiting>,
    /// Whether the chunker is searching the buffer for boundaries.
    pub(super) is_chunking: bool,
    /// The numbers of the latest batch that has been appended to the log, and of the latest that has bypassed it.
    pub(super) last_logged: u64,
    pub(super) last_bypassing: u64,
    /// The time of the latest write or buffered attribute change.
    pub(super) changed: Timestamp,
    pub(super) mtime: Timestamp,
    /// Mode and times that commit with the buffer.
    pub(super) attributes: Option<AttributeChanges>,
    /// The directory in which this client created the file, until the first write-back.
    pub(super) created_in: Option<Lin>,
    /// When this client created the file, unless it has moved the file since.
    pub(super) created_at: Option<Instant>,
    /// The number of failed write-backs, and the latest error.
    pub(super) failures: u64,
    pub(super) error: Option<Error>,
    /// The value of `failures` when a loss last kept the writer from removing another file.
    pub(super) failures_at_removal: Option<u64>,
    pub(super) mappings: Mappings,
}

/// The effect of uncommitted writes on a file's attributes.
#[derive(Clone)]
pub struct Pending {
    end: u64,
    /// The sum of their lengths.
    bytes: u64,
    mtime: Timestamp,
    ctime: Timestamp,
    attributes: AttributeChanges,
}

impl Pending {
    pub fn apply_to(&self, attributes: &mut Attributes) {
        attributes.size = attributes.size.max(self.end);
        allocate(attributes, self.bytes);
        self.attributes.apply_to(attributes);
        attributes.mtime = self.mtime;
        attributes.ctime = self.ctime.max(attributes.ctime);
    }
}

impl WriteState {
    pub(super) const fn note_creation(&mut self, directory: Lin, now: Instant) {
        self.created_in = Some(directory);
        self.created_at = Some(now);
    }

    /// Returns the end of the last uncommitted byte.
    fn end(&self) -> Option<u64> {
        let in_flight = self.in_flight.iter().filter_map(|batch| batch.update.ranges.last().map(Piece::range));
        in_flight.map(|span| span.end).chain(self.buffer.end()).max()
    }

    fn pending(&self) -> Option<Pending> {
        let end = self.end()?;
        let changes = self.in_flight.iter().map(|batch| &batch.update.attributes).chain([&self.attributes]).flatten();
        let attributes = changes.fold(AttributeChanges::default(), |earlier, later| combine(&earlier, later));
        let bytes = self.buffer.bytes() + self.in_flight.iter().map(|batch| batch.update.length()).sum::<usize>();
        Some(Pending { end, bytes: bytes as u64, mtime: self.mtime, ctime: self.changed, attributes })
    }

    /// Returns the error of a write-back that failed since the handle was opened.
    pub(super) fn check(&self, handle: &FileHandle) -> Result<()> {
        if self.mappings.has_diverted(handle) {
            return Err(Errno::IO.into());
        }
        self.error.filter(|_| self.failures > handle.failures_at_open).map_or(Ok(()), Err)
    }

    /// Prepares for a write. It shares the fate of the uncommitted ones, so that the file never has a gap.
    pub(super) fn admit(&mut self, tenure: Tenure) {
        if self.buffer.bytes() == 0 && self.in_flight.is_empty() {
            self.is_leased = false;
            self.is_late = false;
            self.tenure = tenure;
        }
        self.tenure = self.tenure.and(tenure);
    }

    /// Returns whether a write can follow the uncommitted ones. None follows a write-through, which may be waiting for the
    /// return of the allowance.
    pub(super) fn can_combine(&self, mode: WriteMode) -> bool {
        let appending = !matches!(mode, WriteMode::At(_));
        self.in_flight.iter().all(|batch| batch.is_accepted())
            && (self.end().is_none() || (self.appending == appending && self.writer == Requester::current()))
    }

    /// Returns whether some of the uncommitted writes are on their way to the cluster.
    pub(super) fn is_writing_back(&self) -> bool {
        self.is_chunking || !self.in_flight.is_empty()
    }

    /// Returns whether the writer has filled a second buffer while the chunker searches the first.
    const fn is_ahead_of_chunker(&self) -> bool {
        self.is_chunking && self.buffer.bytes() >= 2 * BUFFER_BYTES_MAX
    }

    pub(super) fn is_full(&self) -> bool {
        let has_many_bytes = self.buffer.bytes() >= BUFFER_BYTES_MAX << u8::from(self.expects_more);
        has_many_bytes || self.buffer.range_count() >= UPDATE_RANGES_MAX
    }

    /// Returns the range that a write covers in a file whose committed size is `size`.
    fn range_of(&self, mode: WriteMode, length: usize, size: u64) -> Result<Range<u64>> {
        let start = match mode {
            WriteMode::At(offset) => offset,
            WriteMode::Append | WriteMode::AppendPart => self.end().unwrap_or(size),
        };
        let end = start.saturating_add(length as u64);
        if end > i64::MAX.unsigned_abs() { Err(Errno::FBIG.into()) } else { Ok(start..end) }
    }

    /// Returns what a write takes from the pool or from a quota, which counts holes too.
    fn usage_of(&self, range: &Range<u64>, size: u64) -> Headroom {
        let start = range.start.min(size.max(self.end().unwrap_or(0)));
        Headroom { bytes: range.end - start, inodes: 0 }
    }
}

impl OpenFile {
    pub fn pending(&self) -> Option<Pending> {
        self.writes.lock().pending()
    }

    /// Buffers a change of mode or times, if there are positioned writes to commit it with. Returns whether it did.
    ///
    /// The change is lost if the writes fail, so this is limited to a new file, which then has no data to expose.
    pub fn buffer_attributes(&self, changes: &AttributeChanges, now: Timestamp) -> bool {
        let mut state = self.writes.lock();
        let has_positioned_writes = state.buffer.bytes() > 0 && !state.appending;
        let can_buffer = state.created_in.is_some() && has_positioned_writes && state.writer == Requester::current();
        if can_buffer {
            state.attributes = Some(combine(&state.attributes.take().unwrap_or_default(), changes));
            state.mtime = changes.mtime.unwrap_or(state.mtime);
            state.changed = now;
        }
        can_buffer
    }

    pub(super) fn has_uncommitted_appends(&self) -> bool {
        let state = self.writes.lock();
        state.appending && state.end().is_some()
    }

    /// Returns the uncommitted bytes within a range, oldest first.
    pub(super) fn read_uncommitted(&self, range: &Range<u64>) -> Vec<Piece> {
        let state = self.writes.lock();
        let mut pieces = Vec::new();
        for batch in state.in_flight.iter().filter(|batch| !batch.appending) {
            let ranges = &batch.update.ranges;
            let first = ranges.partition_point(|piece| piece.range().end <= range.start);
            pieces.extend(ranges.iter().skip(first).map_while(|piece| piece.clip(range.start, range.end)));
        }
        if !state.appending {
            pieces.extend(state.buffer.read(range));
        }
        pieces
    }
}

impl Vfs {
    /// Buffers a write if that needs no waiting, which saves the caller a copy of the data. Otherwise returns `None`: use
    /// [`Self::write`]. It does so for any file with set-ID bits.
    pub fn try_write(&self, handle: &FileHandle, mode: WriteMode, data: &[u8]) -> Option<Result<()>> {
        let file = handle.file.as_ref()?;
        self.check_locks(handle).and(self.ensure_unblocked()).ok()?;
        if handle.is_cached && self.destination(file, handle) != Destination::File {
            return None;
        }
        let mut state = file.writes.lock();
        let inode = self.cached_attributes(handle.node).filter(|inode| inode.mode & SET_ID == 0)?;
        state.owner = Some(inode.uid);
        let range = state.range_of(mode, data.len(), inode.size).ok()?;
        let can_proceed = state.can_combine(mode)
            && !self.must_wait(&state)
            && self.try_reserve(self.place_of(file, &state), inode.owner(), state.usage_of(&range, inode.size));
        can_proceed.then(|| self.buffer_write(handle, &mut state, self.tenure_of(handle), mode, range.start, data))
    }

    /// Writes to a file. Near a quota or a full pool, the write is committed at once; otherwise it is buffered. Writes to one
    /// file must not be concurrent if any of them appends.
    ///
    /// # Errors
    /// `EDQUOT`, `ENOSPC`, or the error of an earlier write-back; `EFBIG` beyond the maximum file size; `EROFS` once
    /// the mount has stopped; `EACCES` for a blocked user.
    pub fn write<'a>(&'a self, handle: &'a FileHandle, mode: WriteMode, data: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        match mode {
            WriteMode::At(offset) if handle.is_cached => Box::pin(self.place_pages(handle, offset, data)),
            WriteMode::At(_) | WriteMode::Append | WriteMode::AppendPart => {
                Box::pin(async move { self.write_unless(handle, mode, data, || false).await.map(drop) })
            }
        }
    }

    /// Like [`Self::write`], but returns `false` without writing if the write `is_withdrawn` once it has room.
    pub(super) async fn write_unless(
        &self,
        handle: &FileHandle,
        mode: WriteMode,
        data: &[u8],
        is_withdrawn: impl Fn() -> bool,
    ) -> Result<bool> {
        let file = handle.writable()?;
        if data.is_empty() {
            return Ok(true);
        }
        let tenure = self.tenure_of(handle);
        self.make_room(file, mode).await;
        self.check(handle).and(self.ensure_writable()).and(self.ensure_unblocked())?;
        let inode = self.attributes(handle.node).await?;
        file.writes.lock().owner = Some(inode.uid);
        let (place, range, usage) = {
            let state = file.writes.lock();
            let range = state.range_of(mode, data.len(), inode.size)?;
            let usage = state.usage_of(&range, inode.size);
            (self.place_of(file, &state), range, usage)
        };
        while self.reserve(place, inode.owner(), usage).await {
            if is_withdrawn() {
                return Ok(false);
            }
            let is_buffered = {
                let mut state = file.writes.lock();
                // Another writer may have come first meanwhile, or ended the allowance.
                let can_buffer = state.can_combine(mode) && self.allowance.is_open();
                if can_buffer {
                    let offset = state.range_of(mode, data.len(), range.start)?.start;
                    self.buffer_write(handle, &mut state, tenure, mode, offset, data)?;
                }
                can_buffer
            };
            if is_buffered {
                self.return_excess_memory(file).await;
                return Ok(true);
            }
            self.write_back(file).await?;
        }
        self.flush(handle).await?;
        if is_withdrawn() {
            return Ok(false);
        }
        let piece = Piece { offset: range.start, bytes: Buffer::copy_from_slice(data).freeze() };
        Box::pin(self.write_through(file, tenure, piece, !matches!(mode, WriteMode::At(_)), usage.bytes)).await?;
        Ok(true)
    }

    /// Returns the inode at which to ask for the room of a write. A new file in a directory that cannot be leased
    /// takes the answer for that directory, which saves a request. Other clients may move the file, so this applies
    /// only for `PLACE_TTL` after its creation.
    fn place_of(&self, file: &OpenFile, state: &WriteState) -> Lin {
        let is_new = state.created_at.is_some_and(|created| self.clock.now() < created + PLACE_TTL);
        let is_unleased = |directory| file.is_stateless() || self.local.lock().is_refused(directory);
        state.created_in.filter(|directory| is_new && is_unleased(*directory)).unwrap_or(file.lin)
    }

    /// Makes the next write to a file ask for room again, because the file may have moved to other quotas.
    pub(crate) fn forget_place_of(&self, lin: Lin) {
        let file = self.open_files.lock().get(&lin).cloned();
        if let Some(file) = file {
            file.writes.lock().created_at = None;
            self.allowance.forget(self.clock.now());
        }
    }

    fn must_wait(&self, state: &WriteState) -> bool {
        // Without write-back, the window does not apply, so that a buffer can fill and be cut at content-defined boundaries.
        let budget = if state.is_writing_back() { self.client.upload_window() } else { self.dirty_bytes_max() };
        state.in_flight.len() >= BATCHES_IN_FLIGHT_MAX || self.is_over(budget, state) || state.is_ahead_of_chunker()
    }

    pub(super) fn dirty_bytes_max(&self) -> usize {
        let memory = self.client.buffer_bytes();
        memory + memory / RESERVE_PARTS
    }

    /// Returns whether a file's writer must yield to a budget. The parts of one append never do, because they commit together.
    fn is_over(&self, budget: usize, state: &WriteState) -> bool {
        self.dirty_bytes.load(Ordering::Relaxed) > budget && !state.expects_more
    }

    /// Writes a file back if the memory is full. Otherwise each of many files could keep one write beyond it. The handle reports
    /// any failure.
    async fn return_excess_memory(&self, file: &Arc<OpenFile>) {
        let is_excess = {
            let state = file.writes.lock();
            !state.is_writing_back() && self.is_over(self.dirty_bytes_max(), &state)
        };
        if is_excess {
            let _ = self.write_back(file).await;
        }
    }

    /// Slows a fast writer down. It waits only for its own file's write-back, and without one leaves the limit to
    /// [`Self::return_excess_memory`]. The handle reports any failure.
    async fn make_room(&self, file: &Arc<OpenFile>, mode: WriteMode) {
        let _turn = file.throttled.lock().await;
        let mut chunked = file.chunked.subscribe();
        loop {
            let (oldest, awaits_chunker) = {
                let state = file.writes.lock();
                let oldest = state.in_flight.front().map(|oldest| oldest.number);
                match state.can_combine(mode) {
                    true if !self.must_wait(&state) || !state.is_writing_back() => return,
                    true => (oldest, state.is_ahead_of_chunker() || (state.is_chunking && oldest.is_none())),
                    false => (None, false),
                }
            };
            match oldest {
                // The sender is a field of the file, so it cannot have been dropped.
                _ if awaits_chunker => chunked.changed().await.unwrap_or(()),
                Some(number) => return file.wait_for_batch(number).await,
                None => return self.write_back(file).await.unwrap_or(()),
            }
        }
    }

    fn buffer_write(
        &self,
        handle: &FileHandle,
        state: &mut WriteState,
        tenure: Tenure,
        mode: WriteMode,
        offset: u64,
        data: &[u8],
    ) -> Result<()> {
        let file = handle.writable()?;
        // Checked under the lock, so that no write slips in after a failure or after the final flush.
        state.check(handle).and(self.ensure_writable()).and(self.sessions.ensure_open())?;
        self.check_locks(handle)?;
        if tenure.is_fenced {
            return Err(Errno::IO.into());
        }
        state.admit(tenure);
        let before = state.buffer.bytes();
        // A replay must not overtake a batch that is being published outside the log.
        if !state.is_leased && state.in_flight.front().is_none_or(|oldest| oldest.number != state.last_bypassing) {
            let is_locked = self.lock_shares.lock().is_locked(file.lin);
            state.is_leased = !is_locked && self.leases().is_some_and(|local| local.tree.owned(file.lin).is_some());
        }
        state.buffer.write(offset, data);
        self.dirty_bytes.fetch_add(state.buffer.bytes() - before, Ordering::SeqCst);
        state.last_write = Some(self.clock.now());
        state.first_write = state.first_write.or(state.last_write);
        state.appending = !matches!(mode, WriteMode::At(_));
        state.expects_more = mode == WriteMode::AppendPart;
        state.writer = Requester::current();
        state.mtime = self.now();
        state.changed = state.mtime;
        if let Some(changes) = &mut state.attributes {
            changes.mtime = None;
        }
        self.write_back_if_full(file, state);
        Ok(())
    }
}
