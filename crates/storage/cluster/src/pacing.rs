//! Rate limits of background work.

use std::time::Duration;

/// The settings of a node's background work. Rates are in bytes per second, and 0 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// Limits each of repair, erasure coding, placement rules, the division of groups and defragmentation, on all volumes together.
    pub repair_rate: u64,
    /// Limits the compaction of each volume.
    pub compaction_rate: u64,
    /// Limits the scrub of each volume.
    pub scrub_rate: u64,
    /// Every block is read at least once in this period.
    pub scrub_period_seconds: i64,
    /// A range of a file is cold for the defragmenter once it has not been written for this long.
    pub defragment_after: Duration,
}

/// The settings in force, which can change while the node runs.
pub type CurrentPace = tokio::sync::watch::Receiver<Pace>;

/// Returns how long `bytes` take at the given rate, of which 0 means no limit.
pub(crate) fn transfer_time(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000).checked_div(bytes_per_second).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_time_matches_rate() {
        assert_eq!(transfer_time(4 << 20, 32 << 20), Duration::from_millis(125));
        assert_eq!(transfer_time(0, 32 << 20), Duration::ZERO);
        assert_eq!(transfer_time(1, 0), Duration::ZERO);
    }
}
