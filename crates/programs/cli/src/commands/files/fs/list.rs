//! `holdfast fs ls` and `stat`: show files and their attributes.

use std::collections::BTreeMap;
use std::ffi::OsString;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use client::{Client, Entry, FilePath, Inode, LastLink, Parts};
use serde_json::{Value, json};
use types::{ErrorKind, FileKind, FileOwner, Lin, Name, SnapshotId};

use super::{At, for_each_path, path};
use crate::accounts::{group_name, prefetch, user_name};
use crate::commands::files::placement::{explanation_lines, explanation_value};
use crate::ui::listing::{self, ListEntry, file_value};
use crate::ui::{Format, Output, text};
use crate::{Invocation, Result};

/// Inodes per describe request.
const DESCRIBE_BATCH: usize = 256;

/// Arguments of `fs ls`.
#[derive(Debug, Args)]
pub struct ListArguments {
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

pub async fn list(arguments: ListArguments, invocation: &mut Invocation) -> Result<()> {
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
    /// Prints a directory page by page and calls `descend` for each subdirectory.
    async fn directory(&mut self, path: &FilePath, lin: Lin, mut descend: impl FnMut(FilePath, Lin)) -> Result<()> {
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
                    descend(child, *lin);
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
            stack.extend(subdirectories.into_iter().rev());
        }
        Ok(())
    }
}

/// Arguments of `fs stat`.
#[derive(Debug, Args)]
pub struct StatArguments {
    /// Files to show; symbolic links are not followed
    #[arg(required = true)]
    paths: Vec<OsString>,
    #[command(flatten)]
    at: At,
}

pub async fn stat(arguments: StatArguments, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let snapshot = arguments.at.find(&client).await?;
    let output = &mut invocation.output;
    for_each_path(&arguments.paths, output.format(), async |text| {
        let path = path(text)?;
        let found = client.resolve(&path, LastLink::Keep, snapshot).await?;
        let inode = client.describe(found.lin, Parts { xattrs: true, content: false }, snapshot).await?;
        prefetch(&client, &[inode.attributes.uid], &[inode.attributes.gid]).await;
        let extents = count_extents(&client, &inode, snapshot).await?;
        let mut lines = stat_lines(&path, &inode, extents);
        let mut value = stat_value(&path, &inode, extents);
        let tiering = client.file_tiering(found.lin, snapshot).await?;
        if tiering.tiered_bytes > 0 {
            lines.push(format!("tiered  {}, read from a site on demand", text::bytes(tiering.tiered_bytes)));
        }
        lines.extend(tiering.pinned.then(|| "pinned  never tiered".to_owned()));
        value = text::merged(value, json!({ "tiered_bytes": tiering.tiered_bytes, "pinned": tiering.pinned }));
        match client.explain(found.lin, snapshot).await {
            Ok(placement) => {
                lines.extend(explanation_lines(&placement));
                value = text::merged(value, json!({ "placement": explanation_value(&placement) }));
            }
            // The clients of exports may not see the cluster's nodes.
            Err(error) if error.kind() == ErrorKind::Denied => {}
            Err(error) => return Err(error.into()),
        }
        output.result(lines.join("\n"), &value)
    })
    .await
}

/// Returns the number of a regular file's extents. They are listed only if its inode does not count them.
async fn count_extents(client: &Client, inode: &Inode, snapshot: Option<SnapshotId>) -> Result<Option<u64>> {
    if inode.attributes.kind != FileKind::File || inode.extent_count.is_some() {
        return Ok(inode.extent_count);
    }
    let mut count = 0;
    let mut next = Some(0);
    while let Some(offset) = next {
        let page = match client.list_extents(inode.attributes.lin, offset, snapshot).await {
            // Extents include data, so listing them needs the permission to read.
            Err(error) if error.kind() == ErrorKind::Denied => return Ok(None),
            page => page?,
        };
        count += page.extents.len() as u64;
        next = page.next_offset.filter(|next| *next > offset);
    }
    Ok(Some(count))
}

fn stat_value(path: &FilePath, inode: &Inode, extents: Option<u64>) -> Value {
    let xattr = |(name, value): &(bytes::Bytes, bytes::Bytes)| json!({ "name": text::name(name), "value_base64": BASE64_STANDARD.encode(value) });
    let target = (inode.attributes.kind == FileKind::Symlink).then_some(&inode.target[..]);
    let mut fields = vec![("xattrs", inode.xattrs.iter().map(xattr).collect::<Value>())];
    fields.extend(
        (inode.attributes.kind == FileKind::File).then(|| ("allocated_bytes", inode.attributes.allocated.into())),
    );
    fields.extend(extents.map(|count| ("extents", count.into())));
    fields.extend(inode.last_access.map(|time| ("last_read", text::exact_time(time).into())));
    text::merged(file_value(path.as_bytes(), &inode.attributes, target, inode.device), Value::from_iter(fields))
}

fn owner(FileOwner { uid, gid }: FileOwner) -> String {
    let ids = format!("{uid}:{gid}");
    let names = format!("{}:{}", user_name(uid), group_name(gid));
    if names == ids { ids } else { format!("{names} ({ids})") }
}

fn stat_lines(path: &FilePath, inode: &Inode, extents: Option<u64>) -> Vec<String> {
    let attributes = &inode.attributes;
    let mut lines = vec![
        format!("path    {path}"),
        format!("type    {}", text::kind(attributes.kind)),
        format!("inode   {}", attributes.lin),
        format!("links   {}", attributes.nlink),
        format!("mode    {:04o} ({})", attributes.mode, text::mode(attributes)),
        format!("owner   {}", owner(attributes.owner())),
        format!("size    {} bytes", attributes.size),
    ];
    lines.extend(
        (attributes.kind == FileKind::File).then(|| format!("space   {} bytes allocated", attributes.allocated)),
    );
    lines.extend(extents.map(|count| format!("extents {count}")));
    lines.extend([
        format!("access  {}", text::exact_time(attributes.atime)),
        format!("modify  {}", text::exact_time(attributes.mtime)),
        format!("change  {}", text::exact_time(attributes.ctime)),
    ]);
    lines.extend(inode.last_access.map(|time| format!("read    {}", text::time(time))));
    if attributes.kind == FileKind::Symlink {
        lines.push(format!("target  {}", inode.target.escape_ascii()));
    }
    lines.extend(inode.device.map(|device| format!("device  {device}")));
    for (name, value) in &inode.xattrs {
        lines.push(format!("xattr   {}={}", name.escape_ascii(), value.escape_ascii()));
    }
    lines
}
