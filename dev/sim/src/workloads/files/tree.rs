//! Reads and removes the tree of a mount, which has one level of subdirectories.

use std::sync::Arc;

use anyhow::Context as _;
use client::Client;
use runtime::{Clock, Tasks};
use rustix::io::Errno;
use types::{Lin, Name, Removal};
use vfs::{DirectoryEntry, FrontEnd, Node, OpenMode, Vfs};

use crate::checkers::durable::Tree;
use crate::workloads::name;

const PAGE_ENTRIES: u32 = 256;
const READ_BYTES: u32 = 1 << 20;

/// A file in a tree.
struct Found {
    path: String,
    parent: Node,
    name: Name,
    node: Node,
}

/// Returns the files that the cluster has in the tree `root`.
pub(super) async fn read_files(client: Client, root: String) -> anyhow::Result<Tree> {
    let vfs = Box::pin(attach(client)).await?;
    let mut tree = Tree::new();
    for Found { path, node, .. } in Box::pin(find_files(&vfs, &root)).await? {
        let bytes = Box::pin(read(&vfs, node)).await.with_context(|| format!("cannot read {root}/{path}"))?;
        tree.insert(path, bytes);
    }
    Box::pin(vfs.shutdown()).await?;
    Ok(tree)
}

/// Removes the files of the tree `root`, and leaves its directories.
pub(super) async fn remove_files(client: Client, root: String) -> anyhow::Result<()> {
    let vfs = Box::pin(attach(client)).await?;
    for file in Box::pin(find_files(&vfs, &root)).await? {
        Box::pin(vfs.remove(file.parent, file.name, Removal::NotDirectory)).await?;
    }
    Ok(Box::pin(vfs.shutdown()).await?)
}

pub(crate) async fn attach(client: Client) -> Result<Arc<Vfs>, client::ClientError> {
    Vfs::new(client, "checker".to_owned(), FrontEnd::NfsServer, Clock::real(), Tasks::new("checker")).await
}

async fn find_files(vfs: &Vfs, root: &str) -> vfs::Result<Vec<Found>> {
    let root = match Box::pin(vfs.lookup(Node::head(Lin::ROOT), &name(root))).await {
        Err(error) if error.0 == Errno::NOENT => return Ok(Vec::new()),
        found => found?.node,
    };
    let mut files = Vec::new();
    for directory in list(vfs, root).await? {
        for file in list(vfs, directory.node).await? {
            let path = format!("{}/{}", directory.name, file.name);
            files.push(Found { path, parent: directory.node, name: file.name, node: file.node });
        }
    }
    Ok(files)
}

pub(crate) async fn list(vfs: &Vfs, directory: Node) -> vfs::Result<Vec<DirectoryEntry>> {
    let mut entries: Vec<DirectoryEntry> = Vec::new();
    loop {
        let after = entries.last().map(|entry| entry.name.clone());
        let (page, has_more) = Box::pin(vfs.list(directory, after.as_ref(), PAGE_ENTRIES)).await?;
        entries.extend(page);
        if !has_more {
            return Ok(entries);
        }
    }
}

pub(crate) async fn read(vfs: &Arc<Vfs>, file: Node) -> vfs::Result<Vec<u8>> {
    let (_, handle) = Box::pin(vfs.open(file, OpenMode::Read)).await?;
    let mut bytes = Vec::new();
    let result = loop {
        match Box::pin(vfs.read(&handle, bytes.len() as u64, READ_BYTES)).await {
            Ok(parts) if parts.iter().all(|part| part.is_empty()) => break Ok(bytes),
            Ok(parts) => parts.iter().for_each(|part| bytes.extend_from_slice(part)),
            Err(error) => break Err(error),
        }
    };
    Box::pin(vfs.release(&handle)).await;
    result
}
