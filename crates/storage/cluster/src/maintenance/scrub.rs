//! Reads and verifies every block within the configured period. One task runs per volume.
//!
//! Blocks are decoded and checked against their digests, which also catches data that was wrong before its CRC was
//! computed. The block store quarantines corrupt blocks, and `recovery` reports them.
//!
//! A pass visits blocks in disk order at an even rate and takes slightly less than half the period, since a block may be
//! read early in one pass and late in the next. A node that was offline catches up as fast as clients allow. The
//! position is saved about once a minute. The wall clock only sets the pace, and decides when a scrub is overdue.
//!
//! A [requested scrub](super::requested_scrub) counts as a completed pass, but does not move the position.

use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use blockstore::{ScrubProgress, ScrubReport};
use control::Task;
use runtime::Clock;
use types::VolumeId;

use crate::pacing::{CurrentPace, Pace, transfer_time};
use crate::repair::{Activity, ScrubState};
use crate::{ClusterError, Result};

/// The volume also limits the bytes of a step.
pub(super) const STEP_BLOCKS: usize = 2048;
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The longest sleep, so that new blocks, new settings and clock changes are noticed.
const WAIT_MAX: Duration = Duration::from_secs(60);
const SAVE_INTERVAL_SECONDS: i64 = 60;

#[derive(Debug)]
struct Pass {
    progress: ScrubProgress,
    saved_seconds: i64,
}

/// The task that scrubs one volume.
pub struct Scrubber {
    volumes: Arc<Volumes>,
    volume: VolumeId,
    pace: CurrentPace,
    activity: Activity,
    pass: Option<Pass>,
}

impl Scrubber {
    /// Creates the task for `volume`.
    pub const fn new(volumes: Arc<Volumes>, volume: VolumeId, pace: CurrentPace, activity: Activity) -> Self {
        Self { volumes, volume, pace, activity, pass: None }
    }
}

impl Task for Scrubber {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let known = self.activity.scrub_state(self.volume);
        if let Some((pass, known)) = self.pass.as_mut().zip(known) {
            // A requested scrub may have ended since the last step.
            pass.progress.completed_seconds = known.completed_seconds;
        }
        let pace = *self.pace.borrow();
        let delay = step(&self.volumes, self.volume, &mut self.pass, pace, clock).await;
        let state = self.pass.as_ref().map(|pass| pace.scrub_state(&pass.progress));
        if let Some(state) = state.filter(|_| state != known) {
            self.activity.record_scrub(self.volume, state);
        }
        Ok(delay?.min(WAIT_MAX))
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::info!(volume = %self.volume, %error, "scrub failed");
        RETRY_DELAY
    }
}

/// Scrubs a few blocks if they are due, and returns the delay until the next step.
async fn step(
    volumes: &Volumes,
    volume: VolumeId,
    pass: &mut Option<Pass>,
    pace: Pace,
    clock: &Clock,
) -> Result<Duration> {
    let now = clock.wall().seconds;
    let pass = match pass {
        Some(pass) => pass,
        None => pass.insert(Pass::resume(volumes.scrub_progress(volume).await?, now)),
    };
    pass.restart_if_clock_set_back(now, pace);
    let live = volumes.usage(volume).await?.live_bytes;
    let wait = wait(&pass.progress, live, now, pace);
    if !wait.is_zero() {
        return Ok(wait);
    }
    let scrubbed = volumes.scrub(volume, pass.progress.after, STEP_BLOCKS).await?;
    let is_complete = pass.advance(&scrubbed, now, pace);
    if is_complete || now - pass.saved_seconds >= SAVE_INTERVAL_SECONDS {
        volumes.save_scrub_progress(volume, pass.progress).await?;
        pass.saved_seconds = now;
    }
    Ok(transfer_time(scrubbed.bytes, pace.scrub_rate))
}

impl Pass {
    fn resume(saved: Option<ScrubProgress>, now: i64) -> Self {
        let fresh = ScrubProgress { started_seconds: now, ..ScrubProgress::default() };
        Self { progress: saved.unwrap_or(fresh), saved_seconds: now }
    }

    fn restart_if_clock_set_back(&mut self, now: i64, pace: Pace) {
        if self.progress.started_seconds > now.saturating_add(pace.scrub_period_seconds) {
            self.progress = ScrubProgress { started_seconds: now, ..self.progress };
        }
    }

    /// Records a step and returns whether it ended the pass. The next pass starts no earlier than this one was due to
    /// end, so that small volumes are not read continuously.
    fn advance(&mut self, scrubbed: &ScrubReport, now: i64, pace: Pace) -> bool {
        self.progress.bytes += scrubbed.bytes;
        self.progress.after = scrubbed.next;
        if scrubbed.next.is_some() {
            return false;
        }
        let due = self.progress.started_seconds.saturating_add(pace.pass_seconds());
        self.progress =
            ScrubProgress { after: None, bytes: 0, started_seconds: due.max(now), completed_seconds: Some(now) };
        true
    }
}

impl Pace {
    /// A new volume has a whole period for its first pass.
    pub(super) fn scrub_state(self, progress: &ScrubProgress) -> ScrubState {
        let since = progress.completed_seconds.unwrap_or(progress.started_seconds);
        let due_seconds = since.saturating_add(self.scrub_period_seconds);
        ScrubState { completed_seconds: progress.completed_seconds, due_seconds }
    }

