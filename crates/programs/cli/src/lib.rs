//! `holdfast`, the command-line client.
//!
//! It manages a cluster over gRPC, and reads, checks and restores repositories without one. It links neither Raft nor
//! RocksDB.
//!
//! - `commands`: the argument definitions and one module per command group.
//! - `transfer`: recursive uploads and downloads.
//! - `ui`: text and JSON output, progress and prompts.
//! - `config`: the configuration file and its contexts.
//! - `app`, `invocation`, `signals`: process setup, the state of the running command, and shutdown.

mod accounts;
mod app;
mod certificate;
mod commands;
mod config;
mod error;
mod exit;
#[cfg(feature = "fuzzing")]
#[path = "../tests/internal/fuzzing.rs"]
pub mod fuzzing;
mod invocation;
mod signals;
mod transfer;
mod ui;

pub use app::{main, mount_without_kernel, run};
pub use commands::command;
use error::{CliError, Result};
use invocation::Invocation;
pub use ui::streams::Io;
