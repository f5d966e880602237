//! `holdfast snapshot`: manages snapshots of the cluster and of directories.

pub mod rollback;
mod schedule;

use std::ffi::{OsStr, OsString};
use std::mem;
use std::os::unix::ffi::OsStrExt as _;
use std::pin::pin;

use clap::{Args, Subcommand};
use client::{Client, ClientError, FilePath, printable};
use futures::TryStreamExt as _;
use serde_json::{Value, json};
use types::{FileKind, Snapshot, SnapshotState};
use wire::v1::RetainedSpace;
use wire::{Numbered as _, v1};

use crate::commands::cluster::job;
use crate::commands::examples;
use crate::ui::{Output, Row, row, text};
use crate::{Invocation, Result};

/// Snapshot commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a snapshot of the cluster or of one directory
    #[command(after_help = examples(&["holdfast snapshot create monday", "holdfast snapshot create year-end --path /finance"]))]
    Create {
        /// Snapshot name; must be valid as a file name
        #[arg(value_parser = snapshot_name)]
        name: String,
        /// Cover only this directory, and hold no space for other files [default: the whole cluster]
        #[arg(long)]
        path: Option<OsString>,
    },
    /// Manage snapshot schedules and retention
    #[command(subcommand, after_help = examples(&[
        "holdfast snapshot schedule create hourly --schedule '@every 1h' --keep-last 24",
    ]))]
    Schedule(schedule::Command),
    /// List snapshots, each with the space that deleting it would free
    #[command(after_help = examples(&["holdfast snapshot list", "holdfast snapshot list --path /finance"]))]
    List {
        /// List only the snapshots that cover this path
        #[arg(long)]
        path: Option<OsString>,
    },
    /// Show a snapshot
    #[command(after_help = examples(&["holdfast snapshot show monday"]))]
    Show {
        /// Snapshot name
        name: String,
    },
    /// List the paths that differ between two snapshots: added (+), removed (-), modified (M) or renamed (R)
    #[command(after_help = examples(&["holdfast snapshot diff monday tuesday"]))]
    Diff {
        /// Snapshot to compare from
        from: String,
        /// Snapshot to compare to
        to: String,
    },
    /// Restore a file or directory from a snapshot, without copying its data; nothing is overwritten
    #[command(after_help = examples(&[
        "holdfast snapshot restore monday /photos/cat.jpg",
        "holdfast snapshot restore monday /photos --to /photos.monday",
    ]))]
    Restore(RestoreArguments),
    /// Make a file or directory equal to its version in a snapshot
    ///
    /// Only what differs is changed, and what was created since is removed. A snapshot is taken first; roll back to that one
    /// to undo the rollback. Stop the programs that write below the path before you start.
    #[command(after_help = examples(&[
        "holdfast snapshot rollback monday /projects/film --dry-run",
        "holdfast snapshot rollback monday /projects/film",
        "holdfast snapshot rollback monday /finance --changed-by bob",
    ]))]
    Rollback(rollback::Arguments),
    /// Keep a snapshot from being deleted, even by an admin
    ///
    /// A lock cannot be shortened or removed, only extended. The snapshot keeps its space even if the cluster fills up.
    #[command(after_help = examples(&["holdfast snapshot lock monday --for 30d"]))]
    Lock {
        /// Snapshot name
        name: String,
        /// How long from now: at most 366d, and 31d for an operator
        #[arg(long = "for", value_name = "DURATION", value_parser = policy::parse_duration)]
        period: std::time::Duration,
    },
    /// Delete a snapshot; its space is reclaimed in the background
    ///
    /// If it is the base snapshot of a policy, the next backup examines every file, but uploads only what has changed.
    #[command(after_help = examples(&["holdfast snapshot delete monday"]))]
    Delete {
        /// Snapshot name
        name: String,
    },
}

