//! `holdfast fs put`, `sync` and `append`: write local data into the cluster.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use client::{ClientError, FilePath, Inheritance, LastLink, Session};
use serde_json::{Value, json};
use types::{Attributes, Change, Create, ErrorKind, FileKind, Lin};

use super::destination::{Destination, Location};
use super::{new_inode_in, path, try_each_path};
use crate::transfer::{Report, Settings, SyncOptions, SyncReport, TreeSync, Upload, read_stream, write_stream};
use crate::ui::{Output, Progress, summary, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `fs put`.
#[derive(Debug, Args)]
pub struct PutArguments {
    /// Local sources (- for standard input), then the destination: an existing directory or a new path
    #[arg(required = true, num_args = 2.., value_name = "PATH")]
    paths: Vec<OsString>,
    /// Copy directories recursively, preserving modes, owners, times, extended attributes, links and holes
    #[arg(short, long)]
    recursive: bool,
}

pub async fn put(arguments: PutArguments, invocation: &mut Invocation) -> Result<()> {
    let Some((to, from)) = arguments.paths.split_last() else { return Ok(()) };
    let session = invocation.open_session().await?;
    let destination = Destination::find(session.client(), &path(to)?).await?;
    destination.check_count(from.len())?;
    let progress = Arc::new(Progress::new("uploaded", &invocation.output));
    progress.set_total(total_size(from));
    let tasks = invocation.tasks.clone();
    let mut upload = Upload::new(session.clone(), tasks.clone(), Arc::clone(&progress));
    upload.inheritance = Inheritance::read(session.client(), destination.parent()).await?;
    let mut streamed = 0;
    let put_one = async |source: &OsString| -> Result<()> {
        if source != "-" {
            return put_local(&mut upload, Path::new(source), &destination, arguments.recursive).await;
        }
        let Location { parent, name } = destination.locate(None, FileKind::File)?;
        let inode = new_inode_in(session.client(), parent, FileKind::File, 0o644).await?;
        let target = Create { replace: true, ..Create::new(parent, name, inode) };
        streamed += write_stream(&session, &tasks, read_stream(&tasks), target, &progress).await?.size;
        Ok(())
    };
    let failed = try_each_path(from, put_one, |error| progress.warn_of(error.explain())).await?;
    let mut report = upload.finish().await?;
    report.copied.files += from.iter().filter(|source| *source == "-").count() as u64;
    report.copied.bytes += streamed;
    report.failed += failed;
    progress.finish();
    session.close().await?;
    show(&report, format!("uploaded {}", summary::counts_line(report.copied)), json!({}), &mut invocation.output)
}

/// Returns the total size of the sources, if all are regular files.
fn total_size(sources: &[OsString]) -> Option<u64> {
    let size = |source: &OsString| {
        let metadata = Path::new(source).symlink_metadata().ok()?;
        metadata.is_file().then_some(metadata.len())
    };
    sources.iter().map(size).sum()
}

/// Uploads a local file or directory.
async fn put_local(upload: &mut Upload, source: &Path, to: &Destination, recursive: bool) -> Result<()> {
    if !source.symlink_metadata().map_err(|error| CliError::local("read", source, error))?.is_dir() {
        let Location { parent, name } = to.locate(source.file_name().map(OsStrExt::as_bytes), FileKind::File)?;
        return upload.file(source, parent, name).await;
    }
    if !recursive {
        return Err(CliError::usage(format!("{} is a directory: use --recursive", source.display())));
    }
    match (to, source_name(source)) {
        // `put -r . /here`: the source has no name, so its contents go into the directory.
        (Destination::Into(directory), None) => upload.entries(source.to_owned(), *directory).await,
        (destination, name) => {
            let Location { parent, name } = destination.locate(name, FileKind::Directory)?;
            upload.directory(source.to_owned(), parent, name).await
        }
    }
}

/// Returns the last component of `source`, or `None` if it ends in `.` or `..` or is the root.
fn source_name(source: &Path) -> Option<&[u8]> {
    let bytes = source.as_os_str().as_bytes();
    let ends_in_dot = bytes == b"." || bytes.ends_with(b"/.") || bytes.ends_with(b"/./");
    source.file_name().filter(|_| !ends_in_dot).map(OsStrExt::as_bytes)
}

/// Prints a summary, after adding what every upload reports. Fails if any file has failed.
fn show(report: &Report, mut line: String, fields: Value, output: &mut Output) -> Result<()> {
    if report.changed > 0 {
        line.push_str(&format!("; {} changed while being read", text::plural(report.changed, "file")));
    }
    let fields = text::merged(fields, json!({ "changed_while_read": report.changed, "failed": report.failed }));
    output.summary(line, &text::merged(json!(report.copied), fields))?;
    match report.failed {
        0 => Ok(()),
        failed if failed == report.over_quota => Err(CliError::OverQuota { failed }),
        failed => Err(CliError::Partial { failed, what: "file" }),
    }
}

/// Arguments of `fs sync`.
#[derive(Debug, Args)]
pub struct SyncArguments {
    /// Local directory
    source: PathBuf,
    /// Directory in the cluster that is to equal it; created if it is missing
    destination: OsString,
    /// Delete what the source does not have
    #[arg(long)]
    delete: bool,
    /// List what would be added (+), modified (M) or removed (-), and change nothing
    #[arg(long)]
    dry_run: bool,
    /// With --delete, also remove directories that have an export, a quota or a placement rule
    #[arg(short, long, requires = "delete")]
    yes: bool,
}

pub async fn sync(arguments: SyncArguments, invocation: &mut Invocation) -> Result<()> {
    let SyncArguments { source, destination, delete, dry_run, yes } = arguments;
    let unreadable = |error| CliError::local("list", &source, error);
    source.read_dir().map_err(unreadable)?;
    // The source itself may be a symbolic link.
    let source = source.canonicalize().map_err(unreadable)?;
    let session = invocation.open_session().await?;
    let destination = Destination::find(session.client(), &path(&destination)?).await?;
    // The clients of an export cannot see these settings.
    let protects = delete && !yes && !invocation.has_export();
    let protected = if protects { Box::pin(Settings::list(session.client())).await? } else { Settings::default() };
    let progress = Arc::new(Progress::new(if dry_run { "compared" } else { "uploaded" }, &invocation.output));
    let upload = Upload::new(session.clone(), invocation.tasks.clone(), Arc::clone(&progress));
    let sync = TreeSync::new(upload, source, SyncOptions { delete, dry_run, protected }, &mut invocation.output);
    let report = match destination {
        Destination::Into(directory) => Box::pin(sync.update(directory)).await?,
        Destination::Named(Location { parent, name }, path) => {
            if session.client().resolve_entry(&path).await.is_ok() {
                return Err(CliError::usage(format!("{path} is not a directory")));
            }
            Box::pin(sync.create(parent, name)).await?
        }
    };
    progress.finish();
    session.close().await?;
    let SyncReport { upload, updated, deleted, unchanged } = report;
    let verb = if dry_run { "dry run: would upload" } else { "uploaded" };
    let copied = summary::counts_line(upload.copied);
    let line = format!("{verb} {copied}; {updated} updated, {deleted} deleted, {unchanged} unchanged");
    let fields = json!({ "updated": updated, "deleted": deleted, "unchanged": unchanged, "dry_run": dry_run });
    show(&upload, line, fields, &mut invocation.output)
}

/// Arguments of `fs append`.
#[derive(Debug, Args)]
pub struct AppendArguments {
    /// File to append to; created if missing
    file: OsString,
}

pub async fn append(arguments: AppendArguments, invocation: &mut Invocation) -> Result<()> {
    let session = invocation.open_session().await?;
    let path = path(&arguments.file)?;
    let lin = find_or_create(&session, &path).await.map_err(CliError::at(&path))?;
    let mut pieces = read_stream(&invocation.tasks);
    let mut bytes = 0;
    while let Some(piece) = pieces.recv().await {
        let piece = piece?.bytes;
        bytes += piece.len() as u64;
        session.append(lin, piece).await.map_err(CliError::at(&path))?;
    }
    session.close().await?;
    invocation.output.summary(format!("appended {}", text::bytes(bytes)), &json!({ "lin": lin.get(), "bytes": bytes }))
}

async fn find_or_create(session: &Session, path: &FilePath) -> Result<Lin, ClientError> {
    match find(session, path).await {
        Err(error) if error.kind() == ErrorKind::NotFound => match create_file(session, path).await {
            // Another client created it first.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => find(session, path).await,
            created => created,
        },
        found => found,
    }
}

async fn find(session: &Session, path: &FilePath) -> Result<Lin, ClientError> {
    let Attributes { lin, kind, .. } = session.client().resolve(path, LastLink::Follow, None).await?;
    if kind == FileKind::File { Ok(lin) } else { Err(ClientError::NotAFile { lin }) }
}

async fn create_file(session: &Session, path: &FilePath) -> Result<Lin, ClientError> {
    path.check_new(FileKind::File)?;
    let Location { parent, name } = Location::find(session.client(), path).await?;
    let create = Create::new(parent, name, new_inode_in(session.client(), parent, FileKind::File, 0o644).await?);
    Ok(session.execute_on_inode("create the file", Change::Create(create)).await?.lin)
}
