//! `holdfast snapshot`: manages cluster-wide snapshots.

mod diff;
mod restore;
pub mod rollback;
mod schedule;

use clap::Subcommand;
use client::{Client, ClientError};
use serde_json::{Value, json};
use types::{Snapshot, SnapshotState};
use wire::v1::RetainedSpace;

use crate::commands::examples;
use crate::error::Result;
use crate::invocation::Invocation;
use crate::ui::output::{Output, warn};
use crate::ui::text;

/// Snapshot commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a snapshot
    #[command(after_help = examples(&["holdfast snapshot create monday"]))]
    Create {
        /// Snapshot name; must be valid as a file name
        #[arg(value_parser = snapshot_name)]
        name: String,
    },
    /// Manage snapshot schedules and retention
    #[command(subcommand)]
    #[command(after_help = examples(&[
        "holdfast snapshot schedule create hourly --schedule '@every 1h' --keep-last 24",
    ]))]
    Schedule(schedule::Command),
    /// List snapshots, each with the space that deleting it would free
    #[command(after_help = examples(&["holdfast snapshot list"]))]
    List,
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
    Restore(restore::Arguments),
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
        Command::Create { name } => {
            let created = client.create_snapshot(&name).await?;
            let line = format!("created snapshot {} at revision {}", created.name, created.revision);
            invocation.output.result(line, &value(&created))
        }
        Command::Schedule(command) => schedule::run(command, &client, &mut invocation.output).await,
        Command::List => {
            let snapshots = client.snapshots().await?;
            let space = retained_space(&client, &invocation.output).await?;
            let rows: Vec<_> = snapshots.iter().map(|snapshot| row(snapshot, &space)).collect();
            invocation
                .output
                .table(&["NAME", "CREATED", "REVISION", "STATE", "PINS", "LOCKED UNTIL", "EXCLUSIVE"], &rows)
        }
        Command::Show { name } => {
            let snapshot = client.get_snapshot(&name).await?;
            let space = retained_space(&client, &invocation.output).await?;
            invocation.output.record(&row(&snapshot, &space).1)
        }
        Command::Diff { from, to } => {
            let from = client.get_snapshot(&from).await?;
            let to = client.get_snapshot(&to).await?;
            diff::run(&client, &from, &to, &mut invocation.output).await
        }
        Command::Restore(arguments) => Box::pin(restore::run(arguments, invocation)).await,
        Command::Rollback(arguments) => Box::pin(rollback::run(arguments, invocation)).await,
        Command::Lock { name, period } => {
            let locked = client.lock_snapshot(client.get_snapshot(&name).await?.id, period).await?;
            let line = format!("locked snapshot {} until {}", locked.name, lock_end(&locked));
            invocation.output.result(line, &value(&locked))
        }
        Command::Delete { name } => Ok(client.delete_snapshot(client.get_snapshot(&name).await?.id).await?),
    }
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
        warn(
            output.format(),
            &format!("the sizes of snapshots are {caveat}; they are being measured in the background"),
        );
    }
    Ok(space)
}

fn row(snapshot: &Snapshot, space: &RetainedSpace) -> (Vec<String>, Value) {
    let exclusive_bytes = space.exclusive_bytes.get(&snapshot.id.0).copied().unwrap_or_default();
    let cells = vec![
        snapshot.name.clone(),
        text::time(snapshot.created),
        snapshot.revision.to_string(),
        state(snapshot.state).to_owned(),
        snapshot.pins.to_string(),
        lock_end(snapshot),
        text::bytes(exclusive_bytes),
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
        "revision": snapshot.revision,
        "created": text::exact_time(snapshot.created),
        "state": state(snapshot.state),
        "pins": snapshot.pins,
        "locked_until": snapshot.locked_until.map(text::exact_time),
    })
}
