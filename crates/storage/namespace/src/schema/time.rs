//! State time: a monotonic clock derived from the leaders' wall clocks, with bounded steps
//! (docs/protocols/storage-cluster.md#cluster-time).
//!
//! Each batch carries its leader's clock, which may be arbitrarily wrong. If the clock goes back, state time pauses. A
//! forward jump would expire retained data early, so state time may lead *confirmed time* by at most [`TIME_SLACK`].
//! The leader advances confirmed time with `CountTime` operations measured on its monotonic clock.
//!
//! After a larger jump, state time advances by the slack and then only with confirmed time, until the clocks agree with
//! it again or an admin accepts the jump. Operations continue meanwhile, but age-based deletion waits while there is a
//! [`TimeJump`].
//!
//! An accepted jump is remembered as skipped time, which counts towards no grace period. Only an administrator can
//! set state time back.
//!
//! State time follows smaller steps, and a clock that runs fast, without an alert. What it gains that way is skipped time
//! too. Snapshot locks ignore wall clocks altogether, and count only *measured time*: the sum of all `CountTime` operations.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::{OperationError, Revision, Timestamp};

/// How far state time may lead confirmed time. Covers late updates and a few minutes without a leader, but not a
/// one-hour daylight saving error.
pub const TIME_SLACK: Duration = Duration::from_secs(600);
/// How far clocks may differ before one counts as wrong. Far more than NTP leaves.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
/// The longest jump that needs no administrator. Clocks that were all wrong at boot look just like an outage.
const OUTAGE_MAX: Duration = Duration::from_hours(7 * 24);
/// How far state time leads confirmed time if the clock is right and one `CountTime` operation is late.
const REGULAR_LEAD_MAX: Duration = Duration::from_secs(120);
/// The number of accepted jumps that are remembered separately.
const SKIPS: usize = 32;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateTime {
    /// State time; decreases only by [`Self::rewind`].
    pub now: Timestamp,
    /// Confirmed time: state time at the last update, or later if the clocks lag the measured time.
    pub confirmed: Timestamp,
    /// The pending clock jump, if any.
    pub jump: Option<TimeJump>,
    /// The revision that last set state time back.
    pub rewound: Revision,
    /// The accepted jumps, oldest first. The first stands for all earlier ones too.
    skips: [Skip; SKIPS],
    /// Measured time since the cluster was created.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub measured: Duration,
    /// What state time has gained on measured time in small steps, and is not in `skips` yet.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    gained: Duration,
}

/// State time that passed without being measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Skip {
    end_seconds: i64,
    length_seconds: u64,
}

/// A forward jump of the leader's clock that has not been accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeJump {
    /// State time before the jump.
    pub from: Timestamp,
    /// The latest reading of the leader's clock.
    pub leader_clock: Timestamp,
}

impl StateTime {
    /// Sets state time unconditionally.
    pub fn reset(&mut self, leader_clock: Timestamp) {
        *self = Self { now: leader_clock, confirmed: leader_clock, jump: None, ..*self };
    }

    /// Advances state time toward the leader's clock, within the slack.
    pub fn observe(&mut self, leader_clock: Timestamp) {
        let limit = self.confirmed.plus(TIME_SLACK);
        match &mut self.jump {
            Some(_) if leader_clock <= self.now => self.jump = None,
            Some(jump) => jump.leader_clock = leader_clock,
            None if leader_clock <= limit => self.now = self.now.max(leader_clock),
            None => {
                self.jump = Some(TimeJump { from: self.now, leader_clock });
                self.now = self.now.max(limit);
            }
        }
    }

