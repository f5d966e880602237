//! `snapshot restore`: puts a file or tree of a snapshot back into the file system.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use client::{FilePath, Restored};
use types::ErrorKind;

use crate::commands::restore_job::copied;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::progress::Progress;

/// Arguments of `snapshot restore`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Snapshot name
    name: String,
    /// File or directory in the snapshot
    path: OsString,
    /// Restore as this path, which must not exist [default: the original path]
    #[arg(long, value_name = "PATH")]
    to: Option<OsString>,
}

pub async fn run(Arguments { name, path, to }: Arguments, invocation: &mut Invocation) -> Result<(), CliError> {
    let parse = |path: &OsStr| FilePath::new(path.as_bytes().to_vec());
    let source = parse(&path)?;
    let destination = parse(to.as_ref().unwrap_or(&path))?;
    let session = invocation.open_session().await?;
    let snapshot = session.client().get_snapshot(&name).await?.id;
    let started = Box::pin(session.restore_from_snapshot(snapshot, &source, &destination)).await;
    let mut restore = started.map_err(|error| match error.kind() {
        ErrorKind::NotFound => CliError::at(&source)(error),
        _ => CliError::at(&destination)(error),
    })?;
    let progress = Progress::new("restored", &invocation.output);
    while Box::pin(restore.step()).await? {
        progress.set_counts(restore.restored().counts.files, restore.restored().counts.bytes);
    }
    let Restored { counts, failed, failures } = restore.restored().clone();
    failures.iter().for_each(|failure| progress.warn(failure));
    progress.finish();
    session.close().await?;
    let counts = copied(Some(counts));
    let mut value = counts.value();
    value.insert("failed".to_owned(), failed.into());
    invocation
        .output
        .summary(format!("restored {} to {destination}", counts.line()), &serde_json::Value::from(value))?;
    if failed == 0 { Ok(()) } else { Err(CliError::Partial { failed, what: "path" }) }
}
