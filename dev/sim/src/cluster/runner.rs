//! Runs the `holdfast` CLI as simulated processes.

use std::ffi::OsString;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use testkit::cluster::interface::Runner;

use super::command::Launch;
use super::{Arguments, CLUSTERS, Command, Output};
use crate::{Machine, World};

/// The virtual time after which a command is considered to hang.
const COMMAND_DEADLINE: Duration = Duration::from_mins(10);

/// Runs `holdfast` on a machine. The runners of a cluster share one home directory, and so their contexts.
///
/// The methods that run a command and assert its result are those of [`Runner`]. They panic if the command hangs, or if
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

    /// Starts a command without waiting for it.
    pub fn start(&self, arguments: &(impl Arguments + ?Sized)) -> Command {
        let socket = self.socket.iter().flat_map(|socket| [OsString::from("--socket"), socket.into()]);
        let words = socket.chain(arguments.to_words(&self.dir)).collect();
        let home = self.home.display().to_string();
        let mut variables = vec![("XDG_CONFIG_HOME", format!("{home}/config")), ("HOME", home)];
        variables.extend(self.variables.iter().map(|(name, value)| (name.as_str(), value.clone())));
        Command::start(&self.world, &self.machine, Launch { words, variables, dir: &self.dir, input: &self.input })
    }
}

impl Runner for Cli {
    fn dir(&self) -> &Path {
        &self.dir
    }

    fn execute(&self, words: &[OsString]) -> Output {
        self.start(words).wait(COMMAND_DEADLINE).unwrap_or_else(|failure| panic!("{failure}"))
    }
}

impl Deref for Cli {
    type Target = dyn Runner;

    fn deref(&self) -> &Self::Target {
        self
    }
}
