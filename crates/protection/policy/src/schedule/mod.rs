//! Scheduling decisions as pure functions: when a run is due, when it is overdue, and what retention keeps.
//!
//! The state is replicated by `namespace`; the leader's scheduler in `backup` supplies the clock and acts on the results.

mod calendar;
mod retention;
mod simulation;
mod spec;
mod timing;

pub use calendar::{Calendar, utc};
pub use retention::{keeping_rules, retained, rules};
pub use simulation::Simulation;
pub use spec::{SpecError, time_zone, validate, validate_name};
pub use timing::Timing;
