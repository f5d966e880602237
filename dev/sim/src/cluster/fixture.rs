//! A cluster that a test drives through the CLI.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::{CLUSTERS, Cli, Daemon, patient, wait_for, world};
use crate::{Failure, Nodes};

/// Time allowed for elections, catch-up and pool creation.
const FORM_DEADLINE: Duration = Duration::from_secs(120);

/// Nodes on machines of their own, and a machine `admin`. Dropping it kills the nodes.
///
/// The first cluster of a world works in the world's directory, and the second in `cluster2` below it.
pub struct Cluster {
    daemons: Vec<Daemon>,
    cli: Cli,
}

impl Cluster {
    /// Starts processes that are not in a cluster yet.
    pub fn start(nodes: usize) -> Result<Self, Failure> {
        Self::start_prepared(nodes, |_| ())
    }

    /// Like [`Cluster::start`], but calls `prepare` on each node before starting it.
    pub fn start_prepared(nodes: usize, mut prepare: impl FnMut(&mut Daemon)) -> Result<Self, Failure> {
        let mut cluster = Self::prepare(nodes)?;
        for daemon in &mut cluster.daemons {
            prepare(daemon);
            daemon.start()?;
        }
        Ok(cluster)
    }

    /// Creates the machines and configurations of nodes, without starting them.
    pub fn prepare(count: usize) -> Result<Self, Failure> {
        let world = world();
        let number = CLUSTERS.with_borrow(Vec::len) + 1;
        let (prefix, dir) = match number {
            1 => (String::new(), world.dir().to_owned()),
            _ => (format!("cluster{number}/"), world.dir().join(format!("cluster{number}"))),
        };
        let nodes = Nodes::prepare_in(&world, &prefix, count, "");
        CLUSTERS
            .with_borrow_mut(|clusters| clusters.push((0..count).map(|index| nodes.machine(index).clone()).collect()));
        let daemons = (0..count).map(|index| Daemon::new(&world, &nodes, index)).collect::<Result<_, _>>()?;
        let admin = world.add_machine(&format!("{prefix}admin"));
        Ok(Self { daemons, cli: Cli::without_socket(&world, &admin).based_in(&dir) })
    }

    /// Starts processes and forms a writable cluster.
    pub fn formed(nodes: usize) -> Result<Self, Failure> {
        Self::formed_with(nodes, "")
    }

    /// Like [`Cluster::formed`], with TOML tables appended to each node's configuration.
    pub fn formed_with(nodes: usize, tables: &str) -> Result<Self, Failure> {
        let mut cluster = Self::prepare(nodes)?;
        for daemon in &mut cluster.daemons {
            daemon.configure(tables)?;
            daemon.start()?;
        }
        cluster.form()?;
        Ok(cluster)
    }

    /// Forms a writable cluster from the started processes.
    pub fn form(&self) -> Result<(), Failure> {
        let nodes = self.daemons.len();
        let response = self.cli(1).try_json(&format!("cluster init --bootstrap-expect {nodes}"))?;
        let tokens = response.get("tokens").and_then(Value::as_array).cloned().unwrap_or_default();
        for (node, token) in (2..=nodes).zip(tokens.iter().filter_map(Value::as_str)) {
            self.cli(node).try_ok(&["cluster", "join", token])?;
        }
        patient::wait_for("the cluster to be ready", FORM_DEADLINE, || self.check_ready()).map_err(Failure::from)
    }

    /// Joins a started node to the cluster, with a token from the member `through`.
    pub fn join(&self, node: usize, through: usize) -> Result<(), Failure> {
        let token = wait_for("a join token", FORM_DEADLINE, || self.cli(through).try_ok("cluster token"))?.text();
        self.cli(node).try_ok(&["cluster", "join", token.trim()]).map(drop).map_err(Failure::from)
    }

    /// Waits until the first node reports the cluster as ready.
    pub fn wait_until_ready(&self) -> Result<(), Failure> {
        wait_for("the cluster to be ready", FORM_DEADLINE, || self.check_ready()).map_err(Failure::from)
    }

    fn check_ready(&self) -> Result<(), String> {
        let status = self.cli(1).try_json("cluster status").map_err(|error| error.to_string())?;
        if status.get("ready") == Some(&Value::Bool(true)) { Ok(()) } else { Err(status.to_string()) }
    }

    /// Returns a CLI on the machine of a node, numbered from 1, and connected to it.
    ///
    /// # Panics
    /// There is no such node.
    pub fn cli(&self, node: usize) -> Cli {
        self.cli.on(&self.path(&format!("n{node}/admin.sock")))
    }

    /// Returns a CLI on the machine `admin`, which reaches the nodes only through a context.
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
        self.dir().join(name)
    }

    /// Returns the cluster's directory.
    pub fn dir(&self) -> &Path {
        self.cli.dir()
    }

    /// Kills every node and deletes its data, leaving only the test's own files.
    pub fn destroy(&mut self) -> Result<(), Failure> {
        for daemon in std::mem::take(&mut self.daemons) {
            let dir = daemon.dir().to_owned();
            drop(daemon);
            std::fs::remove_dir_all(dir).map_err(|error| Failure::new("file", error))?;
        }
        Ok(())
    }
}
