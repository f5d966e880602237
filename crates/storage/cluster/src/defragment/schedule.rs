//! Decides when the tails of a file are flushed, and when a region is examined.
//!
//! All of this is in the leader's memory. A new leader knows only the regions, and finds their tails by examining them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use namespace::{Region, WrittenWindow};
use tokio::time::Instant;
use types::{FILE_TAILS_LENGTH_MAX, INLINE_LENGTH_MAX, Lin, TAIL_LENGTH_MAX};

use super::plan::Warmth;

/// Bounds the regions in memory. Others are read from their records later.
const REGIONS_MAX: usize = 65_536;
/// A file or region is quiet once it has not been written for this long.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// How long tails wait for more while their file is written slowly.
const TAILS_WAIT: Duration = Duration::from_secs(30);
/// The pause before work that has failed is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A warm region is examined once its writes are this fraction of its extents, which bounds the rows read for each write.
const EXTENTS_PER_WRITE: u64 = 16;
/// How often in one cold period a region is examined for windows that have gone cold.
const SURVEYS_PER_PERIOD: u32 = 4;

#[derive(Default)]
pub struct Schedule {
    regions: BTreeMap<Region, RegionState>,
    tails: BTreeMap<Lin, Tails>,
}

struct RegionState {
    /// When each window was last written, until it has been dealt with as cold.
    windows: BTreeMap<u64, Instant>,
    /// When it was found by its record, while any window may be as warm as that.
    found: Option<Instant>,
    written: Instant,
    /// The weight of its writes since it was last examined.
    writes: u64,
    /// The extents that it had then.
    extents: u64,
    surveyed: Instant,
    /// When to examine it again regardless, because work is left.
    resume: Option<Instant>,
    has_record: bool,
}

struct Tails {
    windows: BTreeSet<u64>,
    since: Instant,
    written: Instant,
    /// `None` if the file has been written since that was read.
    amount: Option<TailAmount>,
    not_before: Instant,
}

/// The tails of a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct TailAmount {
    pub bytes: u64,
    /// Whether the file ends with one. Appends are refused much sooner than patches.
    pub is_at_end: bool,
}

/// A region that is to be examined.
pub struct DueRegion {
    pub region: Region,
    pub warmth: Warmth,
    pub is_quiet: bool,
}

/// What has come of examining a region.
pub struct Examined {
    pub region: Region,
    pub extents: u64,
    pub tail_windows: BTreeSet<u64>,
    pub work: Work,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Nothing is to be done until the region is written again.
    Finished,
    /// All that was due is in the batch.
    Planned,
    /// More is due than the batch had room for.
    Truncated,
}

impl RegionState {
    const fn new(now: Instant) -> Self {
        let windows = BTreeMap::new();
        Self {
            windows,
            found: None,
            written: now,
            writes: 0,
            extents: 0,
            surveyed: now,
            resume: None,
            has_record: true,
        }
    }

    fn is_due(&self, now: Instant, cold: Duration) -> bool {
        if let Some(resume) = self.resume {
            return resume <= now;
        }
        let is_worn = self.writes > 0 && self.writes.saturating_mul(EXTENTS_PER_WRITE) >= self.extents;
        if is_worn && (self.writes >= EXTENTS_PER_WRITE || self.written + QUIET_TIME <= now) {
            return true;
        }
        let oldest = || self.found.or_else(|| self.windows.values().min().copied());
        self.surveyed + cold / SURVEYS_PER_PERIOD <= now && oldest().is_none_or(|oldest| oldest + cold <= now)
    }
}

impl Tails {
    const fn new(now: Instant) -> Self {
        Self { windows: BTreeSet::new(), since: now, written: now, amount: None, not_before: now }
    }

