//! `snapshot rollback`: makes a path equal to its version in a snapshot.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use client::{ClientError, FilePath, PathError, printable};
use serde_json::{Value, json};
use wire::v1::{InPlaceChanges, Job, RollbackJob};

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
    /// List what would be added (+), modified (M), renamed back (R) or removed (-), and change nothing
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
    let started =
        Box::pin(client.start_rollback(snapshot, &path, arguments.dry_run)).await.map_err(|error| match error {
            ClientError::Path(PathError::NotFound { path, .. }) => CliError::NoMatch {
                what: format!("{path} in snapshot {}: see `holdfast snapshot list`", arguments.name),
            },
            error => error.into(),
        })?;
    Box::pin(job::follow(&started, arguments.detach, &client, &mut invocation.output)).await
}

/// Prints the result of a job, and fails if it had to leave a path out.
pub fn print(job: &Job, report: &RollbackJob, output: &mut Output) -> Result<(), CliError> {
    let RollbackJob { snapshot, changes, failed, failures, .. } = report;
    failures.iter().for_each(|failure| warn(output.format(), &printable(failure.as_bytes())));
    let changes = changes.clone().unwrap_or_default();
    let target = format!("{} to snapshot {snapshot}", printable(&changes.path));
    let lines = describe(&changes, &format!("roll back {target}"), &format!("rolled back {target}"));
    let value = json!({ "job": job.name, "snapshot": snapshot, "failed": failed });
    output.result(lines, &text::merged(value, changes_value(&changes)))?;
    if *failed == 0 { Ok(()) } else { Err(CliError::Partial { failed: *failed, what: "path" }) }
}

/// Describes a restore in place, given what it is asked to do and the same in the past tense.
pub fn describe(changes: &InPlaceChanges, action: &str, done: &str) -> String {
    let InPlaceChanges { added, removed, modified, listed, .. } = changes;
    let counts = format!("{added} added, {modified} modified, {removed} removed");
    if changes.dry_run {
        let mut lines: Vec<_> = listed.iter().map(|change| printable(change.as_bytes())).collect();
        let unlisted = (added + removed + modified).saturating_sub(listed.len() as u64);
        lines.extend((unlisted > 0).then(|| format!("and {unlisted} more")));
        lines.push(format!("dry run: would {action}: {counts}"));
        return lines.join("\n");
    }
    undo_advice(changes)
        .map_or_else(|| format!("no need to {action}: nothing differs"), |undo| format!("{done}: {counts}\n{undo}"))
}

/// Says how to undo a restore in place, if it has changed anything.
pub fn undo_advice(changes: &InPlaceChanges) -> Option<String> {
    let snapshot = Some(&changes.undo_snapshot).filter(|name| !name.is_empty())?;
    let path = printable(&changes.path);
    if changes.was_missing {
        return Some(format!("{path} did not exist before, as snapshot {snapshot} shows"));
    }
    let is_plain = path.chars().all(|character| character.is_alphanumeric() || "/._-".contains(character));
    let word = if is_plain { path } else { format!("'{}'", path.replace('\'', r"'\''")) };
    Some(format!("to undo this: holdfast snapshot rollback {snapshot} {word}"))
}

/// Returns the JSON fields of a restore in place.
pub fn changes_value(changes: &InPlaceChanges) -> Value {
    json!({
        "path": text::name(&changes.path),
        "dry_run": changes.dry_run,
        "undo_snapshot": Some(&changes.undo_snapshot).filter(|name| !name.is_empty()),
        "added": changes.added,
        "modified": changes.modified,
        "removed": changes.removed,
        "changes": changes.listed,
    })
}
