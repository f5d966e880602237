//! [`BlockStore`], the handle of an open volume.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use runtime::buffers::capacity_for;
use runtime::{ByteBudget, Files, OnError, Seed, Tasks, blocking};
use tokio::sync::mpsc::{Receiver, WeakSender};
use tokio::sync::{Semaphore, mpsc, oneshot};
use types::{BlockId, BlockPart, Digest, PgId, Revision, VolumeId, WritePriority};

use crate::fault::FaultLatch;
use crate::format::identity::{self, identify};
use crate::format::record::{RecordHeader, RecordKind};
use crate::format::revision::RevisionFile;
use crate::format::segment::SEGMENT_HEADER_LENGTH;
use crate::index::Reconciled;
use crate::metrics::VolumeMetrics;
use crate::read::Reader;
use crate::recovery::{Recovered, recover};
use crate::segments::{SegmentFiles, SuspectRecords};
use crate::volumes::Requester;
use crate::writer::{Command, Log, NewRecord, Put, Reply, Writer};
use crate::{BlockRanges, BlockStoreError, Context, Options, Recovery, Result};

/// The checksums of a put of up to this many bytes are computed without a change of thread.
const BRIEF_BYTES_MAX: u64 = 128 << 10;

/// Capacity of the writer's queue. Queued bytes are bounded separately.
const QUEUE_COMMANDS: usize = 256;

/// A block to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewBlock {
    /// The block ID.
    pub id: BlockId,
    /// The placement group that it belongs to.
    pub pg: PgId,
    /// The BLAKE3 digest of its plain bytes.
    pub digest: Digest,
    /// The encoded block.
    pub stored: Bytes,
}

/// A block read from a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBlock {
    /// The placement group that it belongs to.
    pub pg: PgId,
    /// The BLAKE3 digest of its plain bytes.
    pub digest: Digest,
    /// The encoded block or the requested excerpt, verified by CRC-32.
    pub stored: Bytes,
}

/// Space usage of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Live blocks.
    pub blocks: u64,
    /// Bytes of live records, including headers.
    pub live_bytes: u64,
    /// Bytes of dead records. Most have already been returned to the file system by hole punching.
    pub dead_bytes: u64,
    /// Blocks in quarantine.
    pub quarantined_blocks: u64,
    /// Segment files.
    pub segments: u64,
    /// Free bytes in the file system.
    pub free_bytes: u64,
    /// Free bytes that puts may not use.
    pub reserve_bytes: u64,
    /// Limit on live bytes; the size of the file system if none is configured.
    pub capacity_bytes: u64,
    /// Whether the volume has been reconciled since the last possible loss.
    pub is_reconciled: bool,
    /// Whether it is unreconciled because of evidence of a loss, and not only because it was opened.
    pub is_suspect: bool,
    /// Whether it had been reconciled and closed properly before it was opened, so that no write was in flight.
    pub was_closed: bool,
}

impl Usage {
    /// Returns the bytes available to puts.
    pub fn available_bytes(&self) -> u64 {
        let on_disk = self.free_bytes.saturating_sub(self.reserve_bytes);
        on_disk.min(self.capacity_bytes.saturating_sub(self.live_bytes))
    }
}

/// An open volume. Clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("BlockStore {{ volume: {:?}, .. }}", inner.volume)]
pub struct BlockStore {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    volume: VolumeId,
    options: Options,
    files: Files,
    tasks: Tasks,
    reader: Reader,
    /// The budget for bytes queued to the writer.
    pub(crate) in_flight: ByteBudget,
    reads: Arc<Semaphore>,
    /// Serializes compaction steps.
    pub(crate) compactions: Semaphore,
    /// Held by a removal until its holes are punched, and by recovery, after which new records may reuse truncated offsets.
    removals: Arc<Semaphore>,
    writer_steps: Arc<AtomicU64>,
    pub(crate) unchecked: Arc<Mutex<BlockRanges>>,
    pub(crate) metrics: VolumeMetrics,
    recovery: Recovery,
    was_closed: bool,
    pub(crate) revision: Arc<RevisionFile>,
    /// The free bytes that puts leave for a copy of the metadata, besides the configured reserve.
    pub(crate) metadata_reserve: Arc<AtomicU64>,
    fault: FaultLatch,
    /// Set once the identity file is gone. Never cleared: the open files may no longer be those in the directory.
    deleted: FaultLatch,
}

