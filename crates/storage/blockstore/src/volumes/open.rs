//! Opens a node's volumes at startup.
//!
//! - A volume that is unmounted, returns I/O errors or has lost files does not prevent startup. It is marked as failed
//!   and can be retried with [`Volumes::reopen`].
//! - A volume that hangs or is rebuilding its index, which can take hours, continues to open in the background.
//! - The node starts even if no volume opens, because its Raft vote is still needed.
//! - Volumes of this node that have traded directories are opened where they are.
//! - A directory that holds any other volume or is locked by another process is an operator error and fails startup
//!   (a node never runs on storage that does not match its identity; see
//!   docs/protocols/storage-cluster.md#node-identity).

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use runtime::Clock;
use types::VolumeId;

use super::{Claim, Result, Volume, VolumeError, Volumes};
use crate::error::FoundVolume;
use crate::{BlockStore, BlockStoreError, Context, Options};

/// How long startup waits for a volume. Crash recovery takes a second or two.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// An open in progress. It continues whether or not the future is polled.
pub(super) type PendingOpen = BoxFuture<'static, Result<BlockStore, BlockStoreError>>;

/// The result of an open, or the open itself if it has timed out.
type Attempt = Result<Result<BlockStore, BlockStoreError>, PendingOpen>;

/// Settings and dependencies for opening volumes.
#[derive(Clone)]
pub struct Opener {
    /// The clock for timeouts.
    pub clock: Clock,
    /// The size of a segment file.
    pub segment_bytes: u64,
    /// Free space to leave on each disk.
    pub reserve_bytes: u64,
    /// The capacity of each volume; `None` uses the whole disk except the reserve.
    pub capacity_bytes: Option<u64>,
    /// Passed to each block store.
    pub context: Context,
}

impl Opener {
    /// Initializes the directories as new volumes, all or none.
    ///
    /// # Errors
    /// A directory is in use, is unusable, or already holds blocks, whose IDs could collide with new ones.
    pub async fn create(&self, dirs: &[PathBuf]) -> Result<Volumes> {
        Ok(self.claim(dirs, Claim::default()).await?.volumes)
    }

    /// Opens existing volumes, in the order of `dirs`. Failed and slow ones are included and reject operations.
    ///
    /// # Errors
    /// The number of directories is wrong, or a directory holds none of the expected volumes but another, or is in use.
    pub async fn open(&self, dirs: &[PathBuf], expected: &[VolumeId]) -> Result<Volumes> {
        let configured = dirs.len();
        let joined = expected.len();
        if configured != joined {
            return Err(VolumeError::CountMismatch { configured, joined });
        }
        let pairs = dirs.iter().zip(expected.iter().copied());
        let attempts = join_all(pairs.clone().map(|(dir, id)| self.open_with_timeout(dir, id))).await;
        let located = locate(expected, &attempts);
        let volumes = Volumes::empty(self.clone());
        let mut mismatch = None;
        for (((dir, expected), id), mut opened) in pairs.zip(located).zip(attempts) {
            let path = dir.display();
            if id != expected {
                tracing::warn!(volume = %id, %path, "volume has traded directories with another");
                opened = self.open_with_timeout(dir, id).await;
            }
            volumes.add(match opened {
                Ok(Ok(store)) => Volume::new(id, dir.clone(), Ok(store)),
                Ok(Err(error)) if error.is_disk_fault() => {
                    tracing::error!(volume = %id, %path, %error, "failed to open volume");
                    Volume::new(id, dir.clone(), Err(error.to_string()))
                }
                Ok(Err(error)) => {
                    mismatch.get_or_insert(error);
                    continue;
                }
                Err(pending) => {
                    tracing::warn!(volume = %id, %path, "volume is slow to open; starting without it");
                    Volume::unopened(id, dir.clone(), Some(pending))
                }
            });
        }
        let Some(error) = mismatch else { return Ok(volumes) };
        // So that the caller can retry.
        volumes.close().await;
        Err(error.into())
    }

    /// Opens a volume, or returns the pending open on timeout.
    async fn open_with_timeout(&self, dir: &Path, id: VolumeId) -> Attempt {
        let mut opening = self.open_store(dir, Some(id));
        let opened = self.clock.timeout(OPEN_TIMEOUT, &mut opening).await;
        opened.map_err(|_| opening)
    }

    /// Waits for a pending open or retries a failed one. A wrong volume is now only reported as the failure reason.
    pub(super) async fn retry(&self, volume: &Volume) -> Result<()> {
        let opening = volume.opening.lock().take();
        let opening = opening.unwrap_or_else(|| self.open_store(&volume.dir, Some(volume.id)));
        volume.set_opened(opening.await.map_err(|error| error.to_string()));
        volume.store().map(|_| ())
    }

    pub(super) fn open_store(&self, dir: &Path, expected: Option<VolumeId>) -> PendingOpen {
        let options = Options {
            expected,
            segment_bytes: self.segment_bytes,
            reserve_bytes: self.reserve_bytes,
            capacity_bytes: self.capacity_bytes,
            ..Options::new(dir)
        };
        BlockStore::open(options, self.context.clone()).boxed()
    }
}

/// Returns the volume of each directory, given the attempts to open the `expected` ones there.
fn locate(expected: &[VolumeId], attempts: &[Attempt]) -> Vec<VolumeId> {
    let mut located = expected.to_vec();
    for (here, attempt) in attempts.iter().enumerate() {
        if let Ok(Err(BlockStoreError::VolumeMismatch { found: FoundVolume::Volume(found), .. })) = attempt
            && let Some(there) = located.iter().position(|id| id == found)
            // Otherwise this is a second copy of that volume.
            && matches!(attempts.get(there), Some(Ok(Err(_))))
        {
            located.swap(here, there);
        }
    }
    located
}
