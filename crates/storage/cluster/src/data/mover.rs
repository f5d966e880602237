//! Moves blocks into a placement group, from another one or from the cloud
//! (docs/protocols/storage-data.md#block-locations).
//!
//! Each batch is read, stored under new IDs of a session, and then relocated in one operation. A crash or a lost race
//! leaves only orphans of that session. A block that moves into a coded group is split into shards on the way.

use std::collections::{BTreeMap, BTreeSet};

use block::Encoded;
use blockstore::volumes::Requester;
use futures::future::join_all;
use futures::stream::{self, StreamExt as _};
use namespace::View;
use types::{
    BlockId, BlockLocation, Digest, ErasureScheme, ErrorKind, NewLocation, NewReplicas, Operation, Outcome, PgId,
    Relocation, ReplicaState, SessionId, VolumeId, WritePriority,
};

use super::background::CodedBlock;
use super::shards::invalid_block;
use super::{BlockReader, BlockWriter, Put, StoredBlock};
use crate::balance::{assume_offline_room, observe};
use crate::net::Survey;
use crate::{ClusterError, ReplicatedState, Result};

/// Concurrent reads, enough to hide the latency of a site.
const READS_MAX: usize = 16;
/// A batch is closed at this many stored bytes for each member, or blocks.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_BLOCKS: usize = 256;

/// Moves blocks between locations. No extent, snapshot or backup changes.
#[derive(Clone, derive_more::Constructor)]
pub struct BlockMover {
    state: ReplicatedState,
    reader: BlockReader,
    writer: BlockWriter,
    pub(crate) survey: Survey,
}

/// Where blocks move to, and how far they may fill its volumes.
#[derive(Clone, Copy)]
pub(crate) struct MoveTarget {
    pub pg: PgId,
    pub priority: WritePriority,
}

/// Blocks, each with its digest if that is needed to verify it.
type Digests = BTreeMap<BlockId, Option<Digest>>;

/// A block to move.
struct Source {
    id: BlockId,
    digest: Option<Digest>,
    from: BlockLocation,
}

/// A block that was read from `from`.
struct Loaded {
    from: BlockLocation,
    block: StoredBlock,
    /// Uncompressed bytes.
    length: u32,
    /// Its shards, if it moves to a coded group.
    shards: Vec<Encoded>,
}

impl Loaded {
    async fn new(from: BlockLocation, block: StoredBlock, scheme: Option<ErasureScheme>) -> Result<Self> {
        let StoredBlock { id, digest, stored } = block.clone();
        let length = block::plain_length(&stored).map_err(|error| invalid_block(id, &error))?;
        let shards = match scheme {
            Some(scheme) => runtime::blocking(move || block::erasure::split(&stored, digest, scheme)).await,
            // The move frees the other replicas, so this one must be right. Splitting verifies it too.
            None => Ok(block.verify(digest).await.map(|()| Vec::new())?),
        };
        Ok(Self { from, block, length, shards: shards.map_err(|error| invalid_block(id, &error))? })
    }
}

impl BlockMover {
    /// Returns how many stored bytes can be recalled at most, counting each block once.
    ///
    /// # Errors
    /// There is no leader.
    pub async fn room(&self) -> Result<u64> {
        Ok(assume_offline_room(observe(&self.survey).await?).background_room().unwrap_or(u64::MAX))
    }

    /// Moves blocks from other placement groups to `pg`, and returns how many moved. Skips dead and tiered blocks.
    ///
    /// # Errors
    /// The group has no write quorum or no room, or a block is unreadable. The readable ones have moved in that case.
    pub async fn move_to(&self, pg: PgId, blocks: &[(BlockId, Digest)]) -> Result<u64> {
        let blocks = blocks.iter().map(|&(id, digest)| (id, Some(digest))).collect();
        let to = MoveTarget { pg, priority: WritePriority::Background };
        Box::pin(self.relocate(to, blocks, move |from| from.pg().is_some_and(|from| from != pg))).await
    }

    /// Gives tiered blocks replicas or shards in `pg`, and returns how many got them. Skips all other blocks.
    ///
    /// # Errors
    /// Same as [`BlockMover::move_to`].
    pub async fn recall(&self, pg: PgId, blocks: &[BlockId]) -> Result<u64> {
        let blocks = blocks.iter().map(|&id| (id, None)).collect();
        let to = MoveTarget { pg, priority: WritePriority::Background };
        Box::pin(self.relocate(to, blocks, |from| from.cloud().is_some())).await
    }

