//! Calendar months in UTC. Times are in seconds since the Unix epoch.

use std::str::FromStr;

use jiff::civil::Date;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};
use wire::{Failure, invalid_setting};

use crate::excerpt;

const EPOCH: Date = Date::constant(1970, 1, 1);
const SECONDS_PER_DAY: i64 = 86_400;
/// The latest time that is billed, in the year 9892. It keeps all dates within the calendar's range.
pub const TIME_MAX: i64 = 250_000_000_000;

/// A month, by its first day. It is stored and shown as `YYYY-MM`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display)]
#[serde(into = "String", try_from = "String")]
#[display("{:04}-{:02}", self.0.year(), self.0.month())]
pub struct Month(Date);

impl Month {
    pub fn of(time: i64) -> Self {
        let time = jiff::Timestamp::from_second(time.clamp(0, TIME_MAX)).unwrap_or_default();
        Self(Offset::UTC.to_datetime(time).date().first_of_month())
    }

    pub fn start(self) -> i64 {
        self.0.duration_since(EPOCH).as_secs()
    }

    /// Returns the start of the next month.
    pub fn end(self) -> i64 {
        self.start() + i64::from(self.0.days_in_month()) * SECONDS_PER_DAY
    }

    pub fn seconds(self) -> u64 {
        self.end().abs_diff(self.start())
    }
}

impl FromStr for Month {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let first_day = |(year, month): (&str, &str)| Date::new(year.parse().ok()?, month.parse().ok()?, 1).ok();
        let month = text.split_once('-').and_then(first_day).map(Self);
        month.ok_or_else(|| {
            invalid_setting(format!("invalid month {:?}: use YYYY-MM, such as 2027-01", excerpt(text, 40)))
        })
    }
}

impl From<Month> for String {
    fn from(month: Month) -> Self {
        month.to_string()
    }
}

impl TryFrom<String> for Month {
    type Error = Failure;

    fn try_from(text: String) -> Result<Self, Failure> {
        text.parse()
    }
}
