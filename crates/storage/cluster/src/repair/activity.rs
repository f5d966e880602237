//! Tracks the rate of repair, so that its end can be predicted. Also
//! tracks the scrubs, so that the status reports them without reading a disk.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Clock;
use tokio::time::Instant;
use types::VolumeId;

/// The rate of repair is an average over this period.
const RATE_WINDOW: Duration = Duration::from_secs(30);

/// What this node has been doing recently. Clones share their state.
#[derive(Clone)]
pub struct Activity {
    clock: Clock,
    recent: Arc<Mutex<Recent>>,
}

#[derive(Default)]
struct Recent {
    /// The start, the end and the bytes of each batch that ended within the window.
    repairs: VecDeque<(Instant, Instant, u64)>,
    scrubs: BTreeMap<VolumeId, ScrubState>,
}

/// When a volume was scrubbed, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScrubState {
    /// The end of the last pass.
    pub completed_seconds: Option<i64>,
    /// The latest time at which the next pass should end.
    pub due_seconds: i64,
}

impl Activity {
    /// Creates a tracker.
    pub fn new(clock: Clock) -> Self {
        Self { clock, recent: Arc::default() }
    }

    /// Records when a volume was scrubbed.
    pub(crate) fn record_scrub(&self, volume: VolumeId, state: ScrubState) {
        self.recent.lock().scrubs.insert(volume, state);
    }

    /// Returns when a volume was scrubbed, once its scrubber has started.
    pub(crate) fn scrub_state(&self, volume: VolumeId) -> Option<ScrubState> {
        self.recent.lock().scrubs.get(&volume).copied()
    }

    /// Records a batch of repairs that has just ended. `bytes` are counted before compression.
    pub(super) fn record_repair(&self, started: Instant, bytes: u64) {
        let now = self.clock.now();
        let mut recent = self.recent.lock();
        while recent.repairs.front().is_some_and(|(_, ended, _)| now.duration_since(*ended) > RATE_WINDOW) {
            recent.repairs.pop_front();
        }
        recent.repairs.push_back((started, now, bytes));
    }

    /// Returns the recent rate of repair, including its pauses, in bytes per second.
    pub(crate) fn repair_rate(&self) -> u64 {
        let now = self.clock.now();
        let recent = self.recent.lock();
        let batches = || recent.repairs.iter().filter(|(_, ended, _)| now.duration_since(*ended) <= RATE_WINDOW);
        let Some(started) = batches().map(|(started, ..)| started).min() else { return 0 };
        let bytes: u64 = batches().map(|(.., bytes)| bytes).sum();
        (bytes as f64 / now.duration_since(*started).as_secs_f64().max(1.0)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn rate_includes_pauses_and_expires() {
        let clock = Clock::real();
        let activity = Activity::new(clock.clone());
        activity.record_repair(clock.now(), 1000);
        clock.sleep(SECOND * 10).await;
        assert!((99..=100).contains(&activity.repair_rate()));
        clock.sleep(RATE_WINDOW).await;
        assert_eq!(activity.repair_rate(), 0);
    }
}