    /// Moves those of the blocks that are still in one of the groups `from`, and returns how many moved. A coded
    /// block needs no digest.
    pub(crate) async fn convert(&self, from: BTreeSet<PgId>, to: MoveTarget, blocks: Digests) -> Result<u64> {
        Box::pin(self.relocate(to, blocks, move |at| at.pg().is_some_and(|at| from.contains(&at)))).await
    }

    /// Gives a block that has lost too many shards replicas in `pg`, from a copy that the caller has verified. Returns
    /// whether it was still at `from`.
    ///
    /// # Errors
    /// The group has no write quorum.
    pub async fn replace(&self, from: BlockLocation, pg: PgId, block: StoredBlock) -> Result<bool> {
        let loaded = Loaded::new(from, block, None).await?;
        let session = self.open_session().await?;
        // This may be the last chance to keep the block, so it needs only a quorum with space.
        let to = MoveTarget { pg, priority: WritePriority::Client };
        let moved = self.store(to, vec![loaded], &mut BlockId { session, sequence: 0 }).await;
        self.close_session(session).await;
        Ok(moved? > 0)
    }

    /// Takes each block with its digest, unless it is tiered or coded: sites and coded groups have only verified blocks.
    async fn relocate(
        &self,
        to: MoveTarget,
        blocks: Digests,
        is_wanted: impl Fn(&BlockLocation) -> bool + Send + 'static,
    ) -> Result<u64> {
        let locate = move |view: View| {
            let mut wanted = Vec::new();
            for (id, digest) in blocks {
                wanted.extend(view.block_location(id)?.filter(&is_wanted).map(|from| Source { id, digest, from }));
            }
            Ok::<_, ClusterError>(wanted)
        };
        let wanted = self.state.read(locate).await?;
        if wanted.is_empty() {
            return Ok(0);
        }
        let session = self.open_session().await?;
        let moved = self.copy(session, to, wanted).await;
        self.close_session(session).await;
        moved
    }

    async fn open_session(&self) -> Result<SessionId> {
        match self.state.propose(Operation::OpenSession { label: "block mover".to_owned() }).await? {
            Outcome::Session(session) => Ok(session),
            other => Err(ClusterError::unexpected("OpenSession", &other)),
        }
    }

    async fn close_session(&self, session: SessionId) {
        if let Err(error) = self.state.propose(Operation::CloseSession { session }).await {
            tracing::debug!(%session, %error, "failed to close the session; it will expire");
        }
    }

    async fn copy(&self, session: SessionId, to: MoveTarget, mut blocks: Vec<Source>) -> Result<u64> {
        let pg = to.pg;
        let scheme = self.state.read_local(move |view| view.placement_group(pg)).await?.scheme;
        let bytes_max = BATCH_BYTES * scheme.map_or(1, |scheme| usize::from(scheme.data));
        blocks.sort_by_key(|block| block.from.pg());
        let groups = blocks.chunk_by(|block, next| block.from.pg() == next.from.pg());
        let loads: Vec<_> =
            groups.flat_map(|group| group.chunks(READS_MAX)).map(|run| self.load_run(pg, scheme, run)).collect();
        // No read is suspended during a write, which could be waiting for the same disk.
        let mut loads = stream::iter(loads).buffered(1).flat_map(stream::iter).boxed();
        let mut next = BlockId { session, sequence: 0 };
        let mut moved = 0;
        let mut unreadable = None;
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(loaded) = loads.next().await {
            match loaded {
                Ok(loaded) => {
                    bytes += loaded.block.stored.len();
                    batch.push(loaded);
                }
                // The block was freed meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // Damage must not hide an error that calls for another attempt.
                Err(error) if error.kind() == ErrorKind::Corrupt => unreadable = unreadable.or(Some(error)),
                Err(error) => unreadable = Some(error),
            }
            if bytes >= bytes_max || batch.len() >= BATCH_BLOCKS {
                moved += self.store(to, std::mem::take(&mut batch), &mut next).await?;
                bytes = 0;
            }
        }
        moved += self.store(to, batch, &mut next).await?;
        unreadable.map_or(Ok(moved), Err)
    }

