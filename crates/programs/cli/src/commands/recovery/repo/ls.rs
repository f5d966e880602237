//! `holdfast repo ls`: lists the files in a backup, in the same format as `holdfast fs ls`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use client::printable;
use repo::Backup;
use types::{FileKind, Lin};

use super::open::BackupOptions;
use crate::commands::recovery::thaw::ArchivedJournal;
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::ui::listing::{self, ListEntry};
use crate::ui::output::{Output, warn};

/// Arguments of `repo ls`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    source: BackupOptions,
    /// Paths as they were in the cluster [default: the backed-up paths]
    paths: Vec<OsString>,
    /// Show mode, link count, owner, group, size and modification time
    #[arg(short, long)]
    long: bool,
    /// List subdirectories recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    /// List what an unfinished backup has uploaded completely
    #[arg(long)]
    partial: bool,
}

struct Lister<'a> {
    backup: Backup,
    output: &'a mut Output,
    long: bool,
}

impl Arguments {
    pub async fn run(self, invocation: &mut Invocation) -> Result<()> {
        let source = self.source.for_path(self.paths.first().map(|path| path.as_bytes())).partial(self.partial);
        let backup = source.open(ArchivedJournal::Skip, &invocation.output).await?.backup;
        let mut lister = Lister { backup, output: &mut invocation.output, long: self.long };
        if self.paths.is_empty() {
            for root in lister.backup.info().roots.clone() {
                lister.show(&root.path, &root.path, root.lin).await?;
            }
        }
        for path in &self.paths {
            let path = path.as_bytes();
            let lin = lookup(&lister.backup, path).await?;
            lister.path(path, lin, self.recursive).await?;
        }
        Ok(())
    }
}

impl Lister<'_> {
    /// Lists a directory, or shows a single file.
    async fn path(&mut self, path: &[u8], lin: Lin, recursive: bool) -> Result<()> {
        let record = self.backup.inode(lin).await?.and_then(|row| row.inode);
        if record.is_some_and(|record| record.kind != FileKind::Directory) {
            return self.show(path, path, lin).await.map(drop);
        }
        if recursive { self.tree(path, lin).await } else { self.directory(path, lin).await.map(drop) }
    }

    /// Lists depth first, so that memory holds only the directories along one path and their siblings.
    async fn tree(&mut self, path: &[u8], lin: Lin) -> Result<()> {
        let mut stack = vec![(path.to_vec(), lin)];
        while let Some((path, lin)) = stack.pop() {
            listing::print_header(&path, self.output)?;
            let mut subdirectories = self.directory(&path, lin).await?;
            self.output.line("")?;
            subdirectories.reverse();
            stack.append(&mut subdirectories);
        }
        Ok(())
    }

    async fn directory(&mut self, path: &[u8], lin: Lin) -> Result<Vec<(Vec<u8>, Lin)>> {
        let mut directories = Vec::new();
        let mut entries = self.backup.directory(lin).await?;
        while let Some(row) = entries.next().await? {
            let Some(entry) = row.entry else { continue };
            let name = row.name.as_bytes();
            let child = [path.strip_suffix(b"/").unwrap_or(path), name].join(&b'/');
            if self.show(&child, name, entry.lin).await? == Some(FileKind::Directory) {
                directories.push((child, entry.lin));
            }
        }
        Ok(directories)
    }

    /// Prints a file and returns its type.
    async fn show(&mut self, path: &[u8], name: &[u8], lin: Lin) -> Result<Option<FileKind>> {
        let Some(record) = self.backup.inode(lin).await?.and_then(|row| row.inode) else { return Ok(None) };
        let attributes = record.attributes(lin);
        let target = (record.kind == FileKind::Symlink).then_some(&record.target[..]);
        let device = record.device();
        ListEntry { path, name, attributes: &attributes, target, device }.show(self.long, self.output)?;
        if self.backup.info().unreadable.contains(&lin) {
            let warning = format!("{}: contents missing from this partial backup", printable(path));
            warn(self.output.format(), &warning);
        }
        Ok(Some(record.kind))
    }
}

/// Resolves a path as it was in the cluster, without following symbolic links.
pub async fn lookup(backup: &Backup, path: &[u8]) -> Result<Lin> {
    let components = types::path_components(path).collect();
    let missing = || CliError::NotFound { what: "backed-up path", name: path.escape_ascii().to_string() };
    Ok(backup.lookup(components).await?.ok_or_else(missing)?.lin)
}
