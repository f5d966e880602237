//! Write-back.
//!
//! Each file has one buffer that accepts writes and at most one that is being committed. A buffer commits atomically and in
//! order, so a crash or a snapshot always sees a prefix of the file's writes.

use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::FileUpdate;
use futures::StreamExt as _;
use runtime::OnError;
use rustix::io::Errno;
use types::{AttributeChanges, Attributes, SessionId, Timestamp};

use super::buffer::WriteBuffer;
use super::{FileHandle, OpenFile};
use crate::{Error, Node, Requester, Result, Vfs};

/// A buffer of this size is committed in the background, in bytes.
const BUFFER_BYTES_MAX: usize = 16 << 20;
/// A buffer with this many disjoint ranges is committed in the background.
const BUFFER_RANGES_MAX: usize = 1024;
/// Above this many uncommitted bytes over all files, writers wait for their own file's write-back.
const DIRTY_BYTES_MAX: usize = 64 << 20;
const WRITE_BACK_INTERVAL: Duration = Duration::from_secs(1);
const FILES_IN_FLIGHT: usize = 8;

/// Where a write goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// At a byte offset.
    At(u64),
    /// At the end of the file (`O_APPEND`). Appends from different clients do not overwrite each other.
    Append,
}

#[derive(Default)]
pub struct WriteState {
    buffer: WriteBuffer,
    /// Whether the buffer holds appends, whose final offset the cluster decides.
    appending: bool,
    /// The requester that made the buffered writes, and in whose name they are committed.
    writer: Option<Requester>,
    /// The session whose locks protected the buffered writes. They must not be committed in another.
    locked_in: Option<SessionId>,
    /// The span of the buffer that is being committed.
    in_flight: Option<Range<u64>>,
    /// The time of the latest write or buffered attribute change.
    changed: Timestamp,
    /// Mode and times that commit with the buffer, and those that are being committed.
    attributes: Option<AttributeChanges>,
    attributes_in_flight: Option<AttributeChanges>,
    mtime: Timestamp,
    /// The directory in which this client created the file, until the first write-back.
    pub created_in: Option<types::Lin>,
    /// The number of failed write-backs, and the latest error.
    pub failures: u64,
    error: Option<Error>,
}

/// The effect of uncommitted writes on a file's attributes.
#[derive(Clone)]
pub struct Pending {
    pub end: u64,
    mtime: Timestamp,
    ctime: Timestamp,
    attributes: AttributeChanges,
}

impl Pending {
    pub fn apply_to(&self, attributes: &mut Attributes) {
        attributes.size = attributes.size.max(self.end);
        attributes.allocated = attributes.size;
        attributes.mode = self.attributes.mode.unwrap_or(attributes.mode);
        attributes.atime = self.attributes.atime.unwrap_or(attributes.atime);
        (attributes.mtime, attributes.ctime) = (self.mtime, self.ctime.max(attributes.ctime));
    }
}

/// Returns the mode and times that result from two changes.
fn merged(earlier: Option<&AttributeChanges>, later: Option<&AttributeChanges>) -> AttributeChanges {
    let (earlier, later) = (earlier.cloned().unwrap_or_default(), later.cloned().unwrap_or_default());
    let (mode, atime, mtime) =
        (later.mode.or(earlier.mode), later.atime.or(earlier.atime), later.mtime.or(earlier.mtime));
    AttributeChanges { mode, atime, mtime, ..AttributeChanges::default() }
}

impl WriteState {
    fn pending(&self) -> Option<Pending> {
        let end = self.buffer.span().iter().chain(&self.in_flight).map(|span| span.end).max()?;
        let attributes = merged(self.attributes_in_flight.as_ref(), self.attributes.as_ref());
        Some(Pending { end, mtime: self.mtime, ctime: self.changed, attributes })
    }

    /// Returns the error of a write-back that failed since the handle was opened.
    fn check(&self, handle: &FileHandle) -> Result<()> {
        self.error.filter(|_| self.failures > handle.failures_at_open).map_or(Ok(()), Err)
    }

    /// Returns whether a write can be committed together with the buffered ones.
    fn can_combine(&self, appending: bool, writer: Option<&Requester>) -> bool {
        self.appending == appending && (self.buffer.bytes() == 0 || self.writer.as_ref() == writer)
    }

