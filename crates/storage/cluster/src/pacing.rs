//! Rate limits of background work.

use std::time::Duration;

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
