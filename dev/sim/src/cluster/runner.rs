//! Runs the `holdfast` CLI as simulated processes.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::command::Launch;
use super::{Arguments, CLUSTERS, ClusterError, Command, Output, PASSPHRASE};
use crate::{Machine, World};

/// The virtual time after which a command is considered to hang.
const COMMAND_DEADLINE: Duration = Duration::from_mins(10);

/// Runs `holdfast` on a machine. The runners of a cluster share one home directory, and so their contexts.
///
/// Methods that do not return a `Result` panic if the command ends otherwise than they say. All that wait panic if it hangs, or if
/// any process has panicked. Log lines go to the trace, and not to standard error.
#[derive(Clone)]
pub struct Cli {
    world: World,
    machine: Machine,
    home: PathBuf,
    dir: PathBuf,
    socket: Option<PathBuf>,
    variables: Vec<(String, String)>,
    input: Vec<u8>,
}

impl Cli {
    /// Creates a runner that connects to an admin socket on `machine`, and works in the world's directory.
    pub fn new(world: &World, machine: &Machine, socket: impl Into<PathBuf>) -> Self {
        Self { socket: Some(socket.into()), ..Self::without_socket(world, machine) }
    }

    /// Creates a runner that uses the current context, or no cluster.
    pub fn without_socket(world: &World, machine: &Machine) -> Self {
        Self {
            world: world.clone(),
            machine: machine.clone(),
            home: world.dir().join("home"),
            dir: world.dir().to_owned(),
            socket: None,
            variables: Vec::new(),
            input: Vec::new(),
        }
    }

    /// Moves the working directory to `dir`, and the home directory into it.
    pub(super) fn based_in(self, dir: &Path) -> Self {
        Self { home: dir.join("home"), dir: dir.to_owned(), ..self }
    }

    /// Returns a runner that connects to a node's admin socket, on that node's machine.
    ///
    /// # Panics
    /// The socket is not in the directory of a node.
    pub fn on(&self, socket: &Path) -> Self {
        let has_socket = |machine: &&Machine| socket.starts_with(machine.dir());
        let machine = CLUSTERS.with_borrow(|clusters| clusters.iter().flatten().find(has_socket).cloned());
        Self { machine: machine.expect("the socket is a node's"), socket: Some(socket.to_owned()), ..self.clone() }
    }

    /// Returns a runner with another working directory. Commands that run at the same time must have the same one.
    pub fn in_dir(&self, dir: &Path) -> Self {
        Self { dir: dir.to_owned(), ..self.clone() }
    }

    /// Returns a runner whose commands read `input` from standard input.
    pub fn with_input(&self, input: &[u8]) -> Self {
        Self { input: input.to_vec(), ..self.clone() }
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

    /// Starts a command without waiting for it.
    pub fn start(&self, arguments: &(impl Arguments + ?Sized)) -> Command {
        let socket = self.socket.iter().flat_map(|socket| [OsString::from("--socket"), socket.into()]);
        let words = socket.chain(arguments.to_words(&self.dir)).collect();
        let home = self.home.display().to_string();
        let mut variables = vec![("XDG_CONFIG_HOME", format!("{home}/config")), ("HOME", home)];
        variables.extend(self.variables.iter().map(|(name, value)| (name.as_str(), value.clone())));
        Command::start(&self.world, &self.machine, Launch { words, variables, dir: &self.dir, input: &self.input })
    }

    /// Runs a command to completion, whatever its exit code.
    pub fn run(&self, arguments: &(impl Arguments + ?Sized)) -> Output {
        self.start(arguments).wait(COMMAND_DEADLINE).unwrap_or_else(|failure| panic!("{failure}"))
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
