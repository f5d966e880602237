//! The timing of a 7,200 rpm drive with one head, a write cache and a read-ahead buffer.
//!
//! Requests are served in the order of their arrival. The kernel's elevator sorts them, but there is no command queue.

use std::time::Duration;

const BYTES_PER_SECOND: f64 = (180 << 20) as f64;
const ROTATION: Duration = Duration::from_micros(8300);
/// Both include the wait for the sector.
const LONG_SEEK: Duration = Duration::from_millis(8);
const SHORT_SEEK: Duration = Duration::from_millis(4);
const SHORT_SEEK_BYTES_MAX: u64 = 64 << 20;
/// The head passes over a gap of up to this length without a seek.
const GAP_BYTES_MAX: u64 = 512 << 10;
/// How much work the write cache holds.
const WRITE_CACHE: Duration = Duration::from_millis(50);
/// How long an idle drive reads on after a request.
const READ_AHEAD: Duration = Duration::from_millis(10);

/// What a drive has done.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub seeks: u64,
    pub flushes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// Each request takes the time of its arrival, and returns that of its reply. Times are since the drive's start.
#[derive(Debug, Default)]
pub struct Drive {
    position: u64,
    busy_until: Duration,
    has_cached_writes: bool,
    pub counts: Counts,
}

impl Drive {
    pub fn read(&mut self, now: Duration, offset: u64, length: u64) -> Duration {
        self.counts.read_bytes += length;
        let start = if offset == self.position { now.saturating_sub(READ_AHEAD) } else { now };
        let work = self.access(offset, length, 1);
        self.occupy(start, work)
    }

    pub fn write(&mut self, now: Duration, offset: u64, length: u64) -> Duration {
        self.counts.written_bytes += length;
        self.has_cached_writes = true;
        // The cache sorts its writes, which halves their seeks.
        let work = self.access(offset, length, 2);
        self.occupy(now, work).saturating_sub(WRITE_CACHE)
    }

    pub fn flush(&mut self, now: Duration) -> Duration {
        if !std::mem::take(&mut self.has_cached_writes) {
            return now;
        }
        self.counts.flushes += 1;
        self.occupy(now, ROTATION)
    }

    /// Moves the head to the end of a range, and returns how long that takes.
    fn access(&mut self, offset: u64, length: u64, seek_divisor: u32) -> Duration {
        let from = std::mem::replace(&mut self.position, offset + length);
        if let Some(gap) = offset.checked_sub(from).filter(|gap| *gap <= GAP_BYTES_MAX) {
            return transfer(gap + length);
        }
        self.counts.seeks += 1;
        let seek = if offset.abs_diff(from) < SHORT_SEEK_BYTES_MAX { SHORT_SEEK } else { LONG_SEEK };
        seek / seek_divisor + transfer(length)
    }

    fn occupy(&mut self, start: Duration, work: Duration) -> Duration {
        self.busy_until = self.busy_until.max(start) + work;
        self.busy_until
    }
}

fn transfer(bytes: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_second_holds_180_sequential_mebibytes_or_125_random_pages() {
        let mut drive = Drive::default();
        let end = (0..180).fold(Duration::ZERO, |now, index| drive.read(now, index << 20, 1 << 20));
        assert_eq!((end.as_millis(), drive.counts.seeks), (1000, 0));
        let end = (1..=125).fold(end, |now, index| drive.read(now, index << 30, 4096));
        assert_eq!((end.as_millis(), drive.counts.seeks), (2002, 125));
    }

    #[test]
    fn only_a_flush_waits_for_cached_writes() {
        let mut drive = Drive::default();
        assert_eq!(drive.write(Duration::ZERO, 1 << 30, 4096), Duration::ZERO);
        let flushed = drive.flush(Duration::ZERO);
        assert_eq!(flushed.as_millis(), 12);
        assert_eq!(drive.flush(flushed), flushed);
    }
}
