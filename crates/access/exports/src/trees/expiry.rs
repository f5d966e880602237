//! The snapshot that precedes the deletion of a tree, and the task that deletes it a week later.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

use std::sync::Arc;
use std::time::Duration;

use cluster::ClusterError;
use control::{Task, optional};
use namespace::View;
use runtime::Clock;
use serde::{Deserialize, Serialize};
use types::problem::Span;
use types::{Change, Condition, ErrorKind, Lin, Operation, Record, RecordUpdate, RelativePath, Timestamp, text};

use super::refusal;
use crate::{ExportContext, Result};

const LIFETIME: Duration = Duration::from_hours(7 * 24);
const INTERVAL: Duration = Duration::from_mins(10);

/// Says that the snapshot with the name of this record expires. It is written first, so that no crash leaves one that stays.
#[derive(Serialize, Deserialize)]
struct ExpiringSnapshot {
    /// The cluster time of the request.
    since: Timestamp,
}

impl Record for ExpiringSnapshot {
    const KIND: &'static str = "expiring snapshot";
}

/// Takes a snapshot of the directory `root` at `path`, unless an earlier attempt has.
pub async fn take_snapshot(context: &ExportContext, name: &str, path: &[u8], root: Lin) -> Result<()> {
    let state = &context.state;
    let since = state.read(|view| Ok::<_, ClusterError>(view.state_time())).await?;
    state.propose(RecordUpdate::default().put(name, &ExpiringSnapshot { since }, Condition::Any)).await?;
    let directory = RelativePath::parse(path).map_err(wire::invalid_setting)?;
    match state.propose(Operation::Change(Change::CreateSnapshot { name: name.to_owned(), directory })).await {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        Ok(_) | Err(_) => {}
    }
    let name = name.to_owned();
    if state.read(move |view| view.snapshot_by_name(&name)).await?.directory() != root {
        return Err(refusal(text!("{} has been replaced, and was not deleted", Span::path(client::printable(path)))));
    }
    Ok(())
}

/// The leader's task that deletes those snapshots. One that is locked or in use stays until that ends.
pub struct SnapshotExpirer(pub Arc<ExportContext>);

impl Task for SnapshotExpirer {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let state = &self.0.state;
        if state.consensus.is_leader() {
            for operation in state.read_local(|view| due(&view)).await? {
                match state.propose(operation).await {
                    Err(ClusterError::Operation(_)) | Ok(_) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(INTERVAL)
    }
}

/// Returns the deletion of each expired snapshot, and of each expired record whose snapshot is gone.
fn due(view: &View) -> Result<Vec<Operation>> {
    let mut operations = Vec::new();
    if view.is_recovering()? || view.time_jump().is_some() {
        return Ok(operations);
    }
    for record in view.records::<ExpiringSnapshot>()? {
        if record.value.since.plus(LIFETIME) <= view.time_excluding_jumps(LIFETIME) {
            operations.push(match optional(view.snapshot_by_name(&record.name))? {
                Some(snapshot) => Operation::Change(Change::DeleteSnapshot { snapshot: snapshot.id }),
                None => RecordUpdate::default().delete::<ExpiringSnapshot>(&record.name, Condition::Any).into(),
            });
        }
    }
    Ok(operations)
}
