//! The outcome of a restart that repairs damaged metadata (docs/protocols/storage-cluster.md#damaged-metadata).

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use runtime::Shutdown;

/// The time between a restart that found no damage and the next. It keeps a transient read error from causing a loop.
const RESTART_BACKOFF: Duration = Duration::from_secs(3600);

/// What the process knows about the repair of its metadata. Startup records it, and the metadata scrub acts on it.
#[derive(Default)]
pub struct RepairState {
    /// Cancelled to make the process restart for a repair.
    pub restart: Shutdown,
    /// Whether an earlier process wrote the metadata, which may therefore have been damaged since.
    pub is_resumed: AtomicBool,
    /// Whether this process was started for a repair, which then found no damage.
    pub has_found_nothing: AtomicBool,
    /// Describes damage to the state store that the repair has left, and that only `--repair` can remove.
    pub state_damage: OnceLock<String>,
}

impl RepairState {
    /// Returns how long after its start this process may restart for a repair, or `None` if only `--repair` can help.
    pub fn restart_delay(&self) -> Option<Duration> {
        let delay = if self.has_found_nothing.load(Ordering::Relaxed) { RESTART_BACKOFF } else { Duration::ZERO };
        self.state_damage.get().is_none().then_some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_that_found_nothing_only_delays_the_next() {
        let state = RepairState::default();
        assert_eq!(state.restart_delay(), Some(Duration::ZERO));
        state.has_found_nothing.store(true, Ordering::Relaxed);
        assert_eq!(state.restart_delay(), Some(RESTART_BACKOFF));
        state.state_damage.get_or_init(|| "a damaged table".to_owned());
        assert_eq!(state.restart_delay(), None);
    }
}
