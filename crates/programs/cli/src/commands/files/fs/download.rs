//! `holdfast fs get` and `cat`: read files from the cluster.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use client::{FilePath, FileReader, LastLink};
use restore::{Existing, LocalTarget, RelativePath};
use serde_json::json;
use types::{FileKind, Name};

use super::{At, for_each_path, path, try_each_path};
use crate::transfer::{Download, DownloadReport, Endpoints};
use crate::ui::text::parse_bytes;
use crate::ui::{Output, Progress, summary, text};
use crate::{CliError, Invocation, Result};

/// Buffer for writing holes.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// Arguments of `fs get`.
#[derive(Debug, Args)]
pub struct GetArguments {
    /// Sources in the cluster, then the local destination: an existing directory or a new path
    #[arg(required = true, num_args = 2.., value_name = "PATH")]
    paths: Vec<OsString>,
    /// Copy directories recursively, preserving modes, owners, times, extended attributes, links and holes
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    at: At,
}

pub async fn get(arguments: GetArguments, invocation: &mut Invocation) -> Result<()> {
    let Some((to, from)) = arguments.paths.split_last() else { return Ok(()) };
    let to = Path::new(to);
    if from.len() > 1 && !to.is_dir() {
        let message = format!("{} is not a directory, but several sources were given", to.display());
        return Err(CliError::usage(message));
    }
    let reading = arguments.at.open("fs get", invocation).await?;
    let progress = Arc::new(Progress::new("downloaded", &invocation.output));
    let mut total = DownloadReport::default();
    let get_one = async |source: &OsString| -> Result<()> {
        let source = path(source)?;
        let (client, snapshot) = (reading.client.clone(), reading.snapshot);
        let found = client.resolve(&source, LastLink::Follow, snapshot).await?;
        let is_directory = found.kind == FileKind::Directory;
        if is_directory && !arguments.recursive {
            return Err(CliError::usage(format!("{source} is a directory: use --recursive")));
        }
        let (dir, relative) = local_destination(to, &source, is_directory)?;
        let target = LocalTarget::open(&dir, Existing::Overwrite)?;
        let ends = Endpoints { client, snapshot, target, progress: Arc::clone(&progress) };
        total.add(Download::new(ends, invocation.tasks.clone()).run(found.lin, relative).await?);
        Ok(())
    };
    let failed = try_each_path(from, get_one, |error| progress.warn_of(error.explain())).await?;
    total.failed += failed;
    progress.finish();
    show(&total, &mut invocation.output)?;
    match total.failed {
        0 => reading.finish().await,
        failed => Err(CliError::Partial { failed, what: "file" }),
    }
}

/// Returns the local directory to open and the destination path relative to it.
fn local_destination(to: &Path, source: &FilePath, is_directory: bool) -> Result<(PathBuf, RelativePath)> {
    let child = |name: &Name| RelativePath::root().join(name);
    if to.is_dir() {
        return Ok((to.to_owned(), source.last().map_or_else(RelativePath::root, child)));
    }
    if is_directory {
        return Ok((to.to_owned(), RelativePath::root()));
    }
    // A trailing `/` denotes a directory, but `file_name` ignores it, so another file could be overwritten.
    let text = to.as_os_str().as_bytes();
    if text.ends_with(b"/") || text.ends_with(b"/.") {
        let message = format!("{} is not an existing directory: create it, or remove the trailing slash", to.display());
        return Err(CliError::usage(message));
    }
    let invalid = || CliError::usage(format!("{} is not a valid file name", to.display()));
    let name = to.file_name().ok_or_else(invalid)?;
    let name = Name::new(Bytes::copy_from_slice(name.as_bytes())).map_err(|_| invalid())?;
    let dir = to.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Do not create the parent of a single file: a missing parent is probably a typo.
    dir.metadata().map_err(|error| CliError::local("write into", dir, error))?;
    Ok((dir.to_owned(), child(&name)))
}

fn show(report: &DownloadReport, output: &mut Output) -> Result<()> {
    let mut line = format!("downloaded {}", summary::counts_line(report.copied));
    let mut value = text::merged(json!(report.copied), json!({ "failed": report.failed }));
    summary::add_warnings(&report.warnings, &mut line, &mut value);
    output.summary(line, &value)
}

/// Arguments of `fs cat`.
#[derive(Debug, Args)]
pub struct CatArguments {
    /// Files to print
    #[arg(required = true)]
    paths: Vec<OsString>,
    /// Start at this offset in each file, such as 4096 or 1MiB
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = parse_bytes)]
    offset: u64,
    /// Print at most this many bytes of each file
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    length: Option<u64>,
    #[command(flatten)]
    at: At,
}

pub async fn cat(arguments: CatArguments, invocation: &mut Invocation) -> Result<()> {
    let reading = arguments.at.open("fs cat", invocation).await?;
    let client = &reading.client;
    let snapshot = reading.snapshot;
    let start = arguments.offset;
    let length = arguments.length.unwrap_or(u64::MAX);
    let output = &mut invocation.output;
    for_each_path(&arguments.paths, output.format(), async |text| {
        let path = path(text)?;
        let found = client.resolve(&path, LastLink::Follow, snapshot).await?;
        if found.kind == FileKind::Directory {
            return Err(CliError::usage(format!("{path} is a directory")));
        }
        let reader = client.read_file(found.lin, snapshot).await.map_err(CliError::at(&path))?;
        print(reader.within(start..start.saturating_add(length)), start, output).await.map_err(CliError::at(&path))
    })
    .await?;
    reading.finish().await
}

async fn print(mut reader: FileReader, mut position: u64, output: &mut Output) -> Result<()> {
    while let Some(piece) = reader.next().await? {
        zeros(output, piece.offset - position)?;
        output.bytes(&piece.bytes)?;
        position = piece.offset + piece.bytes.len() as u64;
    }
    zeros(output, reader.size().saturating_sub(position))
}

fn zeros(output: &mut Output, mut count: u64) -> Result<()> {
    while count > 0 {
        let step = usize::try_from(count).unwrap_or(ZEROS.len()).min(ZEROS.len());
        output.bytes(ZEROS.get(..step).unwrap_or(&ZEROS))?;
        count -= step as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destination_with_trailing_slash_is_never_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let source = FilePath::new("/a").unwrap();
        let resolve = |name: &str| local_destination(&dir.path().join(name), &source, false);
        let found = resolve("b").unwrap();
        assert_eq!(found, (dir.path().to_owned(), RelativePath::root().join(&Name::new("b").unwrap())));
        for name in ["b/", "b/."] {
            assert!(matches!(resolve(name), Err(CliError::Usage { .. })), "{name}");
        }
    }
}
