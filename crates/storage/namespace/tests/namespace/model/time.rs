//! A model of state time.

use namespace::{TimeJump, View};
use types::{OperationError, Outcome, Timestamp};

use super::OperationResult;

/// How far state time may lead confirmed time.
const SLACK_MS: i64 = 600_000;

/// State time in milliseconds, the finest resolution that the histories use.
pub struct StateTime {
    now: i64,
    confirmed: i64,
    jump: Option<Jump>,
}

/// A pending clock jump.
#[derive(Clone, Copy)]
struct Jump {
    /// State time before the jump.
    from: i64,
    /// The latest clock reading.
    leader_clock: i64,
}

impl StateTime {
    pub fn of(view: &View) -> Self {
        assert_eq!(view.time_jump(), None);
        Self { now: milliseconds(view.state_time()), confirmed: milliseconds(view.confirmed_time()), jump: None }
    }

    pub fn now(&self) -> Timestamp {
        timestamp(self.now)
    }

    /// Returns the value that the next `CountTime` must quote.
    pub fn confirmed(&self) -> Timestamp {
        timestamp(self.confirmed)
    }

    /// Observes the clock of a new entry.
    pub fn observe(&mut self, clock: Timestamp) {
        let leader_clock = milliseconds(clock);
        let limit = self.confirmed + SLACK_MS;
        if leader_clock <= self.now {
            self.jump = None;
        } else if let Some(jump) = &mut self.jump {
            jump.leader_clock = leader_clock;
        } else if leader_clock <= limit {
            self.now = leader_clock;
        } else {
            self.jump = Some(Jump { from: self.now, leader_clock });
            self.now = limit;
        }
    }

    /// Adds measured time, ignoring duplicates.
    pub fn count(&mut self, after: Timestamp, length_ms: u32) {
        if after != self.confirmed() {
            return;
        }
        self.confirmed += i64::from(length_ms);
        match self.jump {
            Some(jump) => self.now = jump.leader_clock.min(self.confirmed + SLACK_MS),
            None => self.confirmed = self.confirmed.max(self.now),
        }
    }

    /// Accepts the jump unless the admin's reading is stale.
    pub fn accept(&mut self, seen: Timestamp) -> OperationResult {
        let Some(Jump { leader_clock, .. }) = self.jump else { return Ok(Outcome::Done) };
        if leader_clock > milliseconds(seen) + SLACK_MS {
            return Err(OperationError::TimeNotAccepted { seconds: timestamp(leader_clock).seconds });
        }
        *self = Self { now: leader_clock, confirmed: leader_clock, jump: None };
        Ok(Outcome::Done)
    }

    pub fn compare(&self, view: &View) {
        let jump = self.jump.map(|Jump { from, leader_clock }| TimeJump {
            from: timestamp(from),
            leader_clock: timestamp(leader_clock),
        });
        let actual = (view.state_time(), view.confirmed_time(), view.time_jump());
        assert_eq!(actual, (self.now(), self.confirmed(), jump), "state time, confirmed time and jump");
    }
}

fn milliseconds(time: Timestamp) -> i64 {
    time.seconds * 1000 + i64::from(time.nanoseconds / 1_000_000)
}

fn timestamp(milliseconds: i64) -> Timestamp {
    let nanoseconds = u32::try_from(milliseconds.rem_euclid(1000)).unwrap() * 1_000_000;
    Timestamp { seconds: milliseconds.div_euclid(1000), nanoseconds }
}
