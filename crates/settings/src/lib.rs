//! The settings of policies and schedules as people type them: in flags, `apply` files and the console's forms.

mod units;
mod values;

pub use units::{exact_bytes, exact_duration, parse_bytes, parse_duration};
pub use values::{Expression, Name, Pattern, Percent, Period, Rate, RootPath, Size, TimeZone, Webhook};
