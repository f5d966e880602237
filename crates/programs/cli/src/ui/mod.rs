//! Terminal input and output: results as text or JSON, progress, and passphrase prompts.
//!
//! Only results go to standard output. Warnings, errors and progress go to standard error.

pub mod listing;
mod output;
pub mod passphrase;
mod progress;
pub mod streams;
pub mod summary;
pub mod text;

pub(crate) use output::{Format, Output, Row, notify, print_stderr, row, warn};
pub use progress::Progress;
