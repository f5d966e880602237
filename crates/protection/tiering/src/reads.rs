//! What a node does for the reads of clients: it fetches tiered blocks, reads ahead, and notes which files are in use.

use std::collections::{BTreeSet, HashMap};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use cluster::data::CloudSource;
use control::State;
use futures::future::{BoxFuture, join_all};
use namespace::View;
use parking_lot::Mutex;
use runtime::{OnError, Tasks};
use tokio::sync::Semaphore;
use types::{BlockRange, Change, CloudCopy, FileExtent, Lin, Operation, SnapshotId};
use wire::{ErrorCode, Failure};

use crate::{CloudTier, Result, Tiering};

/// Read-ahead starts at this block of a sequential run. A small read can straddle two.
const RUN_MIN: u64 = 3;
/// The window grows by this many bytes with each block of the run, up to a quarter of the cache and a fixed limit.
const WINDOW_STEP: u64 = 2 << 20;
const WINDOW_MAX: u64 = 64 << 20;
/// Clients fetch several ranges at once, so a fetch this close to the furthest one counts as sequential.
const SEQUENTIAL_DISTANCE: u64 = 24 << 20;
/// Limits of read-ahead: concurrent requests to sites, windows in progress, and blocks in each.
const REQUESTS_MAX: usize = 32;
const WINDOWS_MAX: usize = 256;
const BLOCKS_MAX: usize = 256;
/// Files whose position is remembered, and files whose access may await its record.
const STREAMS_MAX: usize = 1024;
const ACCESSES_MAX: usize = 65_536;
/// Accesses recorded per proposal.
const PROPOSAL_LENGTH: usize = 1024;

/// Serves the tiered blocks that [`cluster::data::BlockReader`] is asked for.
pub struct CloudReader(pub Arc<CloudTier>);

impl CloudSource for CloudReader {
    fn read<'a>(&'a self, copy: &'a CloudCopy, range: Option<BlockRange>) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(async move {
            let stored = self.0.read(copy).await?;
            let Some(BlockRange { offset, length }) = range else { return Ok(stored) };
            block::excerpt(&stored, offset, length)
                .map_err(|error| Failure::new(error.kind(), ErrorCode::Block, error.to_string()))
        })
    }
}

/// Observes the fetches that this node serves.
pub struct Reads {
    state: Arc<dyn State>,
    cloud: Arc<CloudTier>,
    tasks: Tasks,
    window_max: u64,
    streams: Mutex<HashMap<(Lin, Option<SnapshotId>), Stream>>,
    windows: Arc<Semaphore>,
    requests: Semaphore,
    /// The files read since the last [`Reads::take_accesses`].
    accesses: Mutex<BTreeSet<Lin>>,
}

/// The progress of a file's reader.
#[derive(Clone, Copy, Debug, Default)]
struct Stream {
    /// The furthest offset fetched.
    position: u64,
    /// The blocks fetched since the last seek.
    run: u64,
    /// Where the last read-ahead ended.
    ahead: u64,
}

impl Stream {
    /// Notes a fetch of `blocks` blocks at `offsets`, and returns the file range to read ahead, which may be empty.
    fn advance(&mut self, offsets: RangeInclusive<u64>, blocks: u64, window_max: u64) -> Range<u64> {
        let (first, last) = offsets.into_inner();
        if first == 0 || first.abs_diff(self.position) > SEQUENTIAL_DISTANCE || self.run == 0 {
            *self = Self { position: last, run: blocks, ahead: 0 };
        } else if last > self.position {
            (self.position, self.run) = (last, self.run + blocks);
        }
        let window = if self.run < RUN_MIN { 0 } else { self.run.saturating_mul(WINDOW_STEP).min(window_max) };
        let range = self.ahead.max(self.position)..self.position.saturating_add(window);
        self.ahead = self.ahead.max(range.end);
        range
    }
}

impl Reads {
    /// Creates an observer whose read-ahead runs in `tasks`. `cache_bytes` is the size of the cache of `cloud`.
    pub fn new(state: Arc<dyn State>, cloud: Arc<CloudTier>, tasks: Tasks, cache_bytes: u64) -> Self {
        Self {
            state,
            cloud,
            tasks,
            window_max: WINDOW_MAX.min(cache_bytes / 4),
            streams: Mutex::default(),
            windows: Arc::new(Semaphore::new(WINDOWS_MAX)),
            requests: Semaphore::new(REQUESTS_MAX),
            accesses: Mutex::default(),
        }
    }

