//! Volume configuration and dependencies.

use std::path::PathBuf;

use runtime::{Files, Seed, Tasks};
use types::VolumeId;

use crate::{BlockStoreMetrics, Cache};

/// Volume configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The volume directory. An empty or missing directory becomes a new volume.
    pub dir: PathBuf,
    /// The volume that `dir` must contain. `None` accepts any volume, or creates one.
    pub expected: Option<VolumeId>,
    /// Size at which a segment is closed, in bytes. A single larger record gets a segment of its own.
    pub segment_bytes: u64,
    /// Free bytes that puts may not use, so that removals and the Raft log keep working on a full disk.
    pub reserve_bytes: u64,
    /// Limit on the bytes of live records, for a disk shared with other data.
    pub capacity_bytes: Option<u64>,
    /// Target bytes per group commit. Larger batches increase put latency.
    pub batch_bytes: u64,
    /// Maximum bytes of memory that the blocks queued for the writer occupy.
    pub queue_bytes: u64,
    /// Maximum concurrent reads. Each occupies a blocking thread, so this bounds the threads that a hung disk can tie
    /// up.
    pub reads_max: usize,
}

impl Options {
    /// Returns the default options for `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            expected: None,
            segment_bytes: 256 << 20,
            reserve_bytes: 1 << 30,
            capacity_bytes: None,
            batch_bytes: 48 << 20,
            queue_bytes: 112 << 20,
            reads_max: 32,
        }
    }
}

/// Process-level dependencies of a volume.
#[derive(Clone, Debug)]
pub struct Context {
    /// File system access.
    pub files: Files,
    /// The task group that owns the writer thread.
    pub tasks: Tasks,
    /// Randomness for the ID of a new volume.
    pub seed: Seed,
    /// Metric families.
    pub metrics: BlockStoreMetrics,
    /// The caches that it shares with the other volumes.
    pub cache: Cache,
}
