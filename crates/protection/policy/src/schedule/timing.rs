//! When a schedule runs next, and whether it is overdue.

use std::time::Duration;

use types::{RunFailure, ScheduleSpec, ScheduleState, Timestamp};

use crate::schedule::{Calendar, SpecError};

/// The delay before the first retry; it doubles with each consecutive failure.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_hours(1);
/// A run has until the following slot to succeed, within these bounds.
const GRACE_MIN: Duration = Duration::from_secs(30);
const GRACE_MAX: Duration = Duration::from_hours(24);
/// A clock this far behind the cursor was set back. A smaller gap is skew between leaders, and must not repeat a slot.
const SKEW_MAX: Duration = Duration::from_mins(10);

/// The deadlines of a schedule at one moment. Both are `None` if it is paused or runs on demand only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timing {
    /// The next slot or retry. A run serves all slots before its start, so any downtime causes one catch-up run.
    pub next_run: Option<Timestamp>,
    /// The first slot without a successful run, once its grace period is over.
    pub overdue_since: Option<Timestamp>,
}

impl Timing {
    /// Evaluates a schedule at the wall clock time `now`.
    pub fn of(spec: &ScheduleSpec, state: &ScheduleState, now: Timestamp) -> Result<Self, SpecError> {
        let Some(calendar) = Calendar::of(spec)?.filter(|_| !spec.paused) else { return Ok(Self::default()) };
        let slot = if state.cursor > now.plus(SKEW_MAX) { Some(now) } else { calendar.next_after(state.cursor) };
        let retry = state.failure.as_ref().filter(|failure| failure.retry_pending).map(retry_time);
        let is_overdue = |&slot: &Timestamp| {
            let following = calendar.next_after(slot).unwrap_or(slot);
            now > following.clamp(slot.plus(GRACE_MIN), slot.plus(GRACE_MAX))
        };
        let next_run = slot.into_iter().chain(retry).min();
        Ok(Self { next_run, overdue_since: calendar.next_after(state.satisfied).filter(is_overdue) })
    }
}

fn retry_time(failure: &RunFailure) -> Timestamp {
    let factor = 2_u32.saturating_pow(failure.count.saturating_sub(1));
    failure.at.plus(BACKOFF_MIN.saturating_mul(factor).min(BACKOFF_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanoseconds: 0 }
    }

    fn every(interval: &str) -> ScheduleSpec {
        ScheduleSpec { expression: Some(format!("@every {interval}")), ..ScheduleSpec::default() }
    }

    #[test]
    fn retries_back_off_but_never_delay_a_slot() {
        let next = |interval, count, retry_pending| {
            let failure = Some(RunFailure { at: at(100), count, reason: "failed".into(), retry_pending });
            let state = ScheduleState { failure, ..ScheduleState::default() };
            Timing::of(&every(interval), &state, at(100)).unwrap().next_run.unwrap().seconds
        };
        assert_eq!([1, 2, 3, u32::MAX].map(|count| next("1d", count, true)), [105, 110, 120, 3700]);
        assert_eq!(next("2m", 9, true), 120);
        assert_eq!(next("1d", 1, false), DAY);
    }

    #[test]
    fn clock_rollback_does_not_stop_runs_and_skew_repeats_none() {
        let state = ScheduleState { cursor: at(400 * DAY), ..ScheduleState::default() };
        let next = |now| Timing::of(&every("1d"), &state, at(now)).unwrap().next_run.unwrap().seconds;
        assert_eq!(next(400 * DAY - 60), 401 * DAY);
        assert_eq!(next(DAY + 7), DAY + 7);
    }

    #[test]
    fn a_slot_is_overdue_after_one_period_within_bounds() {
        for (interval, slot, deadline) in [("1s", 1, 31), ("1h", 3600, 7200), ("30d", 30 * DAY, 31 * DAY)] {
            let timing = |spec, now| Timing::of(&spec, &ScheduleState::default(), at(now)).unwrap();
            assert_eq!(timing(every(interval), deadline).overdue_since, None);
            assert_eq!(timing(every(interval), deadline + 1).overdue_since, Some(at(slot)));
            assert_eq!(timing(ScheduleSpec { paused: true, ..every(interval) }, deadline + 1), Timing::default());
        }
    }
}
