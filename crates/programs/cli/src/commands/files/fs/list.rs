use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::Args;
use client::{Client, Entry, FilePath, Inode, LastLink, Parts};
use types::{FileKind, Lin, Name, SnapshotId};

use super::{At, for_each_path, path};
use crate::accounts::prefetch;
use crate::error::Result;
use crate::invocation::Invocation;
use crate::ui::listing::{self, ListEntry};
use crate::ui::output::{Format, Output};

/// Inodes per describe request.
const DESCRIBE_BATCH: usize = 256;

/// Arguments of `fs ls`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Files or directories to list
    #[arg(default_value = "/")]
    paths: Vec<OsString>,
    /// Show mode, link count, owner, group, size and modification time
    #[arg(short, long)]
    long: bool,
    /// List subdirectories recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    #[command(flatten)]
    at: At,
}

struct Lister<'a> {
    client: Client,
    output: &'a mut Output,
    snapshot: Option<SnapshotId>,
    long: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let reading = arguments.at.open("fs ls", invocation).await?;
    let client = reading.client.clone();
    let snapshot = reading.snapshot;
    let mut lister = Lister { client, output: &mut invocation.output, snapshot, long: arguments.long };
    for_each_path(&arguments.paths, lister.output.format(), async |text| {
        let path = path(text)?;
        let found = lister.client.resolve(&path, LastLink::Follow, snapshot).await?;
        if found.kind != FileKind::Directory {
            let device = match found.kind.is_device() {
                true => lister.client.describe(found.lin, Parts::default(), snapshot).await?.device,
                false => None,
            };
            if lister.long {
                prefetch(&lister.client, &[found.uid], &[found.gid]).await;
            }
            let path = path.as_bytes();
            let attributes = &found;
            return ListEntry { path, name: path, attributes, target: None, device }.show(lister.long, lister.output);
        }
        if arguments.recursive {
            lister.tree(path, found.lin).await
        } else {
            // Do not collect subdirectories that will not be visited: there may be millions.
            lister.directory(&path, found.lin, |_, _| {}).await
        }
    })
    .await?;
    reading.finish().await
}

impl Lister<'_> {
    /// Prints a directory page by page and calls `on_subdirectory` for each subdirectory.
    async fn directory(
        &mut self,
        path: &FilePath,
        lin: Lin,
        mut on_subdirectory: impl FnMut(FilePath, Lin),
    ) -> Result<()> {
        let mut after: Option<Name> = None;
        loop {
            let (entries, more) = self.client.read_directory(lin, after.as_ref(), self.snapshot).await?;
            let details = self.fetch_details(&entries).await?;
            if self.long {
                let files = entries.iter().filter_map(|entry| entry.attributes.as_ref());
                let (uids, gids): (Vec<_>, Vec<_>) = files.map(|file| (file.uid, file.gid)).unzip();
                prefetch(&self.client, &uids, &gids).await;
            }
            for Entry { name, lin, kind, attributes } in &entries {
                let child = path.join(name);
                if let Some(attributes) = attributes {
                    let detail = details.get(lin);
                    let target = detail.filter(|_| *kind == FileKind::Symlink).map(|inode| &inode.target[..]);
                    let device = detail.and_then(|inode| inode.device);
                    let path = child.as_bytes();
                    let name = name.as_bytes();
                    ListEntry { path, name, attributes, target, device }.show(self.long, self.output)?;
                }
                if *kind == FileKind::Directory {
                    on_subdirectory(child, *lin);
                }
            }
            after = entries.last().map(|entry| entry.name.clone());
            if !more || after.is_none() {
                return Ok(());
            }
        }
    }

    /// Fetches the inodes of symbolic links and devices, if the output includes their targets and device numbers.
    async fn fetch_details(&self, entries: &[Entry]) -> Result<BTreeMap<Lin, Inode>> {
        if !self.long && self.output.format() == Format::Text {
            return Ok(BTreeMap::new());
        }
        let needs_details = |entry: &&Entry| entry.kind == FileKind::Symlink || entry.kind.is_device();
        let lins: Vec<_> = entries.iter().filter(needs_details).map(|entry| entry.lin).collect();
        let mut details = BTreeMap::new();
        for lins in lins.chunks(DESCRIBE_BATCH) {
            let inodes = self.client.describe_all(lins, Parts::default(), self.snapshot).await?;
            // Skip inodes removed since the directory was read.
            details.extend(inodes.into_iter().flatten().map(|inode| (inode.attributes.lin, inode)));
        }
        Ok(details)
    }

    /// Lists depth first, so that memory holds only the directories along one path and their siblings.
    async fn tree(&mut self, path: FilePath, lin: Lin) -> Result<()> {
        let mut stack = vec![(path, lin)];
        while let Some((path, lin)) = stack.pop() {
            listing::print_header(path.as_bytes(), self.output)?;
            let mut subdirectories = Vec::new();
            self.directory(&path, lin, |path, lin| subdirectories.push((path, lin))).await?;
            self.output.line("")?;
            subdirectories.reverse();
            stack.append(&mut subdirectories);
        }
        Ok(())
    }
}