    /// Adds measured time if confirmed time still equals `after`, so that duplicates are ignored.
    pub fn count(&mut self, after: Timestamp, length: Duration) {
        if self.confirmed != after {
            return;
        }
        self.confirmed = self.confirmed.plus(length);
        self.measured = self.measured.saturating_add(length);
        match self.jump {
            None => {
                self.gained = self.gained.saturating_add(self.lead());
                self.confirmed = self.confirmed.max(self.now);
                if self.gained > CLOCK_SKEW_MAX {
                    let length_seconds = self.gained.as_secs();
                    self.gained = self.gained.saturating_sub(Duration::from_secs(length_seconds));
                    self.skip(Skip { end_seconds: self.now.seconds, length_seconds });
                }
            }
            Some(jump) => self.now = self.now.max(self.confirmed.plus(TIME_SLACK).min(jump.leader_clock)),
        }
    }

    /// Accepts the pending jump, unless the clock is more than the slack beyond `accepted`.
    pub fn accept(&mut self, accepted: Timestamp) -> Result<(), OperationError> {
        let Some(jump) = self.jump else { return Ok(()) };
        if jump.leader_clock > accepted.plus(TIME_SLACK) {
            return Err(OperationError::TimeNotAccepted { seconds: jump.leader_clock.seconds });
        }
        let end = self.now.max(jump.leader_clock);
        self.skip(Skip { end_seconds: end.seconds, length_seconds: end.seconds_after(self.confirmed) });
        self.reset(end);
        Ok(())
    }

    fn skip(&mut self, skip: Skip) {
        // Moving the oldest skip to a later time can only lengthen a grace period.
        let [oldest, next, ..] = &mut self.skips;
        next.length_seconds = next.length_seconds.saturating_add(oldest.length_seconds);
        *oldest = skip;
        self.skips.rotate_left(1);
    }

    /// Returns how far state time is ahead of confirmed time.
    fn lead(&self) -> Duration {
        let seconds = self.now.seconds_after(self.confirmed);
        let whole = self.confirmed.plus(Duration::from_secs(seconds));
        if self.now <= whole {
            return Duration::from_secs(seconds);
        }
        Duration::new(seconds, (self.now.nanoseconds + 1_000_000_000 - whole.nanoseconds) % 1_000_000_000)
    }

    /// Returns the measured time at which `period` will have passed. The next count includes time that is already past.
    pub fn measured_after(&self, period: Duration) -> Duration {
        self.measured.saturating_add(self.lead()).saturating_add(period)
    }

    /// Sets state time back to the leader's clock, which must be within the slack of `actual`.
    pub fn rewind(&mut self, actual: Timestamp, leader_clock: Timestamp, at: Revision) -> Result<(), OperationError> {
        if actual.seconds.abs_diff(leader_clock.seconds) > TIME_SLACK.as_secs() {
            return Err(OperationError::TimeNotAccepted { seconds: leader_clock.seconds });
        }
        if leader_clock >= self.now {
            return Ok(());
        }
        for skip in self.skips.iter_mut().filter(|skip| skip.end_seconds > leader_clock.seconds) {
            skip.length_seconds = skip.length_seconds.saturating_sub(skip.end_seconds.abs_diff(leader_clock.seconds));
            skip.end_seconds = leader_clock.seconds;
        }
        self.rewound = at;
        self.reset(leader_clock);
        Ok(())
    }

    /// Returns state time less the jumps within the last `period` of measured time.
    pub fn excluding_jumps(&self, period: Duration) -> Timestamp {
        let now = self.now.min(self.confirmed.plus(REGULAR_LEAD_MAX));
        let mut seconds = now.seconds;
        for skip in self.skips.iter().rev() {
            if skip.end_seconds >= seconds.saturating_sub_unsigned(period.as_secs()) {
                seconds = seconds.saturating_sub_unsigned(skip.length_seconds);
            }
        }
        Timestamp { seconds, ..now }
    }

    /// Returns whether the reading `leader_clock` is a jump that the voters may confirm as an outage.
    pub fn may_be_outage(mut self, leader_clock: Timestamp) -> bool {
        self.observe(leader_clock);
        self.jump.is_some() && leader_clock <= self.confirmed.plus(OUTAGE_MAX)
    }