    /// Notes that a client fetches the blocks at `offsets` of a file. Does not wait.
    pub fn observe(self: &Arc<Self>, lin: Lin, snapshot: Option<SnapshotId>, offsets: &[u64]) {
        let mut accesses = self.accesses.lock();
        if snapshot.is_none() && accesses.len() < ACCESSES_MAX {
            accesses.insert(lin);
        }
        drop(accesses);
        let Some((&first, &last)) = offsets.iter().min().zip(offsets.iter().max()) else { return };
        let mut streams = self.streams.lock();
        if streams.len() >= STREAMS_MAX {
            streams.clear();
        }
        let range =
            streams.entry((lin, snapshot)).or_default().advance(first..=last, offsets.len() as u64, self.window_max);
        drop(streams);
        // A node that has never read a tiered block need not look for more.
        if !range.is_empty()
            && self.cloud.cached_bytes() > 0
            && let Ok(permit) = Arc::clone(&self.windows).try_acquire_owned()
        {
            let reads = Arc::clone(self);
            let shutdown = self.tasks.shutdown();
            self.tasks.spawn("read-ahead", OnError::Log, async move {
                shutdown.unless_cancelled(Box::pin(reads.read_ahead(lin, snapshot, range))).await;
                drop(permit);
            });
        }
    }

    /// Loads the tiered blocks of a range into the cache. Errors are left to the read that needs the block.
    async fn read_ahead(&self, lin: Lin, snapshot: Option<SnapshotId>, range: Range<u64>) {
        let copies =
            self.state.read_local(move |view| tiered_in(&view, lin, snapshot, range)).await.unwrap_or_default();
        let loads: Vec<_> = copies.into_iter().map(|copy| self.load(copy)).collect();
        join_all(loads).await;
    }

    async fn load(&self, copy: CloudCopy) {
        let _permit = self.requests.acquire().await;
        if let Err(error) = Box::pin(self.cloud.read(&copy)).await {
            tracing::debug!(%error, "read-ahead failed");
        }
    }

    pub(crate) fn take_accesses(&self) -> BTreeSet<Lin> {
        std::mem::take(&mut *self.accesses.lock())
    }
}

fn tiered_in(view: &View, lin: Lin, snapshot: Option<SnapshotId>, range: Range<u64>) -> Result<Vec<CloudCopy>> {
    let view = snapshot.map_or_else(|| Ok(view.clone()), |snapshot| view.at_covered(snapshot))?;
    let mut copies = Vec::new();
    for extent in view.list_extents(lin, range.start, BLOCKS_MAX)?.extents {
        if let FileExtent::Block(extent) = extent
            && extent.offset < range.end
        {
            copies.extend(view.block_location(extent.block)?.and_then(|location| location.cloud().cloned()));
        }
    }
    Ok(copies)
}

impl Tiering {
    /// Records that files were read. Those that have been deleted are rejected individually.
    pub(crate) async fn mark_read(&self, files: BTreeSet<Lin>) -> Result<()> {
        let operations: Vec<_> = files.into_iter().map(|lin| Operation::Change(Change::MarkRead { lin })).collect();
        for operations in operations.chunks(PROPOSAL_LENGTH) {
            self.state.submit_all(operations.to_vec()).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_a_sequential_reader_is_read_ahead_and_no_range_twice() {
        let mut stream = Stream::default();
        let mut fetch = |at: u64| stream.advance(at * MIB..=at * MIB, 1, 8 * MIB);
        assert!([100, 101, 101, 500, 50, 51].into_iter().all(|at| fetch(at).is_empty()));
        assert_eq!(fetch(52), 52 * MIB..58 * MIB);
        assert_eq!(fetch(54), 58 * MIB..62 * MIB);
        assert!(fetch(53).is_empty(), "fetches arrive out of order");
        assert_eq!(fetch(55), 62 * MIB..63 * MIB);
    }
}
