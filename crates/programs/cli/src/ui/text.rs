//! Formatting and parsing of times, sizes and file attributes.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
pub use policy::{exact_duration, parse_bytes, parse_duration};
use serde_json::{Value, json};
use types::{Attributes, Device, FileKind, Timestamp};

use crate::accounts::{group_name, user_name};

/// Formats a time as RFC 3339 in UTC, truncated to the second.
pub fn time(time: Timestamp) -> String {
    exact_time(Timestamp { nanoseconds: 0, ..time })
}

/// Formats a time as RFC 3339 in UTC, with full precision.
pub fn exact_time(time: Timestamp) -> String {
    let nanoseconds = i32::try_from(time.nanoseconds).unwrap_or(0);
    // File times can lie outside the calendar's range.
    jiff::Timestamp::new(time.seconds, nanoseconds).map_or_else(|_| decimal(time), |time| time.to_string())
}

/// Returns the time in a field of a response, if it is set and valid.
pub fn time_of(field: Option<wire::v1::Timestamp>) -> Option<Timestamp> {
    field?.try_into().ok()
}

/// Formats the time in a field of a response like [`exact_time`], if it is set and valid.
pub fn exact_time_of(field: Option<wire::v1::Timestamp>) -> Option<String> {
    time_of(field).map(exact_time)
}

/// Formats the duration between two times, with tenths of a second below one minute.
pub fn between(begin: Timestamp, end: Timestamp) -> String {
    let tenths = |time: Timestamp| i128::from(time.seconds) * 10 + i128::from(time.nanoseconds / 100_000_000);
    let tenths = (tenths(end) - tenths(begin)).max(0);
    let seconds = tenths / 10;
    let rest = tenths % 10;
    match seconds {
        0..60 => format!("{seconds}.{rest} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
    }
}

/// Formats a time as Unix seconds with nine decimals, as accepted by `touch -d @...`.
fn decimal(time: Timestamp) -> String {
    if time.seconds < 0 && time.nanoseconds > 0 {
        // For example, -2 s + 0.75 s is -1.25 s.
        format!("-{}.{:09}", -(time.seconds + 1), 1_000_000_000 - time.nanoseconds)
    } else {
        format!("{}.{:09}", time.seconds, time.nanoseconds)
    }
}

/// Returns a file name or path as JSON: a string if it is UTF-8, otherwise `{"base64": ...}`.
pub fn name(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| json!({ "base64": BASE64_STANDARD.encode(bytes) }), Value::from)
}

/// Returns a JSON object with the fields of both.
pub fn merged(mut object: Value, more: Value) -> Value {
    if let (Value::Object(fields), Value::Object(more)) = (&mut object, more) {
        fields.extend(more);
    }
    object
}

/// Returns a text unless it is empty, which in a response means that it is not set.
pub fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Formats the cell of a table that may have no value.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

pub const fn yes_no(yes: bool) -> &'static str {
    if yes { "yes" } else { "no" }
}

/// Formats a byte count with a binary unit.
pub fn bytes(count: u64) -> String {
    indicatif::HumanBytes(count).to_string()
}

/// Formats a count with the singular or plural noun.
pub fn count(count: u64, one: &str, many: &str) -> String {
    format!("{} {}", indicatif::HumanCount(count), if count == 1 { one } else { many })
}

/// Like [`count`], for a noun whose plural adds an s.
pub fn plural(number: u64, noun: &str) -> String {
    count(number, noun, &format!("{noun}s"))
}

/// Formats those counts that are not zero, each with its singular or plural noun.
pub fn nonzero_counts(counts: &[(u64, &str, &str)]) -> Vec<String> {
    counts.iter().filter(|(number, ..)| *number > 0).map(|(number, one, many)| count(*number, one, many)).collect()
}

/// Returns the name of a file type.
pub const fn kind(kind: FileKind) -> &'static str {
    match kind {
        FileKind::File => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "symlink",
        FileKind::Pipe => "pipe",
        FileKind::Socket => "socket",
        FileKind::CharDevice => "character device",
        FileKind::BlockDevice => "block device",
    }
}

/// Formats type and permissions as `ls -l` does.
pub fn mode(attributes: &Attributes) -> String {
    let kind = match attributes.kind {
        FileKind::File => '-',
        FileKind::Directory => 'd',
        FileKind::Symlink => 'l',
        FileKind::Pipe => 'p',
        FileKind::Socket => 's',
        FileKind::CharDevice => 'c',
        FileKind::BlockDevice => 'b',
    };
    let mode = attributes.mode;
    let flag = |bit: u32, set: char, unset: char| if mode & bit != 0 { set } else { unset };
    let mut text = String::from(kind);
    for (shift, special, letter) in [(6, 0o4000, 's'), (3, 0o2000, 's'), (0, 0o1000, 't')] {
        let execute = flag(1 << shift, flag(special, letter, 'x'), flag(special, letter.to_ascii_uppercase(), '-'));
        text.extend([flag(4 << shift, 'r', '-'), flag(2 << shift, 'w', '-'), execute]);
    }
    text
}

