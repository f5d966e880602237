//! The configuration, metrics and log of a node under test.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::cluster::ClusterError;

/// The TOML table that turns a node's console off.
pub const CONSOLE_OFF: &str = "[console]\nenabled = false\n";

/// Log lines included in errors.
const LOG_LINES_SHOWN: usize = 30;

/// Returns the text of `holdfastd.toml` for a node under test, with paths relative to that file. Addresses are `host:port`.
pub fn configuration(name: &str, listen: &str, advertise: &str) -> String {
    format!(
        "name = \"{name}\"\n\
         data_dir = \"data\"\n\
         volumes = [\"volume\"]\n\
         [network]\nlisten = \"{listen}\"\nadvertise = \"{advertise}\"\n\
         [confinement]\ndirectories = [\"/\"]\nnetworks = [\"127.0.0.0/8\", \"::1\"]\nlend_credentials = true\n\
         [admin]\nsocket = \"admin.sock\"\n"
    )
}

/// A backend's view of one `holdfastd`, whether or not it is running.
pub trait Node {
    /// Returns the node's number, starting at 1.
    fn number(&self) -> usize;

    /// Returns the directory with the node's configuration, data, volume and admin socket.
    fn dir(&self) -> &Path;

    /// Returns the node's log, across all starts.
    fn log(&self) -> String;

    /// Sends an HTTP request to the Prometheus endpoint, and reads until the node closes the connection.
    fn send_to_metrics_port(&self, request: &str) -> io::Result<String>;
}

impl dyn Node {
    /// Returns the path of the admin socket.
    pub fn socket(&self) -> PathBuf {
        self.dir().join("admin.sock")
    }

    /// Appends TOML tables to the configuration for subsequent starts. A `[console]` among them replaces [`CONSOLE_OFF`].
    pub fn configure(&self, tables: &str) -> Result<(), ClusterError> {
        self.edit_configuration(&|text| {
            let kept = if tables.contains("[console]") { text.replace(CONSOLE_OFF, "") } else { text };
            kept + tables
        })
    }

    /// Replaces text in the configuration for subsequent starts.
    ///
    /// # Panics
    /// The configuration does not contain `from`.
    pub fn reconfigure(&self, from: &str, to: &str) -> Result<(), ClusterError> {
        self.edit_configuration(&|text| {
            assert!(text.contains(from), "{from:?} is not in: {text}");
            text.replace(from, to)
        })
    }

    fn edit_configuration(&self, edit: &dyn Fn(String) -> String) -> Result<(), ClusterError> {
        let path = self.dir().join("holdfastd.toml");
        let text = fs::read_to_string(&path).map_err(ClusterError::file("read", &path))?;
        fs::write(&path, edit(text)).map_err(ClusterError::file("write", &path))
    }

    /// Requests a path from the metrics port, and returns the response with its status line and headers.
    pub fn http_get(&self, path: &str) -> io::Result<String> {
        self.send_to_metrics_port(&format!("GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n"))
    }

    /// Scrapes all metrics.
    pub fn metrics(&self) -> io::Result<String> {
        self.http_get("/metrics")
    }

    /// Scrapes one metric, or returns `None` if the node does not export it.
    pub fn metric(&self, name: &str) -> Option<u64> {
        self.metrics().ok()?.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// Returns the last lines of the log.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        log.lines().skip(log.lines().count().saturating_sub(LOG_LINES_SHOWN)).collect::<Vec<_>>().join("\n")
    }
}
