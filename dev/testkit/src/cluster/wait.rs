//! Waiting for a condition.

use std::fmt::Display;
use std::fs;
use std::time::{Duration, Instant};

use rustix::process::Pid;

use super::ClusterError;

/// Polls often start a process, so they become rarer as the wait goes on.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(400);
/// A long wait pauses for a sixteenth of its duration so far, up to this limit.
const LONG_WAIT_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// A pause lasts this many times as long as the poll before it, so that costly polls leave the CPU to what they wait for.
const PAUSE_FACTOR: u32 = 4;

/// Calls `poll` until it returns `Ok`. An `Err` describes the current state, which a timeout reports.
pub fn wait_for<T, E: Display>(
    waiting_for: &str,
    deadline: Duration,
    mut poll: impl FnMut() -> Result<T, E>,
) -> Result<T, ClusterError> {
    let start = Instant::now();
    loop {
        let poll_start = Instant::now();
        let last_seen = match poll() {
            Ok(value) => return Ok(value),
            Err(seen) => seen.to_string(),
        };
        if start.elapsed() >= deadline {
            return Err(ClusterError::Deadline { waiting_for: waiting_for.to_owned(), waited: deadline, last_seen });
        }
        let pause = (start.elapsed() / 8).max(poll_start.elapsed() * PAUSE_FACTOR);
        let pause_max = (start.elapsed() / 16).clamp(POLL_INTERVAL_MAX, LONG_WAIT_INTERVAL_MAX);
        std::thread::sleep(pause.clamp(POLL_INTERVAL_MIN, pause_max));
    }
}

/// Waits until a condition holds, and panics if it does not within two minutes.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, Duration::from_mins(2), || condition().then_some(()).ok_or("not yet")).expect("the condition holds");
}

/// Waits until a process has obeyed `SIGSTOP`. Its main thread takes the signal and then stops the others, so on a busy
/// machine they can still serve requests well after `kill` has returned.
pub fn wait_until_stopped(pid: Pid) -> Result<(), ClusterError> {
    let path = format!("/proc/{}/status", pid.as_raw_nonzero());
    wait_for("the process to stop", Duration::from_mins(1), || {
        let status = fs::read_to_string(&path).map_err(|error| error.to_string())?;
        if status.contains("State:\tT") { Ok(()) } else { Err(status) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_once_condition_holds() {
        let mut polls = 0;
        let value = wait_for("three polls", Duration::from_secs(10), || {
            polls += 1;
            if polls < 3 { Err(format!("{polls} polls")) } else { Ok(polls) }
        });
        assert_eq!(value.unwrap(), 3);
    }

    #[test]
    fn timeout_names_condition_and_last_state() {
        let error = wait_for("rain", Duration::ZERO, || Err::<(), _>("sun")).unwrap_err();
        assert_eq!(error.to_string(), "timed out after 0ns waiting for rain; last seen: sun");
    }
}
