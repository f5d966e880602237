//! Scheduling decisions as pure functions: when a run is due, when it is overdue, and what retention keeps.
//!
//! The state is replicated by `namespace`; the leader's scheduler in `backup` supplies the clock and acts on the results.

mod calendar;
mod retention;
mod simulation;
mod timing;

use jiff::tz::TimeZone;
use thiserror::Error;
use types::ScheduleSpec;
use types::problem::{Problem, Span};

pub use calendar::{Calendar, utc};
pub use retention::{keeping_rules, retained, rules};
pub use simulation::Simulation;
pub use timing::Timing;

/// Leaves space for a suffix within the 255 bytes of a snapshot name.
const NAME_LENGTH_MAX: usize = 128;

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SpecError {
    /// The expression cannot be parsed, or never matches.
    #[error("invalid schedule {expression:?} at column {column}: {reason}")]
    Expression {
        /// The whole expression.
        expression: String,
        /// Where the offending field starts, in characters from 1.
        column: usize,
        /// What is wrong and what is expected.
        reason: String,
    },
    /// The time zone is not in the IANA database.
    #[error("unknown time zone {0:?}: use an IANA name such as Europe/Berlin or UTC")]
    TimeZone(String),
    /// The name cannot be part of a snapshot's name.
    #[error("invalid name {0:?}: use 1 to {NAME_LENGTH_MAX} bytes without slashes or control characters")]
    Name(String),
}

impl SpecError {
    /// Returns the error with the setting that it concerns.
    pub fn explain(&self) -> Problem {
        let whole = Problem::opaque(self.to_string());
        match self {
            Self::Expression { .. } => whole.context(Span::setting("schedule")),
            Self::TimeZone(_) => whole.context(Span::setting("timezone")),
            Self::Name(_) => whole,
        }
    }
}

/// Checks all settings of a schedule, for both the command line and the server.
pub fn validate(spec: &ScheduleSpec) -> Result<(), SpecError> {
    Calendar::of(spec).map(drop)
}

/// Checks the name of a policy or snapshot schedule.
pub fn validate_name(name: &str) -> Result<(), SpecError> {
    let is_valid = (1..=NAME_LENGTH_MAX).contains(&name.len()) && !name.contains(|c: char| c == '/' || c.is_control());
    if is_valid { Ok(()) } else { Err(SpecError::Name(name.to_owned())) }
}

/// Looks up an IANA time zone; `None` is UTC.
pub fn time_zone(name: Option<&str>) -> Result<TimeZone, SpecError> {
    name.map_or(Ok(TimeZone::UTC), |name| TimeZone::get(name).map_err(|_| SpecError::TimeZone(name.to_owned())))
}
