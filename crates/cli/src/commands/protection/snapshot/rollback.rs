//! `snapshot rollback`: makes a path equal to its version in a snapshot.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use client::{FilePath, printable};
use serde_json::json;
use wire::v1::{Job, RollbackJob};

use crate::commands::cluster::job;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::{Output, warn};
use crate::ui::text;

/// Arguments of `snapshot rollback`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Snapshot name
    name: String,
    /// File or directory in the snapshot
    path: OsString,
    /// List what would be added (+), modified (M) or removed (-), and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Return as soon as the job has started
    #[arg(long)]
    detach: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<(), CliError> {
    let path = FilePath::new(arguments.path.as_bytes().to_vec())?;
    let client = invocation.connect().await?;
    let snapshot = client.get_snapshot(&arguments.name).await?.id;
    let started = Box::pin(client.start_rollback(snapshot, &path, arguments.dry_run)).await?;
    Box::pin(job::follow(&started, arguments.detach, &client, &mut invocation.output)).await
}

/// Prints the result of a job, and fails if it had to leave a path out.
pub fn print(job: &Job, report: &RollbackJob, output: &mut Output) -> Result<(), CliError> {
    let RollbackJob { snapshot, dry_run, undo_snapshot, added, removed, modified, changes, failed, .. } = report;
    report.failures.iter().for_each(|failure| warn(output.format(), &printable(failure.as_bytes())));
    let path = printable(&report.path);
    let counts = format!("{added} added, {modified} modified, {removed} removed");
    let mut lines = Vec::new();
    if *dry_run {
        lines.extend(changes.iter().map(|change| printable(change.as_bytes())));
        let unlisted = (added + removed + modified).saturating_sub(changes.len() as u64);
        lines.extend((unlisted > 0).then(|| format!("and {unlisted} more")));
        lines.push(format!("dry run: would roll back {path} to snapshot {snapshot}: {counts}"));
    } else if undo_snapshot.is_empty() {
        lines.push(format!("{path} already equals snapshot {snapshot}"));
    } else {
        lines.push(format!("rolled back {path} to snapshot {snapshot}: {counts}"));
        lines.push(match report.was_missing {
            true => format!("{path} did not exist before, as snapshot {undo_snapshot} shows"),
            false => format!("to undo this: holdfast snapshot rollback {undo_snapshot} {path}"),
        });
    }
    let value = json!({
        "job": job.name,
        "snapshot": snapshot,
        "path": text::name(&report.path),
        "dry_run": dry_run,
        "undo_snapshot": Some(undo_snapshot).filter(|name| !name.is_empty()),
        "added": added,
        "modified": modified,
        "removed": removed,
        "changes": changes,
        "failed": failed,
    });
    output.result(lines.join("\n"), &value)?;
    if *failed == 0 { Ok(()) } else { Err(CliError::Partial { failed: *failed, what: "path" }) }
}
