//! A cluster that a test drives through the CLI.

use std::fmt::Display;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::{Node, Runner};
use crate::cluster::ClusterError;

/// Time allowed for elections, catch-up and pool creation on a loaded machine.
const FORM_DEADLINE: Duration = Duration::from_secs(120);

/// How often a simulated wait polls at first. Waits for real processes ignore it.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// Often, so that the test continues as soon as the condition holds.
    Eager,
    /// Rarely, which saves CPU time.
    Patient,
}

/// A way to run nodes and commands: as real processes, or in the simulator. A value holds what must outlive the nodes.
pub trait Backend: Sized {
    /// Runs commands.
    type Cli: Deref<Target = dyn Runner>;
    /// Controls one node. Dropping it kills the node.
    type Daemon: Deref<Target = dyn Node>;
    /// The error with which starting or forming a cluster fails.
    type Error: From<ClusterError>;

    /// Creates the directories and configurations of nodes, without starting them.
    fn prepare(nodes: usize) -> Result<Cluster<Self>, Self::Error>;

    /// Starts a node, and waits for its admin socket.
    fn start(daemon: &mut Self::Daemon) -> Result<(), Self::Error>;

    /// Returns a copy of `cli` that connects to a node's admin socket.
    fn connect(cli: &Self::Cli, socket: &Path) -> Self::Cli;

    /// Calls `poll` until it returns `Ok`, or until `deadline` has passed on the backend's clock.
    fn wait_for<T, E: Display>(
        pace: Pace,
        what: &str,
        deadline: Duration,
        poll: impl FnMut() -> Result<T, E>,
    ) -> Result<T, ClusterError>;
}

/// Nodes, and a directory for the test's own files. Dropping it kills the nodes.
#[derive(Debug)]
pub struct Cluster<B: Backend> {
    // Field order matters: the nodes must exit before the backend removes their directory.
    daemons: Vec<B::Daemon>,
    cli: B::Cli,
    _backend: B,
}

/// For a backend that needs no setup. The `prepare` of real processes also takes the programs to run.
impl<B: Backend + Default> Cluster<B> {
    /// Creates the directories and configurations of nodes, without starting them.
    pub fn prepare(nodes: usize) -> Result<Self, B::Error> {
        B::prepare(nodes)
    }
}

impl<B: Backend> Cluster<B> {
    /// Assembles a cluster from nodes whose directories are `n1`, `n2` and so on in the working directory of `cli`.
    pub fn new(backend: B, daemons: Vec<B::Daemon>, cli: B::Cli) -> Self {
        Self { daemons, cli, _backend: backend }
    }

    /// Starts processes that are not in a cluster yet.
    pub fn start(nodes: usize) -> Result<Self, B::Error> {
        Self::start_prepared(nodes, |_| ())
    }

    /// Like [`Cluster::start`], but calls `prepare` on each node before starting it.
    pub fn start_prepared(nodes: usize, mut prepare: impl FnMut(&mut B::Daemon)) -> Result<Self, B::Error> {
        let mut cluster = B::prepare(nodes)?;
        for daemon in &mut cluster.daemons {
            prepare(daemon);
            B::start(daemon)?;
        }
        Ok(cluster)
    }

    /// Starts processes and forms a writable cluster.
    pub fn formed(nodes: usize) -> Result<Self, B::Error> {
        Self::formed_with(nodes, "")
    }

    /// Like [`Cluster::formed`], with TOML tables appended to each node's configuration.
    pub fn formed_with(nodes: usize, tables: &str) -> Result<Self, B::Error> {
        let mut cluster = B::prepare(nodes)?;
        for daemon in &mut cluster.daemons {
            daemon.configure(tables)?;
            B::start(daemon)?;
        }
        cluster.form()?;
        Ok(cluster)
    }

    /// Forms a writable cluster from the started processes.
    pub fn form(&self) -> Result<(), B::Error> {
        let nodes = self.daemons.len();
        let response = self.cli(1).try_json(&format!("cluster init --bootstrap-expect {nodes}"))?;
        let tokens = response.get("tokens").and_then(Value::as_array).cloned().unwrap_or_default();
        for (node, token) in (2..=nodes).zip(tokens.iter().filter_map(Value::as_str)) {
            self.cli(node).try_ok(&["cluster", "join", token])?;
        }
        Ok(B::wait_for(Pace::Patient, "the cluster to be ready", FORM_DEADLINE, || self.check_ready())?)
    }

    /// Joins a started node to the cluster, with a token from the member `through`.
    pub fn join(&self, node: usize, through: usize) -> Result<(), B::Error> {
        let create_token = || self.cli(through).try_ok("cluster token");
        let token = B::wait_for(Pace::Eager, "a join token", FORM_DEADLINE, create_token)?.text();
        self.cli(node).try_ok(&["cluster", "join", token.trim()]).map(drop).map_err(Into::into)
    }

    /// Waits until the first node reports the cluster as ready.
    pub fn wait_until_ready(&self) -> Result<(), B::Error> {
        Ok(B::wait_for(Pace::Eager, "the cluster to be ready", FORM_DEADLINE, || self.check_ready())?)
    }

    fn check_ready(&self) -> Result<(), String> {
        let status = self.cli(1).try_json("cluster status").map_err(|error| error.to_string())?;
        if status.get("ready") == Some(&Value::Bool(true)) { Ok(()) } else { Err(status.to_string()) }
    }

    /// Returns a CLI connected to the admin socket of a node, numbered from 1.
    pub fn cli(&self, node: usize) -> B::Cli {
        B::connect(&self.cli, &self.path(&format!("n{node}/admin.sock")))
    }

    /// Returns a CLI that reaches the nodes only through a context, or works without them, as in a disaster recovery.
    pub fn cli_without_cluster(&self) -> &B::Cli {
        &self.cli
    }

    /// Returns a node, numbered from 1.
    ///
    /// # Panics
    /// There is no such node.
    pub fn node(&mut self, number: usize) -> &mut B::Daemon {
        self.daemons.iter_mut().find(|daemon| daemon.number() == number).expect("no such node")
    }

    /// Returns all nodes, in order.
    pub fn nodes(&self) -> &[B::Daemon] {
        &self.daemons
    }

    /// Returns a path in the cluster's directory for the test's own files.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    /// Returns the cluster's directory.
    pub fn dir(&self) -> &Path {
        self.cli.dir()
    }

    /// Kills every node and deletes its data, leaving only the test's own files.
    pub fn destroy(&mut self) -> Result<(), B::Error> {
        for daemon in std::mem::take(&mut self.daemons) {
            let dir = daemon.dir().to_owned();
            drop(daemon);
            std::fs::remove_dir_all(&dir).map_err(ClusterError::file("remove", &dir))?;
        }
        Ok(())
    }
}
