//! Durations and sizes, in a notation that can be parsed again without loss.

use std::num::NonZeroU64;
use std::time::Duration;

/// The sizes in bytes and the names, largest first.
const DECIMAL_UNITS: [(u64, &str); 5] =
    [(1_000_000_000_000_000, "PB"), (1_000_000_000_000, "TB"), (1_000_000_000, "GB"), (1_000_000, "MB"), (1000, "kB")];
/// The smallest quota that may be written without a unit, other than 0.
const BARE_QUOTA_MIN: u64 = 1 << 20;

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

/// Parses a size such as `4096`, `20GB` or `1.5TiB`. A unit of one letter is binary. A fraction of a byte is dropped.
pub fn parse_bytes(input: &str) -> Result<u64, String> {
    let number = input.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = unit_bytes(input.strip_prefix(number).unwrap_or_default());
    unit.and_then(|unit| scale(number.trim_end(), unit))
        .ok_or_else(|| "expected a size such as 500MiB, 20GB or 1.5TiB".to_owned())
}

/// Parses bytes per second, such as `1MiB/s` or `512K`. The unit is required, because rclone takes a bare number for KiB.
pub fn parse_rate(input: &str) -> Result<NonZeroU64, String> {
    let size = Some(input.strip_suffix("/s").unwrap_or(input)).filter(|size| size.ends_with(char::is_alphabetic));
    let rate = size.and_then(|size| NonZeroU64::new(parse_bytes(size).ok()?));
    rate.ok_or_else(|| "expected a positive rate with a unit, such as 512KiB/s or 10MB/s".to_owned())
}

/// Like [`parse_bytes`], but rejects a small number without a unit, because `50` is hardly meant as 50 bytes.
pub fn parse_quota(input: &str) -> Result<u64, String> {
    let bytes = parse_bytes(input)?;
    if (1..BARE_QUOTA_MIN).contains(&bytes) && !input.ends_with(|letter: char| letter.is_ascii_alphabetic()) {
        return Err(format!("the size needs a unit: write {bytes}GiB, for example, or {bytes}B for {bytes} bytes"));
    }
    Ok(bytes)
}

/// `Mb` and the like are missing, because they may mean bits.
fn unit_bytes(unit: &str) -> Option<u64> {
    let binary = match unit {
        "" | "B" => 0,
        "K" | "k" | "KiB" => 10,
        "M" | "MiB" => 20,
        "G" | "GiB" => 30,
        "T" | "TiB" => 40,
        "P" | "PiB" => 50,
        "KB" => return Some(1000),
        _ => return DECIMAL_UNITS.into_iter().find(|(_, name)| *name == unit).map(|(bytes, _)| bytes),
    };
    Some(1 << binary)
}

/// Multiplies a decimal number without rounding errors.
fn scale(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if unit == 1 && !fraction.is_empty() {
        return None;
    }
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    (digits.checked_mul(unit.into())? / divisor).try_into().ok()
}

/// Formats a limit with a unit that divides it, as accepted by [`parse_quota`].
pub fn exact_quota(bytes: u64) -> String {
    let divides = |&(size, _): &(u64, &str)| bytes > 0 && bytes.is_multiple_of(size);
    let (size, unit) = DECIMAL_UNITS.into_iter().find(divides).unwrap_or((1, "B"));
    let (decimal, binary) = (format!("{}{unit}", bytes / size), exact_bytes(bytes));
    if binary.ends_with('B') && binary.len() <= decimal.len() { binary } else { decimal }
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
    fn parse_bytes_accepts_fractions_and_both_kinds_of_unit() {
        assert_eq!(parse_bytes("0"), Ok(0));
        assert_eq!(parse_bytes("10GiB"), Ok(10 << 30));
        assert_eq!(parse_bytes("3KiB"), Ok(3072));
        assert_eq!(parse_bytes("20GB"), Ok(20_000_000_000));
        assert_eq!(parse_bytes("1.5TiB"), Ok(3 << 39));
        assert_eq!(parse_bytes("0.3 kB"), Ok(300));
        assert_eq!(parse_bytes("1.1KiB"), Ok(1126));
        for invalid in ["", "GiB", ".GiB", "10Gb", "-1", "1.5", "1,5GiB", "1.2.3GB", "1e3GB", "99999999TiB", "1é"] {
            assert!(parse_bytes(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn small_quota_needs_a_unit() {
        assert!(parse_quota("50").unwrap_err().contains("50GiB"));
        assert_eq!(["0", "50B", "1048576"].map(parse_quota), [Ok(0), Ok(50), Ok(1 << 20)]);
        let limits = [0, 50, 20_000_000_000, 200 << 30];
        assert_eq!(limits.map(exact_quota), ["0B", "50B", "20GB", "200GiB"]);
        assert_eq!(limits.map(|bytes| parse_quota(&exact_quota(bytes))), limits.map(Ok));
    }

    #[test]
    fn exact_bytes_can_be_parsed_again() {
        assert_eq!(exact_bytes(1536 << 20), "1536MiB");
        for bytes in [0, 1, 1024, 1025, 3 << 30, 1 << 63, u64::MAX] {
            assert_eq!(parse_bytes(&exact_bytes(bytes)), Ok(bytes));
        }
    }
}
