//! Durations and sizes, in a notation that can be parsed again without loss.

use std::time::Duration;

/// Parses a duration such as `0`, `90m`, `24h` or `7d`.
pub fn parse_duration(input: &str) -> Result<Duration, String> {
    if input == "0" {
        return Ok(Duration::ZERO);
    }
    let duration =
        input.parse::<jiff::Span>().and_then(|span| span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()));
    let duration = duration.ok().and_then(|duration| Duration::try_from(duration).ok());
    duration.ok_or_else(|| "expected a duration such as 0, 90m, 24h or 7d".to_owned())
}

/// Formats a duration in the largest unit that divides it, as accepted by [`parse_duration`].
pub fn exact_duration(duration: Duration) -> String {
    let milliseconds = duration.as_millis();
    if milliseconds == 0 {
        return "0s".to_owned();
    }
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (length, unit) =
        units.into_iter().find(|(length, _)| milliseconds.is_multiple_of(*length)).unwrap_or((1, "ms"));
    format!("{}{unit}", milliseconds / length)
}

/// Parses a byte count with an optional binary unit.
pub fn parse_bytes(input: &str) -> Result<u64, String> {
    let digits = input.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = input.strip_prefix(digits).unwrap_or_default();
    let shift = match unit {
        "" | "B" => Some(0),
        "K" | "k" | "KiB" => Some(10),
        "M" | "MiB" => Some(20),
        "G" | "GiB" => Some(30),
        "T" | "TiB" => Some(40),
        _ => None,
    };
    let bytes = shift.zip(digits.parse::<u64>().ok()).and_then(|(shift, count)| count.checked_mul(1 << shift));
    bytes.ok_or_else(|| {
        "expected a whole number of bytes with an optional unit (KiB, MiB, GiB or TiB), such as 10GiB".to_owned()
    })
}

/// Formats a byte count in the largest unit that divides it, as accepted by [`parse_bytes`].
pub fn exact_bytes(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let divides = |&(shift, _): &(u32, &str)| bytes > 0 && bytes.trailing_zeros() >= shift;
    let (shift, unit) = units.into_iter().find(divides).unwrap_or((0, ""));
    format!("{}{unit}", bytes >> shift)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_bytes_accepts_only_binary_units() {
        assert_eq!(parse_bytes("0"), Ok(0));
        assert_eq!(parse_bytes("10GiB"), Ok(10 << 30));
        assert_eq!(parse_bytes("3KiB"), Ok(3072));
        for invalid in ["", "GiB", "10GB", "10 GiB", "-1", "1.5GiB", "99999999TiB", "1é"] {
            assert!(parse_bytes(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn exact_bytes_can_be_parsed_again() {
        assert_eq!(exact_bytes(1536 << 20), "1536MiB");
        for bytes in [0, 1, 1024, 1025, 3 << 30, 1 << 63, u64::MAX] {
            assert_eq!(parse_bytes(&exact_bytes(bytes)), Ok(bytes));
        }
    }
}
