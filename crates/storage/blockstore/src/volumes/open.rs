//! Opens a node's volumes at startup.
//!
//! - A volume that is unmounted, returns I/O errors or has lost files does not prevent startup. It is marked as failed
//!   and can be retried with [`Volumes::reopen`].
//! - A volume that hangs or is rebuilding its index, which can take hours, continues to open in the background.
//! - The node starts even if no volume opens, because its Raft vote is still needed.
//! - A directory that holds the wrong volume or is locked by another process is an operator error and fails startup
//!   (a node never runs on storage that does not match its identity; see
//!   docs/protocols/storage-cluster.md#node-identity).

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use runtime::Clock;
use types::VolumeId;

use super::{Claim, Volume, VolumeError, Volumes};
use crate::{BlockStore, BlockStoreError, Context, Options};

/// How long startup waits for a volume. Crash recovery takes a second or two.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// An open in progress. It continues whether or not the future is polled.
pub(super) type PendingOpen = BoxFuture<'static, Result<BlockStore, BlockStoreError>>;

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
    pub async fn create(&self, dirs: &[PathBuf]) -> Result<Volumes, VolumeError> {
        Ok(self.claim(dirs, Claim::default()).await?.volumes)
    }

    /// Opens existing volumes. Failed and slow ones are included and reject operations.
    ///
    /// # Errors
    /// The number of directories is wrong, or a directory holds another volume or is in use.
    pub async fn open(&self, dirs: &[PathBuf], expected: &[VolumeId]) -> Result<Volumes, VolumeError> {
        let configured = dirs.len();
        let joined = expected.len();
        if configured != joined {
            return Err(VolumeError::CountMismatch { configured, joined });
        }
        let pairs = dirs.iter().zip(expected.iter().copied());
        let opened = join_all(pairs.clone().map(|(dir, id)| self.open_with_timeout(dir, id))).await;
        let volumes = Volumes::empty(self.clone());
        let mut mismatch = None;
        for ((dir, id), opened) in pairs.zip(opened) {
            let path = dir.display();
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
                    Volume::pending(id, dir.clone(), pending)
                }
            });
        }
        match mismatch {
            None => Ok(volumes),
            Some(error) => Err(abort(&volumes, error).await),
        }
    }

    /// Opens a volume, or returns the pending open on timeout.
    async fn open_with_timeout(
        &self,
        dir: &Path,
        id: VolumeId,
    ) -> Result<Result<BlockStore, BlockStoreError>, PendingOpen> {
        let mut opening = self.open_store(dir, Some(id));
        let opened = self.clock.timeout(OPEN_TIMEOUT, &mut opening).await;
        opened.map_err(|_| opening)
    }

    /// Waits for a pending open or retries a failed one. A wrong volume is now only reported as the failure reason.
    pub(super) async fn retry(&self, volume: &Volume) -> Result<(), VolumeError> {
        let opening = volume.take_opening().unwrap_or_else(|| self.open_store(&volume.dir, Some(volume.id)));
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

/// Closes the volumes opened so far, so that the caller can retry.
pub(super) async fn abort(volumes: &Volumes, error: impl Into<VolumeError>) -> VolumeError {
    volumes.close().await;
    error.into()
}
