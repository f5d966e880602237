//! Drives a [`Cluster`] through the `client` crate instead of the CLI.

mod shared;

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use client::Client;
use runtime::{Clock, Files, Tasks};
use testkit::cluster::{Cluster, Daemon, Programs};
pub use testkit::noise as content;

pub use self::shared::{find, get, get_at, new_file, put, remove, site_request, small};

/// Generous, for loaded machines.
const DEADLINE: Duration = Duration::from_secs(120);

/// The nodes of a cluster, by index from 0. Each keeps its data and its volume in the directory `disk`.
pub struct Daemons {
    cluster: Cluster,
    tasks: Tasks,
}

impl Daemons {
    /// Creates directories and configuration files without starting the daemons.
    pub fn prepare(nodes: usize, more: &str) -> Self {
        let holdfastd = PathBuf::from(env!("CARGO_BIN_EXE_holdfastd"));
        let programs = Programs { holdfast: holdfastd.with_file_name("holdfast"), holdfastd };
        let mut daemons = Self { cluster: Cluster::prepare(nodes, &programs).unwrap(), tasks: Tasks::new("test") };
        for number in 0..nodes {
            daemons.reconfigure(number, "\"data\"", "\"disk/data\"");
            daemons.reconfigure(number, "\"volume\"", "\"disk/volume\"");
            daemons.node_mut(number).configure(more).unwrap();
        }
        daemons
    }

    fn count(&self) -> usize {
        self.cluster.nodes().len()
    }

    pub fn node(&self, number: usize) -> &Daemon {
        &self.cluster.nodes()[number]
    }

    pub fn node_mut(&mut self, number: usize) -> &mut Daemon {
        self.cluster.node(number + 1)
    }

    /// Edits a node's configuration, effective at its next start.
    pub fn reconfigure(&self, number: usize, from: &str, to: &str) {
        self.node(number).reconfigure(from, to).unwrap();
    }

    /// Starts a node without waiting for it.
    pub fn spawn(&mut self, number: usize) {
        self.node_mut(number).launch().unwrap();
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, number: usize) {
        self.node_mut(number).kill().unwrap();
    }

    /// Sends SIGTERM to a node and waits for it to exit.
    pub fn terminate(&mut self, number: usize) -> ExitStatus {
        self.node_mut(number).terminate(DEADLINE).unwrap().expect("the node is running")
    }

    /// Waits for a node to exit, without blocking other tasks.
    pub async fn wait_for_exit(&mut self, number: usize) -> ExitStatus {
        loop {
            if let Some(status) = self.node_mut(number).exit_status().unwrap() {
                return status;
            }
            Clock::real().sleep(Duration::from_millis(25)).await;
        }
    }

    /// Connects a client that fails over between all nodes.
    pub async fn client_of_all(&self) -> Client {
        self.client_of(0..self.count()).await
    }

    /// Returns a node's log.
    pub fn log(&self, number: usize) -> String {
        self.node(number).log()
    }
}

/// Returns whether any file below `dir` contains `text`.
pub fn contains_text(dir: &Path, text: &str) -> bool {
    let entries = Files::real().list(dir).expect("the directory can be read");
    entries.iter().any(|entry| {
        if entry.kind.is_dir() {
            contains_text(&entry.path, text)
        } else {
            Files::real().read(&entry.path).is_ok_and(|bytes| bytes.windows(text.len()).any(|at| at == text.as_bytes()))
        }
    })
}
