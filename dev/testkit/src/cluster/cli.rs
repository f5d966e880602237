//! Runs the `holdfast` CLI as real processes.

use std::ffi::{OsStr, OsString};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::interface::{Arguments, Output, Runner};

/// Runs `holdfast` in an isolated environment, optionally against a node's admin socket.
///
/// The methods that run a command and assert its result are those of [`Runner`].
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
}

impl Runner for Cli {
    fn dir(&self) -> &Path {
        &self.dir
    }

    fn execute(&self, words: &[OsString]) -> Output {
        let output = self.command(words).output().expect("holdfast starts");
        Output {
            line: words.join(OsStr::new(" ")).to_string_lossy().into_owned(),
            code: output.status.code(),
            stdout: output.stdout,
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl Deref for Cli {
    type Target = dyn Runner;

    fn deref(&self) -> &Self::Target {
        self
    }
}
