//! Moves blocks into a placement group, from another one or from the cloud (docs/protocols.md#block-locations).
//!
//! Each batch is read, stored under new IDs of a session, and then relocated in one operation. A crash or a lost race
//! leaves only orphans of that session.

use std::collections::BTreeMap;

use futures::stream::{self, StreamExt as _};
use namespace::View;
use types::{
    BlockId, BlockLocation, Digest, ErrorKind, NewLocation, NewReplicas, Operation, Outcome, PgId, Relocation,
    SessionId,
};
use wire::Failure;

use super::{BlockReader, BlockWriter, Put, StoredBlock};
use crate::{ClusterError, ReplicatedState};

/// Concurrent reads, enough to hide the latency of a site.
const READS_MAX: usize = 16;
/// A batch is closed at this many stored bytes or blocks.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_BLOCKS: usize = 256;

/// Moves blocks between locations. No extent, snapshot or backup changes.
#[derive(Clone)]
pub struct BlockMover {
    state: ReplicatedState,
    reader: BlockReader,
    writer: BlockWriter,
}

/// A block that was read from `from`.
struct Loaded {
    from: BlockLocation,
    block: StoredBlock,
    /// Uncompressed bytes.
    length: u32,
}

impl BlockMover {
    /// Creates a mover.
    pub const fn new(state: ReplicatedState, reader: BlockReader, writer: BlockWriter) -> Self {
        Self { state, reader, writer }
    }

    /// Moves blocks from other placement groups to `pg`, and returns how many moved. Skips dead and tiered blocks.
    ///
    /// # Errors
    /// The group has no write quorum, or a block is unreadable. The readable ones have moved in that case.
    pub async fn move_to(&self, pg: PgId, blocks: &[(BlockId, Digest)]) -> Result<u64, ClusterError> {
        let blocks = blocks.iter().map(|&(id, digest)| (id, Some(digest))).collect();
        Box::pin(self.relocate(pg, blocks, move |from| from.pg().is_some_and(|from| from != pg))).await
    }

    /// Gives tiered blocks replicas in `pg`, and returns how many got them. Skips all other blocks.
    ///
    /// # Errors
    /// Same as [`BlockMover::move_to`].
    pub async fn recall(&self, pg: PgId, blocks: &[BlockId]) -> Result<u64, ClusterError> {
        let blocks = blocks.iter().map(|&id| (id, None)).collect();
        Box::pin(self.relocate(pg, blocks, |from| from.cloud().is_some())).await
    }

    /// Takes each block with its digest, unless it is tiered: a site has only verified blocks.
    async fn relocate(
        &self,
        pg: PgId,
        blocks: BTreeMap<BlockId, Option<Digest>>,
        is_wanted: impl Fn(&BlockLocation) -> bool + Send + 'static,
    ) -> Result<u64, ClusterError> {
        let locate = move |view: View| {
            let mut wanted = Vec::new();
            for (block, digest) in blocks {
                wanted.extend(view.block_location(block)?.filter(&is_wanted).map(|from| (block, digest, from)));
            }
            Ok::<_, ClusterError>(wanted)
        };
        let wanted = self.state.read(locate).await?;
        if wanted.is_empty() {
            return Ok(0);
        }
        let session = match self.state.propose(Operation::OpenSession { label: "block mover".to_owned() }).await? {
            Outcome::Session(session) => session,
            other => return Err(ClusterError::unexpected("OpenSession", &other)),
        };
        let moved = self.copy(session, pg, wanted).await;
        if let Err(error) = self.state.propose(Operation::CloseSession { session }).await {
            tracing::debug!(%session, %error, "failed to close the session; it will expire");
        }
        moved
    }

    async fn copy(
        &self,
        session: SessionId,
        pg: PgId,
        blocks: Vec<(BlockId, Option<Digest>, BlockLocation)>,
    ) -> Result<u64, ClusterError> {
        let loads: Vec<_> =
            blocks.into_iter().map(|(block, digest, from)| self.load(pg, block, digest, from)).collect();
        let mut loads = stream::iter(loads).buffered(READS_MAX);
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
            if bytes >= BATCH_BYTES || batch.len() >= BATCH_BLOCKS {
                moved += self.store(pg, std::mem::take(&mut batch), &mut next).await?;
                bytes = 0;
            }
        }
        moved += self.store(pg, batch, &mut next).await?;
        unreadable.map_or(Ok(moved), Err)
    }

    async fn load(
        &self,
        pg: PgId,
        id: BlockId,
        digest: Option<Digest>,
        from: BlockLocation,
    ) -> Result<Loaded, ClusterError> {
        let reader = digest.map_or_else(|| self.reader.clone(), |digest| self.reader.expecting(digest));
        let block = StoredBlock::try_from(reader.read(from.pg().unwrap_or(pg), id.into()).await?)?;
        let corrupt = |error| Failure::new(ErrorKind::Corrupt, "corrupt_block", format!("block {id}: {error}"));
        let length = block::plain_length(&block.stored).map_err(corrupt)?;
        Ok(Loaded { from, block, length })
    }

    /// Stores a batch under the IDs from `next` on, relocates it, and returns how many blocks moved.
    async fn store(&self, pg: PgId, batch: Vec<Loaded>, next: &mut BlockId) -> Result<u64, ClusterError> {
        if batch.is_empty() {
            return Ok(0);
        }
        let session = next.session;
        let first = next.sequence;
        let count = batch.len() as u64;
        next.sequence += count;
        let ids = (first..next.sequence).map(|sequence| BlockId { session, sequence }).collect::<Vec<_>>();
        let blocks = batch.iter().zip(&ids).map(|(old, id)| StoredBlock { id: *id, ..old.block.clone() }).collect();
        let group = self.state.read_local(move |view| view.placement_group(pg)).await?;
        let pg_version = group.version;
        let acknowledged = self.writer.replicate(Put { group, blocks }).await?;
        let relocation = |(Loaded { from, block, length }, id)| {
            let to = NewLocation::Replicas(NewReplicas { id, length, pg, pg_version, acknowledged });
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