impl BlockStore {
    /// Opens a volume and runs crash recovery, or creates a volume in an empty directory.
    ///
    /// # Errors
    /// The directory contains another volume, is locked or cannot be read, or shutdown interrupted recovery.
    pub async fn open(options: Options, context: Context) -> Result<Self> {
        blocking(move || open(options, context)).await
    }

    /// Returns the volume ID.
    pub fn volume(&self) -> VolumeId {
        self.inner.volume
    }

    /// Returns what recovery found when the volume was opened.
    pub fn recovery(&self) -> &Recovery {
        &self.inner.recovery
    }

    /// Checks that the volume accepts puts and removals.
    ///
    /// # Errors
    /// A write has failed or the index is corrupt, and the volume has not been reopened since, or it was deleted.
    pub fn check_writable(&self) -> Result<()> {
        self.check_not_deleted()?;
        self.inner.reader.index.check()?;
        self.inner.fault.check(|reason| BlockStoreError::Unwritable { volume: self.volume(), reason })
    }

    pub(crate) fn check_not_deleted(&self) -> Result<()> {
        self.inner.deleted.check(|reason| BlockStoreError::Unmounted { volume: self.volume(), reason })
    }

    /// Makes the volume writable again after a failure, by running crash recovery online. Does nothing on a healthy
    /// volume.
    ///
    /// Reads continue, except during an index rebuild. A put or removal that failed may turn out to have taken effect.
    ///
    /// # Errors
    /// The disk is still failing or has lost synced data. The volume stays read-only.
    pub async fn reopen(&self) -> Result<()> {
        self.check_not_deleted()?;
        let _no_holes = self.inner.removals.acquire().await;
        self.write(Writer::reopen).await
    }

    /// Stores blocks durably. Blocks that already exist are skipped, unless they are quarantined, suspect or in another
    /// placement group.
    ///
    /// # Errors
    /// A block is invalid, its ID exists with another digest, it would replace a live block with other content, the volume
    /// is full, or I/O failed. Some blocks of a failed put may have been stored.
    pub async fn put(&self, blocks: Vec<NewBlock>) -> Result<()> {
        self.put_with(blocks, WritePriority::Client).await
    }

    /// Like [`Self::put`], but leaves the reserve of `priority` free.
    pub(crate) async fn put_with(&self, blocks: Vec<NewBlock>, priority: WritePriority) -> Result<()> {
        self.check_not_deleted()?;
        let bytes = blocks.iter().map(|block| capacity_for(block.stored.len()) as u64).sum();
        let permit = self.inner.in_flight.acquire(bytes).await;
        let validate_all = move || blocks.into_iter().map(validate).collect::<Result<Vec<_>, _>>();
        let records = runtime::blocking_unless(bytes <= BRIEF_BYTES_MAX, validate_all).await?;
        self.submit(|reply| Command::Put(Put { records, priority, permit, reply })).await
    }

    /// Reads an encoded block, or only the frames that cover the requested range. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// The range is outside the block, the block is damaged, or I/O failed.
    pub async fn get(&self, part: impl Into<BlockPart>) -> Result<Option<StoredBlock>> {
        self.get_for(part.into(), Requester::Client).await
    }

    /// Like [`Self::get`]. Only clients use the cache of long records, because the others are checking the disk.
    pub(crate) async fn get_for(&self, part: BlockPart, requester: Requester) -> Result<Option<StoredBlock>> {
        let BlockPart { id, range } = part;
        let whole = if requester == Requester::Client { Reader::cached_payload } else { Reader::payload };
        let read = move |reader: &Reader| range.map_or_else(|| whole(reader, id), |range| reader.excerpt(id, range));
        // A busy or hung disk would not answer in time, and its full queue could block even a poll.
        let is_idle = self.inner.reads.available_permits() == self.inner.options.reads_max;
        let found = match range.filter(|_| is_idle).and_then(|range| self.inner.reader.poll_excerpt(id, range)) {
            None => self.read(read).await?,
            polled => polled,
        };
        self.inner.metrics.get_bytes.inc_by(found.as_ref().map_or(0, |(_, stored)| stored.len() as u64));
        Ok(found.map(|(row, stored)| StoredBlock { pg: row.pg, digest: row.digest, stored }))
    }

