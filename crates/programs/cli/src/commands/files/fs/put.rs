use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use clap::Args;
use serde_json::json;
use types::{Create, FileKind};

use super::destination::{Destination, Location};
use super::{new_inode_in, path, try_each_path};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::transfer::{Inheritance, Report, Upload, read_stream, write_stream};
use crate::ui::output::Output;
use crate::ui::progress::Progress;
use crate::ui::{summary, text};

/// Arguments of `fs put`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Local sources (- for standard input), then the destination: an existing directory or a new path
    #[arg(required = true, num_args = 2.., value_name = "PATH")]
    paths: Vec<OsString>,
    /// Copy directories recursively, preserving modes, owners, times, extended attributes, links and holes
    #[arg(short, long)]
    recursive: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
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
    let failed = try_each_path(from, put_one, |error| progress.warn(error)).await?;
    let mut report = upload.finish().await?;
    report.copied.files += from.iter().filter(|source| *source == "-").count() as u64;
    report.copied.bytes += streamed;
    report.failed += failed;
    progress.finish();
    session.close().await?;
    show(&report, &mut invocation.output)?;
    outcome(&report)
}

/// Fails if any file has failed.
pub fn outcome(report: &Report) -> Result<()> {
    match report.failed {
        0 => Ok(()),
        failed if failed == report.over_quota => Err(CliError::OverQuota { failed }),
        failed => Err(CliError::Partial { failed, what: "file" }),
    }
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

fn show(report: &Report, output: &mut Output) -> Result<()> {
    let mut line = format!("uploaded {}", summary::counts_line(report.copied));
    let value =
        text::merged(json!(report.copied), json!({ "changed_while_read": report.changed, "failed": report.failed }));
    if report.changed > 0 {
        line.push_str(&format!("; {} changed while being read", text::count(report.changed, "file", "files")));
    }
    output.summary(line, &value)
}
