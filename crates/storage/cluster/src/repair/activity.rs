//! Tracks client I/O and the rate of repair, so that repair yields to clients and its end can be predicted. Also
//! tracks the scrubs, so that the status reports them without reading a disk.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Clock;
use tokio::time::Instant;
use types::VolumeId;

/// Clients count as active for this long after a request. Longer than the interval at which nodes survey each other.
const CLIENT_WINDOW: Duration = Duration::from_secs(3);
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
    client_io: Option<Instant>,
    peers_serve_clients: bool,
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

    /// Records that a client is reading or writing blocks through this node.
    pub fn record_client_io(&self) {
        self.recent.lock().client_io = Some(self.clock.now());
    }

    /// Returns whether a client has just done so.
    pub(crate) fn serves_clients(&self) -> bool {
        self.recent.lock().client_io.is_some_and(|last| self.clock.now().duration_since(last) < CLIENT_WINDOW)
    }

    /// Records whether any node reported client I/O in the latest survey.
    pub(crate) fn set_peers_serve_clients(&self, serve_clients: bool) {
        self.recent.lock().peers_serve_clients = serve_clients;
    }

    /// Returns how long repair must pause after working for `worked`, to keep to its share of the time.
    pub(crate) fn pause(&self, worked: Duration, share_percent: u32) -> Duration {
        let peers_serve_clients = self.recent.lock().peers_serve_clients;
        let share = share_percent.clamp(1, 100);
        if peers_serve_clients || self.serves_clients() { worked * (100 - share) / share } else { Duration::ZERO }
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
        let Some((started, ..)) = batches().next() else { return 0 };
        let bytes: u64 = batches().map(|(.., bytes)| bytes).sum();
        (bytes as f64 / now.duration_since(*started).as_secs_f64().max(1.0)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn repair_pauses_only_while_clients_are_active() {
        let clock = Clock::real();
        let activity = Activity::new(clock.clone());
        assert_eq!(activity.pause(SECOND, 20), Duration::ZERO);
        activity.record_client_io();
        assert_eq!((activity.pause(SECOND, 20), activity.pause(SECOND, 100)), (SECOND * 4, Duration::ZERO));
        clock.sleep(CLIENT_WINDOW).await;
        assert_eq!(activity.pause(SECOND, 20), Duration::ZERO);
        activity.set_peers_serve_clients(true);
        assert_eq!(activity.pause(SECOND, 50), SECOND);
    }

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