    /// Less than an inode may hold waits until it is cold, or a slow log would get a block for each line.
    fn is_due(&self, now: Instant, cold: Duration) -> bool {
        let Some(TailAmount { bytes, is_at_end }) = self.amount else { return false };
        let has_waited = self.written + QUIET_TIME <= now || self.since + TAILS_WAIT <= now;
        let is_worthwhile = bytes >= FILE_TAILS_LENGTH_MAX / 4
            || (is_at_end && bytes >= TAIL_LENGTH_MAX as u64 / 2)
            || (has_waited && bytes >= INLINE_LENGTH_MAX as u64);
        self.not_before <= now && (is_worthwhile || self.written + cold <= now)
    }
}

impl Schedule {
    pub fn is_empty(&self) -> bool {
        self.regions.is_empty() && self.tails.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.regions.len() >= REGIONS_MAX
    }

    /// Notes a write. Returns `false` if there is no room for its region.
    pub fn add_write(&mut self, written: WrittenWindow, now: Instant) -> bool {
        let region = Region::at(written.lin, written.offset);
        if self.is_full() && !self.regions.contains_key(&region) {
            return false;
        }
        let state = self.regions.entry(region).or_insert_with(|| RegionState::new(now));
        state.windows.insert(written.offset, now);
        state.writes = state.writes.saturating_add(written.weight);
        (state.written, state.has_record) = (now, true);
        if written.has_tails {
            let tails = self.tails.entry(written.lin).or_insert_with(|| Tails::new(now));
            tails.windows.insert(written.offset);
            (tails.written, tails.amount) = (now, None);
        }
        true
    }

    /// Notes a region that has a record.
    pub fn add_found(&mut self, region: Region, now: Instant) {
        self.regions.entry(region).or_insert_with(|| RegionState {
            found: Some(now),
            writes: 1,
            ..RegionState::new(now)
        });
    }

    /// Returns the files whose amount of tails is not known.
    pub fn unmeasured(&self) -> Vec<Lin> {
        self.tails.iter().filter(|(_, tails)| tails.amount.is_none()).map(|(lin, _)| *lin).collect()
    }

    pub fn set_amount(&mut self, lin: Lin, amount: TailAmount) {
        if amount.bytes == 0 {
            self.tails.remove(&lin);
        } else if let Some(tails) = self.tails.get_mut(&lin) {
            tails.amount = Some(amount);
        }
    }

    /// Returns up to `limit` files whose tails are to be flushed, the fullest first, each with the windows that have them.
    pub fn due_tails(&self, now: Instant, cold: Duration, limit: usize) -> Vec<(Lin, BTreeSet<u64>)> {
        let mut due: Vec<_> = self.tails.iter().filter(|(_, tails)| tails.is_due(now, cold)).collect();
        due.sort_by_key(|(_, tails)| tails.amount.map(|amount| amount.bytes));
        due.into_iter().rev().take(limit).map(|(lin, tails)| (*lin, tails.windows.clone())).collect()
    }

    /// Notes that the tails of a file have been flushed, except those in the windows `left`.
    pub fn flushed(&mut self, lin: Lin, left: BTreeSet<u64>) {
        if left.is_empty() {
            self.tails.remove(&lin);
        } else if let Some(tails) = self.tails.get_mut(&lin) {
            tails.windows = left;
        }
    }

    pub fn postpone_flush(&mut self, lin: Lin, now: Instant) {
        if let Some(tails) = self.tails.get_mut(&lin) {
            tails.not_before = now + RETRY_DELAY;
        }
    }

    /// Returns up to `limit` regions to examine: those with the most writes first, and then those that have waited longest.
    pub fn due_regions(&self, now: Instant, cold: Duration, limit: usize) -> Vec<DueRegion> {
        let mut due: Vec<_> = self.regions.iter().filter(|(_, state)| state.is_due(now, cold)).collect();
        due.sort_by_key(|(_, state)| (std::cmp::Reverse(state.writes), state.surveyed));
        let describe = |(region, state): (&Region, &RegionState)| {
            let windows = state.windows.iter().filter(|(_, at)| **at + cold > now).map(|(offset, _)| *offset).collect();
            let warmth = Warmth { is_unknown: state.found.is_some_and(|found| found + cold > now), windows };
            DueRegion { region: *region, warmth, is_quiet: state.written + QUIET_TIME <= now }
        };
        due.into_iter().take(limit).map(describe).collect()
    }

