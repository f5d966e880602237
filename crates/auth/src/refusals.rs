//! Lines in this node's log about calls that were refused at a door.
//!
//! Whoever is refused leaves a trace, and nobody who is refused can fill the log, nor the cluster's state, where such calls
//! leave nothing. Strangers and those with a certificate come through doors of their own, so no stranger uses up what is
//! there for the others.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use runtime::Clock;
use tokio::time::Instant;

/// Lines of a period: more than anybody reads, and a few MiB a day at most.
const LINES_MAX: u32 = 20;
/// How long it lasts.
const PERIOD: Duration = Duration::from_secs(60);
/// The longest text that a line quotes: a caller chooses the name of the method.
const QUOTED_LENGTH_MAX: usize = 200;

/// What is told of refused calls.
#[derive(Debug)]
pub struct Refusals {
    clock: Clock,
    period: Mutex<Period>,
}

#[derive(Debug)]
struct Period {
    began: Instant,
    told: u32,
    untold: u64,
}

impl Refusals {
    pub fn new(clock: Clock) -> Self {
        let period = Mutex::new(Period { began: clock.now(), told: 0, untold: 0 });
        Self { clock, period }
    }

    /// Writes a line, if there is one left, and how many calls none was left for.
    pub fn tell(&self, reason: &str) {
        let counted = self.period.lock().unwrap_or_else(PoisonError::into_inner).count(self.clock.now());
        let Some(untold) = counted else { return };
        let reason = reason.get(..reason.floor_char_boundary(QUOTED_LENGTH_MAX)).unwrap_or_default();
        if untold > 0 {
            tracing::info!(calls = untold, "refused more calls than are told");
        }
        tracing::info!(reason, "refused a call");
    }
}

impl Period {
    /// Counts a refused call. If it is to be told, gives how many were not since the last one that was.
    fn count(&mut self, now: Instant) -> Option<u64> {
        if now.saturating_duration_since(self.began) >= PERIOD {
            (self.began, self.told) = (now, 0);
        }
        if self.told == LINES_MAX {
            self.untold += 1;
            return None;
        }
        self.told += 1;
        Some(std::mem::take(&mut self.untold))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn so_many_refused_calls_are_told_in_a_minute_and_the_others_are_counted() {
        let began = Clock::real().now();
        let mut period = Period { began, told: 0, untold: 0 };
        let told = (0..1000).filter(|_| period.count(began).is_some()).count();
        assert_eq!(told, 20);
        assert_eq!(period.count(began + PERIOD), Some(980));
        assert_eq!(period.count(began + PERIOD), Some(0));
    }
}
