//! The service time of a disk: one head, which serves requests in the order of their arrival.
//!
//! A file operation takes effect at once, and its caller then waits until the head would have completed it. Each file is one
//! contiguous extent. Only its first page is cached, and RocksDB's files take no time.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::FileChange;
use tokio::time::Instant;

/// The head passes over a gap of up to this many bytes without a seek.
const GAP_BYTES_MAX: u64 = 512 << 10;
/// The start of each file is always in memory, as a small file is in the page cache.
const CACHED_BYTES: u64 = 4096;

/// How long a disk takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The time to reach another position, including the rotational delay.
    pub seek: Duration,
    /// The time of a sync, after the writes that precede it.
    pub flush: Duration,
    /// The sequential rate.
    pub bytes_per_second: u64,
}

impl Timing {
    /// A solid-state disk.
    pub const SSD: Self =
        Self { seek: Duration::from_micros(100), flush: Duration::from_micros(500), bytes_per_second: 1 << 30 };
    /// A hard disk with 7,200 rpm. A sync also writes the file system's journal, which takes a seek.
    pub const HDD: Self =
        Self { seek: Duration::from_millis(8), flush: Duration::from_millis(16), bytes_per_second: 180 << 20 };
    /// A failing hard disk, which takes twelve times as long.
    pub const SLOW: Self =
        Self { seek: Duration::from_millis(96), flush: Duration::from_millis(192), bytes_per_second: 15 << 20 };

    /// Returns the timing with another sequential rate. A low one lets a test fill virtual seconds with few bytes.
    #[must_use]
    pub const fn with_rate(self, bytes_per_second: u64) -> Self {
        Self { bytes_per_second, ..self }
    }

    fn transfer(self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }
}

impl Default for Timing {
    /// Takes no time.
    fn default() -> Self {
        Self { seek: Duration::ZERO, flush: Duration::ZERO, bytes_per_second: u64::MAX }
    }
}

/// What a disk has been asked to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceCounts {
    /// Accesses that did not start at, or shortly after, the end of the previous one.
    pub seeks: u64,
    /// Syncs of files and directories.
    pub flushes: u64,
    /// The bytes read.
    pub read_bytes: u64,
    /// The bytes written.
    pub written_bytes: u64,
    /// The total service time.
    pub busy: Duration,
}

/// The disk that holds a directory; see [`crate::Machine::device`]. Clones share it.
#[derive(Clone, Default)]
pub struct Device(Arc<Mutex<Head>>);

#[derive(Default)]
struct Head {
    timing: Timing,
    counts: DeviceCounts,
    /// The file of the last access.
    file: PathBuf,
    /// The end of the last access.
    offset: u64,
    /// When the last request completes.
    idle_at: Option<Instant>,
    /// When the last change completes.
    written_at: Option<Instant>,
}

impl Device {
    /// Sets the timing of all further requests.
    pub fn set_timing(&self, timing: Timing) {
        self.0.lock().timing = timing;
    }

    /// Returns the counts since the last [`Device::take_counts`].
    pub fn counts(&self) -> DeviceCounts {
        self.0.lock().counts
    }

    /// Returns the counts, and resets them.
    pub fn take_counts(&self) -> DeviceCounts {
        std::mem::take(&mut self.0.lock().counts)
    }

    /// Queues a read, and returns when it completes, unless it is cached.
    pub(crate) fn read(&self, path: &Path, offset: u64, length: u64) -> Option<Instant> {
        if offset + length <= CACHED_BYTES {
            return None;
        }
        let mut head = self.0.lock();
        head.counts.read_bytes += length;
        head.access(path, offset, length);
        head.idle_at
    }

    /// Queues a change, and returns when it completes, unless it takes no time.
    pub(crate) fn change(&self, change: FileChange<'_>) -> Option<Instant> {
        let mut head = self.0.lock();
        match change {
            FileChange::Wrote { path, offset, bytes } => {
                head.counts.written_bytes += bytes.len() as u64;
                head.access(path, offset, bytes.len() as u64);
            }
            FileChange::Punched { path, offset, .. } => head.access(path, offset, 0),
            FileChange::Synced(_) | FileChange::SyncedDir(_) => {
                head.counts.flushes += 1;
                let time = head.timing.flush;
                head.occupy(time);
            }
            _ => return None,
        }
        head.written_at = head.idle_at;
        head.idle_at
    }

    /// Returns when the last change completes.
    pub(crate) fn written_at(&self) -> Option<Instant> {
        self.0.lock().written_at
    }
}

impl Head {
    fn access(&mut self, path: &Path, offset: u64, length: u64) {
        let gap = offset.checked_sub(self.offset).filter(|gap| self.file == path && *gap <= GAP_BYTES_MAX);
        let approach = gap.map_or(self.timing.seek, |gap| self.timing.transfer(gap).min(self.timing.seek));
        self.counts.seeks += u64::from(gap.is_none());
        path.clone_into(&mut self.file);
        self.offset = offset + length;
        self.occupy(approach + self.timing.transfer(length));
    }

    fn occupy(&mut self, time: Duration) {
        self.counts.busy += time;
        self.idle_at = self.idle_at.max(Some(Instant::now())).map(|start| start + time);
    }
}
