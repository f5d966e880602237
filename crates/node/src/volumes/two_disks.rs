//! Two volumes for tests, one of which fails, hangs or does not open.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};

use blockstore::{BlockStoreMetrics, Outside};
use bytes::Bytes;
use runtime::{Clock, FileOperation, Files, Metrics, Seed, Watch};
use types::{BlockId, PgId, SessionId, VolumeId};

use super::Volumes;
use super::opening::Opening;
use crate::replication::StoredBlock;
use crate::{BlocksConfig, NodeError};

/// What the disk of the first volume does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mood {
    Good,
    Broken,
    Hanging,
    /// It does not give its first segment, and does everything else.
    BadSector,
}

/// The name of that segment.
const FIRST_SEGMENT: &str = "0000000000000001.segment";

/// Two disks, of which the first has moods.
pub struct Disks {
    first: PathBuf,
    mood: Mutex<Mood>,
    changed: Condvar,
}

impl Disks {
    pub fn set(&self, mood: Mood) {
        *self.mood.lock().unwrap() = mood;
        self.changed.notify_all();
    }
}

impl Watch for Disks {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let is_segment = path.extension().is_some_and(|ending| ending == "segment");
        let is_data = is_segment || operation == FileOperation::FreeSpace;
        if !is_data || !path.starts_with(&self.first) {
            return Ok(());
        }
        let is_bad_sector = operation == FileOperation::Read && path.ends_with(FIRST_SEGMENT);
        let waits = |mood: &mut Mood| match *mood {
            Mood::Good | Mood::Broken => false,
            Mood::Hanging => true,
            Mood::BadSector => is_bad_sector,
        };
        let mood = self.changed.wait_while(self.mood.lock().unwrap(), waits).unwrap();
        if *mood == Mood::Broken && operation == FileOperation::Write {
            Err(io::ErrorKind::Other.into())
        } else {
            Ok(())
        }
    }
}

pub struct World {
    pub disks: Arc<Disks>,
    pub dirs: [PathBuf; 2],
    pub volumes: Volumes,
    /// The first volume is the one with moods, whatever its number.
    pub first: VolumeId,
    pub second: VolumeId,
    pub(super) opening: Opening,
    _dir: tempfile::TempDir,
}

impl World {
    pub async fn new() -> Self {
        Self::with(BlocksConfig::default()).await
    }

    /// Volumes with a configuration of their own; they leave nothing of their disks alone.
    pub async fn with(blocks: BlocksConfig) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let dirs = ["first", "second"].map(|name| dir.path().join(name));
        let disks = Disks { first: dirs[0].clone(), mood: Mutex::new(Mood::Good), changed: Condvar::new() };
        let disks = Arc::new(disks);
        let outside = Outside {
            files: Files::watched(disks.clone()),
            tasks: testkit::tasks(),
            seed: Seed::from_os(),
            metrics: BlockStoreMetrics::new(&Metrics::new()),
        };
        let blocks = BlocksConfig { reserve_mib: 0, ..blocks };
        let opening = Opening { clock: Clock::real(), blocks, outside };
        let volumes = opening.new_volumes(&dirs).await.unwrap();
        let (first, second) = (volumes.ids[0], volumes.ids[1]);
        Self { disks, dirs, volumes, first, second, opening, _dir: dir }
    }

    /// Volumes with a segment for each block, the first of which has the blocks 1 and 2 and does not give the first of them.
    pub async fn with_a_bad_sector() -> Self {
        let world = Self::with(BlocksConfig { segment_mib: 0, ..BlocksConfig::default() }).await;
        for sequence in [1, 2] {
            world.put(world.first, sequence).await.unwrap();
        }
        world.disks.set(Mood::BadSector);
        world
    }

    /// Closes the volumes, lets something happen to the first directory, and opens them again.
    pub async fn reopen_after(&mut self, happen: impl FnOnce(&Files, &Path)) {
        self.volumes.close().await;
        self.volumes = Volumes::none(self.opening.clone());
        happen(&Files::real(), &self.dirs[0]);
        self.volumes = self.opening.volumes(&self.dirs, &[self.first, self.second]).await.unwrap();
    }

    pub async fn put(&self, volume: VolumeId, sequence: u64) -> Result<(), NodeError> {
        self.volumes.put(volume, PgId(1), vec![block(sequence)]).await
    }

    /// Changes a byte of the block that was put on the first volume last.
    pub fn damage_last_block(&self) {
        let segments = Files::real().list(&self.dirs[0].join("segments")).unwrap();
        let segment = Files::real().open_update(&segments.last().unwrap().path).unwrap();
        // Behind the block there are up to seven bytes that nobody reads.
        let place = segment.len().unwrap() - 8;
        let byte = segment.read_exact_at(place, 1).unwrap()[0];
        segment.write_all_at(place, &[byte ^ 1]).unwrap();
    }

    /// Waits for the threads of the volumes: one that is still at work when the process ends would meet a RocksDB that is
    /// being taken down.
    pub async fn end(self) {
        self.disks.set(Mood::Good);
        self.volumes.close().await;
    }

    pub async fn stored(&self, sequence: u64) -> Option<Bytes> {
        self.volumes.get(id(sequence)).await.unwrap().map(|block| block.stored)
    }
}

impl Drop for World {
    /// A test that fails would else wait for ever for the threads that its disk holds up.
    fn drop(&mut self) {
        self.disks.set(Mood::Good);
    }
}

pub fn id(sequence: u64) -> BlockId {
    BlockId { session: SessionId(1), sequence }
}

/// A block as it comes from a client or another node.
pub fn block(sequence: u64) -> StoredBlock {
    let encoded = block::encode(&[sequence as u8; 1000]).unwrap();
    StoredBlock { id: id(sequence), digest: encoded.digest, stored: encoded.stored }
}
