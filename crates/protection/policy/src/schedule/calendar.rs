//! Schedule expressions and the slots that they denote.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::TimeZone;
use types::{ScheduleSpec, Timestamp};

use crate::parse_duration;
use crate::schedule::{SpecError, time_zone};

/// The fields of a cron expression and their values. The first is optional.
const FIELDS: [(&str, &str); 6] = [
    ("second", "0-59"),
    ("minute", "0-59"),
    ("hour", "0-23"),
    ("day of month", "1-31"),
    ("month", "1-12 or JAN-DEC"),
    ("day of week", "0-7 or SUN-SAT"),
];
const SYNTAX: &str = "expected five fields (minute hour day month weekday) such as '30 2 * * *', \
                      '@hourly', '@daily', '@weekly', '@monthly', '@yearly' or '@every 90s'";
const INTERVAL_SECONDS_MAX: i64 = 366 * 24 * 3600;

/// An infinite series of slots: whole seconds at which a run is due.
#[derive(Clone, Debug)]
pub struct Calendar(Slots);

#[derive(Clone, Debug)]
enum Slots {
    /// Multiples of this many seconds since the Unix epoch, so that late runs cause no drift.
    Every(i64),
    Cron(Box<Cron>, TimeZone),
}

impl Calendar {
    /// Parses `@every DURATION`, or a crontab(5) expression with an optional leading seconds field.
    ///
    /// As in Vixie cron, a fixed time that a DST change skips runs right after the gap, and one that it repeats runs
    /// once.
    ///
    /// # Errors
    /// [`SpecError::Expression`], also for a date that never occurs.
    pub fn parse(expression: &str, timezone: Option<&str>) -> Result<Self, SpecError> {
        let zone = time_zone(timezone)?;
        let invalid = |(field, reason)| SpecError::Expression {
            expression: expression.to_owned(),
            column: column_of(expression, field),
            reason,
        };
        let fields: Vec<&str> = expression.split_whitespace().collect();
        let calendar = Self(match fields.as_slice() {
            ["@every", interval @ ..] => Slots::Every(parse_interval(&interval.join(" ")).map_err(invalid)?),
            _ => Slots::Cron(Box::new(parse_cron(&fields).map_err(invalid)?), zone),
        });
        match calendar.next_after(Timestamp::default()) {
            Some(_) => Ok(calendar),
            None => Err(invalid((fields.len().saturating_sub(3), "this date never occurs".to_owned()))),
        }
    }

    /// Returns the calendar of a schedule, or `None` if it runs on demand only.
    pub fn of(spec: &ScheduleSpec) -> Result<Option<Self>, SpecError> {
        match &spec.expression {
            Some(expression) => Self::parse(expression, spec.timezone.as_deref()).map(Some),
            None => time_zone(spec.timezone.as_deref()).map(|_| None),
        }
    }

    /// Describes the slots in English, such as `Every day at 02:30 (Europe/Berlin)`.
    pub fn describe(&self) -> String {
        let (cron, zone) = match &self.0 {
            Slots::Every(seconds) => {
                let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
                let (length, unit) =
                    units.into_iter().find(|(length, _)| seconds % length == 0).unwrap_or((1, "second"));
                let count = seconds / length;
                return if count == 1 { format!("Every {unit}") } else { format!("Every {count} {unit}s") };
            }
            Slots::Cron(cron, zone) => (cron.describe(), zone.iana_name().unwrap_or("UTC")),
        };
        let text = cron.trim_end_matches('.').replace("At every", "Every");
        match text.strip_prefix("At ") {
            Some("minute 0 past every hour") => "Every hour".to_owned(),
            Some(time) if !time.contains(' ') => format!("Every day at {time} ({zone})"),
            _ => format!("{text} ({zone})"),
        }
    }

    /// Returns the first slot strictly after `time`, or `None` at the end of the representable range.
    pub fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        let seconds = match &self.0 {
            Slots::Every(interval) => time.seconds.div_euclid(*interval).checked_add(1)?.checked_mul(*interval)?,
            Slots::Cron(cron, zone) => {
                let local = utc(time).to_zoned_datetime(zone.clone());
                cron.find_next_occurrence(&local, false).ok()?.timestamp().as_second()
            }
        };
        Some(Timestamp { seconds, nanoseconds: 0 })
    }

    /// Returns the last slot strictly before the second of `time`, or `None` if there is none since 1970.
    pub fn last_before(&self, time: Timestamp) -> Option<Timestamp> {
        let seconds = match &self.0 {
            Slots::Every(interval) => time.seconds.checked_sub(1)?.div_euclid(*interval).checked_mul(*interval)?,
            Slots::Cron(cron, zone) => {
                let local = utc(time).to_zoned_datetime(zone.clone());
                cron.find_previous_occurrence(&local, false).ok()?.timestamp().as_second()
            }
        };
        (0..time.seconds).contains(&seconds).then_some(Timestamp { seconds, nanoseconds: 0 })
    }
}

/// Converts a clock reading, truncated to the second. It is displayed as RFC 3339.
pub fn utc(time: Timestamp) -> jiff::Timestamp {
    jiff::Timestamp::from_second(time.seconds.max(0)).unwrap_or(jiff::Timestamp::MAX)
}

/// The index of the offending field, and the reason.
type FieldError = (usize, String);

