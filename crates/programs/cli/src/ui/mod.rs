//! Terminal input and output: results as text or JSON, progress, and passphrase prompts.
//!
//! Only results go to standard output. Warnings, errors and progress go to standard error.

pub mod listing;
pub mod output;
pub mod passphrase;
pub mod progress;
pub mod streams;
pub mod summary;
pub mod text;
