//! Writes repaired replicas to a volume.
//!
//! A block is fetched only if it will fit; otherwise a full volume would download and discard the same blocks forever.
//! Its size is unknown before the fetch, so each block reserves the maximum.

use std::sync::atomic::{AtomicI64, Ordering};

use blockstore::NewBlock;
use blockstore::volumes::Volumes;
use types::{BLOCK_LENGTH_MAX, BlockId, ErrorKind, PgId, VolumeId};
use wire::{ErrorCode, Failure};

use crate::ClusterError;

/// The volume that receives a batch.
pub struct Destination<'a> {
    volumes: &'a Volumes,
    volume: VolumeId,
    /// Free space at the start, minus reservations.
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
        let free_bytes = volumes.usage(volume).await?.available_bytes();
        let free_bytes = AtomicI64::new(i64::try_from(free_bytes).unwrap_or(i64::MAX));
        Ok(Self { volumes, volume, free_bytes })
    }

    pub const fn volume(&self) -> VolumeId {
        self.volume
    }

    /// Makes a replica durable on the volume. Awaits `fetch` only if the block is absent and fits.
    pub async fn repair(
        &self,
        pg: PgId,
        block: BlockId,
        fetch: impl Future<Output = Result<NewBlock, ClusterError>>,
    ) -> Attempt {
        let mut fetched_bytes = 0;
        let repairing = async {
            let replica = match self.existing(pg, block).await? {
                Some(existing) => existing,
                None => {
                    self.reserve_space()?;
                    let fetched = fetch.await?;
                    fetched_bytes = fetched.stored.len() as u64;
                    fetched
                }
            };
            // A no-op for an existing block, unless its removal was in flight.
            Ok(self.volumes.put(self.volume, vec![replica]).await?)
        };
        let result = repairing.await;
        Attempt { fetched_bytes, result }
    }

    /// Reads an existing replica, which may have arrived late, to verify it. One found corrupt now fails this attempt
    /// and is fetched in the next pass.
    async fn existing(&self, pg: PgId, block: BlockId) -> Result<Option<NewBlock>, ClusterError> {
        let found = self.volumes.get_from_volume(self.volume, block).await?;
        Ok(found.map(|found| NewBlock { id: block, pg, digest: found.digest, stored: found.stored }))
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
    use blockstore::volumes::fixture::{DiskMode, Fixture, block, id};
    use blockstore::volumes::{VolumeError, WRITE_TIMEOUT};
    use runtime::Clock;

    use super::*;

    const PG: PgId = PgId(1);

    async fn never() -> Result<NewBlock, ClusterError> {
        panic!("must not be fetched")
    }

    #[tokio::test]
    async fn fetched_bytes_count_when_write_fails() {
        let fixture = Fixture::new(testkit::tasks()).await;
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        fixture.disks.set(DiskMode::Broken);
        let fetched = block(1);
        let length = fetched.stored.len() as u64;
        let attempt = destination.repair(PG, id(1), async { Ok(fetched) }).await;
        assert!(attempt.result.is_err());
        assert_eq!(attempt.fetched_bytes, length);
        fixture.close().await;
    }

    #[tokio::test]
    async fn block_is_not_fetched_without_free_space() {
        let fixture = Fixture::with(testkit::tasks(), |opener| opener.capacity_bytes = Some(7 << 20)).await;
        fixture.put(fixture.first, 1).await.unwrap();
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        destination.repair(PG, id(2), async { Ok(block(2)) }).await.result.unwrap();
        let rejected = destination.repair(PG, id(3), never()).await;
        assert_eq!((rejected.fetched_bytes, rejected.result.unwrap_err().kind()), (0, ErrorKind::NoSpace));
        destination.repair(PG, id(1), never()).await.result.expect("an existing block needs no space");
        fixture.close().await;
    }

    #[tokio::test]
    async fn existing_replica_is_verified_and_replaced_if_corrupt() {
        let fixture = Fixture::new(testkit::tasks()).await;
        fixture.put(fixture.first, 1).await.unwrap();
        fixture.damage_last_block();
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        destination.repair(PG, id(1), never()).await.result.expect_err("the replica is corrupt");
        // This put queues behind the quarantine request of the read.
        fixture.put(fixture.first, 2).await.unwrap();
        let fetched = destination.repair(PG, id(1), async { Ok(block(1)) }).await;
        assert!(fetched.result.is_ok() && fetched.fetched_bytes > 0, "{fetched:?}");
        assert_eq!(fixture.stored(1).await, Some(block(1).stored));
        fixture.close().await;
    }

    #[tokio::test]
    async fn slow_replica_is_fetched_and_rewritten() {
        let fixture = Fixture::with_bad_sector(testkit::tasks()).await;
        let destination = Destination::new(&fixture.volumes, fixture.first).await.unwrap();
        let fetched = destination.repair(PG, id(1), async { Ok(block(1)) }).await;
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
            Ok::<_, ClusterError>(block(1))
        };
        let repairing = destination.repair(PG, id(1), fetch);
        let attempt = Clock::real().timeout(WRITE_TIMEOUT * 2, repairing).await.expect("must time out");
        tokio::time::resume();
        assert!(matches!(attempt.result, Err(ClusterError::Volume(VolumeError::Timeout { .. }))), "{attempt:?}");
        fixture.close().await;
    }
}