    fn is_full(&self) -> bool {
        self.buffer.bytes() >= BUFFER_BYTES_MAX || self.buffer.range_count() >= BUFFER_RANGES_MAX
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
        let can_buffer = state.created_in.is_some()
            && state.buffer.bytes() > 0
            && !state.appending
            && state.writer == Requester::current();
        if can_buffer {
            state.attributes = Some(merged(state.attributes.as_ref(), Some(changes)));
            (state.mtime, state.changed) = (changes.mtime.unwrap_or(state.mtime), now);
        }
        can_buffer
    }

    /// Returns whether a program has set the modification time since the last write.
    pub fn has_buffered_mtime(&self) -> bool {
        self.writes.lock().attributes.as_ref().is_some_and(|changes| changes.mtime.is_some())
    }

    /// Returns whether uncommitted writes may affect a range.
    pub(super) fn is_dirty(&self, range: &Range<u64>) -> bool {
        let state = self.writes.lock();
        let in_flight = state.in_flight.as_ref().is_some_and(|span| span.start < range.end && range.start < span.end);
        in_flight || state.buffer.overlaps(range) || (state.appending && state.pending().is_some())
    }
}

impl Vfs {
    /// Buffers a write. Writes to one file must not be concurrent if any of them appends.
    ///
    /// # Errors
    /// The error of an earlier write-back, such as `EDQUOT` or `ENOSPC`; `EFBIG` beyond the maximum file size.
    pub async fn write(self: &Arc<Self>, handle: &FileHandle, mode: WriteMode, data: &[u8]) -> Result<()> {
        let file = handle.writable()?;
        let appending = mode == WriteMode::Append;
        let writer = Requester::current();
        if !file.writes.lock().can_combine(appending, writer.as_ref()) {
            let _ = self.write_back(file).await;
        }
        let locked_in = Some(self.sessions.id()).filter(|session| file.is_locked_in(*session));
        self.check_locks(handle)?;
        let offset = match (mode, file.pending()) {
            (WriteMode::At(offset), _) => offset,
            (WriteMode::Append, Some(pending)) => pending.end,
            (WriteMode::Append, None) => self.stat(handle.node).await?.attributes.size,
        };
        if offset.saturating_add(data.len() as u64) > i64::MAX.unsigned_abs() {
            return Err(Errno::FBIG.into());
        }
        let is_full = {
            let mut state = file.writes.lock();
            // Checked under the lock, so that no write slips in after a failure or after the final flush.
            state.check(handle).and(self.sessions.ensure_open())?;
            state.locked_in = state.locked_in.or(locked_in);
            let before = state.buffer.bytes();
            state.buffer.write(offset, data);
            // A positioned write must never be committed as an append.
            state.appending = appending && (before == 0 || state.appending);
            state.writer = writer;
            state.mtime = self.now();
            state.changed = state.mtime;
            if let Some(changes) = &mut state.attributes {
                changes.mtime = None;
            }
            self.dirty_bytes.fetch_add(state.buffer.bytes() - before, Ordering::Relaxed);
            state.is_full()
        };
        if self.dirty_bytes.load(Ordering::Relaxed) > DIRTY_BYTES_MAX {
            return self.flush(handle).await;
        }
        if is_full {
            // Waiting for the previous write-back is what slows a fast writer down.
            let turn = Arc::clone(&file.write_back).lock_owned().await;
            let (vfs, file, batch) = (Arc::clone(self), Arc::clone(file), file.take_batch());
            self.tasks.spawn("write-back", OnError::Log, async move {
                let _ = vfs.commit_batch(&file, batch).await;
                drop(turn);
            });
        }
        Ok(())
    }

    /// Makes all writes to the file durable on a quorum (`fsync(2)`, `close(2)`).
    ///
    /// # Errors
    /// Any write to the file has failed since the handle was opened: `EDQUOT`, `ENOSPC` or `EIO`.
    pub async fn flush(&self, handle: &FileHandle) -> Result<()> {
        if let Some(file) = &handle.file {
            self.write_back(file).await?;
        }
        self.check(handle)
    }