    /// 45% of the period, so that two passes fit with some slack.
    const fn pass_seconds(self) -> i64 {
        self.scrub_period_seconds / 20 * 9
    }
}

/// Returns the delay until the next bytes of a pass are due.
fn wait(progress: &ScrubProgress, live_bytes: u64, now: i64, pace: Pace) -> Duration {
    let share = u128::from(progress.bytes) * u128::from(pace.pass_seconds().unsigned_abs());
    let since_begin = i64::try_from(share / u128::from(live_bytes.max(1))).unwrap_or(i64::MAX);
    let due = progress.started_seconds.saturating_add(since_begin.min(pace.pass_seconds()));
    Duration::from_secs(u64::try_from(due.saturating_sub(now)).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use blockstore::ScrubCursor;
    use blockstore::volumes::fixture::{Fixture, block};

    use super::*;

    const PACE: Pace = Pace {
        scrub_period_seconds: 1000,
        scrub_rate: 1 << 20,
        repair_rate: 0,
        compaction_rate: 0,
        defragment_after: Duration::ZERO,
    };

    fn scrubbed(bytes: u64, next: Option<u64>) -> ScrubReport {
        let next = next.map(|offset| ScrubCursor { segment: 1, offset });
        ScrubReport { blocks: 1, bytes, bad: Vec::new(), next }
    }

    fn begun(bytes: u64) -> ScrubProgress {
        ScrubProgress { bytes, started_seconds: 5000, ..ScrubProgress::default() }
    }

    #[test]
    fn progress_tracks_elapsed_time() {
        assert_eq!(wait(&begun(0), 1000, 5000, PACE), Duration::ZERO);
        assert_eq!(wait(&begun(100), 1000, 5000, PACE), Duration::from_secs(45));
        assert_eq!(wait(&begun(100), 1000, 5045, PACE), Duration::ZERO);
        assert_eq!(wait(&begun(100), 1000, 9999, PACE), Duration::ZERO, "catching up after downtime");
        assert_eq!(wait(&begun(7), 0, 5000, PACE), Duration::from_secs(450), "all blocks were deleted");
    }

    #[test]
    fn early_finish_delays_next_pass() {
        let mut pass = Pass::resume(None, 5000);
        assert!(!pass.advance(&scrubbed(10, Some(3)), 5001, PACE));
        assert_eq!((pass.progress.bytes, pass.progress.after.map(|cursor| cursor.offset)), (10, Some(3)));
        assert!(pass.advance(&scrubbed(10, None), 5002, PACE));
        let next = ScrubProgress { after: None, bytes: 0, started_seconds: 5450, completed_seconds: Some(5002) };
        assert_eq!(pass.progress, next);
        assert_eq!(wait(&pass.progress, 20, 5002, PACE), Duration::from_secs(448));
    }

    #[test]
    fn scrub_is_due_a_period_after_the_last_one_or_after_the_first_start() {
        assert_eq!(PACE.scrub_state(&begun(0)).due_seconds, 6000);
        assert_eq!(PACE.scrub_state(&ScrubProgress { completed_seconds: Some(4600), ..begun(0) }).due_seconds, 5600);
    }

    #[test]
    fn late_finish_starts_next_pass_immediately() {
        let mut pass = Pass::resume(Some(begun(0)), 7000);
        assert!(pass.advance(&scrubbed(10, None), 7000, PACE));
        assert_eq!(pass.progress.started_seconds, 7000);
    }

    #[test]
    fn clock_set_back_does_not_stall_scrub() {
        let mut pass = Pass::resume(Some(begun(10)), 0);
        pass.restart_if_clock_set_back(4500, PACE);
        assert_eq!(pass.progress, begun(10));
        pass.restart_if_clock_set_back(1000, PACE);
        assert_eq!(wait(&pass.progress, 10, 1000, PACE), Duration::from_secs(450));
        assert_eq!(pass.progress.started_seconds, 1000);
    }

    #[tokio::test]
    async fn pass_resumes_after_restart() {
        const TWO_STEPS: u64 = 2 * STEP_BLOCKS as u64;
        let mut fixture = Fixture::new(testkit::tasks()).await;
        let clock = Clock::simulated(Clock::real().wall());
        fixture.volumes.put(fixture.first, (1..=TWO_STEPS + 1).map(block).collect()).await.unwrap();
        let mut pass = None;
        for _ in 0..2 {
            step(&fixture.volumes, fixture.first, &mut pass, PACE, &clock).await.unwrap();
            clock.jump(PACE.pass_seconds() * 1_000_000_000);
        }
        fixture.reopen_after(|_, _| {}).await;
        let saved = || async { fixture.volumes.scrub_progress(fixture.first).await.unwrap().unwrap() };
        let rest = fixture.volumes.scrub(fixture.first, saved().await.after, STEP_BLOCKS).await.unwrap();
        assert_eq!(rest.blocks, 1);

        step(&fixture.volumes, fixture.first, &mut None, PACE, &clock).await.unwrap();

        assert!(saved().await.completed_seconds.is_some(), "one step was left");
        fixture.close().await;
    }
}
