//! Writes repaired replicas to a volume.
//!
//! A block is fetched only if it will fit; otherwise a full volume would download and discard the same blocks forever.
//! Its stored size is unknown before the fetch, so each block reserves its length before compression.

use std::sync::atomic::{AtomicI64, Ordering};

use block::BlockError;
use block::erasure::Shard;
use blockstore::BlockStoreError;
use blockstore::volumes::{Requester, VolumeError, Volumes};
use futures::stream::{self, StreamExt as _};
use types::{BLOCK_LENGTH_MAX, BlockId, Digest, ErasureScheme, PgId, VolumeId, WritePriority};

use super::CONCURRENCY;
use crate::Result;
use crate::data::{StoredBlock, invalid_block};

/// A missing replica or shard, as the replicated state describes it.
#[derive(Clone, Copy)]
pub struct Expected {
    pub block: BlockId,
    /// The ID under which the volume stores it.
    pub id: BlockId,
    pub pg: PgId,
    /// The digest of the whole block.
    pub digest: Digest,
    /// In bytes, before compression.
    pub length: u32,
    /// The scheme and the index, if it is a shard.
    pub shard: Option<(ErasureScheme, u8)>,
}

/// A copy that matches the digest in the replicated state.
pub struct Verified {
    expected: Expected,
    pub copy: StoredBlock,
}

impl Expected {
    pub async fn verify(self, copy: StoredBlock) -> Result<Verified> {
        if let Some((scheme, index)) = self.shard {
            let invalid = |error| invalid_block(self.id, &error);
            let found = Shard::parse_stored(&copy.stored, scheme, index).map_err(invalid)?.stripe.digest;
            if found != self.digest {
                return Err(invalid(BlockError::WrongDigest { expected: self.digest, found }).into());
            }
        }
        copy.verify(self.shard.map_or(self.digest, |_| copy.digest)).await?;
        Ok(Verified { expected: self, copy })
    }
}

/// What the volume has under the ID of a replica that counts as missing.
enum Existing {
    Nothing,
    Intact(Verified),
    OtherContent,
}

/// The volume that receives the batches of a step.
pub struct Destination<'a> {
    volumes: &'a Volumes,
    volume: VolumeId,
    /// Free space at the start, minus what is left to clients and minus reservations.
    free_bytes: AtomicI64,
}

/// The outcome of repairing a batch.
pub struct Attempt {
    /// Bytes fetched, even if the write then failed.
    pub fetched_bytes: u64,
    pub repaired: Vec<Expected>,
}

impl<'a> Destination<'a> {
    pub async fn new(volumes: &'a Volumes, volume: VolumeId) -> Result<Self> {
        let usage = volumes.usage(volume).await?;
        let free_bytes =
            usage.available_bytes().saturating_sub(WritePriority::Repair.reserve_bytes(usage.capacity_bytes));
        let free_bytes = AtomicI64::new(i64::try_from(free_bytes).unwrap_or(i64::MAX));
        Ok(Self { volumes, volume, free_bytes })
    }

    /// Makes verified replicas durable on the volume, with one sync. Passes to `fetch` only those that it lacks and that fit.
    pub async fn repair<F: Future<Output = Vec<Verified>>>(
        &self,
        batch: Vec<Expected>,
        requester: Requester,
        fetch: impl FnOnce(Vec<Expected>) -> F,
    ) -> Attempt {
        let check = |expected: Expected| async move { (expected, self.existing(expected).await) };
        let checked: Vec<_> = stream::iter(batch).map(check).buffered(CONCURRENCY).collect().await;
        let mut copies = Vec::new();
        let mut wanted = Vec::new();
        let mut wrong = Vec::new();
        for (expected, existing) in checked {
            match existing {
                // Its put is a no-op, unless its removal was in flight.
                Ok(Existing::Intact(copy)) => copies.push(copy),
                Ok(_) if !self.reserve_space(expected.length) => {
                    tracing::debug!(block = %expected.id, "no space for replica")
                }
                Ok(existing) => {
                    wrong.extend(matches!(existing, Existing::OtherContent).then_some(expected.id));
                    wanted.push(expected);
                }
                Err(error) => tracing::debug!(block = %expected.id, %error, "failed to check replica"),
            }
        }
        let fetched = fetch(wanted).await;
        let fetched_bytes = fetched.iter().map(|found| found.copy.stored.len() as u64).sum();
        copies.extend(fetched);
        if let Err(error) = Box::pin(self.store(&copies, &wrong, requester)).await {
            tracing::debug!(volume = %self.volume, %error, "failed to store replicas");
            copies.clear();
        }
        Attempt { fetched_bytes, repaired: copies.iter().map(|found| found.expected).collect() }
    }

