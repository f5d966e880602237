//! `holdfast repo ls`, `cat`, `find` and `mount`: look at the files in backups without restoring them. Listings have the
//! same format as those of `holdfast fs ls`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use clap::Args;
use client::printable;
use fuse::Mount;
use repo::{Backup, BackupInfo};
use restore::browse::{BlockCache, FileReader, FileVersion, Matches, Pattern};
use restore::{RestoreError, Spool};
use runtime::Files;
use serde_json::json;
use types::{FileKind, Lin};

use super::open::{BackupOptions, BackupsOptions};
use crate::commands::files::mount::serve;
use crate::commands::recovery::thaw::ArchivedJournal;
use crate::signals::StopSignals;
use crate::ui::listing::{self, ListEntry};
use crate::ui::{Format, Output, text};
use crate::{CliError, Invocation, Result};

/// Bytes per read of `repo cat`.
const READ_LENGTH: u64 = 1 << 20;

/// Arguments of `repo ls`.
#[derive(Debug, Args)]
pub struct LsArguments {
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

pub async fn ls(arguments: LsArguments, invocation: &mut Invocation) -> Result<()> {
    let source =
        arguments.source.for_path(arguments.paths.first().map(|path| path.as_bytes())).partial(arguments.partial);
    let backup = source.open(ArchivedJournal::Skip, &invocation.output).await?.backup;
    let mut lister = Lister { backup, output: &mut invocation.output, long: arguments.long };
    if arguments.paths.is_empty() {
        for root in lister.backup.info().roots.clone() {
            lister.show(&root.path, &root.path, root.lin).await?;
        }
    }
    for path in &arguments.paths {
        let path = path.as_bytes();
        let lin = lookup(&lister.backup, path).await?;
        lister.path(path, lin, arguments.recursive).await?;
    }
    Ok(())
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
            let subdirectories = self.directory(&path, lin).await?;
            self.output.line("")?;
            stack.extend(subdirectories.into_iter().rev());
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
            self.output.warn(warning);
        }
        Ok(Some(record.kind))
    }
}

/// Resolves a path as it was in the cluster, without following symbolic links.
async fn lookup(backup: &Backup, path: &[u8]) -> Result<Lin> {
    let components = types::path_components(path).collect();
    let missing = || CliError::NotFound { what: "backed-up path", name: path.escape_ascii().to_string() };
    Ok(backup.lookup(components).await?.ok_or_else(missing)?.lin)
}

/// Arguments of `repo cat`.
#[derive(Debug, Args)]
pub struct CatArguments {
    #[command(flatten)]
    source: BackupOptions,
    /// Files to print, by their paths in the cluster
    #[arg(required = true)]
    paths: Vec<OsString>,
    /// Start at this offset in each file, such as 4096 or 1MiB
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = text::parse_bytes)]
    offset: u64,
    /// Print at most this many bytes of each file
    #[arg(long, value_name = "BYTES", value_parser = text::parse_bytes)]
    length: Option<u64>,
}

pub async fn cat(arguments: CatArguments, invocation: &mut Invocation) -> Result<()> {
    let backup = arguments.source.open(ArchivedJournal::Fail, &invocation.output).await?.backup;
    let cache = BlockCache::new(invocation.tasks.clone());
    for path in &arguments.paths {
        let at = |source: CliError| CliError::At { path: printable(path.as_bytes()), source: Box::new(source) };
        let (lin, size) = find_file(&backup, path.as_bytes()).await?;
        // Ending the file at the end of the range keeps the read-ahead within it.
        let end = arguments.offset.saturating_add(arguments.length.unwrap_or(u64::MAX)).min(size);
        let reader = FileReader::open(&backup, lin, end, &cache).map_err(|error| at(error.into()))?;
        for offset in (arguments.offset..end).step_by(READ_LENGTH as usize) {
            let bytes = reader.read(offset, READ_LENGTH as u32).await.map_err(|error| at(error.into()))?;
            invocation.output.bytes(&bytes)?;
        }
    }
    Ok(())
}