    /// Notes that a region which was due at `now` has been examined, and its moves made.
    pub fn examined(&mut self, examined: Examined, now: Instant, cold: Duration) {
        let Examined { region, extents, tail_windows, work } = examined;
        if work == Work::Finished {
            self.regions.remove(&region);
        }
        let Some(state) = self.regions.get_mut(&region) else { return };
        let had_warmth = state.found.is_some() || !state.windows.is_empty();
        state.windows.retain(|_, at| *at + cold > now);
        state.found = state.found.filter(|found| *found + cold > now);
        // What has just gone cold is examined once more, which normally finishes it.
        let has_cooled = had_warmth && state.found.is_none() && state.windows.is_empty();
        state.resume = (work == Work::Truncated || has_cooled).then_some(now);
        (state.writes, state.extents, state.surveyed) = (0, extents, now);
        if !tail_windows.is_empty() {
            self.tails.entry(region.lin).or_insert_with(|| Tails::new(now)).windows.extend(tail_windows);
        }
    }

    pub fn postpone_survey(&mut self, region: Region, now: Instant) {
        if let Some(state) = self.regions.get_mut(&region) {
            state.resume = Some(now + RETRY_DELAY);
        }
    }

    /// Returns the regions whose records still exist, for a caller that deletes them.
    pub fn take_recorded(&mut self) -> Vec<Region> {
        let recorded =
            |(region, state): (&Region, &mut RegionState)| std::mem::take(&mut state.has_record).then_some(*region);
        self.regions.iter_mut().filter_map(recorded).collect()
    }
}

#[cfg(test)]
mod tests {
    use runtime::Clock;
    use types::Revision;

    use super::*;

    const COLD: Duration = Duration::from_secs(3600);
    const LIN: Lin = Lin(2);

    fn write(schedule: &mut Schedule, has_tails: bool, now: Instant) {
        assert!(
            schedule.add_write(WrittenWindow { lin: LIN, offset: 0, weight: 1, has_tails, revision: Revision(3) }, now)
        );
    }

    #[tokio::test]
    async fn tails_are_flushed_before_they_are_refused_but_a_few_bytes_wait() {
        let start = Clock::real().now();
        let seconds_until_due = |bytes, is_at_end| {
            let mut schedule = Schedule::default();
            write(&mut schedule, true, start);
            schedule.set_amount(LIN, TailAmount { bytes, is_at_end });
            (0..=3600).find(|seconds| !schedule.due_tails(start + Duration::from_secs(*seconds), COLD, 1).is_empty())
        };
        assert_eq!([seconds_until_due(1 << 20, false), seconds_until_due(32 << 10, true)], [Some(0); 2]);
        assert_eq!([seconds_until_due(32 << 10, false), seconds_until_due(100, true)], [Some(2), Some(3600)]);
    }

    #[tokio::test]
    async fn large_region_is_examined_after_many_writes_or_once_cold() {
        let start = Clock::real().now();
        let mut schedule = Schedule::default();
        write(&mut schedule, false, start);
        let examined =
            Examined { region: Region::at(LIN, 0), extents: 1600, tail_windows: [].into(), work: Work::Planned };
        schedule.examined(examined, start, COLD);
        (0..99).for_each(|_| write(&mut schedule, false, start));
        assert!(schedule.due_regions(start + COLD / 2, COLD, 1).is_empty());
        assert!(schedule.due_regions(start + COLD, COLD, 1)[0].warmth.windows.is_empty());
        write(&mut schedule, false, start);
        assert_eq!(schedule.due_regions(start, COLD, 1)[0].warmth.windows, BTreeSet::from([0]));
    }
}
