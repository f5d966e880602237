//! Runs commands of the `holdfast` CLI, and asserts how they end.

#![expect(clippy::panic, reason = "these helpers are assertions")]

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::Output;
use crate::cluster::ClusterError;
use crate::says;

/// The passphrase of the sites that `Cli::add_site` adds.
pub const PASSPHRASE: &str = "correct horse battery staple";

/// The arguments of a command: a list, which is passed as it is, or a line.
///
/// A line is split at spaces. `DIR/` at the start of a word or of a `file://` URL is the working directory.
pub trait Arguments {
    /// Returns the arguments for a command that runs in `dir`.
    fn to_words(&self, dir: &Path) -> Vec<OsString>;
}

impl Arguments for str {
    fn to_words(&self, dir: &Path) -> Vec<OsString> {
        let expand = |word: &str| match word.split_once("DIR/") {
            Some((scheme @ ("" | "file://"), name)) => format!("{scheme}{}/{name}", dir.display()).into(),
            _ => word.into(),
        };
        self.split_whitespace().map(expand).collect()
    }
}

impl Arguments for String {
    fn to_words(&self, dir: &Path) -> Vec<OsString> {
        self.as_str().to_words(dir)
    }
}

impl<S: AsRef<OsStr>> Arguments for [S] {
    fn to_words(&self, _: &Path) -> Vec<OsString> {
        self.iter().map(OsString::from).collect()
    }
}

impl<S: AsRef<OsStr>, const N: usize> Arguments for [S; N] {
    fn to_words(&self, dir: &Path) -> Vec<OsString> {
        self.as_slice().to_words(dir)
    }
}

impl<S: AsRef<OsStr>> Arguments for Vec<S> {
    fn to_words(&self, dir: &Path) -> Vec<OsString> {
        self.as_slice().to_words(dir)
    }
}

/// A backend's way to run `holdfast`.
///
/// Methods that do not return a `Result` panic if the command ends otherwise than they say.
pub trait Runner {
    /// Returns the working directory of the commands.
    fn dir(&self) -> &Path;

    /// Runs `holdfast` with exactly these arguments, and waits for it to exit.
    fn execute(&self, words: &[OsString]) -> Output;
}

impl dyn Runner {
    /// Runs a command to completion, whatever its exit code.
    pub fn run(&self, arguments: &(impl Arguments + ?Sized)) -> Output {
        let output = self.execute(&arguments.to_words(self.dir()));
        if output.code != Some(0) && !output.stderr.is_empty() {
            crate::record_message(&format!("$ holdfast {}\n{}", output.line, output.stderr));
        }
        output
    }

    /// Like `run`, with `--json`.
    pub fn run_json(&self, arguments: &(impl Arguments + ?Sized)) -> Output {
        self.run(&[vec!["--json".into()], arguments.to_words(self.dir())].concat())
    }

    /// Runs a command that must exit with `code`.
    #[track_caller]
    pub fn exits(&self, code: i32, arguments: &(impl Arguments + ?Sized)) -> Output {
        self.run(arguments).assert_code(code)
    }

    /// Runs a command that must succeed, and returns its standard output as text.
    #[track_caller]
    pub fn ok(&self, arguments: &(impl Arguments + ?Sized)) -> String {
        String::from_utf8_lossy(&self.bytes(arguments)).into_owned()
    }

    /// Runs commands that must succeed, in order.
    #[track_caller]
    pub fn all_ok(&self, lines: &[&str]) {
        for line in lines {
            self.exits(0, *line);
        }
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub fn bytes(&self, arguments: &(impl Arguments + ?Sized)) -> Vec<u8> {
        self.exits(0, arguments).stdout
    }

    /// Runs a command that must succeed with `--json`, and returns the one object that it prints.
    #[track_caller]
    pub fn json(&self, arguments: &(impl Arguments + ?Sized)) -> Value {
        match self.try_json(arguments) {
            Ok(object) => object,
            Err(error) => panic!("{error}"),
        }
    }

    /// Runs a command that must succeed with `--json`, and returns the objects that it prints.
    #[track_caller]
    pub fn rows(&self, arguments: &(impl Arguments + ?Sized)) -> Vec<Value> {
        self.run_json(arguments).assert_code(0).rows()
    }

    /// Runs a command that must fail with `message` on standard error.
    #[track_caller]
    pub fn fails(&self, arguments: &(impl Arguments + ?Sized), message: &str) -> Output {
        let output = self.run(arguments);
        assert!(output.code != Some(0), "{output}");
        output.assert_stderr(message)
    }

    /// Runs a command that must fail and print `finding`, either in its report or in its error.
    #[track_caller]
    pub fn finds(&self, arguments: &(impl Arguments + ?Sized), finding: &str) -> Output {
        let output = self.run(arguments);
        let is_printed = says(&output.stderr, finding) || says(&String::from_utf8_lossy(&output.stdout), finding);
        assert!(output.code != Some(0) && is_printed, "expected {finding:?}: {output}");
        output
    }

    /// Runs a command that may still fail, for use with `wait_for`.
    pub fn try_ok(&self, arguments: &(impl Arguments + ?Sized)) -> Result<Output, ClusterError> {
        self.run(arguments).into_result()
    }

    /// Like `json`, for a command that may still fail.
    pub fn try_json(&self, arguments: &(impl Arguments + ?Sized)) -> Result<Value, ClusterError> {
        let output = self.run_json(arguments).into_result()?;
        serde_json::from_slice(&output.stdout).map_err(|source| ClusterError::Json { arguments: output.line, source })
    }

    /// Adds the site `cloud`, given its URL and options. Leaves the files `passphrase` and `kit` in the working directory.
    ///
    /// Soft delete is off unless the options set it, so that a prune frees space at once.
    #[track_caller]
    pub fn add_site(&self, site: &str) {
        std::fs::write(self.dir().join("passphrase"), format!("{PASSPHRASE}\n")).expect("the directory is writable");
        let soft_delete = if site.contains("--soft-delete") { "" } else { " --soft-delete 0s" };
        self.ok(&format!("site add cloud --passphrase-file DIR/passphrase {site}{soft_delete}"));
        self.ok("repo kit cloud --passphrase-file DIR/passphrase --output DIR/kit");
    }

    /// Runs a command that writes a tree to the path appended to it, and returns that path.
    #[track_caller]
    pub fn download(&self, line: &str) -> PathBuf {
        let target = tempfile::tempdir_in(self.dir()).expect("the directory is writable").keep().join("copy");
        self.ok(&format!("{line} {}", target.display()));
        target
    }
}
