//! The files whose patches the cluster keeps refusing.
//!
//! A database's log can fill the room for tails faster than the nodes flush them. Each sync would then cost a refused commit before
//! its block and its real commit.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use types::Lin;

/// After a repeated refusal, a file gets no patches for this long.
const PAUSE: Duration = Duration::from_millis(200);
/// A refusal counts as repeated within this time of the last.
const MEMORY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct FullTails(BTreeMap<Lin, Refusal>);

#[derive(Debug)]
struct Refusal {
    time: Instant,
    is_repeated: bool,
}

impl FullTails {
    pub fn record_refusal(&mut self, lin: Lin, now: Instant) {
        self.0.retain(|_, refusal| now < refusal.time + MEMORY);
        let is_repeated = self.0.contains_key(&lin);
        self.0.insert(lin, Refusal { time: now, is_repeated });
    }

    /// Returns whether a patch of a file would probably be refused.
    pub fn contains(&self, lin: Lin, now: Instant) -> bool {
        self.0.get(&lin).is_some_and(|refusal| refusal.is_repeated && now < refusal.time + PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_with_full_tails_is_probed_once_in_each_pause() {
        let start = runtime::Clock::real().now();
        let mut full = FullTails::default();
        let mut refusals = 0;
        for now in (0..1000).map(|millis| start + Duration::from_millis(millis)) {
            if !full.contains(Lin(2), now) {
                full.record_refusal(Lin(2), now);
                refusals += 1;
            }
            assert!(!full.contains(Lin(3), now));
        }
        assert_eq!(refusals, 6);
        full.record_refusal(Lin(2), start + 3 * MEMORY);
        assert!(!full.contains(Lin(2), start + 3 * MEMORY), "a single refusal causes no pause");
    }
}
