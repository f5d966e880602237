//! A timer for stall detection.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Measures how long the current operation has been running. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct BusyTimer {
    started: Arc<Mutex<Option<Instant>>>,
}

impl BusyTimer {
    pub fn begin(&self, now: Instant) {
        *self.started.lock() = Some(now);
    }

    pub fn end(&self) {
        *self.started.lock() = None;
    }

    /// Returns the duration of the current operation, or zero when idle.
    pub fn elapsed(&self, now: Instant) -> Duration {
        self.started.lock().map_or(Duration::ZERO, |started| now.saturating_duration_since(started))
    }
}
