//! Opening the volumes when a node starts.
//!
//! **A disk fails alone.** A volume whose disk is not mounted, gives errors, or has lost files does not keep its node
//! down: it is entered as one that refuses, and `cluster status` shows why. It is tried again for a while
//! ([`crate::reopen`]): a disk may be mounted some seconds late.
//!
//! **A slow disk keeps nobody waiting.** One that hangs, or whose index has to be built anew from all that it has, is opened
//! while the node does everything else; for a large disk that takes most of a day.
//!
//! A node none of whose volumes opens starts as well. Its log, its vote and its keys lie in the data directory; without
//! them a cluster of three could not lose another node.
//!
//! **A mix-up stops the start.** A directory with another volume, or one that another process uses, is a mistake of whoever
//! moved disks or wrote the configuration (rule P6): to go on would hide it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use blockstore::{BlockStore, BlockStoreError, Options, Outside};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use runtime::Clock;
use types::VolumeId;

use super::{Volume, Volumes, mebibytes};
use crate::config::BlocksConfig;
use crate::{Daemon, NodeError};

/// The start of a node waits so long for its volumes. After a crash they take a second or two.
const OPEN_DEADLINE: Duration = Duration::from_secs(5);

/// The opening of a volume. Its work goes on whether or not somebody waits for it.
pub(super) type UnderWay = BoxFuture<'static, Result<BlockStore, BlockStoreError>>;

/// What volumes are opened with.
#[derive(Clone)]
pub(super) struct Opening {
    pub(super) clock: Clock,
    pub(super) blocks: BlocksConfig,
    pub(super) outside: Outside,
}

impl Opening {
    pub(super) fn of(daemon: &Daemon) -> Self {
        let platform = &daemon.platform;
        let outside = Outside {
            files: platform.files.clone(),
            tasks: platform.tasks.clone(),
            seed: platform.seed.clone(),
            metrics: daemon.block_metrics.clone(),
        };
        Self { clock: platform.clock.clone(), blocks: daemon.config.blocks.clone(), outside }
    }

    /// Opens directories that are to become volumes, all of them or none.
    pub(super) async fn new_volumes(&self, dirs: &[PathBuf]) -> Result<Volumes, NodeError> {
        let mut volumes = Volumes::none(self.clone());
        for dir in dirs {
            match self.open(dir, None).await {
                Ok(store) => volumes.add(Volume::new(store.volume(), dir.clone(), Ok(store))),
                Err(error) => return Err(given_up(&volumes, error).await),
            }
        }
        Ok(volumes)
    }

    /// Opens the volumes that a member has, as many of them as can be by then.
    pub(super) async fn volumes(&self, dirs: &[PathBuf], expected: &[VolumeId]) -> Result<Volumes, NodeError> {
        let (configured, joined) = (dirs.len(), expected.len());
        if configured != joined {
            return Err(NodeError::VolumeCount { configured, joined });
        }
        let places = dirs.iter().zip(expected.iter().copied());
        let opened = join_all(places.clone().map(|(dir, id)| self.open_in_time(dir, id))).await;
        let (mut volumes, mut mix_up) = (Volumes::none(self.clone()), None);
        for ((dir, id), opened) in places.zip(opened) {
            let path = dir.display();
            volumes.add(match opened {
                Ok(Ok(store)) => Volume::new(id, dir.clone(), Ok(store)),
                Ok(Err(error)) if error.is_of_the_disk() => {
                    tracing::error!(volume = %id, %path, %error, "a volume does not open");
                    Volume::new(id, dir.clone(), Err(error.to_string()))
                }
                Ok(Err(error)) => {
                    mix_up.get_or_insert(error);
                    continue;
                }
                Err(under_way) => {
                    tracing::warn!(volume = %id, %path, "a volume takes long to open, and the node starts without it");
                    Volume::being_opened(id, dir.clone(), under_way)
                }
            });
        }
        match mix_up {
            None => Ok(volumes),
            Some(error) => Err(given_up(&volumes, error).await),
        }
    }

    /// Opens a volume, or gives its opening if that takes too long.
    async fn open_in_time(&self, dir: &Path, id: VolumeId) -> Result<Result<BlockStore, BlockStoreError>, UnderWay> {
        let mut opening = self.open(dir, Some(id));
        let opened = self.clock.timeout(OPEN_DEADLINE, &mut opening).await;
        opened.map_err(|_| opening)
    }

    /// Waits for a volume that is still being opened, or tries again to open one that did not open. By now a mix-up stops
    /// nothing: it is shown as the reason.
    pub(super) async fn again(&self, volume: &Volume) -> Result<(), NodeError> {
        let opening = volume.take_opening().unwrap_or_else(|| self.open(&volume.dir, Some(volume.id)));
        volume.take_up(opening.await.map_err(|error| error.to_string()));
        volume.store().map(|_| ())
    }

    fn open(&self, dir: &Path, expected: Option<VolumeId>) -> UnderWay {
        let options = Options {
            expected,
            segment_bytes: mebibytes(self.blocks.segment_mib),
            reserve_bytes: mebibytes(self.blocks.reserve_mib),
            capacity_bytes: self.blocks.capacity_mib.map(mebibytes),
            ..Options::new(dir)
        };
        BlockStore::open(options, self.outside.clone()).boxed()
    }
}

/// Closes those that are open already, so that it can be tried again.
async fn given_up(volumes: &Volumes, error: BlockStoreError) -> NodeError {
    volumes.close().await;
    error.into()
}
