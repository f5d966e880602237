//! Decides when repair also searches non-replica nodes for stray replicas.
//!
//! A replaced node that has returned may hold the only copy of a block. Querying every node in every pass would be
//! wasteful while replica nodes are down, so the search runs for one full pass, again whenever the set of online nodes
//! changes, and otherwise with exponential backoff.

use std::time::Duration;

use tokio::time::Instant;
use types::NodeId;

use crate::data::SearchScope;

/// Longer than a node restart.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
/// A node that stayed online rarely gains a block, so later searches can be infrequent.
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// The schedule of the search for stray replicas.
#[derive(Debug, Default)]
pub struct StraySearch {
    /// The nodes that were online when the pass started.
    online: Vec<NodeId>,
    is_enabled: bool,
    /// The earliest start of the next pass that searches.
    due: Option<Instant>,
    backoff: Duration,
}

impl StraySearch {
    /// Decides whether the pass that starts now searches.
    pub fn begin_pass(&mut self, online: Vec<NodeId>, now: Instant) {
        if online != self.online {
            *self = Self { online, ..Self::default() };
        }
        self.is_enabled = self.due.is_none_or(|due| now >= due);
    }

    /// Records that a pass reached the end of the queue.
    pub fn end_pass(&mut self, now: Instant) {
        if self.is_enabled {
            self.backoff = self.backoff.saturating_mul(2).clamp(BACKOFF_MIN, BACKOFF_MAX);
            self.due = Some(now + self.backoff);
        }
    }

    /// Returns the nodes to query in this pass.
    pub const fn scope(&self) -> SearchScope {
        if self.is_enabled { SearchScope::OnlineNodes } else { SearchScope::Replicas }
    }
}

#[cfg(test)]
mod tests {
    use runtime::Clock;

    use super::*;

    /// Runs one pass per second and returns the seconds in which it searched.
    fn searches(search: &mut StraySearch, online: &[u64], begin: Instant, seconds: std::ops::Range<u64>) -> Vec<u64> {
        let online: Vec<_> = online.iter().copied().map(NodeId).collect();
        let is_searching = |second: &u64| {
            let now = begin + Duration::from_secs(*second);
            search.begin_pass(online.clone(), now);
            search.end_pass(now);
            search.scope() == SearchScope::OnlineNodes
        };
        seconds.filter(is_searching).collect()
    }

    #[test]
    fn search_backs_off_until_online_nodes_change() {
        let mut search = StraySearch::default();
        let begin = Clock::real().now();
        assert_eq!(searches(&mut search, &[2, 3], begin, 0..1000), [0, 10, 30, 70, 150, 310, 610, 910]);
        assert_eq!(searches(&mut search, &[2, 3, 4], begin, 1000..1050), [1000, 1010, 1030]);
        assert_eq!(searches(&mut search, &[2, 3], begin, 1050..1055), [1050]);
    }

    #[test]
    fn interrupted_pass_does_not_back_off() {
        let mut search = StraySearch::default();
        let begin = Clock::real().now();
        for second in [0, 60, 180] {
            search.begin_pass(vec![NodeId(2)], begin + Duration::from_secs(second));
            assert_eq!(search.scope(), SearchScope::OnlineNodes);
        }
    }
}
