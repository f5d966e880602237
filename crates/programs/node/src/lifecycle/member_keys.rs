//! Keeps the members' keys outside the state, so that a node which replaces a damaged state recognizes the source
//! (docs/protocols/storage-cluster.md#damaged-metadata).

use std::path::PathBuf;
use std::time::Duration;

use cluster::net::Registry;
use control::Task;
use runtime::{Clock, Files, blocking};
use types::NodeId;

use crate::NodeError;
use crate::daemon::Daemon;

const INTERVAL: Duration = Duration::from_secs(1);

/// Returns the recorded fingerprints, as far as they are readable. Performs blocking I/O.
pub fn read(daemon: &Daemon) -> Vec<(NodeId, String)> {
    let bytes = daemon.platform.files.read(&daemon.dir.member_keys).unwrap_or_default();
    let parse =
        |line: &str| line.split_once(' ').and_then(|(id, key)| Some((NodeId(id.parse().ok()?), key.to_owned())));
    String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect()
}

/// The task that rewrites the file when the members change. Each line has a node's ID and its fingerprint.
pub struct KeyRecorder {
    registry: Registry,
    files: Files,
    path: PathBuf,
    written: Vec<String>,
}

impl KeyRecorder {
    pub fn new(daemon: &Daemon, registry: Registry) -> Self {
        Self {
            registry,
            files: daemon.platform.files.clone(),
            path: daemon.dir.member_keys.clone(),
            written: Vec::new(),
        }
    }
}

impl Task for KeyRecorder {
    type Error = NodeError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, NodeError> {
        let nodes = self.registry.nodes();
        let lines: Vec<_> = nodes.iter().map(|node| format!("{} {}\n", node.id.0, node.key_fingerprint)).collect();
        if lines.len() > 1 && lines != self.written {
            let bytes = lines.concat().into_bytes();
            let (files, path) = (self.files.clone(), self.path.clone());
            blocking(move || files.write_atomic(&path, &bytes, 0o600)).await?;
            self.written = lines;
        }
        Ok(INTERVAL)
    }
}
