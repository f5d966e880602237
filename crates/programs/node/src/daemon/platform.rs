//! The process's access to the outside world.

use runtime::{Clock, Files, Metrics, Seed, Tasks};
use types::Timestamp;

/// The clock, randomness, file system, metrics and tasks of the process. Clones share them.
#[derive(Clone)]
pub struct Platform {
    pub clock: Clock,
    pub seed: Seed,
    pub files: Files,
    pub metrics: Metrics,
    /// The root task group. Cancelling it shuts the process down.
    pub tasks: Tasks,
}

impl Platform {
    /// Returns the platform backed by the operating system.
    pub fn real() -> Self {
        Self {
            clock: Clock::real(),
            seed: Seed::from_os(),
            files: Files::real(),
            metrics: Metrics::new(),
            tasks: Tasks::new("holdfastd"),
        }
    }

    /// Returns the wall clock time.
    pub fn wall(&self) -> Timestamp {
        control::wall_time(&self.clock)
    }
}