/// Formats the columns that precede the name in a long listing. Devices show their number instead of a size.
pub fn long(attributes: &Attributes, device: Option<Device>) -> String {
    let Attributes { nlink, uid, gid, mtime, .. } = attributes;
    let size = device.map_or_else(|| attributes.size.to_string(), |device| device.to_string());
    let user = user_name(*uid);
    let group = group_name(*gid);
    format!("{} {nlink:>3} {user:8} {group:8} {size:>12} {} ", mode(attributes), time(*mtime))
}

/// Returns file attributes as JSON.
pub fn attributes(attributes: &Attributes) -> Value {
    json!({
        "lin": attributes.lin,
        "kind": kind(attributes.kind),
        "mode": format!("{:04o}", attributes.mode),
        "uid": attributes.uid,
        "gid": attributes.gid,
        "nlink": attributes.nlink,
        "size": attributes.size,
        "atime": exact_time(attributes.atime),
        "mtime": exact_time(attributes.mtime),
        "ctime": exact_time(attributes.ctime),
    })
}

/// Parses an RFC 3339 time.
pub fn parse_time(input: &str) -> Result<Timestamp, String> {
    let time: jiff::Timestamp = input.parse().map_err(|error: jiff::Error| error.to_string())?;
    let time = time.duration_since(jiff::Timestamp::UNIX_EPOCH);
    let nanoseconds = u32::try_from(time.subsec_nanos()).map_err(|_| "the time is before 1970".to_owned())?;
    Ok(Timestamp { seconds: time.as_secs(), nanoseconds })
}

/// Parses a time in RFC 3339, a date and time in the local zone, or Unix seconds.
pub fn parse_local_time(input: &str) -> Result<Timestamp, String> {
    let seconds = input.trim_start_matches('@');
    let time =
        if input.starts_with('@') || seconds.split_once('.').is_some_and(|(whole, _)| whole.parse::<u64>().is_ok()) {
            format!("PT{seconds}S").parse().and_then(jiff::Timestamp::from_duration)
        } else {
            let local = || input.parse::<jiff::civil::DateTime>()?.to_zoned_datetime(jiff::tz::TimeZone::system());
            input.parse().or_else(|_: jiff::Error| local().map(|time| time.timestamp()))
        };
    let expected =
        |_| "expected a time such as 2027-01-05T10:41:07Z, or '2027-01-05 10:41' in the local zone".to_owned();
    parse_time(&time.map_err(expected)?.to_string())
}

#[cfg(test)]
mod tests {
    use types::Lin;

    use super::*;

    #[test]
    fn decimal_is_exact_before_and_after_1970() {
        let decimal = |seconds, nanoseconds| decimal(Timestamp { seconds, nanoseconds });
        assert_eq!(decimal(1, 5), "1.000000005");
        assert_eq!(decimal(-2, 750_000_000), "-1.250000000");
        assert_eq!(decimal(-1, 999_999_999), "-0.000000001");
        assert_eq!(decimal(-1, 0), "-1.000000000");
    }

    #[test]
    fn duration_precision_depends_on_length() {
        let at = |seconds, nanoseconds| Timestamp { seconds, nanoseconds };
        assert_eq!(between(at(10, 900_000_000), at(12, 100_000_000)), "1.2 s");
        assert_eq!(between(at(0, 0), at(125, 0)), "2 min 5 s");
        assert_eq!(between(at(0, 0), at(7265, 0)), "2 h 1 min");
        assert_eq!(between(at(5, 0), at(4, 0)), "0.0 s", "clock stepped backwards");
    }

    #[test]
    fn times_are_truncated_and_may_exceed_the_calendar() {
        let far = Timestamp { seconds: i64::MAX, nanoseconds: 1 };
        assert_eq!(exact_time(far), format!("{}.000000001", i64::MAX));
        let early = Timestamp { seconds: 0, nanoseconds: 1 };
        assert_eq!(exact_time(early), "1970-01-01T00:00:00.000000001Z");
        assert_eq!(time(early), "1970-01-01T00:00:00Z");
    }

    #[test]
    fn mode_matches_ls() {
        let with = |kind, bits| {
            mode(&Attributes {
                lin: Lin(1),
                kind,
                mode: bits,
                uid: 0,
                gid: 0,
                nlink: 1,
                size: 0,
                allocated: 0,
                atime: Timestamp::default(),
                mtime: Timestamp::default(),
                ctime: Timestamp::default(),
                revision: types::Revision(0),
                xattrs: 0,
            })
        };
        assert_eq!(with(FileKind::File, 0o4755), "-rwsr-xr-x");
        assert_eq!(with(FileKind::Directory, 0o1777), "drwxrwxrwt");
        assert_eq!(with(FileKind::File, 0o6640), "-rwSr-S---");
        assert_eq!(with(FileKind::Symlink, 0o777), "lrwxrwxrwx");
        assert_eq!(with(FileKind::Pipe, 0o600), "prw-------");
        assert_eq!(with(FileKind::BlockDevice, 0o660), "brw-rw----");
    }

    #[test]
    fn non_utf8_names_are_base64() {
        assert_eq!(name(b"caf\xc3\xa9"), json!("caf\u{e9}"));
        assert_eq!(name(b"\xff\xfe"), json!({ "base64": "//4=" }));
    }
}
