//! Compares a snapshot's tree across nodes.
//!
//! Each node serves snapshot reads from its own state store, so any difference means that the states have diverged.

use std::path::PathBuf;

use anyhow::{Result, bail};
use client::{Client, Inode, Parts};
use runtime::Tasks;
use serde::Serialize;
use types::{FileKind, Lin, SnapshotId};

use crate::holdfast::connect;

/// A summary of one node's view of a snapshot.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// Number of inodes, including the root.
    pub inodes: u64,
    /// A hash of all names, attributes, extended attributes and content locations.
    pub digest: String,
}

/// Pins a snapshot and walks it on each node. Fails with the first entry in which the nodes differ.
pub async fn walk(sockets: &[PathBuf], snapshot: SnapshotId, tasks: &Tasks) -> Result<Summary> {
    let session = connect(sockets.iter(), tasks).await?.open_session("walk of a snapshot").await?;
    session.pin_snapshot(snapshot, "walk of a snapshot").await?;
    let walked = walk_all(sockets, snapshot, tasks).await;
    session.close().await?;
    walked
}

async fn walk_all(sockets: &[PathBuf], snapshot: SnapshotId, tasks: &Tasks) -> Result<Summary> {
    let Some((first, others)) = sockets.split_first() else { bail!("no nodes given") };
    let walk_node = async |socket| walk_through(&connect([socket].into_iter(), tasks).await?, snapshot).await;
    let expected = walk_node(first).await?;
    for other in others {
        let found = walk_node(other).await?;
        let count = expected.len().max(found.len());
        if let Some(index) = (0..count).find(|&index| expected.get(index) != found.get(index)) {
            let show = |socket: &PathBuf, lines: &[String]| {
                format!("{}: {}", socket.display(), lines.get(index).map_or("no further entry", String::as_str))
            };
            bail!("the states differ at snapshot {snapshot}:\n{}\n{}", show(first, &expected), show(other, &found));
        }
    }
    let digest = blake3::hash(expected.join("\n").as_bytes()).to_hex().to_string();
    Ok(Summary { inodes: expected.len() as u64 + 1, digest })
}

/// Returns one line for each directory entry, with its inode.
async fn walk_through(client: &Client, snapshot: SnapshotId) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    let mut directories = vec![Lin::ROOT];
    while let Some(directory) = directories.pop() {
        let mut after = None;
        loop {
            let (entries, more) = client.read_directory(directory, after.as_ref(), Some(snapshot)).await?;
            let lins: Vec<Lin> = entries.iter().map(|entry| entry.lin).collect();
            let parts = Parts { xattrs: true, content: true };
            let described = client.describe_all(&lins, parts, Some(snapshot)).await?;
            for (entry, inode) in entries.iter().zip(described) {
                // The last access is not part of a snapshot. A node may record an earlier read between two walks.
                let inode = Inode { last_access: None, ..inode? };
                // The `Debug` format suffices, because lines are only compared within one run.
                lines.push(format!("{directory} {entry:?} {inode:?}"));
                if entry.kind == FileKind::Directory {
                    directories.push(entry.lin);
                }
            }
            after = entries.last().map(|entry| entry.name.clone());
            if !more {
                break;
            }
        }
    }
    Ok(lines)
}
