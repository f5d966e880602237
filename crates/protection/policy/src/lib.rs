//! What the settings of policies, snapshot schedules and exports mean, and how people type them. Pure functions only.
//!
//! To add a setting to a policy, give it a field in [`types::PolicySpec`] and in the message of that name, an entry in
//! [`PolicyPatch`], and a label in the console's form. Flags, `apply` files, `policy show` and field masks follow.

mod backup;
pub mod defaults;
pub mod exclude;
mod export;
mod patch;
pub mod schedule;
mod timetable;
mod units;
mod values;

pub use backup::{PolicyError, PolicyPatch, SchedulePatch, validate};
pub use export::ExportPatch;
pub use patch::{CHECKED, Negated, Opposite, Setting};
pub use timetable::Timetable;
pub use units::{exact_bytes, exact_duration, exact_quota, parse_bytes, parse_duration, parse_quota, parse_rate};
pub use values::{Name, Pattern, Period, QuotaSize, RootPath, Size, fingerprint, parse_networks};
