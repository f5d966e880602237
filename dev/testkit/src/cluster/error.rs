//! Test cluster errors.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use thiserror::Error;

/// An error from a test cluster.
#[derive(Debug, Error)]
pub enum ClusterError {
    /// A program has not been built.
    #[error("{} does not exist: build it with `cargo build --workspace --bins`", path.display())]
    MissingProgram {
        /// The expected path.
        path: PathBuf,
    },
    /// A file operation failed.
    #[error("{action} {}: {source}", path.display())]
    File {
        /// The operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A process could not be started or waited for.
    #[error("{action} {program}: {source}")]
    Process {
        /// The operation.
        action: &'static str,
        /// The program.
        program: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A daemon exited unexpectedly.
    #[error("node {node} exited ({status}) while waiting for {waiting_for}; end of its log:\n{log_tail}")]
    Exited {
        /// The node's number, starting at 1.
        node: usize,
        /// The exit status.
        status: ExitStatus,
        /// The awaited condition.
        waiting_for: &'static str,
        /// The last lines of its log.
        log_tail: String,
    },
    /// A wait timed out.
    #[error("timed out after {waited:?} waiting for {waiting_for}; last seen: {last_seen}")]
    Deadline {
        /// The condition.
        waiting_for: String,
        /// The timeout.
        waited: Duration,
        /// The last observed state.
        last_seen: String,
    },
    /// A CLI command failed.
    #[error("holdfast {arguments} exited with {code:?}: {stderr}")]
    Command {
        /// The arguments.
        arguments: String,
        /// The exit code, or `None` if killed by a signal.
        code: Option<i32>,
        /// Standard error.
        stderr: String,
    },
    /// A CLI command printed invalid JSON.
    #[error("holdfast {arguments} printed invalid JSON: {source}")]
    Json {
        /// The arguments.
        arguments: String,
        /// The parse error.
        #[source]
        source: serde_json::Error,
    },
    /// No free port was found.
    #[error("no free port on loopback after {tries} tries")]
    NoPort {
        /// The number of attempts.
        tries: u32,
    },
}

impl ClusterError {
    /// Returns a function for `map_err` that names the failed operation and its file.
    pub(super) fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File { action, path: path.to_owned(), source }
    }
}
