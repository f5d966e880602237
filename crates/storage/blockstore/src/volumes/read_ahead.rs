//! Reads the blocks that a client has announced, and holds each until it is requested.
//!
//! A disk serves one announcement at a time, in the order of its records. The requests themselves arrive in any order, and would
//! cost a seek each. Whatever fails here is left to an ordinary read, which reports it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use runtime::buffers::capacity_for;
use runtime::{Clock, LastPage, OnError};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;
use types::{BlockId, BlockPart, VolumeId};

use super::{Requester, Result, Volume, Volumes};
use crate::StoredBlock;
use crate::read::Reader;
use crate::sequential::SEQUENTIAL_BYTES;

/// How long a block waits for its request.
const LIFETIME: Duration = Duration::from_secs(30);
/// The same while other streams need its memory.
const CONTENDED_LIFETIME: Duration = Duration::from_secs(5);
/// How long a request waits for its block. It can then still try the disk within the timeout of a remote read.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// The memory that a request to the disk reserves. It may exceed [`SEQUENTIAL_BYTES`] by one block, and its buffer by a quarter.
const REQUEST_BYTES_MAX: u32 = 2 * SEQUENTIAL_BYTES as u32;

type Senders = BTreeMap<BlockId, oneshot::Sender<StoredBlock>>;

/// A block that is being read, or has been.
pub(super) struct Announced {
    since: Instant,
    block: oneshot::Receiver<StoredBlock>,
}

/// A slice of a request's buffer, which counts against the memory of read-ahead until all its slices are dropped.
struct Counted {
    stored: Bytes,
    _memory: Arc<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.stored
    }
}

impl Volumes {
    /// Starts to read blocks of a volume for which [`Self::get`] will soon be called, as far as there is memory for them.
    pub fn read_ahead(&self, volume: VolumeId, ids: &[BlockId]) {
        let Ok(volume) = self.volume(volume) else { return };
        let clock = self.opener.clock.clone();
        let now = clock.now();
        let mut announced = self.announced.lock();
        let limit = self.opener.context.cache.read_ahead_blocks;
        let lifetime = if announced.len() + ids.len() > limit { CONTENDED_LIFETIME } else { LIFETIME };
        announced.retain(|_, block| now < block.since + lifetime);
        let mut senders = BTreeMap::new();
        for id in ids.iter().take(limit.saturating_sub(announced.len())) {
            announced.entry(*id).or_insert_with(|| {
                let (sender, block) = oneshot::channel();
                senders.insert(*id, sender);
                Announced { since: now, block }
            });
        }
        if !senders.is_empty() {
            let read = async move { drop(clock.timeout(LIFETIME, volume.read_announced(&clock, senders)).await) };
            self.opener.context.tasks.spawn("read-ahead", OnError::Log, read);
        }
    }

    /// Waits for a whole block, if it has been announced.
    pub(super) async fn take_announced(&self, part: BlockPart) -> Option<StoredBlock> {
        let clock = &self.opener.clock;
        let announced = if part.range.is_none() { self.announced.lock().remove(&part.id) } else { None };
        let block = announced.filter(|block| clock.now() < block.since + LIFETIME)?.block;
        clock.timeout(WAIT_MAX, block).await.ok()?.ok()
    }
}

impl Volume {
    async fn read_announced(&self, clock: &Clock, mut senders: Senders) -> Result<()> {
        self.check_responsive()?;
        let store = self.store()?;
        let mut page = Arc::clone(&self.read_ahead).lock_owned().await;
        senders.retain(|_, sender| !sender.is_closed());
        let ids: Vec<_> = senders.keys().copied().collect();
        let request = self.load.begin(clock, Requester::Client, ids.len() as u32);
        let blocks = store.read(move |reader| reader.read_uncached(ids, &mut page)).await?;
        if !blocks.is_empty() {
            request.served();
        }
        for (id, block) in blocks {
            store.inner.metrics.get_bytes.inc_by(block.stored.len() as u64);
            let _maybe_expired = senders.remove(&id).map(|sender| sender.send(block));
        }
        Ok(())
    }
}

impl Reader {
    /// Reads the blocks that the cache lacks in the order of the disk, until a request yields none or memory is short.
    fn read_uncached(&self, ids: Vec<BlockId>, page: &mut LastPage) -> crate::Result<BTreeMap<BlockId, StoredBlock>> {
        let mut rows = Vec::new();
        for id in ids.into_iter().filter(|id| self.cached(*id).is_none()) {
            rows.extend(self.index.row(id)?.map(|row| (id, row)));
        }
        rows.sort_by_key(|(_, row)| row.location());
        let mut blocks = BTreeMap::new();
        while !rows.is_empty()
            && let Ok(memory) =
                Arc::clone(&self.segments.cache.read_ahead_bytes).try_acquire_many_owned(REQUEST_BYTES_MAX)
        {
            let found = self.read_in_disk_order(rows.iter().map(|(id, _)| *id).collect(), page)?;
            if found.is_empty() {
                break;
            }
            blocks.extend(counted(found, memory));
            rows.retain(|(id, row)| blocks.get(id).inspect(|block| self.keep(*id, *row, &block.stored)).is_none());
        }
        Ok(blocks)
    }
}

/// Makes the blocks of one request hold the part of `reserved` that their buffer takes, and releases the rest.
fn counted(
    blocks: Vec<(BlockId, StoredBlock)>,
    mut reserved: OwnedSemaphorePermit,
) -> impl Iterator<Item = (BlockId, StoredBlock)> {
    let length = blocks.iter().map(|(_, block)| block.stored.len()).sum();
    let memory = Arc::new(reserved.split(capacity_for(length)).unwrap_or(reserved));
    blocks.into_iter().map(move |(id, block)| {
        let stored = Bytes::from_owner(Counted { stored: block.stored, _memory: Arc::clone(&memory) });
        (id, StoredBlock { stored, ..block })
    })
}