    /// Returns whether the block exists and is not quarantined. A suspect block is reread, and counts only if that
    /// succeeds.
    pub async fn contains(&self, id: BlockId) -> Result<bool> {
        self.read(move |reader| reader.contains(id)).await
    }

    /// Returns those of `ids` that exist, including quarantined ones, in the given order.
    pub async fn existing(&self, ids: Vec<BlockId>) -> Result<Vec<BlockId>> {
        let find = |reader: &Reader, id| reader.index.row(id).map(|row| row.map(|_| id)).transpose();
        self.read(move |reader| ids.into_iter().filter_map(|id| find(reader, id)).collect()).await
    }

    /// Lists up to `limit` blocks of a placement group after `after`, in order, omitting quarantined and suspect ones.
    pub async fn ids(&self, pg: PgId, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>> {
        self.read(move |reader| reader.ids(pg, after, limit)).await
    }

    /// Lists up to `limit` blocks after `after`, in order, including quarantined ones.
    pub async fn all_ids(&self, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>> {
        self.read(move |reader| reader.index.ids_within(&crate::unchecked::ALL, after, limit)).await
    }

    /// Lists up to `limit` quarantined blocks after `after`, in order.
    pub async fn quarantined(&self, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>> {
        self.read(move |reader| reader.index.quarantined(after, limit)).await
    }

    /// Lists up to `limit` blocks after `after` whose last read failed or timed out, in order.
    pub fn suspect_blocks(&self, after: Option<BlockId>, limit: usize) -> Vec<BlockId> {
        self.inner.reader.suspects.blocks(after, limit)
    }

    /// Marks a block as suspect after a read timed out. It counts as missing until it is read completely or rewritten.
    /// Returns `false` if the block does not exist or the suspect set is full.
    pub async fn mark_suspect(&self, id: BlockId) -> Result<bool> {
        self.read(move |reader| reader.mark_suspect(id)).await
    }

    /// Returns the number of completed block reads, including failed and abandoned ones. If it does not advance while
    /// reads are pending, the disk is hung.
    pub fn completed_reads(&self) -> u64 {
        self.inner.reader.completed_reads.load(Ordering::Relaxed)
    }

    /// Durably removes blocks and reclaims their space, ignoring unknown IDs. The caller must ensure that they are
    /// unreferenced (the replicated state decides what is freed; see docs/protocols/storage-data.md#freed-blocks).
    ///
    /// # Errors
    /// I/O failed. Some blocks may have been removed.
    pub async fn remove(&self, ids: Vec<BlockId>) -> Result<()> {
        let permit = Arc::clone(&self.inner.removals).acquire_owned().await;
        let (reply, response) = oneshot::channel();
        let store = self.clone();
        // The task reclaims the space even if the caller times out.
        self.inner.tasks.spawn("remove", OnError::Log, async move {
            Reply(reply).send(store.remove_and_punch(ids).await);
            drop(permit);
        });
        response.await.map_err(|_| BlockStoreError::Closed { volume: self.volume() })?
    }

    /// Punches the holes outside the writer, so that puts do not wait for them. Compaction copies no dead record, and the number
    /// of a segment is never reused, so a late hole is harmless.
    async fn remove_and_punch(self, ids: Vec<BlockId>) -> Result<()> {
        let holes = Arc::new(Mutex::new(Vec::new()));
        let found = Arc::clone(&holes);
        let removed = self.write(move |writer| writer.remove(&ids, &mut found.lock())).await;
        let holes = std::mem::take(&mut *holes.lock());
        let segments = Arc::clone(&self.inner.reader.segments);
        runtime::blocking_unless(holes.is_empty(), move || holes.iter().for_each(|row| segments.punch_hole(row))).await;
        removed
    }

    /// Returns the space usage, and updates the usage gauges. Fails the volume if its identity file is gone, because
    /// deleted files still accept writes.
    ///
    /// # Errors
    /// The index or the file system statistics cannot be read.
    pub async fn usage(&self) -> Result<Usage> {
        let inner = Arc::clone(&self.inner);
        self.read(move |_| inner.usage()).await
    }

    /// Completes queued writes, flushes the index and stops the writer. Skipping this loses no data, but the next open
    /// is slower and requires reconciliation.
    pub async fn close(&self) {
        // Sending fails only if the writer has already stopped.
        let _ = self.inner.reader.writer.send(Command::Close).await;
        self.inner.tasks.wait_idle().await;
    }

    pub(crate) fn files_and_dir(&self) -> (Files, PathBuf) {
        (self.inner.files.clone(), self.inner.options.dir.clone())
    }

    pub(crate) async fn record_revision(&self, revision: Revision) -> Result<()> {
        let file = Arc::clone(&self.inner.revision);
        Ok(blocking(move || file.write(revision)).await?)
    }

    /// Runs `work` on a blocking thread, with the volume's directory and ID.
    pub(crate) async fn in_dir<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Files, &Path, VolumeId) -> T + Send + 'static,
    ) -> T {
        let (files, dir) = self.files_and_dir();
        let volume = self.volume();
        blocking(move || work(&files, &dir, volume)).await
    }

    /// Returns a number that identifies the write in progress, if there is one.
    pub(crate) fn current_write(&self) -> Option<u64> {
        Some(self.inner.writer_steps.load(Ordering::Relaxed)).filter(|steps| steps % 2 == 1)
    }

    async fn submit(&self, command: impl FnOnce(Reply) -> Command) -> Result<()> {
        let closed = || BlockStoreError::Closed { volume: self.inner.volume };
        let (reply, response) = oneshot::channel();
        self.inner.reader.writer.send(command(Reply(reply))).await.map_err(|_| closed())?;
        let result = response.await.map_err(|_| closed())?;
        runtime::host::wait_for_disk(Some(&self.inner.options.dir)).await;
        result
    }

    /// Runs `work` on the writer thread, after all earlier commands.
    pub(crate) async fn write(&self, work: impl FnOnce(&mut Writer) -> Result<()> + Send + 'static) -> Result<()> {
        self.submit(|reply| Command::Run(Box::new(work), reply)).await
    }

    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Reader) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let reader = self.inner.reader.clone();
        let permit = Arc::clone(&self.inner.reads).acquire_owned().await;
        blocking(move || {
            // Hold the permit until the I/O returns, even if the caller has gone away.
            let _permit = permit;
            work(&reader)
        })
        .await
    }
}