/// Accepts only names that can appear in a `.snapshot` directory.
fn snapshot_name(name: &str) -> Result<String, types::NameError> {
    types::Name::new(name.to_owned()).map(|_| name.to_owned())
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    match command {
        Command::Create { name, path } => {
            let created = client.create_directory_snapshot(&name, &optional_path(path)?).await?;
            let directory = created.root.as_ref().map(|root| format!(" of {}", root.path)).unwrap_or_default();
            let line = format!("created snapshot {}{directory} at revision {}", created.name, created.revision);
            invocation.output.result(line, &value(&created))
        }
        Command::Schedule(command) => schedule::run(command, &client, &mut invocation.output).await,
        Command::List { path } => {
            let snapshots = client.snapshots_covering(&optional_path(path)?).await?;
            let space = retained_space(&client, &invocation.output).await?;
            let headings = ["NAME", "CREATED", "REVISION", "STATE", "PINS", "LOCKED UNTIL", "EXCLUSIVE", "PATH"];
            invocation.output.table(&headings, snapshots.iter().map(|snapshot| row(snapshot, &space)))
        }
        Command::Show { name } => {
            let snapshot = client.get_snapshot(&name).await?;
            let space = retained_space(&client, &invocation.output).await?;
            invocation.output.record(&row(&snapshot, &space).1)
        }
        Command::Diff { from, to } => {
            let from = client.get_snapshot(&from).await?;
            let to = client.get_snapshot(&to).await?;
            diff(&client, &from, &to, &mut invocation.output).await
        }
        Command::Restore(arguments) => Box::pin(restore(arguments, invocation)).await,
        Command::Rollback(arguments) => Box::pin(rollback::run(arguments, invocation)).await,
        Command::Lock { name, period } => {
            let locked = client.lock_snapshot(client.get_snapshot(&name).await?.id, period).await?;
            let line = format!("locked snapshot {} until {}", locked.name, lock_end(&locked));
            invocation.output.result(line, &value(&locked))
        }
        Command::Delete { name } => Ok(client.delete_snapshot(client.get_snapshot(&name).await?.id).await?),
    }
}

/// Parses the value of `--path`. Returns the empty path if there is none, but fails if a script has passed an empty one.
fn optional_path(path: Option<OsString>) -> Result<Vec<u8>> {
    Ok(path
        .map(|path| FilePath::new(path.as_bytes().to_vec()))
        .transpose()?
        .map(|path| path.as_bytes().to_vec())
        .unwrap_or_default())
}

const fn state(state: SnapshotState) -> &'static str {
    match state {
        SnapshotState::Live => "live",
        SnapshotState::Deleting => "deleting",
    }
}

/// Returns the space that no live file uses, with a warning if the figures are not current.
pub async fn retained_space(client: &Client, output: &Output) -> Result<RetainedSpace, ClientError> {
    let space = client.retained_space().await?;
    let caveat = match text::time_of(space.measure_time) {
        Some(time) => Some(format!("as of {}", text::time(time))),
        None => space.truncated.then(|| "lower bounds".to_owned()),
    };
    if let Some(caveat) = caveat {
        output.warn(format!("the sizes of snapshots are {caveat}; they are being measured in the background"));
    }
    Ok(space)
}

fn row(snapshot: &Snapshot, space: &RetainedSpace) -> Row {
    let exclusive_bytes = space.exclusive_bytes.get(&snapshot.id.0).copied().unwrap_or_default();
    let Snapshot { name, revision, pins, .. } = snapshot;
    let created = text::time(snapshot.created);
    let cells = row![
        name,
        created,
        revision,
        state(snapshot.state),
        pins,
        lock_end(snapshot),
        text::bytes(exclusive_bytes),
        snapshot.path()
    ];
    (cells, text::merged(value(snapshot), json!({ "exclusive_bytes": exclusive_bytes })))
}

fn lock_end(snapshot: &Snapshot) -> String {
    snapshot.locked_until.map_or_else(|| "-".to_owned(), text::time)
}

