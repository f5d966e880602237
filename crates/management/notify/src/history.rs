//! What one node has seen of the alerts.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use types::Timestamp;
use wire::v1;

/// The alerts of the last evaluation, and when each was first seen. Clones share it.
#[derive(Clone, Default)]
pub struct History(Arc<Mutex<BTreeMap<String, v1::Timestamp>>>);

impl History {
    /// Gives each alert without a start time the one that is remembered, or else `now`.
    pub fn date(&self, alerts: &mut [v1::Alert], now: Timestamp) {
        let seen = self.0.lock();
        for alert in alerts {
            alert.start_time = alert.start_time.or_else(|| seen.get(&alert.key()).copied()).or(Some(now.into()));
        }
    }

    /// Remembers the start times of `alerts`, and forgets all others.
    pub fn remember(&self, alerts: &[v1::Alert]) {
        *self.0.lock() = alerts.iter().filter_map(|alert| Some((alert.key(), alert.start_time?))).collect();
    }
}
