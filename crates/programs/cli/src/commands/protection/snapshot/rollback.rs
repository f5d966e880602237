//! `snapshot rollback`: makes a path equal to its version in a snapshot.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::{ClientError, FilePath, PathError, printable};
use serde_json::{Value, json};
use types::path_components;
use wire::v1::{InPlaceChanges, Job, RollbackJob, StartRollbackRequest};

use crate::commands::cluster::job;
use crate::ui::problem;
use crate::ui::{Output, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `snapshot rollback`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Snapshot name
    name: String,
    /// File or directory in the snapshot
    path: OsString,
    /// Undo only the changes of this user, given by name or UID, and keep those of everyone else
    #[arg(long, value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    changed_by: Option<String>,
    /// Undo only the changes that came from this address or network
    #[arg(long, value_name = "CIDR", value_parser = NonEmptyStringValueParser::new())]
    changed_from: Option<String>,
    /// List what would be added (+), modified (M), renamed back (R) or removed (-), and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Restore permissions even where that gives back access which has been withdrawn since; --dry-run says to whom
    #[arg(long)]
    restore_permissions: bool,
    /// Return as soon as the job has started
    #[arg(long)]
    detach: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let path = FilePath::new(arguments.path.as_bytes().to_vec())?;
    let client = invocation.connect().await?;
    let snapshot = client.get_snapshot(&arguments.name).await?.id;
    let options = StartRollbackRequest {
        dry_run: arguments.dry_run,
        changed_by: arguments.changed_by.unwrap_or_default(),
        changed_from: arguments.changed_from.unwrap_or_default(),
        restore_permissions: arguments.restore_permissions,
        ..Default::default()
    };
    let started = Box::pin(client.start_rollback(snapshot, &path, options)).await;
    let started = started.map_err(|error| match error {
        ClientError::Path(PathError::NotFound { path, .. }) => {
            CliError::NoMatch { what: format!("{path} in snapshot {}: see `holdfast snapshot list`", arguments.name) }
        }
        error => error.into(),
    })?;
    Box::pin(job::follow(&started, arguments.detach, &client, &mut invocation.output)).await
}

/// Prints the result of a job, and fails if it had to leave a path out.
pub fn print(job: &Job, report: &RollbackJob, output: &mut Output) -> Result<()> {
    let RollbackJob { snapshot, changes, failed, failures, changed_by, left, left_paths, reattached, .. } = report;
    failures.iter().for_each(|failure| output.warn_of(failure));
    let changes = changes.clone().unwrap_or_default();
    let mut lines: Vec<_> = reattached.iter().map(|line| printable(line.as_bytes())).collect();
    let path = printable(&changes.path);
    if changed_by.is_empty() {
        let target = format!("{path} to snapshot {snapshot}");
        lines.push(describe(&changes, &format!("roll back {target}"), &format!("rolled back {target}")));
    } else {
        let target = format!("the changes of {} to {path} since snapshot {snapshot}", printable(changed_by.as_bytes()));
        lines.push(describe(&changes, &format!("undo {target}"), &format!("undid {target}")));
        lines.extend(outside_advice(&changes, &report.common_path));
        lines.extend(describe_left(*left, left_paths));
    }
    lines.extend(report.permission_notes.iter().map(problem::worded));
    let value = json!({
        "job": job.name,
        "snapshot": snapshot,
        "failed": failed,
        "changed_by": Some(changed_by).filter(|user| !user.is_empty()),
        "left": left,
        "left_paths": left_paths,
        "reattached": reattached,
        "permission_notes": problem::values(&report.permission_notes),
    });
    output.result(lines.join("\n"), &text::merged(value, changes_value(&changes)))?;
    if *failed == 0 { Ok(()) } else { Err(CliError::Partial { failed: *failed, what: "path" }) }
}

/// Lists the paths that an undo does not restore in full.
fn describe_left(count: u64, listed: &[String]) -> Vec<String> {
    let unlisted = count.saturating_sub(listed.len() as u64);
    let heading = (count > 0).then(|| format!("to check by hand ({count}):"));
    let paths = listed.iter().map(|line| format!("  {}", printable(line.as_bytes())));
    heading.into_iter().chain(paths).chain((unlisted > 0).then(|| format!("  and {unlisted} more"))).collect()
}

/// Says how to undo an undo that has also changed names outside its path.
fn outside_advice(changes: &InPlaceChanges, common_path: &[u8]) -> Option<String> {
    let snapshot = text::non_empty(&changes.undo_snapshot)?;
    let is_outside = !path_components(common_path).eq(path_components(&changes.path));
    let path = printable(&changes.path);
    let command = format!("holdfast snapshot rollback {snapshot} {}", types::shell_word(&printable(common_path)));
    is_outside.then(|| format!("names outside {path} have changed too; to undo all of it: {command}"))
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
    match undo_advice(changes) {
        Some(undo) => format!("{done}: {counts}\n{undo}"),
        // A restore that only adds takes no snapshot.
        None if *added > 0 => format!("{done}: {counts}"),
        None => format!("no need to {action}: nothing differs"),
    }
}

/// Says how to undo a restore in place, if it has changed anything.
pub fn undo_advice(changes: &InPlaceChanges) -> Option<String> {
    let snapshot = text::non_empty(&changes.undo_snapshot)?;
    let path = printable(&changes.path);
    if changes.was_missing {
        return Some(format!("{path} did not exist before, as snapshot {snapshot} shows"));
    }
    Some(format!("to undo this: holdfast snapshot rollback {snapshot} {}", types::shell_word(&path)))
}

/// Returns the JSON fields of a restore in place.
pub fn changes_value(changes: &InPlaceChanges) -> Value {
    json!({
        "path": text::name(&changes.path),
        "dry_run": changes.dry_run,
        "undo_snapshot": text::non_empty(&changes.undo_snapshot),
        "added": changes.added,
        "modified": changes.modified,
        "removed": changes.removed,
        "changes": changes.listed,
    })
}
