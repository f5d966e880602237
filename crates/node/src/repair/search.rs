//! When nodes without a replica are asked for copies that no replica has.
//!
//! One of them may have the only copy of a block: it was lost, others took its replicas, and it came back. But while the
//! holders of many blocks are down, all other nodes would be asked for each of them in every lap, and have nothing. So
//! they are asked in one whole lap; then again as soon as others are there than before, and else ever more rarely, for
//! those that could not answer.

use std::time::Duration;

use tokio::time::Instant;
use types::NodeId;

use crate::fetching::Reach;

/// After the first lap in which they were asked: longer than a node takes that was only started again.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// Who was there all the time has a block now only if it failed to answer before, or if its disk is well again.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Whether nodes without a replica are asked in a lap.
#[derive(Debug, Default)]
pub struct Search {
    /// The nodes that were there when the lap began.
    there: Vec<NodeId>,
    is_on: bool,
    /// Not in a lap that begins before.
    due: Option<Instant>,
    pause: Duration,
}

impl Search {
    /// Decides it for a lap that begins.
    pub fn begin_lap(&mut self, there: Vec<NodeId>, now: Instant) {
        if there != self.there {
            *self = Self { there, ..Self::default() };
        }
        self.is_on = self.due.is_none_or(|due| now >= due);
    }

    /// Notes that a lap has come to its end, and so to all that is missing.
    pub fn end_lap(&mut self, now: Instant) {
        if self.is_on {
            self.pause = self.pause.saturating_mul(2).clamp(PAUSE_MIN, PAUSE_MAX);
            self.due = Some(now + self.pause);
        }
    }

    /// Who is asked now.
    pub const fn reach(&self) -> Reach {
        if self.is_on { Reach::NodesThere } else { Reach::Replicas }
    }
}

#[cfg(test)]
mod tests {
    use runtime::Clock;

    use super::*;

    /// Laps of a second with the same nodes; gives the seconds in which those without a replica are asked.
    fn asked(search: &mut Search, there: &[u64], begin: Instant, seconds: std::ops::Range<u64>) -> Vec<u64> {
        let there: Vec<_> = there.iter().copied().map(NodeId).collect();
        let is_asked = |second: &u64| {
            let now = begin + Duration::from_secs(*second);
            search.begin_lap(there.clone(), now);
            search.end_lap(now);
            search.reach() == Reach::NodesThere
        };
        seconds.filter(is_asked).collect()
    }

    #[test]
    fn nodes_without_a_replica_are_asked_ever_more_rarely_until_others_are_there() {
        let (mut search, begin) = (Search::default(), Clock::real().now());
        assert_eq!(asked(&mut search, &[2, 3], begin, 0..1000), [0, 10, 30, 70, 150, 310, 610, 910]);
        assert_eq!(asked(&mut search, &[2, 3, 4], begin, 1000..1050), [1000, 1010, 1030]);
        assert_eq!(asked(&mut search, &[2, 3], begin, 1050..1055), [1050]);
    }

    #[test]
    fn a_lap_that_is_broken_off_does_not_count() {
        let (mut search, begin) = (Search::default(), Clock::real().now());
        for second in [0, 60, 180] {
            search.begin_lap(vec![NodeId(2)], begin + Duration::from_secs(second));
            assert_eq!(search.reach(), Reach::NodesThere);
        }
    }
}