/// Returns the LIN and size of a regular file.
async fn find_file(backup: &Backup, path: &[u8]) -> Result<(Lin, u64)> {
    let lin = lookup(backup, path).await?;
    let damaged = || repo::RepoError::Damaged { name: printable(path), reason: "its inode is missing" };
    let inode = backup.inode(lin).await?.and_then(|row| row.inode).ok_or_else(damaged)?;
    let kind = match inode.kind {
        FileKind::File => return Ok((lin, inode.size)),
        FileKind::Symlink => format!("symbolic link to {}", printable(&inode.target)),
        kind => text::kind(kind).to_owned(),
    };
    Err(CliError::usage(format!("{} is a {kind}", printable(path))))
}

/// Arguments of `repo find`.
#[derive(Debug, Args)]
pub struct FindArguments {
    #[command(flatten)]
    source: BackupsOptions,
    /// A name or the end of a path, with the wildcards of gitignore; a leading / matches from the root
    pattern: String,
    /// Ignore the case of letters
    #[arg(short, long)]
    ignore_case: bool,
}

pub async fn find(arguments: FindArguments, invocation: &mut Invocation) -> Result<()> {
    let pattern = Pattern::new(&arguments.pattern, arguments.ignore_case).map_err(RestoreError::from)?;
    let (repository, backups) = arguments.source.open(&invocation.output).await?;
    let width = backups.iter().map(|backup| backup.policy.len()).max().unwrap_or(0);
    let spool = Spool::default();
    let mut matches = Matches::find(&repository, backups, &pattern, &Files::real(), &spool.options("names")).await?;
    let mut is_found = false;
    while let Some(version) = matches.next().await? {
        show_version(&version, width, &mut invocation.output)?;
        is_found = true;
    }
    let what = format!("backed-up path matches {:?}", arguments.pattern);
    if is_found { Ok(()) } else { Err(CliError::NoMatch { what }) }
}

fn show_version(version: &FileVersion<'_>, width: usize, output: &mut Output) -> Result<()> {
    let FileVersion { path, lin, inode, backups } = version;
    let (Some(first), Some(last)) = (backups.first(), backups.last()) else { return Ok(()) };
    let path = path.absolute();
    let attributes = inode.attributes(*lin);
    if output.format() == Format::Json {
        let numbers: Vec<_> = backups.iter().map(|backup| backup.epoch).collect();
        let more = json!({ "path": text::name(&path), "policy": last.policy, "backups": numbers });
        return output.result("", &text::merged(text::attributes(&attributes), more));
    }
    let columns =
        format!("{:width$} {:>9}  {}", last.policy, span(first, last), text::long(&attributes, inode.device()));
    output.bytes(columns.as_bytes())?;
    output.name(&path)?;
    output.bytes(b"\n")
}

fn span(first: &BackupInfo, last: &BackupInfo) -> String {
    if first.epoch == last.epoch { first.epoch.to_string() } else { format!("{}-{}", first.epoch, last.epoch) }
}

/// Arguments of `repo mount`.
#[derive(Debug, Args)]
pub struct MountArguments {
    #[command(flatten)]
    source: BackupsOptions,
    /// Directory to mount on
    #[arg(value_name = "MOUNTPOINT")]
    path: PathBuf,
    /// Let other users access the mount, subject to the permissions in the backup
    #[arg(long)]
    allow_other: bool,
}

pub async fn mount(arguments: MountArguments, invocation: &mut Invocation) -> Result<()> {
    let MountArguments { source, path, allow_other } = arguments;
    let mut signals = StopSignals::watch()?;
    let (repository, backups) = tokio::select! {
        opened = Box::pin(source.open(&invocation.output)) => opened?,
        _ = signals.recv() => return Ok(()),
    };
    let mount = Mount::backups(repository, backups, &path, allow_other, &invocation.tasks)?;
    serve(mount, &path, None, &mut signals, &mut invocation.output).await
}
