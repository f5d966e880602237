//! Keeps the members' keys outside the state, so that a node which replaces a damaged state recognizes the source
//! (docs/protocols/storage-cluster.md#damaged-metadata).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use control::Task;
use runtime::{Clock, blocking};
use types::NodeId;

use crate::daemon::{Daemon, Member};
use crate::{NodeError, Result};

const INTERVAL: Duration = Duration::from_secs(1);

/// Returns the recorded fingerprints, as far as they are readable. Blocks.
pub fn read(daemon: &Daemon) -> Vec<(NodeId, String)> {
    let bytes = daemon.platform.files.read(&daemon.dir.member_keys).unwrap_or_default();
    let parse =
        |line: &str| line.split_once(' ').and_then(|(id, key)| Some((NodeId(id.parse().ok()?), key.to_owned())));
    String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect()
}

/// The task that rewrites the file when the members change. Each line has a node's ID and its fingerprint.
pub struct KeyRecorder {
    pub member: Arc<Member>,
    pub path: PathBuf,
    pub written: Vec<String>,
}

impl Task for KeyRecorder {
    type Error = NodeError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let nodes = self.member.peers.registry.nodes();
        let lines: Vec<_> = nodes.iter().map(|node| format!("{} {}\n", node.id.0, node.key_fingerprint)).collect();
        if lines.len() > 1 && lines != self.written {
            let files = self.member.platform.files.clone();
            let path = self.path.clone();
            let bytes = lines.concat().into_bytes();
            blocking(move || files.write_atomic(&path, &bytes, 0o600)).await?;
            self.written = lines;
        }
        Ok(INTERVAL)
    }
}