    /// Returns the date of something that is created at the reading `leader_clock`, and whether it may be wrong.
    pub fn date(mut self, leader_clock: Timestamp) -> (Timestamp, bool) {
        self.observe(leader_clock);
        let ahead = self.now.seconds_after(leader_clock);
        if ahead <= CLOCK_SKEW_MAX.as_secs() {
            return (self.now, self.jump.is_some());
        }
        // If jumps explain the difference, the clock has probably been corrected. Otherwise it has gone wrong.
        let lengths = self.skips.iter().map(|skip| skip.length_seconds);
        let explained = lengths.fold(2 * TIME_SLACK.as_secs(), u64::saturating_add);
        (if ahead <= explained { leader_clock } else { self.now }, true)
    }
}

#[cfg(test)]
mod tests {
    use runtime::Seed;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const SLACK: i64 = TIME_SLACK.as_secs() as i64;

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanoseconds: 0 }
    }

    fn starting_at(seconds: i64) -> StateTime {
        let mut time = StateTime::default();
        time.reset(at(seconds));
        time
    }

    #[test]
    fn jump_advances_by_slack_then_by_measured_time() {
        let mut time = starting_at(1000);
        time.observe(at(1000 + SLACK + 1));
        let jump = Some(TimeJump { from: at(1000), leader_clock: at(1000 + SLACK + 1) });
        assert_eq!((time.now, time.jump), (at(1000 + SLACK), jump));
        for _ in 0..100 {
            time.observe(at(1_000_000));
        }
        assert_eq!(time.now, at(1000 + SLACK), "further entries must not advance time");
        time.count(time.confirmed, MINUTE);
        assert_eq!(time.now, at(1060 + SLACK));
        assert_eq!(time.jump.map(|jump| jump.from), Some(at(1000)));
    }

    #[test]
    fn backward_clock_pauses_time_and_recovery_is_no_jump() {
        let mut time = starting_at(100_000);
        for minute in 0..60 {
            time.observe(at(96_400 + 60 * minute));
            assert_eq!((time.now, time.jump), (at(100_000), None));
            time.count(time.confirmed, MINUTE);
        }
        time.observe(at(103_600));
        assert_eq!((time.now, time.jump), (at(103_600), None), "the hour was confirmed");
    }

    #[test]
    fn duplicate_count_is_ignored() {
        let mut time = starting_at(1000);
        time.count(at(1000), MINUTE);
        time.count(at(1000), 100 * MINUTE);
        assert_eq!(time.confirmed, at(1060));
    }

    #[test]
    fn reverted_jump_is_cleared() {
        let mut time = starting_at(1000);
        time.observe(at(500_000));
        time.observe(at(1003));
        assert_eq!((time.now, time.jump), (at(1000 + SLACK), None), "state time never goes back");
    }

    #[test]
    fn accept_requires_matching_time() {
        let mut time = starting_at(1000);
        time.observe(at(500_000));
        let before = time;
        assert_eq!(time.accept(at(500_000 - SLACK - 1)), Err(OperationError::TimeNotAccepted { seconds: 500_000 }));
        assert_eq!(time, before);
        time.observe(at(500_100));
        time.accept(at(500_000)).unwrap();
        assert_eq!((time.now, time.confirmed, time.jump), (at(500_100), at(500_100), None));
        time.accept(at(1)).unwrap();
        assert_eq!(time.now, at(500_100), "nothing is left to accept");
    }

    fn jump_to(time: &mut StateTime, seconds: i64) {
        time.observe(at(seconds));
        time.accept(at(seconds)).unwrap();
    }

    #[test]
    fn accepted_jumps_count_towards_no_period() {
        let hour = 60 * MINUTE;
        let mut time = starting_at(1000);
        let is_over = |time: &StateTime| at(1000).plus(hour) <= time.excluding_jumps(hour);
        for minute in 1..=60 {
            assert!(!is_over(&time), "minute {minute}");
            let target = time.now.seconds + 86_400;
            jump_to(&mut time, target);
            time.count(time.confirmed, MINUTE);
            time.observe(time.confirmed);
        }
        assert!(is_over(&time));
        assert_eq!(time.excluding_jumps(MINUTE / 2), time.now, "no jump is that recent");
    }

    #[test]
    fn repeated_small_steps_count_towards_no_period() {
        let hour = 60 * MINUTE;
        for step in [1, 30, SLACK - 61] {
            let mut time = starting_at(1000);
            let mut minutes = 0;
            while time.excluding_jumps(hour) < at(1000).plus(hour) {
                time.observe(at(time.now.seconds + 60 + step));
                time.count(time.confirmed, MINUTE);
                minutes += 1;
            }
            assert!((59..=61).contains(&minutes), "{minutes} minutes with steps of {step} s");
            assert_eq!(time.measured, minutes * MINUTE);
        }
    }

    #[test]
    fn rewind_needs_the_actual_time_and_only_goes_back() {
        let mut time = starting_at(1000);
        jump_to(&mut time, 500_000);
        let before = time;
        let rejection = OperationError::TimeNotAccepted { seconds: 1100 };
        assert_eq!(time.rewind(at(1101 + SLACK), at(1100), Revision(7)), Err(rejection));
        time.rewind(at(900_000), at(900_000), Revision(7)).unwrap();
        assert_eq!(time, before);
        time.rewind(at(1090), at(1100), Revision(7)).unwrap();
        assert_eq!((time.now, time.confirmed, time.rewound), (at(1100), at(1100), Revision(7)));
        assert_eq!(time.excluding_jumps(MINUTE), at(1000));
    }

    #[test]
    fn corrected_clock_gives_the_date_but_one_that_is_behind_does_not() {
        let mut time = starting_at(100_000);
        assert_eq!(time.date(at(100_010)), (at(100_010), false));
        assert_eq!(time.date(at(500_000)), (at(100_000 + SLACK), true));
        assert_eq!(time.date(at(7)), (at(100_000), true));
        jump_to(&mut time, 500_000);
        assert_eq!(time.date(at(100_010)), (at(100_010), true));
        assert_eq!(time.date(at(7)), (at(500_000), true));
    }

    /// Successive leaders have clocks that are correct or off by up to a year, and most real time is confirmed.
    #[test]
    fn drift_is_bounded_by_one_slack_per_leader() {
        for random in testkit::seeds(200) {
            let mut real_time = 10_000_000;
            let mut leaders = 1;
            let mut offset = 0;
            let mut time = starting_at(real_time);
            let begin = time;
            let mut before = time;
            for _ in 0..2000 {
                match random.below(20) {
                    0 => {
                        leaders += 1;
                        let year = random.below(2 * 31_536_000) as i64 - 31_536_000;
                        offset = if random.below(2) == 0 { 0 } else { year };
                    }
                    1..8 => {
                        real_time += 60 + random.below(6) as i64;
                        time.count(time.confirmed, MINUTE);
                    }
                    _ => {
                        real_time += random.below(3) as i64;
                        time.observe(at(real_time + offset));
                    }
                }
                assert!(time.now >= before.now, "time went back: {before:?}, {time:?}");
                let passed = time.now.seconds_after(begin.now);
                let allowed = real_time - begin.now.seconds + leaders * (SLACK + 60);
                assert!(passed <= allowed as u64, "advanced {passed} s, at most {allowed} s allowed: {time:?}");
                before = time;
            }
        }
    }

    #[test]
    fn correct_clocks_never_cause_a_jump() {
        let random = Seed::fixed(7);
        let mut real_time = 0;
        let mut time = starting_at(real_time);
        for round in 0..10_000 {
            // Updates may be 50% late, with long idle periods between observations.
            real_time += 60 + random.below(30) as i64;
            time.count(time.confirmed, MINUTE);
            if round % 20 == 0 || random.below(5) == 0 {
                time.observe(at(real_time));
                assert_eq!((time.now, time.jump), (at(real_time), None));
            }
        }
    }
}