    fn check(&self, handle: &FileHandle) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        self.check_locks(handle)?;
        file.writes.lock().check(handle)
    }

    /// Commits a file's buffered writes, if it is open. Returns the latest write-back error since it was first opened, which
    /// its handles report too.
    pub async fn write_back_node(&self, node: Node) -> Option<Error> {
        let file = self.open_file(node)?;
        let _ = self.write_back(&file).await;
        file.writes.lock().error
    }

    /// Commits buffered writes before a program reads a file's times, as NFS clients do: git and tar rely on the times not
    /// changing afterwards. That is unnecessary if a program has already chosen the modification time.
    pub async fn settle_times(&self, node: Node) {
        if self.open_file(node).is_some_and(|file| !file.has_buffered_mtime()) {
            self.write_back_node(node).await;
        }
    }

    pub(super) async fn write_back(&self, file: &OpenFile) -> Result<()> {
        let _turn = file.write_back.lock().await;
        self.commit_batch(file, file.take_batch()).await
    }

    /// Commits a batch. If that fails, the data is dropped, as in the Linux page cache, and the error is recorded.
    async fn commit_batch(&self, file: &OpenFile, batch: Batch) -> Result<()> {
        let (lin, bytes) = (file.lin, batch.buffer.bytes());
        if bytes == 0 {
            return Ok(());
        }
        let Batch { buffer, created_in, mtime, attributes, writer, .. } = batch;
        let update = &FileUpdate { lin, created_in, ranges: buffer.into_pieces(), mtime, attributes };
        let commit = |session: client::Session| async move {
            if batch.locked_in.is_some_and(|id| id != session.id()) {
                return Ok(Err(Errno::IO.into()));
            }
            match update.ranges.as_slice() {
                [piece] if batch.appending => session.append(lin, piece.bytes.clone()).await.map(|_| Ok(())),
                _ => session.update_file(update.clone()).await.map(Ok),
            }
        };
        let result = Requester::scope_of(writer, self.sessions.run(commit)).await.flatten();
        // Before `in_flight` is cleared, so that no reader combines stale cache entries with a clean state.
        self.invalidate(lin);
        self.dirty_bytes.fetch_sub(bytes, Ordering::Relaxed);
        let mut state = file.writes.lock();
        (state.in_flight, state.attributes_in_flight) = (None, None);
        if let Err(error) = result {
            tracing::error!(%lin, bytes, %error, "write-back failed");
            (state.failures, state.error) = (state.failures + 1, Some(error));
            // Committing later writes would leave a gap where these belong.
            self.dirty_bytes.fetch_sub(mem::take(&mut state.buffer).bytes(), Ordering::Relaxed);
            (state.locked_in, state.attributes) = (None, None);
        }
        result
    }

    pub(crate) async fn flush_all(&self) -> Result<()> {
        let dirty: Vec<_> = self.open_files.lock().values().filter(|file| file.pending().is_some()).cloned().collect();
        let write_back = |file: Arc<OpenFile>| async move { self.write_back(&file).await };
        let results: Vec<_> =
            futures::stream::iter(dirty).map(write_back).buffer_unordered(FILES_IN_FLIGHT).collect().await;
        results.into_iter().collect()
    }

    pub(crate) async fn write_back_periodically(self: Arc<Self>) {
        let shutdown = self.tasks.shutdown();
        while shutdown.unless_cancelled(self.clock.sleep(WRITE_BACK_INTERVAL)).await.is_some() {
            let _ = self.flush_all().await;
        }
    }
}

/// Writes that commit together.
struct Batch {
    writer: Option<Requester>,
    buffer: WriteBuffer,
    locked_in: Option<SessionId>,
    appending: bool,
    mtime: Timestamp,
    attributes: Option<AttributeChanges>,
    created_in: Option<types::Lin>,
}

impl OpenFile {
    /// Takes the buffer and marks it as in flight. The caller holds the `write_back` lock.
    fn take_batch(&self) -> Batch {
        let mut state = self.writes.lock();
        state.in_flight = state.buffer.span();
        state.attributes_in_flight = state.attributes.take();
        Batch {
            buffer: mem::take(&mut state.buffer),
            writer: state.writer.clone(),
            locked_in: state.locked_in.take(),
            appending: state.appending,
            mtime: state.mtime,
            attributes: state.attributes_in_flight.clone(),
            created_in: if state.in_flight.is_some() { state.created_in.take() } else { None },
        }
    }
}
