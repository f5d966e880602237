//! Exclude patterns. The CLI validates them with the same code that backup jobs match them with.

mod patterns;

pub use patterns::{ExcludeError, Excludes, validate};