fn parse_interval(text: &str) -> Result<i64, FieldError> {
    let whole = parse_duration(text).ok().filter(|interval| interval.subsec_nanos() == 0);
    let seconds = whole.map(|interval| interval.as_secs().cast_signed());
    let invalid = || (1, "expected whole seconds between 1s and 366d, such as 30s, 15m, 1h30m or 7d".to_owned());
    seconds.filter(|seconds| (1..=INTERVAL_SECONDS_MAX).contains(seconds)).ok_or_else(invalid)
}

fn parse_cron(fields: &[&str]) -> Result<Cron, FieldError> {
    let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).sloppy_ranges(true).build();
    match fields {
        [nickname] if nickname.starts_with('@') => {}
        [_, _, _, _, _] | [_, _, _, _, _, _] => {
            // The library's errors have no position, so each field is first parsed among wildcards.
            let names = FIELDS.iter().skip(FIELDS.len() - fields.len());
            for (index, (field, (name, values))) in fields.iter().zip(names).enumerate() {
                let alone = format!("{}{field}{}", "* ".repeat(index), " *".repeat(fields.len() - index - 1));
                if parser.parse(&alone).is_err() {
                    return Err((index, format!("bad {name} {field:?}: expected {values}, a list, a range or a step")));
                }
            }
        }
        [_] => return Err((0, SYNTAX.to_owned())),
        _ => return Err((fields.len().min(FIELDS.len()), SYNTAX.to_owned())),
    }
    parser.parse(&fields.join(" ")).map_err(|_| (0, SYNTAX.to_owned()))
}

/// The column at which a field starts; the end of the expression if the field is missing.
fn column_of(expression: &str, field: usize) -> usize {
    let skip_field = |rest, _| str::trim_start_matches(rest, |c: char| !c.is_whitespace()).trim_start();
    let rest = (0..field).fold(expression.trim_start(), skip_field);
    expression.chars().count() - rest.chars().count() + 1
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn time(text: &str) -> Timestamp {
        Timestamp { seconds: text.parse::<jiff::Timestamp>().unwrap().as_second(), nanoseconds: 0 }
    }

    #[track_caller]
    fn assert_slots(expression: &str, after: &str, expected: &[&str]) {
        let calendar = Calendar::parse(expression, Some("Europe/Berlin")).unwrap();
        let mut cursor = time(after);
        for slot in expected {
            cursor = calendar.next_after(Timestamp { nanoseconds: 5, ..cursor }).unwrap();
            assert_eq!(utc(cursor), utc(time(slot)));
        }
    }

    #[test]
    fn a_daily_time_runs_once_a_day_across_both_dst_changes() {
        let spring = ["2027-03-27T02:30+01", "2027-03-28T03:00+02", "2027-03-29T02:30+02"];
        assert_slots("30 2 * * *", "2027-03-27T00:00Z", &spring);
        let autumn = ["2027-10-30T02:30+02", "2027-10-31T02:30+02", "2027-11-01T02:30+01"];
        assert_slots("30 2 * * *", "2027-10-30T00:00Z", &autumn);
        // A run that started late, in the repeated hour, is not followed by a second one.
        assert_slots("30 2 * * *", "2027-10-31T02:10+01", &["2027-11-01T02:30+01"]);
    }

    #[test]
    fn intervals_nicknames_and_seconds_are_supported() {
        assert_slots("@every 1h30m", "2027-01-01T00:10Z", &["2027-01-01T01:30Z", "2027-01-01T03:00Z"]);
        assert_slots("@every 1d", "2027-01-01T00:10Z", &["2027-01-02T00:00Z"]);
        assert_slots("@daily", "2027-01-01T00:10Z", &["2027-01-02T00:00+01"]);
        assert_slots("*/20 * * * * *", "2027-01-01T00:10Z", &["2027-01-01T00:10:20Z"]);
        assert_slots("0 0 29 feb *", "2027-01-01T00:10Z", &["2028-02-29T00:00+01"]);
    }

    #[test]
    fn schedules_are_described_in_words() {
        for (expression, expected) in [
            ("30 2 * * *", "Every day at 02:30 (Asia/Tokyo)"),
            ("@daily", "Every day at 00:00 (Asia/Tokyo)"),
            ("@hourly", "Every hour"),
            ("@every 1h", "Every hour"),
            ("@every 1h30m", "Every 90 minutes"),
            ("*/15 * * * *", "Every 15 minutes (Asia/Tokyo)"),
            ("0 12 * * MON", "At 12:00, on Monday (Asia/Tokyo)"),
        ] {
            assert_eq!(Calendar::parse(expression, Some("Asia/Tokyo")).unwrap().describe(), expected);
        }
    }

    #[test]
    fn errors_point_at_the_offending_field() {
        for (expression, expected) in [
            ("61 2 * * *", "column 1: bad minute"),
            ("30  25 * * *", "column 5: bad hour"),
            ("0 30 2 * * FUN", "column 12: bad day of week"),
            ("*/0 * * * *", "column 1: bad minute"),
            ("* * é * *", "column 5: bad day of month"),
            ("0 0 30 2 *", "column 5: this date never occurs"),
            ("30 2 * *", "column 9: expected five fields"),
            ("0 0 0 1 1 * 2020", "column 13: expected five fields"),
            ("", "column 1: expected five fields"),
            ("@reboot", "column 1: expected five fields"),
            ("@every", "column 7: expected whole seconds"),
            ("@every 0s", "column 8: expected whole seconds"),
            ("@every -5s", "column 8: expected whole seconds"),
            ("@every 1500ms", "column 8: expected whole seconds"),
        ] {
            let error = Calendar::parse(expression, None).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
