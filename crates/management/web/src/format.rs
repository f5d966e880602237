//! Numbers and times as people read them.

/// Formats a byte count with a binary unit: `1.50 GiB`.
pub fn bytes(count: u64) -> String {
    let units = [(60, "EiB"), (50, "PiB"), (40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|&(shift, _): &(u32, &str)| count >> shift > 0) {
        Some((shift, unit)) => format!("{:.2} {unit}", count as f64 / (1_u64 << shift) as f64),
        None => format!("{count} B"),
    }
}

/// Formats a number with thousands separators: `1,234`.
pub fn count(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", count(thousands), number % 1000),
    }
}

/// Formats a number with the singular or plural noun: `2 files`.
pub fn plural(number: u64, one: &str, many: &str) -> String {
    format!("{} {}", count(number), if number == 1 { one } else { many })
}

/// Formats a number of seconds in at most two units: `3 h 5 min`.
pub fn duration(seconds: u64) -> String {
    let (major, major_unit, minor, minor_unit) = match seconds {
        0..60 => (seconds, "s", 0, ""),
        60..3600 => (seconds / 60, "min", seconds % 60, "s"),
        3600..86_400 => (seconds / 3600, "h", seconds / 60 % 60, "min"),
        _ => (seconds / 86_400, "d", seconds / 3600 % 24, "h"),
    };
    if minor == 0 { format!("{major} {major_unit}") } else { format!("{major} {major_unit} {minor} {minor_unit}") }
}

/// Formats seconds since the Unix epoch: `2027-01-05 10:41:07 UTC`. File times can lie outside the calendar's range, and
/// are then shown as `@SECONDS`.
pub fn time(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds)
        .map_or_else(|_| format!("@{seconds}"), |time| time.strftime("%F %T UTC").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_change_at_their_boundaries() {
        assert_eq!([1023, 1024, 3 << 29, u64::MAX].map(bytes), ["1023 B", "1.00 KiB", "1.50 GiB", "16.00 EiB"]);
        assert_eq!([0, 999, 1_002_030].map(count), ["0", "999", "1,002,030"]);
        assert_eq!([59, 60, 3725, 90_000].map(duration), ["59 s", "1 min", "1 h 2 min", "1 d 1 h"]);
        assert_eq!([7, i64::MAX].map(time), ["1970-01-01 00:00:07 UTC", "@9223372036854775807"]);
    }
}
