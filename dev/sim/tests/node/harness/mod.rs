//! Daemons that a test starts, stops and kills from inside the world.

mod daemon;
mod host;
#[path = "../../../src/cluster/image.rs"]
mod image;
#[path = "../../../../../crates/programs/node/tests/node/harness/shared.rs"]
mod shared;

use std::process::ExitStatus;
use std::rc::Rc;
use std::time::Duration;

use runtime::{Shutdown, Tasks};
pub use testkit::noise as content;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use self::daemon::Daemon;
pub use self::host::Host;
pub use self::host::{seed, simulate, simulate_with_log};
pub use self::shared::{find, get, get_at, get_lin, new_file, put, remove, site_request, small};

/// The virtual time that a wait may take.
const DEADLINE: Duration = Duration::from_secs(120);

/// The nodes of a cluster, by index from 0. Each keeps its data and its volume in the directory `disk`.
pub struct Daemons {
    nodes: Vec<Rc<Daemon>>,
    tasks: Tasks,
}

impl Daemons {
    /// Creates directories and configuration files without starting the daemons.
    pub fn prepare(nodes: usize, more: &str) -> Self {
        let host = Host::current();
        Self { nodes: (0..nodes).map(|_| host.add_daemon(more)).collect(), tasks: Tasks::new("test") }
    }

    fn count(&self) -> usize {
        self.nodes.len()
    }

    pub fn node(&self, number: usize) -> &Daemon {
        &self.nodes[number]
    }

    /// Edits a node's configuration, effective at its next start.
    pub fn reconfigure(&self, number: usize, from: &str, to: &str) {
        self.node(number).reconfigure(from, to);
    }

    /// Starts a node without waiting for it.
    pub fn spawn(&mut self, number: usize) {
        self.node(number).launch(&[], Shutdown::new());
    }

    /// Ends a node as SIGKILL does.
    pub async fn kill(&mut self, number: usize) {
        self.node(number).request_kill();
        self.wait_for_exit(number).await;
    }

    /// Shuts a node down as SIGTERM does, and waits for it to exit.
    pub async fn terminate(&mut self, number: usize) -> ExitStatus {
        self.node(number).request_stop();
        self.wait_for_exit(number).await
    }

    /// Waits for a node to exit.
    pub async fn wait_for_exit(&mut self, number: usize) -> ExitStatus {
        self.node(number).wait_for_exit().await
    }

    /// Scrapes a node's metrics.
    pub async fn metrics(&self, number: usize) -> Result<String, String> {
        let address = format!("127.0.0.1:{}", self.node(number).metrics_port());
        let mut stream = runtime::net::connect(&address).await.map_err(|error| error.to_string())?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").await.map_err(|error| error.to_string())?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await.map_err(|error| error.to_string())?;
        Ok(text)
    }

    /// Returns the value of an unlabelled metric.
    pub async fn metric(&self, number: usize, name: &str) -> Result<u64, String> {
        let text = self.metrics(number).await?;
        let value = text.lines().find_map(|line| line.strip_prefix(&format!("holdfast_{name} ")));
        value.and_then(|value| value.parse().ok()).ok_or(text)
    }

    /// Returns a node's log, across all starts.
    pub fn log(&self, number: usize) -> String {
        self.node(number).log()
    }
}
