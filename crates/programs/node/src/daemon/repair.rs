//! The outcome of a restart that repairs damaged metadata (docs/protocols/storage-cluster.md#damaged-metadata).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use runtime::Shutdown;

/// The time between a restart that repaired nothing and the next. It keeps a transient read error from causing a loop.
const RESTART_BACKOFF: Duration = Duration::from_secs(3600);

/// What the process knows about the repair of its metadata. Startup records it, and the metadata scrub acts on it.
#[derive(Default)]
pub struct RepairState {
    /// Cancelled to make the process restart for a repair.
    pub restart: Shutdown,
    /// Whether that restart counts on a copy on the volumes. That may turn out to be damaged, so the state must then be kept.
    pub relies_on_copy: Arc<AtomicBool>,
    /// Whether an earlier process wrote the metadata, which may therefore have been damaged since.
    pub is_resumed: AtomicBool,
    /// Whether this process was started for a repair, which then found no damage or could not use the intact copy.
    pub was_futile: AtomicBool,
    /// Describes damage to the state store that the repair has left, for lack of an intact copy.
    pub state_damage: OnceLock<String>,
    /// Whether that state was kept although there are other voters, so that a further restart can give it up.
    pub is_postponed: AtomicBool,
}

impl RepairState {
    /// Returns how long after its start this process may restart for a repair.
    pub fn restart_delay(&self) -> Duration {
        if self.was_futile.load(Ordering::Relaxed) { RESTART_BACKOFF } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn futile_restart_only_delays_the_next() {
        let state = RepairState::default();
        assert_eq!(state.restart_delay(), Duration::ZERO);
        state.was_futile.store(true, Ordering::Relaxed);
        assert_eq!(state.restart_delay(), RESTART_BACKOFF);
    }
}
