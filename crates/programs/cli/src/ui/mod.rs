//! Terminal input and output: results as text or JSON, progress, and passphrase prompts.
//!
//! Only results go to standard output. Warnings, errors and progress go to standard error.

pub mod confirmation;
pub mod listing;
mod output;
pub mod passphrase;
pub mod problem;
mod progress;
pub mod streams;
pub mod summary;
pub mod text;

pub(crate) use output::{Format, Output, Row, notify, notify_of, print_stderr, row, warn, warn_of};
pub use progress::Progress;
