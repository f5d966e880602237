//! Waiting for a condition, in virtual time.

use std::fmt::Display;
use std::time::Duration;

use super::{ClusterError, world};

/// Polls become rarer as the wait goes on.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A request costs as much CPU time as leaving three nodes idle for about this long.
const REQUEST_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// For this long, even requests are frequent enough to catch a job in progress.
const EAGER_TIME: Duration = Duration::from_secs(1);
pub(super) const EVENTUAL_DEADLINE: Duration = Duration::from_mins(2);

/// Calls `poll` until it returns `Ok`. An `Err` describes the current state, which a timeout reports.
///
/// # Errors
/// `deadline` has passed.
///
/// # Panics
/// A process has panicked.
pub fn wait_for<T, E: Display>(
    waiting_for: &str,
    deadline: Duration,
    poll: impl FnMut() -> Result<T, E>,
) -> Result<T, ClusterError> {
    repeat(waiting_for, deadline, EAGER_TIME, poll)
}

/// After `eager_time`, pauses longer between polls that make requests, which are those that take virtual time.
pub(super) fn repeat<T, E: Display>(
    waiting_for: &str,
    deadline: Duration,
    eager_time: Duration,
    mut poll: impl FnMut() -> Result<T, E>,
) -> Result<T, ClusterError> {
    let start = world().now();
    loop {
        let before = world().now();
        let last_seen = match poll() {
            Ok(value) => return Ok(value),
            Err(seen) => seen.to_string(),
        };
        let elapsed = world().now() - start;
        if elapsed >= deadline {
            return Err(ClusterError::Deadline { waiting_for: waiting_for.to_owned(), waited: deadline, last_seen });
        }
        let is_sparing = elapsed >= eager_time && world().now() > before;
        let pause = if is_sparing { (elapsed / 3).max(REQUEST_INTERVAL_MIN) } else { elapsed / 8 };
        sleep(pause.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}

/// Waits until a condition holds, and panics if it does not within two minutes.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, EVENTUAL_DEADLINE, || condition().then_some(()).ok_or("not yet")).expect("the condition holds");
}

/// Advances the world. `std::thread::sleep` would stop it instead.
///
/// # Panics
/// A process has panicked.
pub fn sleep(time: Duration) {
    world().advance(time);
    world().check().expect("no process panics");
}