    /// Reads an existing replica, which may have arrived late, to verify it. One whose CRC fails now also fails this attempt,
    /// and is fetched in the next pass.
    async fn existing(&self, expected: Expected) -> Result<Existing, VolumeError> {
        let found = self.volumes.get_from_volume(self.volume, expected.id).await?;
        let Some(found) = found else { return Ok(Existing::Nothing) };
        let copy = StoredBlock { id: expected.id, digest: found.digest, stored: found.stored };
        Ok(expected.verify(copy).await.map_or(Existing::OtherContent, Existing::Intact))
    }

    /// Replaces the blocks in `wrong`, but only those of which there is a copy.
    async fn store(&self, copies: &[Verified], wrong: &[BlockId], requester: Requester) -> Result<(), VolumeError> {
        let blocks: Vec<_> = copies.iter().map(|found| found.copy.clone().into_new(found.expected.pg)).collect();
        let mut replaced: Vec<_> = blocks.iter().map(|block| block.id).filter(|id| wrong.contains(id)).collect();
        if blocks.is_empty() {
            return Ok(());
        }
        loop {
            if !replaced.is_empty() {
                tracing::warn!(volume = %self.volume, blocks = ?replaced, "replacing replicas that have the wrong content");
                self.volumes.remove_from_volume(self.volume, &replaced).await?;
            }
            match self.volumes.put_for(self.volume, blocks.clone(), WritePriority::Repair, requester).await {
                // The other block is quarantined or unreadable.
                Err(VolumeError::Store(BlockStoreError::DigestMismatch { id, .. })) if !replaced.contains(&id) => {
                    replaced.push(id)
                }
                result => return result,
            }
        }
    }

    /// Requires room for the longest block, which also covers the headers of the records.
    fn reserve_space(&self, length: u32) -> bool {
        self.free_bytes.fetch_sub(length.into(), Ordering::Relaxed) >= i64::from(BLOCK_LENGTH_MAX)
    }
}

#[cfg(test)]
mod tests {
    use blockstore::NewBlock;
    use blockstore::volumes::WRITE_TIMEOUT;
    use blockstore::volumes::fixture::{DiskMode, Fixture, block, id};
    use runtime::Clock;

    use super::*;

    const PG: PgId = PgId(1);

    fn expected(sequence: u64) -> Expected {
        Expected {
            block: id(sequence),
            length: BLOCK_LENGTH_MAX,
            id: id(sequence),
            pg: PG,
            digest: block(sequence).digest,
            shard: None,
        }
    }

    fn copy(sequence: u64) -> StoredBlock {
        let NewBlock { id, digest, stored, .. } = block(sequence);
        StoredBlock { id, digest, stored }
    }

    async fn repair(destination: &Destination<'_>, sequence: u64, copy: impl Future<Output = StoredBlock>) -> Attempt {
        let fetch = |wanted: Vec<Expected>| async move {
            let Some(expected) = wanted.first() else { return Vec::new() };
            Vec::from_iter(expected.verify(copy.await).await)
        };
        destination.repair(vec![expected(sequence)], Requester::Background, fetch).await
    }

    async fn never() -> StoredBlock {
        panic!("must not be fetched")
    }

