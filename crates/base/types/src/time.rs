//! Timestamps.

use std::time::Duration;

use serde::{Deserialize, Serialize};

const NANOSECONDS: u32 = 1_000_000_000;

/// A POSIX timestamp (`struct timespec`). Nanoseconds count forward from `seconds`, even before 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timestamp {
    /// Seconds since 1970-01-01T00:00:00Z; negative before it.
    pub seconds: i64,
    /// Nanoseconds within the second, below 10⁹.
    pub nanoseconds: u32,
}

impl Timestamp {
    /// Adds a duration, saturating on overflow.
    #[must_use]
    pub fn plus(self, duration: Duration) -> Self {
        let nanoseconds = self.nanoseconds.saturating_add(duration.subsec_nanos());
        let carried = u64::from(nanoseconds / NANOSECONDS);
        let seconds = self.seconds.saturating_add_unsigned(duration.as_secs().saturating_add(carried));
        Self { seconds, nanoseconds: nanoseconds % NANOSECONDS }
    }

    /// Returns the whole seconds elapsed since `earlier`, or 0 if `earlier` is later.
    pub const fn seconds_after(self, earlier: Self) -> u64 {
        let borrowed = (self.nanoseconds < earlier.nanoseconds) as i128;
        let seconds = self.seconds as i128 - earlier.seconds as i128 - borrowed;
        // The difference of two `i64` values fits in a `u64` when it is not negative.
        if seconds < 0 { 0 } else { seconds as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_arithmetic_carries_and_saturates() {
        let at = |seconds, nanoseconds| Timestamp { seconds, nanoseconds };
        assert_eq!(at(-2, 999_999_999).plus(Duration::from_nanos(2)), at(-1, 1));
        assert_eq!(at(i64::MAX, 5).plus(Duration::from_secs(7)), at(i64::MAX, 5));
        assert_eq!(at(5, 4).seconds_after(at(3, 5)), 1);
        assert_eq!((at(5, 5).seconds_after(at(3, 5)), at(3, 5).seconds_after(at(5, 5))), (2, 0));
        assert_eq!(at(i64::MAX, 0).seconds_after(at(i64::MIN, 0)), u64::MAX);
    }
}
