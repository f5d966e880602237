//! Removes blocks from volumes.
//!
//! A volume that is not open or is hung does not block removal: it may never return, and removals from the other
//! volumes must still be acknowledged. If it does return, orphan collection deletes its leftover replicas. They are
//! harmless until then, because block IDs are never reused.

use std::collections::BTreeSet;
use std::time::Duration;

use types::{BlockId, VolumeId};

use super::{Result, Volume, VolumeError, Volumes};
use crate::read::Reader;

/// A large removal queues behind puts and writes a tombstone for each block.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of [`Volumes::remove`].
pub struct Removal {
    /// Blocks that are no longer on any reachable volume.
    pub removed: Vec<BlockId>,
    /// The error of a volume that still has some of the blocks.
    pub failure: Option<VolumeError>,
}

impl Volumes {
    /// Removes blocks from all volumes. Absent blocks count as removed; a read-only volume keeps its blocks.
    pub async fn remove(&self, ids: Vec<BlockId>) -> Removal {
        let mut kept = BTreeSet::new();
        let mut failure = None;
        for volume in &self.all() {
            let Err(error) = self.remove_from(volume, &ids).await else { continue };
            if volume.check_responsive().is_err() {
                // Querying a hung disk would cost a timeout for each page of blocks.
                continue;
            }
            let remaining = self.remaining_on(volume, &ids).await.unwrap_or_default();
            if !remaining.is_empty() {
                kept.extend(remaining);
                failure = Some(error);
            }
        }
        Removal { removed: ids.into_iter().filter(|id| !kept.contains(id)).collect(), failure }
    }

    /// Removes blocks from one volume. Absent blocks count as removed.
    pub async fn remove_from_volume(&self, volume: VolumeId, ids: &[BlockId]) -> Result<()> {
        let found = &self.volume(volume)?;
        self.remove_from(found, ids).await
    }

    /// Returns the bytes that removing these blocks from a volume would free.
    pub async fn stored_bytes(&self, volume: VolumeId, ids: Vec<BlockId>) -> Result<u64> {
        let found = &self.volume(volume)?;
        let length = |reader: &Reader, id| reader.index.row(id).map(|row| row.map_or(0, |row| row.record_length()));
        let summing = found.store()?.read(move |reader| ids.into_iter().map(|id| length(reader, id)).sum());
        self.with_read_timeout(found, summing).await
    }

    async fn remove_from(&self, volume: &Volume, ids: &[BlockId]) -> Result<()> {
        let store = volume.store()?;
        let removed = match volume.check_responsive() {
            Ok(()) => self.with_timeout(REMOVE_TIMEOUT, volume, store.remove(ids.to_vec())).await,
            hung => hung,
        };
        removed.inspect_err(|_| store.inner.unchecked.lock().extend(ids.iter().copied()))
    }
}
