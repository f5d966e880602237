//! Writes repaired replicas to a volume.
//!
//! A block is fetched only if it will fit; otherwise a full volume would download and discard the same blocks forever.
//! Its size is unknown before the fetch, so each block reserves the maximum.

use std::sync::atomic::{AtomicI64, Ordering};

use block::BlockError;
use block::erasure::Shard;
use blockstore::volumes::{VolumeError, Volumes};
use blockstore::{BlockStoreError, NewBlock};
use types::{BLOCK_LENGTH_MAX, BlockId, Digest, ErasureScheme, ErrorKind, PgId, VolumeId, WritePriority};
use wire::{ErrorCode, Failure};

use crate::ClusterError;
use crate::data::{StoredBlock, invalid_block};

/// A missing replica or shard, as the replicated state describes it.
#[derive(Clone, Copy)]
pub struct Expected {
    /// The ID under which the volume stores it.
    pub id: BlockId,
    pub pg: PgId,
    /// The digest of the whole block.
    pub digest: Digest,
    /// The scheme and the index, if it is a shard.
    pub shard: Option<(ErasureScheme, u8)>,
}

impl Expected {
    async fn verify(&self, copy: &StoredBlock) -> Result<(), ClusterError> {
        let Some((scheme, index)) = self.shard else { return copy.verify(self.digest).await };
        let invalid = |error| invalid_block(self.id, &error);
        let found = Shard::parse_stored(&copy.stored, scheme, index).map_err(invalid)?.stripe.digest;
        if found != self.digest {
            return Err(invalid(BlockError::WrongDigest { expected: self.digest, found }).into());
        }
        copy.verify(copy.digest).await
    }
}

/// The volume that receives a batch.
pub struct Destination<'a> {
    volumes: &'a Volumes,
    pub volume: VolumeId,
    /// Free space at the start, minus what is left to clients and minus reservations.
    free_bytes: AtomicI64,
}

/// The outcome of repairing one replica.
#[derive(Debug)]
pub struct Attempt {
    /// Bytes fetched, even if the write then failed.
    pub fetched_bytes: u64,
    pub result: Result<(), ClusterError>,
}

impl<'a> Destination<'a> {
    pub async fn new(volumes: &'a Volumes, volume: VolumeId) -> Result<Self, ClusterError> {
        let usage = volumes.usage(volume).await?;
        let free_bytes =
            usage.available_bytes().saturating_sub(WritePriority::Repair.reserve_bytes(usage.capacity_bytes));
        let free_bytes = AtomicI64::new(i64::try_from(free_bytes).unwrap_or(i64::MAX));
        Ok(Self { volumes, volume, free_bytes })
    }

    /// Makes a verified replica durable on the volume. Awaits `fetch` only if the volume lacks it and it fits.
    pub async fn repair(
        &self,
        expected: Expected,
        fetch: impl Future<Output = Result<StoredBlock, ClusterError>>,
    ) -> Attempt {
        let mut fetched_bytes = 0;
        let repairing = async {
            let existing = self.existing(expected.id).await?;
            if let Some(existing) = &existing
                && expected.verify(existing).await.is_ok()
            {
                // A no-op, unless its removal was in flight.
                return Ok(self.put(existing.clone().into_new(expected.pg)).await?);
            }
            self.reserve_space()?;
            let fetched = fetch.await?;
            fetched_bytes = fetched.stored.len() as u64;
            expected.verify(&fetched).await?;
            let replica = fetched.into_new(expected.pg);
            if existing.is_some() {
                return self.replace(replica).await;
            }
            match self.put(replica.clone()).await {
                // The other block is quarantined or unreadable.
                Err(VolumeError::Store(BlockStoreError::DigestMismatch { .. })) => self.replace(replica).await,
                result => Ok(result?),
            }
        };
        let result = repairing.await;
        Attempt { fetched_bytes, result }
    }

    /// Reads an existing replica, which may have arrived late, to verify it. One whose CRC fails now also fails this attempt,
    /// and is fetched in the next pass.
    async fn existing(&self, id: BlockId) -> Result<Option<StoredBlock>, ClusterError> {
        let found = self.volumes.get_from_volume(self.volume, id).await?;
        Ok(found.map(|found| StoredBlock { id, digest: found.digest, stored: found.stored }))
    }

    async fn put(&self, replica: NewBlock) -> Result<(), VolumeError> {
        self.volumes.put_with(self.volume, vec![replica], WritePriority::Repair).await
    }

    /// Replaces other content under the replica's ID.
    async fn replace(&self, replica: NewBlock) -> Result<(), ClusterError> {
        tracing::warn!(volume = %self.volume, block = %replica.id, "replacing a replica that has the wrong content");
        self.volumes.remove_from_volume(self.volume, &[replica.id]).await?;
        Ok(self.put(replica).await?)
    }

