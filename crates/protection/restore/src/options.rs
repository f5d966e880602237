//! The filter and the resource limits of a restore.

use std::path::PathBuf;

use repo::sort::{SpillDir, Workspace};
use repo::{Fallback, ReadOptions, WriterKeys};
use rustix::process::{Resource, getrlimit};

use crate::Filter;

/// What a restore leaves out, and how it uses memory, connections and file descriptors.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// Patterns that narrow the selection.
    pub filter: Filter,
    /// Other repositories, which supply the blocks that the source has lost.
    pub fallbacks: Vec<Fallback>,
    /// The keys that name unfinished files, instead of the source's. With the same ones, another site can finish them.
    pub naming_keys: Option<WriterKeys>,
    /// Scratch directory for file names that do not fit in memory. If used, it is deleted afterwards.
    pub spool: PathBuf,
    /// Memory limit for each sort of file names, in bytes. Up to five exist at a time.
    pub names_in_memory: usize,
    /// Files per window. The reads of a window are sorted and merged, so larger windows need fewer requests.
    pub window_files: usize,
    /// Files per window that have several extents. Only these stay open while their data is fetched.
    pub window_open_files: usize,
    /// Approximate bytes of blocks per window. A window holds only their locations in memory. Within a file it ends at a multiple
    /// of this, which should be a multiple of [`types::PACKED_SPAN`].
    pub window_bytes: u64,
    /// The limits on requests.
    pub reads: ReadOptions,
}

impl RestoreOptions {
    /// Returns the defaults, scaled down to fit the process's `RLIMIT_NOFILE`.
    pub fn new(spool: PathBuf) -> Self {
        Self {
            filter: Filter::default(),
            fallbacks: Vec::new(),
            naming_keys: None,
            spool,
            names_in_memory: 16 << 20,
            window_files: 32 << 10,
            // A quarter of the limit: four windows, and a file may keep its directory open.
            window_open_files: descriptor_share(32, 1024),
            window_bytes: types::PACKED_SPAN,
            // Another quarter: a connection, a file and two directories each.
            reads: ReadOptions { reads_max: descriptor_share(16, 32), ..ReadOptions::default() },
        }
    }

    pub(crate) fn workspace(&self, files: &runtime::Files) -> Workspace {
        Workspace { dir: SpillDir::new(files, &self.spool), memory: self.names_in_memory }
    }
}

/// Returns `RLIMIT_NOFILE / divisor`, clamped to `1..=max`.
pub(crate) fn descriptor_share(divisor: u64, max: usize) -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit / divisor).unwrap_or(max).clamp(1, max)
}