fn value(snapshot: &Snapshot) -> Value {
    json!({
        "id": snapshot.id,
        "name": snapshot.name,
        "path": text::name(&snapshot.path().absolute()),
        "revision": snapshot.revision,
        "created": text::exact_time(snapshot.created),
        "state": state(snapshot.state),
        "pins": snapshot.pins,
        "locked_until": snapshot.locked_until.map(text::exact_time),
    })
}

/// Arguments of `snapshot restore`.
#[derive(Debug, Args)]
pub struct RestoreArguments {
    /// Snapshot name
    name: String,
    /// File or directory in the snapshot
    path: OsString,
    /// Restore as this path [default: the original path]
    #[arg(long, value_name = "PATH")]
    to: Option<OsString>,
    /// Allow the destination to exist, and replace the files that differ, after a snapshot; newer files stay
    #[arg(long)]
    overwrite: bool,
    /// Allow the destination to exist, and add only what it lacks; this continues a restore that has stopped
    #[arg(long, conflicts_with = "overwrite")]
    skip_existing: bool,
    /// Return as soon as the job has started
    #[arg(long)]
    detach: bool,
}

async fn restore(arguments: RestoreArguments, invocation: &mut Invocation) -> Result<()> {
    let RestoreArguments { name, path, to, overwrite, skip_existing, detach } = arguments;
    let existing = client::ExistingFiles::of(overwrite, skip_existing);
    let parse = |path: &OsStr| FilePath::new(path.as_bytes().to_vec());
    let source = parse(&path)?;
    let destination = parse(to.as_ref().unwrap_or(&path))?;
    let client = invocation.connect().await?;
    let snapshot = client.get_snapshot(&name).await?.id;
    let started = Box::pin(client.start_snapshot_restore(snapshot, &source, &destination, existing)).await?;
    Box::pin(job::follow(&started, detach, &client, &mut invocation.output)).await
}

/// Prints one line or JSON object for each path, as the cluster finds them.
async fn diff(client: &Client, from: &Snapshot, to: &Snapshot, output: &mut Output) -> Result<()> {
    let is_reversed = from.revision > to.revision;
    let (older, newer) = if is_reversed { (to, from) } else { (from, to) };
    let mut pages = pin!(client.diff_snapshots(older.id, newer.id).await?);
    while let Some(changes) = pages.try_next().await? {
        for mut change in changes {
            if is_reversed {
                mem::swap(&mut change.old_path, &mut change.new_path);
            }
            print_change(&change, output)?;
        }
    }
    Ok(())
}

fn print_change(change: &v1::PathChange, output: &mut Output) -> Result<()> {
    let old = &change.old_path[..];
    let new = &change.new_path[..];
    let (symbol, verb, path, renamed_from) = match (old, new) {
        ([], _) => ('+', "added", new, None),
        (_, []) => ('-', "removed", old, None),
        _ if old == new => ('M', "modified", new, None),
        _ => ('R', "renamed", new, Some(old)),
    };
    let value = json!({
        "change": verb,
        "path": text::name(path),
        "old_path": renamed_from.map(text::name),
        "type": FileKind::from_number("kind", change.kind).ok().map(text::kind),
        "inode": change.lin,
    });
    output.result(change_line(symbol, renamed_from, path), &value)
}

/// Formats a change as a line of text. Any user can choose the names, so they are escaped.
fn change_line(symbol: char, renamed_from: Option<&[u8]>, path: &[u8]) -> String {
    let source = renamed_from.map(|old| format!("{} -> ", printable(old))).unwrap_or_default();
    format!("{symbol} {source}{}", printable(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bidirectional_and_control_characters_are_escaped() {
        assert_eq!(change_line('+', None, "/caf\u{e9}".as_bytes()), "+ /caf\u{e9}");
        let renamed = change_line('R', Some("/a\u{202e}b\n".as_bytes()), "/c\u{2066}".as_bytes());
        assert_eq!(renamed, r"R /a\xe2\x80\xaeb\n -> /c\xe2\x81\xa6");
    }
}