    /// Reads blocks that are all in one group, or all tiered.
    async fn load_run(&self, pg: PgId, scheme: Option<ErasureScheme>, run: &[Source]) -> Vec<Result<Loaded>> {
        let mut reader = self.reader.clone();
        if let Some(source) = run.first().and_then(|block| block.from.pg())
            && let Ok(group) = self.state.read_local(move |view| view.placement_group(source)).await
        {
            let stored_id =
                |from: &BlockLocation| if let BlockLocation::Replicas { id, .. } = from { Some(*id) } else { None };
            let ids: Vec<_> = run.iter().filter_map(|block| stored_id(&block.from)).collect();
            reader = reader.prefetch(&group, &ids, None, Requester::Background).await;
        }
        let loads: Vec<_> = run.iter().map(|block| Self::load(&reader, pg, scheme, block)).collect();
        join_all(loads).await
    }

    async fn load(reader: &BlockReader, pg: PgId, scheme: Option<ErasureScheme>, block: &Source) -> Result<Loaded> {
        let Source { id, digest, ref from } = *block;
        let reader = digest.map_or_else(|| reader.clone(), |digest| reader.expecting(digest));
        // Without a digest, what an untrusted client left under the original ID could not be told from the block.
        let source = match *from {
            BlockLocation::Replicas { id: current, .. } if digest.is_none() => current,
            _ => id,
        };
        let block = StoredBlock::try_from(reader.read(from.pg().unwrap_or(pg), source.into()).await?)?;
        Loaded::new(from.clone(), StoredBlock { id, ..block }, scheme).await
    }

    /// Stores a batch under the IDs from `next` on, relocates it, and returns how many blocks moved.
    async fn store(&self, target: MoveTarget, batch: Vec<Loaded>, next: &mut BlockId) -> Result<u64> {
        if batch.is_empty() {
            return Ok(0);
        }
        let MoveTarget { pg, priority } = target;
        let BlockId { session, sequence: first } = *next;
        let count = batch.len() as u64;
        let group = self.state.read_local(move |view| view.placement_group(pg)).await?;
        let pg_version = group.version;
        let scheme = group.scheme;
        let stride = scheme.map_or(1, |_| BlockId::CODED_STRIDE);
        next.sequence += count * stride;
        let ids: Vec<_> = (0..count).map(|index| BlockId { session, sequence: first + index * stride }).collect();
        let acknowledged = if scheme.is_some() {
            let sources: Vec<_> = batch.iter().map(|old| old.from.clone()).collect();
            let replaced = self.state.read_local(move |view| holders(&view, &sources)).await?;
            let coded = batch.iter().zip(&ids).map(|(old, id)| CodedBlock { id: *id, shards: old.shards.clone() });
            let coded: Vec<_> = coded.collect();
            Box::pin(self.writer.store_shards(&group, &coded, priority, &replaced)).await?
        } else {
            let blocks = batch.iter().zip(&ids).map(|(old, id)| StoredBlock { id: *id, ..old.block.clone() }).collect();
            Box::pin(self.writer.store(Put { group, blocks }, priority)).await?
        };
        let relocation = |(Loaded { from, block, length, .. }, id)| {
            let new = NewReplicas { id, length, pg, pg_version, acknowledged };
            let to = match scheme {
                Some(_) => NewLocation::Shards(new),
                None if from == BlockLocation::Lost => NewLocation::Healed(new, block.digest),
                None => NewLocation::Replicas(new),
            };
            Relocation { block: block.id, from, to }
        };
        let relocations = batch.into_iter().zip(ids).map(relocation).collect();
        let skipped = match self.state.propose(Operation::Relocate(relocations)).await? {
            Outcome::Remaining(skipped) => skipped,
            other => return Err(ClusterError::unexpected("Relocate", &other)),
        };
        // Abandons the copies of skipped blocks, and renews the lease.
        self.state.propose(Operation::RaiseBlockMark { session, mark: next.sequence }).await?;
        Ok(count.saturating_sub(skipped))
    }
}

/// Returns the volumes that have a whole replica of every one of these blocks.
fn holders(view: &View, blocks: &[BlockLocation]) -> Result<BTreeSet<VolumeId>> {
    let mut common = None::<BTreeSet<VolumeId>>;
    for location in blocks {
        let &BlockLocation::Replicas { pg, id } = location else { return Ok(BTreeSet::new()) };
        let group = view.placement_group(pg)?;
        if group.scheme.is_some() {
            return Ok(BTreeSet::new());
        }
        let missing = view.nodes_missing(pg, id)?;
        let active = group.replicas.iter().filter(|replica| replica.state == ReplicaState::Active);
        let volumes = active.filter(|replica| !missing.contains(&replica.node)).map(|replica| replica.volume);
        let kept = volumes.filter(|volume| common.as_ref().is_none_or(|common| common.contains(volume))).collect();
        common = Some(kept);
    }
    Ok(common.unwrap_or_default())
}
