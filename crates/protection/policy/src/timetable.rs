//! Bandwidth limits that depend on the time of the week, in the notation of rclone's `--bwlimit`.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use types::Timestamp;

use crate::parse_rate;
use crate::schedule::{time_zone, utc};

const DAY_SECONDS: u64 = 24 * 3600;
const WEEK_SECONDS: u64 = 7 * DAY_SECONDS;
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
/// Nodes parse the text for each transfer.
const LENGTH_MAX: usize = 1024;

/// A limit in bytes per second for each moment of the week.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timetable {
    /// The limits by their start, in seconds since Monday 00:00. The last one continues into the next week.
    limits: BTreeMap<u64, u64>,
    zone: TimeZone,
}

impl Timetable {
    /// The limit that stops transfers.
    pub const PAUSE: u64 = 0;
    /// No limit.
    pub const OFF: u64 = u64::MAX;

    /// Returns a limit that never changes.
    pub fn constant(limit: u64) -> Self {
        Self { limits: BTreeMap::from([(0, limit)]), zone: TimeZone::UTC }
    }

    /// Parses one limit, or entries such as `08:00,1MiB/s 19:00,off Sat-08:00,pause`. The default zone is UTC.
    pub fn parse(text: Option<&str>, zone: Option<&str>) -> Result<Self, String> {
        let zone = time_zone(zone).map_err(|error| error.to_string())?;
        let text = text.unwrap_or("off").trim();
        let invalid = |part: &str| {
            format!(
                "invalid bandwidth limit {part:?}: expected a rate with a unit, `off`, `pause`, or a timetable such as \
                 \"08:00,1MiB/s 19:00,off Sat-08:00,pause\""
            )
        };
        if text.len() > LENGTH_MAX {
            return Err(format!("a bandwidth timetable has at most {LENGTH_MAX} characters"));
        }
        if !text.contains(',') {
            return parse_limit(text).map(Self::constant).ok_or_else(|| invalid(text));
        }
        let mut entries: Vec<_> = text.split_whitespace().collect();
        // An entry for one weekday overrides a daily one for the same time.
        entries.sort_by_key(|entry| entry.contains('-'));
        let mut limits = BTreeMap::new();
        for entry in entries {
            limits.extend(parse_entry(entry).ok_or_else(|| invalid(entry))?);
        }
        Ok(Self { limits, zone })
    }

    /// Replaces each limit.
    #[must_use]
    pub fn map(mut self, change: impl Fn(u64) -> u64) -> Self {
        self.limits.values_mut().for_each(|limit| *limit = change(*limit));
        self
    }

    /// Returns the limit at a time.
    pub fn limit_at(&self, time: Timestamp) -> u64 {
        self.week_from(time).first().map_or(Self::OFF, |(limit, _)| *limit)
    }

    /// Returns the seconds that a transfer takes from `start`, or `None` if it never ends. Ignores changes of the zone's offset
    /// on the way.
    pub fn seconds_for(&self, bytes: u64, start: Timestamp) -> Option<u64> {
        let week = self.week_from(start);
        let weekly = week.iter().map(|(limit, length)| limit.saturating_mul(*length)).fold(0, u64::saturating_add);
        let weeks = bytes.saturating_sub(1).checked_div(weekly)?;
        let mut left = bytes - weeks * weekly;
        let mut seconds = 0;
        for (limit, length) in week {
            if left <= limit.saturating_mul(length) {
                seconds += left.div_ceil(limit.max(1));
                break;
            }
            left -= limit * length;
            seconds += length;
        }
        weeks.checked_mul(WEEK_SECONDS)?.checked_add(seconds)
    }

    /// Returns the limits of the week that begins at `start`, each with its length in seconds.
    fn week_from(&self, start: Timestamp) -> Vec<(u64, u64)> {
        let local = start.seconds.saturating_add(self.zone.to_offset(utc(start)).seconds().into());
        // The Unix epoch was on a Thursday.
        let now = (local.max(0).unsigned_abs() + 3 * DAY_SECONDS) % WEEK_SECONDS;
        let later = self.limits.range(now + 1..).map(|(at, limit)| (at - now, *limit));
        let earlier = self.limits.range(..=now).map(|(at, limit)| (at + WEEK_SECONDS - now, *limit));
        let changes = later.chain(earlier);
        let mut since = 0;
        let mut limit = changes.clone().next_back().map_or(Self::OFF, |(_, limit)| limit);
        let mut week = Vec::new();
        for (at, next) in changes.chain([(WEEK_SECONDS, limit)]) {
            week.push((limit, at - since));
            (since, limit) = (at, next);
        }
        week
    }
}

fn parse_limit(text: &str) -> Option<u64> {
    match text {
        "off" => Some(Timetable::OFF),
        "pause" => Some(Timetable::PAUSE),
        rate => parse_rate(rate).ok().map(u64::from),
    }
}

/// Parses `[WEEKDAY-]HH:MM,LIMIT` into elements of [`Timetable::limits`].
fn parse_entry(entry: &str) -> Option<Vec<(u64, u64)>> {
    let (start, limit) = entry.split_once(',')?;
    let start = start.to_lowercase();
    let limit = parse_limit(limit)?;
    let (days, time) = match start.split_once('-') {
        Some((name, time)) => {
            let day = WEEKDAYS.iter().position(|day| name.len() >= 3 && day.starts_with(name))? as u64;
            (day..=day, time)
        }
        None => (0..=6, start.as_str()),
    };
    let (hour, minute) = time.split_once(':')?;
    let below = |text: &str, end: u64| text.parse::<u64>().ok().filter(|number| *number < end);
    let second = below(hour, 24)? * 3600 + below(minute, 60)? * 60;
    Some(days.map(|day| (day * DAY_SECONDS + second, limit)).collect())
}
