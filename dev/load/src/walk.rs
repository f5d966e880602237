//! Compares a snapshot's tree across nodes.
//!
//! Each node serves snapshot reads from its own state store, so any difference means that the states have diverged.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use blake3::Hasher;
use client::{Client, Parts};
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

/// Pins a snapshot and walks it on each node. Fails if the nodes differ.
pub async fn walk(sockets: &[PathBuf], snapshot: SnapshotId, tasks: &Tasks) -> Result<Summary> {
    let session = connect(sockets.iter(), tasks).await?.open_session("walk of a snapshot").await?;
    session.pin_snapshot(snapshot, "walk of a snapshot").await?;
    let walked = walk_all(sockets, snapshot, tasks).await;
    session.close().await?;
    walked
}

async fn walk_all(sockets: &[PathBuf], snapshot: SnapshotId, tasks: &Tasks) -> Result<Summary> {
    let mut walks = Vec::with_capacity(sockets.len());
    for socket in sockets {
        let client = connect([socket].into_iter(), tasks).await?;
        walks.push((socket, walk_through(&client, snapshot).await?));
    }
    let first = walks.pop();
    let Some((first_socket, first)) = first else { anyhow::bail!("no nodes given") };
    for (socket, walked) in walks {
        let one = socket.display();
        let other = first_socket.display();
        ensure!(walked == first, "the states differ at snapshot {snapshot}: {one} {walked:?}, {other} {first:?}");
    }
    Ok(first)
}

async fn walk_through(client: &Client, snapshot: SnapshotId) -> Result<Summary> {
    let mut hasher = Hasher::new();
    let mut inodes = 1;
    let mut directories = vec![Lin::ROOT];
    while let Some(directory) = directories.pop() {
        let mut after = None;
        loop {
            let (entries, more) = client.read_directory(directory, after.as_ref(), Some(snapshot)).await?;
            let lins: Vec<Lin> = entries.iter().map(|entry| entry.lin).collect();
            let parts = Parts { xattrs: true, content: true };
            let described = client.describe_all(&lins, parts, Some(snapshot)).await?;
            for (entry, inode) in entries.iter().zip(described) {
                // The `Debug` format suffices, because hashes are only compared within one run.
                hasher.update(format!("{directory} {entry:?} {:?}\n", inode?).as_bytes());
                inodes += 1;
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
    Ok(Summary { inodes, digest: hasher.finalize().to_hex().to_string() })
}
