//! Runs the `holdfast` CLI from tests.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::ClusterError;

/// Runs `holdfast` in an isolated environment, optionally against a node's admin socket.
#[derive(Clone, Debug)]
pub struct Cli {
    program: PathBuf,
    home: PathBuf,
    socket: Option<PathBuf>,
    variables: Vec<(String, String)>,
}

/// The result of one command.
#[derive(Clone, Debug)]
pub struct Output {
    /// The exit code, or `None` if killed by a signal.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: Vec<u8>,
    /// Standard error.
    pub stderr: String,
}

impl Cli {
    /// Creates a runner without a cluster. Configuration and state are stored in `home`.
    pub fn without_cluster(program: &Path, home: &Path) -> Self {
        Self { program: program.to_owned(), home: home.to_owned(), socket: None, variables: Vec::new() }
    }

    /// Returns a runner that connects to the given admin socket.
    pub fn on(&self, socket: &Path) -> Self {
        Self { socket: Some(socket.to_owned()), ..self.clone() }
    }

    /// Returns a runner with these environment variables, such as an object store's credentials.
    pub fn with_variables(&self, variables: &[(&str, String)]) -> Self {
        Self {
            variables: variables.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect(),
            ..self.clone()
        }
    }

    /// Builds a command without starting it.
    pub fn command<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Command {
        let mut command = Command::new(&self.program);
        if let Some(socket) = &self.socket {
            command.arg("--socket").arg(socket);
        }
        self.set_environment(command.args(arguments).stdin(Stdio::null()));
        command
    }

    /// Builds a command that runs on a pseudo-terminal, using `script`. Its standard input is typed into the terminal,
    /// and its output is what the terminal shows.
    pub fn on_terminal<S: AsRef<OsStr>>(&self, columns: u16, arguments: &[S]) -> Command {
        self.on_terminal_then(columns, arguments, "")
    }

    /// Like [`Self::on_terminal`], followed by shell commands on the same terminal.
    pub fn on_terminal_then<S: AsRef<OsStr>>(&self, columns: u16, arguments: &[S], after: &str) -> Command {
        let quoted = |text: &OsStr| format!("'{}'", text.to_string_lossy().replace('\'', r"'\''"));
        let command = self.command(arguments);
        let words: Vec<String> = std::iter::once(command.get_program()).chain(command.get_args()).map(quoted).collect();
        // Keep the shell alive when the command is interrupted.
        let line = format!("trap : INT; stty columns {columns} rows 24; {}\n{after}", words.join(" "));
        // Bound the wait for a prompt that never appears.
        let mut script = Command::new("timeout");
        script.args(["--foreground", "60", "script"]);
        self.set_environment(script.args(["--quiet", "--flush", "--return", "--command", &line, "/dev/null"]));
        script.env("TERM", "xterm").env("SHELL", "/bin/sh").stdin(Stdio::null());
        script
    }

    fn set_environment(&self, command: &mut Command) {
        crate::cloud::isolate(command).envs(self.variables.clone());
        command.env("HOME", &self.home).env("XDG_CONFIG_HOME", self.home.join("config"));
    }

    /// Runs a command to completion, whatever its exit code.
    ///
    /// # Errors
    /// [`ClusterError::Process`] if it cannot be started.
    pub fn run<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Result<Output, ClusterError> {
        let output = self.command(arguments).output();
        let output = output.map_err(|source| ClusterError::Process {
            action: "start",
            program: "holdfast".to_owned(),
            source,
        })?;
        Ok(Output {
            code: output.status.code(),
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Runs a command and returns its standard output.
    ///
    /// # Errors
    /// [`ClusterError::Command`] if it fails.
    pub fn ok<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Result<Vec<u8>, ClusterError> {
        let output = self.run(arguments)?;
        if output.code == Some(0) {
            return Ok(output.stdout);
        }
        Err(ClusterError::Command { arguments: joined(arguments), code: output.code, stderr: output.stderr })
    }

    /// Runs a command with `--json` and parses its output.
    ///
    /// # Errors
    /// [`ClusterError::Command`] if it fails, or [`ClusterError::Json`] if the output is not JSON.
    pub fn json<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Result<Value, ClusterError> {
        let mut with_json = vec![OsStr::new("--json")];
        with_json.extend(arguments.iter().map(AsRef::as_ref));
        let printed = self.ok(&with_json)?;
        serde_json::from_slice(&printed).map_err(|source| ClusterError::Json { arguments: joined(arguments), source })
    }
}

fn joined<S: AsRef<OsStr>>(arguments: &[S]) -> String {
    let joined: Vec<String> =
        arguments.iter().map(|argument| argument.as_ref().to_string_lossy().into_owned()).collect();
    joined.join(" ")
}
