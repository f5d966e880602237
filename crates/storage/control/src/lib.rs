//! The mechanisms that background work shares: access to the replicated [`State`], [`Task`]s, and long-running [`job`]s.
//!
//! Nothing here depends on Raft or the network, so code that builds on it can be tested without a cluster. The feature
//! `test-fixtures` provides a `LocalCluster` for that.

pub mod hold;
pub mod job;
#[cfg(any(test, feature = "test-fixtures"))]
#[path = "../tests/internal/local.rs"]
mod local;
pub mod secrets;
mod state;
mod task;

#[cfg(any(test, feature = "test-fixtures"))]
pub use local::LocalCluster;
pub use state::{By, State, StateError, optional};
pub use task::{CancelOnDrop, Supervisor, Task, TaskRunner};

/// Returns the wall clock time.
pub fn wall_time(clock: &runtime::Clock) -> types::Timestamp {
    let now = clock.wall();
    types::Timestamp { seconds: now.seconds, nanoseconds: now.nanoseconds }
}
