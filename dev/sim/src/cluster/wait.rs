//! Waiting for a condition, in virtual time.

use std::fmt::Display;
use std::time::Duration;

use super::{ClusterError, world};

/// Polls often run a command, so they become rarer as the wait goes on.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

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
    mut poll: impl FnMut() -> Result<T, E>,
) -> Result<T, ClusterError> {
    let start = world().now();
    loop {
        let last_seen = match poll() {
            Ok(value) => return Ok(value),
            Err(seen) => seen.to_string(),
        };
        let elapsed = world().now() - start;
        if elapsed >= deadline {
            return Err(ClusterError::Deadline { waiting_for: waiting_for.to_owned(), waited: deadline, last_seen });
        }
        sleep((elapsed / 8).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}

/// Waits until a condition holds, and panics if it does not within two minutes.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, Duration::from_mins(2), || condition().then_some(()).ok_or("not yet")).expect("the condition holds");
}

/// Advances the world. `std::thread::sleep` would stop it instead.
///
/// # Panics
/// A process has panicked.
pub fn sleep(time: Duration) {
    world().advance(time);
    world().check().expect("no process panics");
}
