//! Waiting for a state that lasts. Requests are rare from the start, which saves CPU time but may miss a brief state.

use std::fmt::Display;
use std::time::Duration;

use super::ClusterError;
use super::wait::{EVENTUAL_DEADLINE, repeat};

/// Like [`super::wait_for`].
///
/// # Errors
/// `deadline` has passed.
pub fn wait_for<T, E: Display>(
    waiting_for: &str,
    deadline: Duration,
    poll: impl FnMut() -> Result<T, E>,
) -> Result<T, ClusterError> {
    repeat(waiting_for, deadline, Duration::ZERO, poll)
}

/// Like [`super::eventually`].
///
/// # Panics
/// The condition does not hold within two minutes.
#[track_caller]
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, EVENTUAL_DEADLINE, || condition().then_some(()).ok_or("not yet")).expect("the condition holds");
}
