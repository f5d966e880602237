//! The snapshots of a standby: the one that clients read, its base, and its history.

use std::collections::BTreeMap;

use cluster::ClusterError;
use types::{Change, ErrorKind, ImportStep, Operation, Outcome, Snapshot, SnapshotId, SnapshotState, StandbyStep};

use crate::context::import;
use crate::job::Job;
use crate::{ImportContext, Result};

/// Starts the names of the history. The hour in UTC follows, as in `2027-01-05T10`.
const HISTORY_PREFIX: &str = "standby-";
const HOUR_LENGTH: usize = "2027-01-05T10".len();
const DAY_LENGTH: usize = "2027-01-05".len();
/// The history has the last recovery point before the changes of this many hours, and of this many days.
const HOURS_KEPT: usize = 24;
const DAYS_KEPT: usize = 30;

/// Like those of a journal, these snapshots are hidden from clients and from the audit log.
fn working_prefix() -> String {
    format!("{}standby-", Snapshot::JOURNAL_PREFIX)
}

/// Takes a snapshot for clients to read, or as a base. Fails unless `job` has the current attempt.
pub async fn take(context: &ImportContext, job: &Job) -> Result<SnapshotId> {
    let name = format!("{}{:016x}", working_prefix(), context.seed.u64());
    match context.state.propose(import(job, ImportStep::Standby(StandbyStep::Snapshot { name }))).await? {
        Outcome::Snapshot(snapshot) => Ok(snapshot.id),
        other => Err(ClusterError::unexpected("Snapshot", &other).into()),
    }
}

/// Adds the head to the history, unless that has this hour already, and deletes what expires. This cluster's clock decides,
/// so the primary cannot displace anything.
pub async fn extend_history(context: &ImportContext, job: &Job) -> Result<()> {
    let snapshots = context.state.read_local(|view| view.snapshots()).await?;
    // State time would stay behind after an outage. A wrong date does no harm, because expiry only counts snapshots.
    let now = control::wall_time(&context.clock);
    let hour: String = policy::schedule::utc(now).to_string().chars().take(HOUR_LENGTH).collect();
    let name = format!("{HISTORY_PREFIX}{hour}");
    if snapshots.iter().any(|snapshot| snapshot.name == name) {
        return Ok(());
    }
    let take = import(job, ImportStep::Standby(StandbyStep::Snapshot { name }));
    context.propose_ignoring(ErrorKind::AlreadyExists, take).await?;
    let live = snapshots.iter().filter(|snapshot| snapshot.state == SnapshotState::Live);
    let history = live.filter_map(|snapshot| Some((snapshot.id, snapshot.name.strip_prefix(HISTORY_PREFIX)?)));
    delete(context, expired(&history.filter(|(_, hour)| is_hour(hour)).collect())).await
}

/// Tells the names of the history from an administrator's.
fn is_hour(text: &str) -> bool {
    text.len() == HOUR_LENGTH && text.bytes().filter(u8::is_ascii_digit).count() == 10
}

/// Returns what expires when a snapshot is added to `history`.
fn expired(history: &BTreeMap<SnapshotId, &str>) -> Vec<SnapshotId> {
    let mut firsts = BTreeMap::new();
    for (id, hour) in history {
        firsts.entry(hour.get(..DAY_LENGTH)).or_insert(*id);
    }
    let mut daily: Vec<_> = firsts.into_values().collect();
    daily.sort_unstable_by_key(|id| std::cmp::Reverse(*id));
    daily.truncate(DAYS_KEPT);
    history.keys().rev().skip(HOURS_KEPT - 1).filter(|id| !daily.contains(id)).copied().collect()
}

/// Deletes the snapshots from [`take`] that `is_unused` selects, unless they are pinned.
pub async fn delete_working(context: &ImportContext, is_unused: impl Fn(SnapshotId) -> bool) -> Result<()> {
    let prefix = working_prefix();
    let mut snapshots = context.state.read(|view| view.snapshots()).await?;
    snapshots.retain(|snapshot| snapshot.state == SnapshotState::Live && snapshot.pins == 0);
    snapshots.retain(|snapshot| snapshot.name.starts_with(&prefix) && is_unused(snapshot.id));
    delete(context, snapshots.into_iter().map(|snapshot| snapshot.id).collect()).await
}

async fn delete(context: &ImportContext, snapshots: Vec<SnapshotId>) -> Result<()> {
    for snapshot in snapshots {
        // It stays if it is locked or being read.
        context.try_propose(Operation::Change(Change::DeleteSnapshot { snapshot })).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_keeps_a_day_of_hours_and_a_month_of_days() {
        let hours: Vec<_> =
            (10..50).flat_map(|day| (10..22).map(move |hour| format!("2027-01-{day}T{hour}"))).collect();
        let mut history: BTreeMap<_, _> = (0..).map(SnapshotId).zip(hours.iter().map(String::as_str)).collect();
        for id in expired(&history) {
            history.remove(&id);
        }
        let kept: Vec<_> = history.into_values().collect();
        assert_eq!(kept[..2], ["2027-01-20T10", "2027-01-21T10"]);
        assert_eq!(kept.len(), 29 + 23);
        assert!(is_hour(kept[0]) && !is_hour("before-upgrade"));
    }
}