impl Inner {
    fn usage(&self) -> Result<Usage> {
        if !identity::exists(&self.files, &self.options.dir)? {
            let dir = self.options.dir.display();
            self.deleted.set(&format!("{dir} was deleted or unmounted"));
        }
        if self.revision.check_superseded() {
            return Err(BlockStoreError::Closed { volume: self.volume });
        }
        let (segments, used) = self.reader.index.total_use()?;
        let space = self.files.free_space(&self.options.dir)?;
        let dead_bytes = used.length.saturating_sub(used.live_bytes + segments * SEGMENT_HEADER_LENGTH);
        self.metrics.dead_bytes.set(i64::try_from(dead_bytes).unwrap_or(i64::MAX));
        self.metrics.quarantined_blocks.set(i64::try_from(used.quarantined).unwrap_or(i64::MAX));
        let reconciled = self.reader.index.reconciled()?;
        Ok(Usage {
            blocks: used.live_blocks,
            live_bytes: used.live_bytes,
            dead_bytes,
            quarantined_blocks: used.quarantined,
            segments,
            free_bytes: space.free,
            reserve_bytes: self.options.reserve_bytes.saturating_add(self.metadata_reserve.load(Ordering::Relaxed)),
            capacity_bytes: self.options.capacity_bytes.map_or(space.total, |limit| limit.min(space.total)),
            is_reconciled: reconciled == Reconciled::Yes,
            is_suspect: matches!(reconciled, Reconciled::No | Reconciled::Running),
            was_closed: self.was_closed,
        })
    }
}

