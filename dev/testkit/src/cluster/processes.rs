//! The backend of the test cluster that runs real processes.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use super::interface::{self, Backend, Pace};
use super::{Cli, ClusterError, Daemon, Programs, wait_for};

/// Nodes on loopback, with a temporary directory.
pub type Cluster = interface::Cluster<Processes>;

/// Runs nodes and commands as real processes, and owns their temporary directory.
#[derive(Debug)]
pub struct Processes {
    _dir: TempDir,
}

impl Cluster {
    /// Creates the directories and configurations of nodes that run `programs`, without starting them.
    pub fn prepare(nodes: usize, programs: &Programs) -> Result<Self, ClusterError> {
        let dir = tempfile::Builder::new().prefix("holdfast-test-").tempdir();
        let dir = dir.map_err(ClusterError::file("create", &std::env::temp_dir()))?;
        let create = |number| Daemon::create(number, &programs.holdfastd, dir.path());
        let daemons = (1..=nodes).map(create).collect::<Result<_, _>>()?;
        let cli = Cli::new(&programs.holdfast, dir.path());
        Ok(Self::new(Processes { _dir: dir }, daemons, cli))
    }
}

impl Backend for Processes {
    type Cli = Cli;
    type Daemon = Daemon;
    type Error = ClusterError;

    fn prepare(nodes: usize) -> Result<Cluster, ClusterError> {
        Cluster::prepare(nodes, &Programs::find()?)
    }

    fn start(daemon: &mut Daemon) -> Result<(), ClusterError> {
        daemon.start()
    }

    fn connect(cli: &Cli, socket: &Path) -> Cli {
        cli.on(socket)
    }

    fn wait_for<T, E: Display>(
        _: Pace,
        what: &str,
        deadline: Duration,
        poll: impl FnMut() -> Result<T, E>,
    ) -> Result<T, ClusterError> {
        wait_for(what, deadline, poll)
    }
}
