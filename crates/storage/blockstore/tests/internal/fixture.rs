//! Test fixture: two volumes, the first on a disk that can be made to fail or hang.

#![allow(missing_docs, clippy::indexing_slicing, clippy::unwrap_used, reason = "test fixture")]

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use runtime::{Clock, FileHook, FileOperation, Files, Metrics, Seed, Tasks};
use types::{BlockId, PgId, SessionId, VolumeId};

use super::{Opener, VolumeError, Volumes};
use crate::{BlockStoreMetrics, Context, NewBlock};

/// The behaviour of the first disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DiskMode {
    Healthy,
    Broken,
    Hanging,
    /// Reads of the first segment hang; everything else works.
    BadSector,
}

const FIRST_SEGMENT: &str = "0000000000000001.segment";

/// Injects faults into the first disk.
pub struct Disks {
    first: PathBuf,
    mode: Mutex<DiskMode>,
    changed: Condvar,
}

impl Disks {
    pub fn set(&self, mode: DiskMode) {
        *self.mode.lock() = mode;
        self.changed.notify_all();
    }
}

impl FileHook for Disks {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let is_segment = path.extension().is_some_and(|extension| extension == "segment");
        let is_data = is_segment || operation == FileOperation::FreeSpace;
        if !is_data || !path.starts_with(&self.first) {
            return Ok(());
        }
        let is_bad_sector = operation == FileOperation::Read && path.ends_with(FIRST_SEGMENT);
        let waits = |mode: &mut DiskMode| match *mode {
            DiskMode::Healthy | DiskMode::Broken => false,
            DiskMode::Hanging => true,
            DiskMode::BadSector => is_bad_sector,
        };
        let mut mode = self.mode.lock();
        self.changed.wait_while(&mut mode, waits);
        if *mode == DiskMode::Broken && operation == FileOperation::Write {
            Err(io::ErrorKind::Other.into())
        } else {
            Ok(())
        }
    }
}

pub struct Fixture {
    pub disks: Arc<Disks>,
    pub dirs: [PathBuf; 2],
    pub volumes: Volumes,
    /// The volume on the faulty disk.
    pub first: VolumeId,
    pub second: VolumeId,
    pub(super) opener: Opener,
    _dir: tempfile::TempDir,
}

impl Fixture {
    pub async fn new(tasks: Tasks) -> Self {
        Self::with(tasks, |_| {}).await
    }

    /// Creates the volumes with adjusted settings.
    pub async fn with(tasks: Tasks, configure: impl FnOnce(&mut Opener)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let dirs = ["first", "second"].map(|name| dir.path().join(name));
        let disks = Disks { first: dirs[0].clone(), mode: Mutex::new(DiskMode::Healthy), changed: Condvar::new() };
        let disks = Arc::new(disks);
        let context = Context {
            files: Files::with_hook(disks.clone()),
            tasks,
            seed: Seed::from_os(),
            metrics: BlockStoreMetrics::new(&Metrics::new()),
            cache: crate::Cache::default(),
        };
        let mut opener =
            Opener { clock: Clock::real(), segment_bytes: 256 << 20, reserve_bytes: 0, capacity_bytes: None, context };
        configure(&mut opener);
        let volumes = opener.create(&dirs).await.unwrap();
        let first = volumes.ids()[0];
        let second = volumes.ids()[1];
        Self { disks, dirs, volumes, first, second, opener, _dir: dir }
    }

    /// Stores blocks 1 and 2 in separate segments of the first volume and makes reads of block 1 hang.
    pub async fn with_bad_sector(tasks: Tasks) -> Self {
        let fixture = Self::with(tasks, |opener| opener.segment_bytes = 0).await;
        for sequence in [1, 2] {
            fixture.put(fixture.first, sequence).await.unwrap();
        }
        fixture.disks.set(DiskMode::BadSector);
        fixture
    }

    /// Closes the volumes, runs `tamper` on the first directory, and reopens them.
    pub async fn reopen_after(&mut self, tamper: impl FnOnce(&Files, &Path)) {
        self.volumes.close().await;
        self.volumes = Volumes::empty(self.opener.clone());
        tamper(&Files::real(), &self.dirs[0]);
        self.volumes = self.opener.open(&self.dirs, &[self.first, self.second]).await.unwrap();
    }

    pub async fn put(&self, volume: VolumeId, sequence: u64) -> Result<(), VolumeError> {
        self.volumes.put(volume, vec![block(sequence)]).await
    }

    /// Flips a bit in the block last written to the first volume.
    pub fn damage_last_block(&self) {
        let segments = Files::real().list(&self.dirs[0].join("segments")).unwrap();
        let segment = Files::real().open_update(&segments.last().unwrap().path).unwrap();
        // Skip up to seven bytes of padding.
        let offset = segment.len().unwrap() - 8;
        let byte = segment.read_exact_at(offset, 1).unwrap()[0];
        segment.write_all_at(offset, &[byte ^ 1]).unwrap();
    }

    /// Closes the volumes and waits for their threads, which must not outlive RocksDB's static state.
    pub async fn close(self) {
        self.disks.set(DiskMode::Healthy);
        self.volumes.close().await;
    }

    pub async fn stored(&self, sequence: u64) -> Option<Bytes> {
        self.volumes.get(id(sequence)).await.unwrap().map(|block| block.stored)
    }
}

impl Drop for Fixture {
    /// Releases blocked threads, so that a failed test does not hang.
    fn drop(&mut self) {
        self.disks.set(DiskMode::Healthy);
    }
}

pub fn id(sequence: u64) -> BlockId {
    BlockId { session: SessionId(1), sequence }
}

/// Returns an encoded block of placement group 1.
pub fn block(sequence: u64) -> NewBlock {
    let encoded = block::encode(&[sequence as u8; 1000]).unwrap();
    NewBlock { id: id(sequence), pg: PgId(1), digest: encoded.digest, stored: encoded.stored }
}