fn open(options: Options, context: Context) -> Result<BlockStore> {
    let Context { files, tasks, seed, metrics, cache } = context;
    if options.expected.is_some() {
        // Check first, so that nothing is created under the mount point of an unmounted disk.
        identify_volume(&files, &options, &seed)?;
    }
    files.create_dirs(&options.dir.join("segments"))?;
    let lock = Arc::new(files.lock(&options.dir.join("lock"))?);
    let is_new = !identity::exists(&files, &options.dir)?;
    let volume = identify_volume(&files, &options, &seed)?;
    let tasks = tasks.child("volume");
    let Recovered { index, segments, active, recovery, was_closed } =
        recover(&files, &options.dir, volume, cache, &tasks.shutdown())?;
    if is_new {
        // A new volume cannot be missing anything.
        index.set_reconciled(Reconciled::Yes).and_then(|()| index.flush())?;
    }

    let index = Arc::new(index);
    let suspects = Arc::new(SuspectRecords::default());
    let unchecked = Arc::new(Mutex::new(BlockRanges::all()));
    let (writer, queue) = mpsc::channel(QUEUE_COMMANDS);
    let log = Log::new(Arc::clone(&segments), active, options.segment_bytes);
    let fault = log.fault.clone();
    let metrics = metrics.of(volume);
    let revision = Arc::new(RevisionFile::open(&files, &options.dir, volume));
    let thread = Writer {
        volume,
        revision: Arc::clone(&revision),
        options: options.clone(),
        files: files.clone(),
        index: Arc::clone(&index),
        log,
        segments: Arc::clone(&segments),
        suspects: Arc::clone(&suspects),
        steps: Arc::default(),
        unchecked: Arc::clone(&unchecked),
        metrics: metrics.clone(),
        stop: tasks.shutdown(),
        uncounted: 0,
        metadata_reserve: Arc::default(),
        _lock: lock,
    };
    let (writer_steps, metadata_reserve) = (Arc::clone(&thread.steps), Arc::clone(&thread.metadata_reserve));
    start(&tasks, thread, queue, writer.downgrade()).map_err(|source| BlockStoreError::Thread { volume, source })?;
    let reader =
        Reader { index, segments, suspects, completed_reads: Arc::default(), last_page: Arc::default(), writer };
    let inner = Inner {
        volume,
        in_flight: ByteBudget::new(options.queue_bytes),
        reads: Arc::new(Semaphore::new(options.reads_max)),
        options,
        files,
        tasks,
        reader,
        compactions: Semaphore::new(1),
        removals: Arc::new(Semaphore::new(1)),
        writer_steps,
        unchecked,
        metrics,
        was_closed: was_closed && recovery == Recovery::default(),
        recovery,
        revision,
        metadata_reserve,
        fault,
        deleted: FaultLatch::default(),
    };
    Ok(BlockStore { inner: Arc::new(inner) })
}

fn identify_volume(files: &Files, options: &Options, seed: &Seed) -> Result<VolumeId> {
    let has_segments = match SegmentFiles::list(files, &options.dir) {
        Ok(segments) => !segments.is_empty(),
        Err(error) if error.is_not_found() => false,
        Err(error) => return Err(error.into()),
    };
    identify(files, &options.dir, options.expected, has_segments, seed)
}

/// Starts the writer thread, and a task that stops it at shutdown.
fn start(tasks: &Tasks, writer: Writer, queue: Receiver<Command>, commands: WeakSender<Command>) -> io::Result<()> {
    let shutdown = tasks.shutdown();
    tasks.spawn_worker("writer", OnError::Log, writer, queue)?;
    tasks.spawn("closer", OnError::Log, async move {
        shutdown.cancelled().await;
        if let Some(commands) = commands.upgrade() {
            // Sending fails only if the writer has already stopped.
            let _ = commands.send(Command::Close).await;
        }
    });
    Ok(())
}

/// Verifies a block's checksums before it is stored (stored bytes are checked whenever they move).
fn validate(new: NewBlock) -> Result<NewRecord> {
    let NewBlock { id, pg, digest, stored } = new;
    let bad_block = |source| BlockStoreError::BadBlock { id, source };
    let payload_crc = block::checked_crc(&stored).map_err(bad_block)?;
    let plain_length = block::plain_length(&stored).map_err(bad_block)?;
    let header = RecordHeader {
        kind: RecordKind::Block,
        id,
        pg,
        digest,
        plain_length,
        payload_length: u32::try_from(stored.len()).expect("a valid block is little more than 4 MiB"),
        payload_crc,
        synced_before: 0,
    };
    Ok(NewRecord { header, payload: stored })
}
