//! The result of a CLI command, and assertions on it.

#![expect(clippy::panic, reason = "these helpers are assertions")]

use serde_json::Value;

use crate::cluster::ClusterError;
use crate::says;

/// The result of one command.
#[derive(Clone, Debug)]
pub struct Output {
    /// The arguments, for messages.
    pub line: String,
    /// The exit code, or `None` if killed by a signal.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: Vec<u8>,
    /// Standard error.
    pub stderr: String,
}

impl Output {
    /// Returns standard output, which must be UTF-8.
    #[track_caller]
    pub fn text(&self) -> String {
        String::from_utf8(self.stdout.clone()).unwrap_or_else(|error| panic!("{error}: {self}"))
    }

    /// Returns the JSON objects on standard output, which must have one on each line.
    #[track_caller]
    pub fn rows(&self) -> Vec<Value> {
        let parse = |line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {self}"));
        self.text().lines().map(parse).collect()
    }

    /// Returns the last of [`Self::rows`].
    #[track_caller]
    pub fn last_row(&self) -> Value {
        self.rows().pop().unwrap_or_else(|| panic!("expected an object: {self}"))
    }

    /// Asserts the exit code.
    #[track_caller]
    pub fn assert_code(self, code: i32) -> Self {
        assert!(self.code == Some(code), "expected exit code {code}: {self}");
        self
    }

    /// Asserts that standard output contains `text`.
    #[track_caller]
    pub fn assert_stdout(self, text: &str) -> Self {
        assert!(says(&self.text(), text), "expected {text:?} on standard output: {self}");
        self
    }

    /// Asserts that standard error contains `text`.
    #[track_caller]
    pub fn assert_stderr(self, text: &str) -> Self {
        assert!(says(&self.stderr, text), "expected {text:?} on standard error: {self}");
        self
    }

    /// Turns any exit code but 0 into an error.
    pub fn into_result(self) -> Result<Self, ClusterError> {
        if self.code == Some(0) {
            return Ok(self);
        }
        Err(ClusterError::Command { arguments: self.line, code: self.code, stderr: self.stderr })
    }
}

impl std::fmt::Display for Output {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let stdout = String::from_utf8_lossy(&self.stdout);
        write!(formatter, "holdfast {} exited with {:?}\n{stdout:.4000}{}", self.line, self.code, self.stderr)
    }
}
