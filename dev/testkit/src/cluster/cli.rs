//! Runs the `holdfast` CLI from tests.

#![expect(clippy::panic, reason = "these helpers are assertions")]

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::ClusterError;

/// The passphrase of the sites that [`Cli::add_site`] adds.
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

/// Runs `holdfast` in an isolated environment, optionally against a node's admin socket.
///
/// Methods that do not return a `Result` panic if the command ends otherwise than they say.
#[derive(Clone, Debug)]
pub struct Cli {
    program: PathBuf,
    home: PathBuf,
    dir: PathBuf,
    socket: Option<PathBuf>,
    wrapper: Vec<OsString>,
    variables: Vec<(String, String)>,
}

impl Cli {
    /// Creates a runner without a cluster, which works in `dir` and has its home directory there.
    pub(super) fn new(program: &Path, dir: &Path) -> Self {
        Self {
            program: program.to_owned(),
            home: dir.join("home"),
            dir: dir.to_owned(),
            socket: None,
            wrapper: Vec::new(),
            variables: Vec::new(),
        }
    }

    /// Returns a runner that connects to the given admin socket.
    pub fn on(&self, socket: &Path) -> Self {
        Self { socket: Some(socket.to_owned()), ..self.clone() }
    }

    /// Returns a runner with another working directory, such as one that several clusters share.
    pub fn in_dir(&self, dir: &Path) -> Self {
        Self { dir: dir.to_owned(), ..self.clone() }
    }

    /// Returns a runner that starts the CLI through another program, such as `prlimit --nofile=64`.
    pub fn through(&self, wrapper: &str) -> Self {
        Self { wrapper: wrapper.to_words(&self.dir), ..self.clone() }
    }

    /// Returns a runner with these environment variables, such as an object store's credentials.
    pub fn with_variables(&self, variables: &[(&str, String)]) -> Self {
        Self {
            variables: variables.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect(),
            ..self.clone()
        }
    }

    /// Returns the working directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Builds a command without starting it.
    pub fn command(&self, arguments: &(impl Arguments + ?Sized)) -> Command {
        let mut command = match self.wrapper.split_first() {
            Some((wrapper, options)) => {
                let mut command = Command::new(wrapper);
                command.args(options).arg(&self.program);
                command
            }
            None => Command::new(&self.program),
        };
        if let Some(socket) = &self.socket {
            command.arg("--socket").arg(socket);
        }
        self.set_environment(command.args(arguments.to_words(&self.dir)));
        command
    }

    /// Builds a command for another program, which has the CLI's environment and finds `holdfast` on its path.
    pub fn other_program(&self, program: &str) -> Command {
        let mut path = self.program.with_file_name("").into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = Command::new(program);
        self.set_environment(command.env("PATH", path));
        command
    }

    /// Builds a command that runs on a pseudo-terminal, using `script`. Its standard input is typed into the terminal,
    /// and its output is what the terminal shows.
    pub fn on_terminal(&self, columns: u16, arguments: &(impl Arguments + ?Sized)) -> Command {
        self.on_terminal_then(columns, arguments, "")
    }

    /// Like [`Self::on_terminal`], followed by shell commands on the same terminal.
    pub fn on_terminal_then(&self, columns: u16, arguments: &(impl Arguments + ?Sized), after: &str) -> Command {
        let quoted = |text: &OsStr| format!("'{}'", text.to_string_lossy().replace('\'', r"'\''"));
        let command = self.command(arguments);
        let words: Vec<String> = std::iter::once(command.get_program()).chain(command.get_args()).map(quoted).collect();
        // Keep the shell alive when the command is interrupted.
        let line = format!("trap : INT; stty columns {columns} rows 24; {}\n{after}", words.join(" "));
        // Bound the wait for a prompt that never appears.
        let mut script = self.other_program("timeout");
        script.args(["--foreground", "60", "script"]);
        script.args(["--quiet", "--flush", "--return", "--command", &line, "/dev/null"]);
        script.env("TERM", "xterm").env("SHELL", "/bin/sh");
        script
    }

    fn set_environment(&self, command: &mut Command) {
        crate::cloud::isolate(command).envs(self.variables.clone());
        command.env("HOME", &self.home).env("XDG_CONFIG_HOME", self.home.join("config"));
        // Deriving a key at the real cost takes as much CPU time as twenty other commands.
        command.env("HOLDFAST_TEST_WEAK_PASSPHRASES", "1");
        command.current_dir(&self.dir).stdin(Stdio::null());
    }

    /// Runs a command to completion, whatever its exit code.
    pub fn run(&self, arguments: &(impl Arguments + ?Sized)) -> Output {
        let output = self.command(arguments).output().unwrap_or_else(|error| panic!("start holdfast: {error}"));
        Output {
            line: arguments.to_words(&self.dir).join(OsStr::new(" ")).to_string_lossy().into_owned(),
            code: output.status.code(),
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Like [`Self::run`], with `--json`.
    pub fn run_json(&self, arguments: &(impl Arguments + ?Sized)) -> Output {
        self.run(&[vec!["--json".into()], arguments.to_words(&self.dir)].concat())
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
        let is_printed = output.stderr.contains(finding) || String::from_utf8_lossy(&output.stdout).contains(finding);
        assert!(output.code != Some(0) && is_printed, "expected {finding:?}: {output}");
        output
    }

    /// Runs a command that may still fail, for use with [`wait_for`](super::wait_for).
    pub fn try_ok(&self, arguments: &(impl Arguments + ?Sized)) -> Result<Output, ClusterError> {
        self.run(arguments).into_result()
    }

    /// Like [`Self::json`], for a command that may still fail.
    pub fn try_json(&self, arguments: &(impl Arguments + ?Sized)) -> Result<Value, ClusterError> {
        let output = self.run_json(arguments).into_result()?;
        serde_json::from_slice(&output.stdout).map_err(|source| ClusterError::Json { arguments: output.line, source })
    }

    /// Adds the site `cloud`, given its URL and options. Leaves the files `passphrase` and `kit` in the working directory.
    ///
    /// Soft delete is off unless the options set it, so that a prune frees space at once.
    #[track_caller]
    pub fn add_site(&self, site: &str) {
        std::fs::write(self.dir.join("passphrase"), format!("{PASSPHRASE}\n")).expect("the directory is writable");
        let soft_delete = if site.contains("--soft-delete") { "" } else { " --soft-delete 0s" };
        self.ok(&format!("site add cloud --passphrase-file DIR/passphrase {site}{soft_delete}"));
        self.ok("repo kit cloud --passphrase-file DIR/passphrase --output DIR/kit");
    }

    /// Runs a command that writes a tree to the path appended to it, and returns that path.
    #[track_caller]
    pub fn download(&self, line: &str) -> PathBuf {
        let target = tempfile::tempdir_in(&self.dir).expect("the directory is writable").keep().join("copy");
        self.ok(&format!("{line} {}", target.display()));
        target
    }
}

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
        assert!(self.text().contains(text), "expected {text:?} on standard output: {self}");
        self
    }

    /// Asserts that standard error contains `text`.
    #[track_caller]
    pub fn assert_stderr(self, text: &str) -> Self {
        assert!(self.stderr.contains(text), "expected {text:?} on standard error: {self}");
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
