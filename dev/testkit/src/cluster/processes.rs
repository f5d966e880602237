//! A cluster of processes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::dir::NodeDir;
use super::ports::free_ports;
use super::{Cli, ClusterError, Daemon, Programs, wait_for};

/// Time allowed for elections, catch-up and pool creation on a loaded machine.
const FORM_DEADLINE: Duration = Duration::from_secs(120);

/// Nodes on loopback, with a temporary directory.
#[derive(Debug)]
pub struct Cluster {
    // Field order matters: the processes must exit before their directory is removed.
    daemons: Vec<Daemon>,
    cli: Cli,
    dir: TempDir,
}

impl Cluster {
    /// Starts processes that are not in a cluster yet.
    pub fn start(nodes: usize) -> Result<Self, ClusterError> {
        Self::start_prepared(nodes, |_| ())
    }

    /// Like [`Cluster::start`], but calls `prepare` on each node before starting it.
    pub fn start_prepared(nodes: usize, mut prepare: impl FnMut(&mut Daemon)) -> Result<Self, ClusterError> {
        let mut cluster = Self::prepare(nodes, &Programs::find()?)?;
        for daemon in &mut cluster.daemons {
            prepare(daemon);
            daemon.start()?;
        }
        Ok(cluster)
    }

    /// Creates the directories and configurations of nodes, without starting them.
    pub fn prepare(nodes: usize, programs: &Programs) -> Result<Self, ClusterError> {
        let dir = tempfile::Builder::new().prefix("holdfast-test-").tempdir();
        let dir = dir.map_err(|source| ClusterError::File { action: "create", path: std::env::temp_dir(), source })?;
        let ports = free_ports(nodes * 2)?;
        let mut daemons = Vec::new();
        for (number, pair) in (1..).zip(ports.chunks_exact(2)) {
            let [port, metrics_port] = pair else { continue };
            let name = format!("n{number}");
            let node = NodeDir::create(dir.path().join(&name), &name, *port, *metrics_port)?;
            daemons.push(Daemon::new(number, programs.holdfastd.clone(), node));
        }
        let cli = Cli::new(&programs.holdfast, dir.path());
        Ok(Self { daemons, cli, dir })
    }

    /// Starts processes and forms a writable cluster.
    pub fn formed(nodes: usize) -> Result<Self, ClusterError> {
        Self::formed_with(nodes, "")
    }

    /// Like [`Cluster::formed`], with TOML tables appended to each node's configuration.
    pub fn formed_with(nodes: usize, tables: &str) -> Result<Self, ClusterError> {
        let mut cluster = Self::prepare(nodes, &Programs::find()?)?;
        for daemon in &mut cluster.daemons {
            daemon.configure(tables)?;
            daemon.start()?;
        }
        cluster.form()?;
        Ok(cluster)
    }

    /// Forms a writable cluster from the started processes.
    pub fn form(&self) -> Result<(), ClusterError> {
        let nodes = self.daemons.len();
        let response = self.cli(1).try_json(&format!("cluster init --bootstrap-expect {nodes}"))?;
        let tokens = response.get("tokens").and_then(Value::as_array).cloned().unwrap_or_default();
        for (node, token) in (2..=nodes).zip(tokens.iter().filter_map(Value::as_str)) {
            self.cli(node).try_ok(&["cluster", "join", token])?;
        }
        self.wait_until_ready()
    }

    /// Joins a started node to the cluster, with a token from the member `through`.
    pub fn join(&self, node: usize, through: usize) -> Result<(), ClusterError> {
        let token = wait_for("a join token", FORM_DEADLINE, || self.cli(through).try_ok("cluster token"))?.text();
        self.cli(node).try_ok(&["cluster", "join", token.trim()]).map(drop)
    }

    /// Waits until the first node reports the cluster as ready.
    pub fn wait_until_ready(&self) -> Result<(), ClusterError> {
        wait_for("the cluster to be ready", FORM_DEADLINE, || {
            let status = self.cli(1).try_json("cluster status").map_err(|error| error.to_string())?;
            if status.get("ready") == Some(&Value::Bool(true)) {
                return Ok(());
            }
            Err(status.to_string())
        })
    }

    /// Returns a CLI connected to a node, numbered from 1.
    pub fn cli(&self, node: usize) -> Cli {
        self.cli.on(&self.dir.path().join(format!("n{node}")).join("admin.sock"))
    }

    /// Returns a CLI without a cluster, as used for disaster recovery.
    pub fn cli_without_cluster(&self) -> &Cli {
        &self.cli
    }

    /// Returns a node, numbered from 1.
    ///
    /// # Panics
    /// There is no such node.
    pub fn node(&mut self, number: usize) -> &mut Daemon {
        self.daemons.iter_mut().find(|daemon| daemon.number() == number).expect("no such node")
    }

    /// Returns all nodes, in order.
    pub fn nodes(&self) -> &[Daemon] {
        &self.daemons
    }

    /// Returns a path in the cluster's directory for the test's own files.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the cluster's directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Kills every node and deletes its data, leaving only the test's own files.
    pub fn destroy(&mut self) -> Result<(), ClusterError> {
        for mut daemon in std::mem::take(&mut self.daemons) {
            daemon.kill()?;
            let path = daemon.dir().to_owned();
            std::fs::remove_dir_all(&path).map_err(|source| ClusterError::File { action: "remove", path, source })?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    /// Prints the nodes' logs if the test is failing.
    #[expect(clippy::print_stderr, reason = "the test runner shows it when the test fails")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            for daemon in &self.daemons {
                eprintln!("end of the log of node {}:\n{}\n", daemon.number(), daemon.log_tail());
            }
        }
    }
}