    fn reserve_space(&self) -> Result<(), ClusterError> {
        let longest = i64::from(BLOCK_LENGTH_MAX);
        if self.free_bytes.fetch_sub(longest, Ordering::Relaxed) >= longest {
            return Ok(());
        }
        let text = format!("volume {} has no free space for another block", self.volume);
        Err(Failure::new(ErrorKind::NoSpace, ErrorCode::NoSpace, text).into())
    }
}

#[cfg(test)]
mod tests {
    use blockstore::volumes::WRITE_TIMEOUT;
    use blockstore::volumes::fixture::{DiskMode, Fixture, block, id};
    use runtime::Clock;

    use super::*;

    const PG: PgId = PgId(1);

    fn expected(sequence: u64) -> Expected {
        Expected { id: id(sequence), pg: PG, digest: block(sequence).digest, shard: None }
    }

    fn copy(sequence: u64) -> StoredBlock {
        let NewBlock { id, digest, stored, .. } = block(sequence);
        StoredBlock { id, digest, stored }
    }

    async fn never() -> Result<StoredBlock, ClusterError> {
        panic!("must not be fetched")
    }

    #[tokio::test]
    async fn other_content_is_neither_copied_nor_kept() {
        let fixture = Fixture::new(testkit::tasks()).await;
        // The first has another digest, and the second claims the right one.
        for (sequence, digest) in [(1, block(9).digest), (2, block(2).digest)] {
            let other = StoredBlock { id: id(sequence), digest, ..copy(9) };
            let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
            destination.repair(expected(sequence), async { Ok(other.clone()) }).await.result.unwrap_err();
            assert_eq!(fixture.stored(sequence).await, None);

            fixture.volumes.put(fixture.first, vec![other.into_new(PG)]).await.unwrap();
            destination.repair(expected(sequence), async { Ok(copy(sequence)) }).await.result.unwrap();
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
        expected.verify(&shard_of(1)).await.unwrap();
        expected.verify(&shard_of(2)).await.unwrap_err();
    }

    #[tokio::test]
    async fn fetched_bytes_count_when_write_fails() {
        let fixture = Fixture::new(testkit::tasks()).await;
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        fixture.disks.set(DiskMode::Broken);
        let fetched = copy(1);
        let length = fetched.stored.len() as u64;
        let attempt = destination.repair(expected(1), async { Ok(fetched) }).await;
        assert!(attempt.result.is_err());
        assert_eq!(attempt.fetched_bytes, length);
        fixture.close().await;
    }

    #[tokio::test]
    async fn block_is_not_fetched_without_free_space() {
        let fixture = Fixture::with(testkit::tasks(), |opener| opener.capacity_bytes = Some(7 << 20)).await;
        fixture.put(fixture.first, 1).await.unwrap();
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        destination.repair(expected(2), async { Ok(copy(2)) }).await.result.unwrap();
        let rejected = destination.repair(expected(3), never()).await;
        assert_eq!((rejected.fetched_bytes, rejected.result.unwrap_err().kind()), (0, ErrorKind::NoSpace));
        destination.repair(expected(1), never()).await.result.expect("an existing block needs no space");
        fixture.close().await;
    }

    #[tokio::test]
    async fn existing_replica_is_verified_and_replaced_if_corrupt() {
        let fixture = Fixture::new(testkit::tasks()).await;
        fixture.put(fixture.first, 1).await.unwrap();
        fixture.damage_last_block();
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        destination.repair(expected(1), never()).await.result.expect_err("the replica is corrupt");
        // This put queues behind the quarantine request of the read.
        fixture.put(fixture.first, 2).await.unwrap();
        let fetched = destination.repair(expected(1), async { Ok(copy(1)) }).await;
        assert!(fetched.result.is_ok() && fetched.fetched_bytes > 0, "{fetched:?}");
        assert_eq!(fixture.stored(1).await, Some(block(1).stored));
        fixture.close().await;
    }

    #[tokio::test]
    async fn slow_replica_is_fetched_and_rewritten() {
        let fixture = Fixture::with_bad_sector(testkit::tasks()).await;
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        let fetched = destination.repair(expected(1), async { Ok(copy(1)) }).await;
        assert!(fetched.result.is_ok() && fetched.fetched_bytes > 0, "{fetched:?}");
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
            Ok::<_, ClusterError>(copy(1))
        };
        let repairing = destination.repair(expected(1), fetch);
        let attempt = Clock::real().timeout(WRITE_TIMEOUT * 2, repairing).await.expect("must time out");
        tokio::time::resume();
        assert!(matches!(attempt.result, Err(ClusterError::Volume(VolumeError::Timeout { .. }))), "{attempt:?}");
        fixture.close().await;
    }
}