    #[tokio::test]
    async fn other_content_is_neither_copied_nor_kept() {
        let fixture = Fixture::new(testkit::tasks()).await;
        // The first has another digest, and the second claims the right one.
        for (sequence, digest) in [(1, block(9).digest), (2, block(2).digest)] {
            let other = StoredBlock { id: id(sequence), digest, ..copy(9) };
            let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
            assert!(repair(&destination, sequence, async { other.clone() }).await.repaired.is_empty());
            assert_eq!(fixture.stored(sequence).await, None);

            fixture.volumes.put(fixture.first, vec![other.into_new(PG)]).await.unwrap();
            assert_eq!(repair(&destination, sequence, async { copy(sequence) }).await.repaired.len(), 1);
            assert_eq!(fixture.stored(sequence).await, Some(block(sequence).stored));
        }
        fixture.close().await;
    }

    #[tokio::test]
    async fn shard_of_another_block_is_rejected() {
        let scheme = "2+1".parse().unwrap();
        let shard_of = |sequence| {
            let shard =
                block::erasure::split(&block(sequence).stored, block(sequence).digest, scheme).unwrap().remove(0);
            StoredBlock { id: id(1), digest: shard.digest, stored: shard.stored }
        };
        let expected = Expected { shard: Some((scheme, 0)), ..expected(1) };
        expected.verify(shard_of(1)).await.unwrap();
        assert!(expected.verify(shard_of(2)).await.is_err());
    }

    #[tokio::test]
    async fn fetched_bytes_count_when_write_fails() {
        let fixture = Fixture::new(testkit::tasks()).await;
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        fixture.disks.set(DiskMode::Broken);
        let fetched = copy(1);
        let length = fetched.stored.len() as u64;
        let attempt = repair(&destination, 1, async { fetched }).await;
        assert!(attempt.repaired.is_empty());
        assert_eq!(attempt.fetched_bytes, length);
        fixture.close().await;
    }

    #[tokio::test]
    async fn block_is_not_fetched_without_free_space() {
        let fixture = Fixture::with(testkit::tasks(), |opener| opener.capacity_bytes = Some(7 << 20)).await;
        fixture.put(fixture.first, 1).await.unwrap();
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        assert_eq!(repair(&destination, 2, async { copy(2) }).await.repaired.len(), 1);
        let rejected = repair(&destination, 3, never()).await;
        assert_eq!((rejected.fetched_bytes, rejected.repaired.len()), (0, 0));
        assert_eq!(repair(&destination, 1, never()).await.repaired.len(), 1, "an existing block needs no space");
        fixture.close().await;
    }

    #[tokio::test]
    async fn existing_replica_is_verified_and_replaced_if_corrupt() {
        let fixture = Fixture::new(testkit::tasks()).await;
        fixture.put(fixture.first, 1).await.unwrap();
        fixture.damage_last_block();
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        assert!(repair(&destination, 1, never()).await.repaired.is_empty(), "the replica is corrupt");
        // This put queues behind the quarantine request of the read.
        fixture.put(fixture.first, 2).await.unwrap();
        let fetched = repair(&destination, 1, async { copy(1) }).await;
        assert!(fetched.repaired.len() == 1 && fetched.fetched_bytes > 0);
        assert_eq!(fixture.stored(1).await, Some(block(1).stored));
        fixture.close().await;
    }

    #[tokio::test]
    async fn slow_replica_is_fetched_and_rewritten() {
        let fixture = Fixture::with_bad_sector(testkit::tasks()).await;
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        let fetched = repair(&destination, 1, async { copy(1) }).await;
        assert!(fetched.repaired.len() == 1 && fetched.fetched_bytes > 0);
        fixture.volumes.probe(fixture.first).await;
        assert_eq!(fixture.stored(1).await, Some(block(1).stored));
        fixture.close().await;
    }

    #[tokio::test]
    async fn hung_disk_times_out() {
        let fixture = Fixture::new(testkit::tasks()).await;
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        let fetch = async {
            fixture.disks.set(DiskMode::Hanging);
            // Paused time skips ahead to the timeout.
            tokio::time::pause();
            copy(1)
        };
        let repairing = repair(&destination, 1, fetch);
        let attempt = Clock::real().timeout(WRITE_TIMEOUT * 2, repairing).await.expect("must time out");
        tokio::time::resume();
        assert!(attempt.repaired.is_empty());
        fixture.close().await;
    }
}
