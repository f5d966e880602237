//! File times, which have the full POSIX range, and all other times, which are `google.protobuf.Timestamp`.

use types::Timestamp;

use crate::{InvalidMessage, v1};

/// 0001-01-01T00:00:00Z and 9999-12-31T23:59:59Z, the limits of `google.protobuf.Timestamp`.
const SECONDS_MIN: i64 = -62_135_596_800;
const SECONDS_MAX: i64 = 253_402_300_799;

/// `google.protobuf.Timestamp`. The orphan rule forbids conversions between `prost_types::Timestamp` and
/// [`types::Timestamp`], so the generated code uses this equivalent.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct WireTimestamp {
    /// Seconds since the Unix epoch.
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    /// Nanoseconds within the second.
    #[prost(int32, tag = "2")]
    pub nanos: i32,
}

/// Clamps the time to the years 1 to 9999.
impl From<Timestamp> for WireTimestamp {
    fn from(time: Timestamp) -> Self {
        Self { seconds: time.seconds.clamp(SECONDS_MIN, SECONDS_MAX), nanos: time.nanoseconds.cast_signed() }
    }
}

impl TryFrom<WireTimestamp> for Timestamp {
    type Error = InvalidMessage;

    fn try_from(WireTimestamp { seconds, nanos }: WireTimestamp) -> Result<Self, InvalidMessage> {
        if !(SECONDS_MIN..=SECONDS_MAX).contains(&seconds) {
            return Err(InvalidMessage::Range { field: "seconds", value: seconds.unsigned_abs() });
        }
        v1::FileTime { seconds, nanoseconds: nanos.cast_unsigned() }.try_into()
    }
}

/// Converts a duration to send it. One of more than 10,000 years, the limit of the message, is clamped.
pub fn duration_message(duration: std::time::Duration) -> prost_types::Duration {
    let seconds = duration.as_secs().min(315_576_000_000).cast_signed();
    prost_types::Duration { seconds, nanos: duration.subsec_nanos().cast_signed() }
}

/// Converts whole seconds to send them.
pub fn seconds_message(seconds: u64) -> prost_types::Duration {
    duration_message(std::time::Duration::from_secs(seconds))
}

/// Returns the whole seconds of a duration; 0 if it is negative.
pub fn whole_seconds(duration: prost_types::Duration) -> u64 {
    duration.seconds.try_into().unwrap_or(0)
}

impl From<Timestamp> for v1::FileTime {
    fn from(time: Timestamp) -> Self {
        Self { seconds: time.seconds, nanoseconds: time.nanoseconds }
    }
}

impl TryFrom<v1::FileTime> for Timestamp {
    type Error = InvalidMessage;

    fn try_from(time: v1::FileTime) -> Result<Self, InvalidMessage> {
        if time.nanoseconds >= 1_000_000_000 {
            return Err(InvalidMessage::Range { field: "nanoseconds", value: time.nanoseconds.into() });
        }
        Ok(Self { seconds: time.seconds, nanoseconds: time.nanoseconds })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn timestamp_is_encoded_as_the_well_known_type() {
        let time = Timestamp { seconds: -5, nanoseconds: 7 };
        let standard = prost_types::Timestamp { seconds: -5, nanos: 7 }.encode_to_vec();
        assert_eq!(WireTimestamp::from(time).encode_to_vec(), standard);
        assert_eq!(WireTimestamp::decode(&standard[..]).unwrap().try_into(), Ok(time));
    }

    #[test]
    fn timestamp_is_clamped_when_sent_and_validated_when_received() {
        assert_eq!(WireTimestamp::from(Timestamp { seconds: i64::MAX, nanoseconds: 0 }).seconds, SECONDS_MAX);
        for (seconds, nanos) in [(SECONDS_MAX + 1, 0), (SECONDS_MIN - 1, 0), (0, -1), (0, 1_000_000_000)] {
            assert!(Timestamp::try_from(WireTimestamp { seconds, nanos }).is_err(), "{seconds} {nanos}");
        }
    }
}
