//! Snapshots, their pins, and the change index used to diff them.
//!
//! A snapshot is a single row that names a revision, so taking one is O(1). A row that dies while a snapshot
//! [keeps](crate::storage::keepers) it moves to the [history](crate::storage::history) and onto the deadlist of the newest such snapshot. Deleting a
//! snapshot marks it as deleting; its deadlist is then processed in bounded steps
//! (docs/protocols/storage-data.md#deadlists).

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

mod change_index;
pub mod filled;
mod final_permissions;
pub mod pins;
mod root;
mod table;

use std::time::Duration;

use types::{
    ClusterRole, OperationError, Outcome, Quantity, RecordKind, Revision, ScheduleId, Snapshot, SnapshotId,
    SnapshotRoot, SnapshotState, Timestamp, UseKind,
};

pub use self::root::resolve_root;
pub use self::table::SnapshotTable;
use crate::error::{Failure, Result, in_use, no_record, out_of_range, record_exists};
use crate::fs::standby;
use crate::schema::family::Family;
use crate::schema::keys::{DeadKey, Named};
use crate::schema::rows::{Present, SnapshotRow};
use crate::schema::tables::{Deadlist, Names, Snapshots};
use crate::schema::time::StateTime;
use crate::schema::validate::check_record_name;
use crate::storage::keepers::{RowVersion, within};
use crate::storage::{HISTORIES, Read as _, Rows as _, Transaction, history_key};

/// Maximum deadlist entries processed per operation.
const DROP_ROWS_MAX: u32 = 10_000;
/// Maximum live snapshots; their ids are kept in memory during apply.
const SNAPSHOTS_MAX: usize = 10_000;

/// Marks a snapshot as deleting, unless it is locked or a job or session uses it. Policies give it up as their base.
pub fn delete(tx: &mut Transaction<'_>, id: SnapshotId) -> Result<Outcome, Failure> {
    let mut row = existing(tx, id)?;
    if row.is_locked(&tx.progress.time) {
        return Err(in_use(RecordKind::Snapshot, row.snapshot.name, UseKind::Locked).into());
    }
    if standby::predates_test(tx, id)? {
        return Err(in_use(RecordKind::Snapshot, row.snapshot.name, UseKind::Test).into());
    }
    if standby::served(tx)? == Some(id) {
        return Err(in_use(RecordKind::Snapshot, row.snapshot.name, UseKind::Served).into());
    }
    if row.snapshot.pins > 0 {
        row.snapshot.pins = row.snapshot.pins.saturating_sub(crate::backup::policy::give_up_base(tx, &row.snapshot)?);
    }
    if row.snapshot.pins > 0 {
        return Err(in_use(RecordKind::Snapshot, row.snapshot.name, UseKind::Pinned).into());
    }
    if let Some((session, pin)) = tx.live_pin(id)? {
        return Err(OperationError::SnapshotPinned { name: row.snapshot.name, session, label: pin.label }.into());
    }
    mark_deleting(tx, row);
    Ok(Outcome::Done)
}

/// Locks a snapshot for `period` from now, unless that would shorten its lock
/// (docs/protocols/storage-data.md#snapshot-locks).
pub fn lock(tx: &mut Transaction<'_>, id: SnapshotId, period: Duration) -> Result<(), Failure> {
    standby::reject_in_test(tx, RecordKind::Snapshot, &live(tx, id)?.name)?;
    let row = existing(tx, id)?;
    let lock_end = tx.progress.time.measured_after(period.min(Snapshot::LOCK_MAX));
    if lock_end < row.lock_end {
        return Err(in_use(RecordKind::Snapshot, row.snapshot.name, UseKind::Locked).into());
    }
    tx.put::<Snapshots>(&id, &SnapshotRow { lock_end, ..row });
    Ok(())
}

/// Processes part of a dying snapshot's deadlist. Rows that an older snapshot keeps move to its list; the rest are
/// deleted.
pub fn drop_step(tx: &mut Transaction<'_>, id: SnapshotId, rows_max: u32) -> Result<Outcome, Failure> {
    let Some(row) = tx.row::<Snapshots>(&id)? else { return Ok(Outcome::Remaining(0)) };
    if row.snapshot.state == SnapshotState::Live {
        return Err(in_use(RecordKind::Snapshot, row.snapshot.name, UseKind::Live).into());
    }
    let limit = rows_max.clamp(1, DROP_ROWS_MAX) as usize;
    let dead = tx.rows_of::<Deadlist>(id).map(|row| row.map(|(key, _)| key));
    let dead: Vec<_> = dead.take(limit).collect::<Result<_, _>>()?;
    let mut left = limit;
    for key in dead {
        let weight = drop_row(tx, key)?;
        tx.budget.charge(weight);
        left = left.saturating_sub(weight);
        if left == 0 {
            return Ok(Outcome::Remaining(1));
        }
    }
    tx.delete::<Snapshots>(&id);
    Ok(Outcome::Remaining(0))
}

/// Deletes or moves one deadlist row and returns its weight.
fn drop_row(tx: &mut Transaction<'_>, key: DeadKey) -> Result<usize> {
    tx.delete::<Deadlist>(&key);
    if let Some(snapshot) = older_keeper(tx, &key)? {
        tx.put::<Deadlist>(&DeadKey { snapshot, ..key }, &Present);
        return Ok(1);
    }
    // The entry of a filled region names no row.
    if key.family == Family::Extent {
        return Ok(1);
    }
    if key.family == Family::Changed {
        tx.delete_raw(Family::Changed, key.key);
        return Ok(1);
    }
    let old = history_key(&key.key, key.birth);
    let mut weight = 1;
    if key.family == Family::ExtentHistory
        && let Some(value) = tx.get(Family::ExtentHistory, &old)?
    {
        weight = tx.release_history_extent(&old, &value)?;
    }
    tx.delete_raw(key.family, old);
    Ok(weight)
}

/// Returns the snapshot to whose deadlist an entry moves.
fn older_keeper(tx: &mut Transaction<'_>, dead: &DeadKey) -> Result<Option<SnapshotId>> {
    let lifetime = dead.birth..Revision(dead.snapshot.0);
    if HISTORIES.contains(&dead.family) {
        return tx.newest_keeper(&RowVersion { family: dead.family, key: &dead.key, lifetime });
    }
    // Only backups read the filled regions. A tombstone has no links any more that could tell who needs it.
    let live = tx.live_snapshots()?;
    let candidates = if dead.family == Family::Extent { live.of_cluster() } else { live.all() };
    Ok(within(candidates, &lifetime).last().copied())
}

/// Returns the record of a new snapshot of the cluster, whose id is its revision.
pub const fn new_record(id: SnapshotId, name: String, created: Timestamp) -> Snapshot {
    let state = SnapshotState::Live;
    Snapshot { id, name, revision: Revision(id.0), created, state, pins: 0, locked_until: None, root: None }
}

/// Returns `name`, with the revision appended if it is in use, so that a user's snapshot cannot block an automatic one.
pub fn unused_name(tx: &Transaction<'_>, name: &str) -> Result<String> {
    Ok(match tx.row::<Names>(&Named::Snapshot.key(name))? {
        Some(_) => format!("{name}-{}", tx.revision()),
        None => name.to_owned(),
    })
}

/// What a new snapshot covers, and who takes it. The default is a snapshot of the cluster that no schedule takes.
#[derive(Default)]
pub struct Origin {
    pub root: Option<Box<SnapshotRoot>>,
    pub schedule: Option<ScheduleId>,
}

/// Takes a snapshot. Fails on a standby that is between two recovery points.
pub fn take(tx: &mut Transaction<'_>, name: &str, origin: Origin) -> Result<Snapshot, Failure> {
    if matches!(standby::role(tx)?, Some(ClusterRole::Standby { is_settled: false, .. })) {
        return Err(in_use(RecordKind::File, "/", UseKind::Following).into());
    }
    take_as_it_is(tx, name, origin)
}

/// Like [`take`], whatever the head holds.
pub fn take_as_it_is(tx: &mut Transaction<'_>, name: &str, origin: Origin) -> Result<Snapshot, Failure> {
    let Origin { root, schedule } = origin;
    check_record_name(name)?;
    let key = Named::Snapshot.key(name);
    if tx.row::<Names>(&key)?.is_some() {
        return Err(record_exists(RecordKind::Snapshot, name).into());
    }
    let live = tx.live_snapshots()?.all().len();
    let limit = if schedule.is_some() { Snapshot::SCHEDULED_MAX } else { SNAPSHOTS_MAX };
    if live >= limit {
        return Err(out_of_range(Quantity::Snapshots, live + 1, limit).into());
    }
    let snapshot = Snapshot { root, ..new_record(SnapshotId(tx.revision().0), name.to_owned(), tx.now()) };
    tx.put::<Names>(&key, &snapshot.id.0);
    let (date, is_time_uncertain) = tx.progress.time.date(tx.leader_clock);
    let circumstances =
        types::Circumstances { is_manual: schedule.is_none(), is_time_uncertain, is_by_operator: false };
    let row = SnapshotRow { snapshot, is_released: false, schedule, date, circumstances, lock_end: Duration::ZERO };
    tx.put::<Snapshots>(&row.snapshot.id, &row);
    Ok(row.snapshot)
}

/// Records that the snapshot of a backup was taken for a scheduled run.
pub fn mark_scheduled(tx: &mut Transaction<'_>, id: SnapshotId) -> Result<(), Failure> {
    modify(tx, id, |row| row.circumstances.is_manual = false)
}

/// Records that the snapshot of a backup was taken at an operator's request.
pub fn mark_by_operator(tx: &mut Transaction<'_>, id: SnapshotId) -> Result<(), Failure> {
    modify(tx, id, |row| row.circumstances.is_by_operator = true)
}

/// Adds a policy or job reference, which prevents deletion.
pub fn pin(tx: &mut Transaction<'_>, id: SnapshotId) -> Result<(), Failure> {
    modify(tx, id, |row| row.snapshot.pins = row.snapshot.pins.saturating_add(1))
}

/// Drops a reference. No-op if the snapshot is gone.
pub fn unpin(tx: &mut Transaction<'_>, id: SnapshotId) -> Result<(), Failure> {
    Ok(tx.update::<Snapshots>(&id, |row| row.snapshot.pins = row.snapshot.pins.saturating_sub(1))?)
}

/// Drops a reference. If it was the last, deletes the snapshot now, or once it has neither a session pin nor a lock.
pub fn release(tx: &mut Transaction<'_>, id: SnapshotId) -> Result<(), Failure> {
    unpin(tx, id)?;
    match tx.row::<Snapshots>(&id)?.filter(is_unused) {
        Some(row) if row.is_locked(&tx.progress.time) || tx.live_pin(id)?.is_some() => {
            tx.put::<Snapshots>(&id, &SnapshotRow { is_released: true, ..row });
        }
        Some(row) => mark_deleting(tx, row),
        None => {}
    }
    Ok(())
}

/// Deletes a released snapshot after its last session pin was dropped.
pub fn drop_released(tx: &mut Transaction<'_>, id: SnapshotId) -> Result<(), Failure> {
    if let Some(row) = tx.row::<Snapshots>(&id)?.filter(|row| is_due(row, &tx.progress.time)) {
        mark_deleting(tx, row);
    }
    Ok(())
}

/// Returns whether only session pins can still keep a released snapshot.
pub fn is_due(row: &SnapshotRow, time: &StateTime) -> bool {
    row.is_released && is_unused(row) && !row.is_locked(time)
}

fn is_unused(row: &SnapshotRow) -> bool {
    row.snapshot.pins == 0 && row.snapshot.state == SnapshotState::Live
}

/// Loads a snapshot, or fails if it is missing or being deleted.
pub fn live(tx: &Transaction<'_>, id: SnapshotId) -> Result<Snapshot, Failure> {
    let snapshot = existing(tx, id)?.snapshot;
    if snapshot.state == SnapshotState::Live { Ok(snapshot) } else { Err(no_record(RecordKind::Snapshot, id).into()) }
}

/// Starts the deletion of a snapshot that nothing references or pins.
pub fn mark_deleting(tx: &mut Transaction<'_>, mut row: SnapshotRow) {
    // Free the name immediately, but only once: another snapshot may have reused it.
    if row.snapshot.state == SnapshotState::Live {
        tx.delete::<Names>(&Named::Snapshot.key(&row.snapshot.name));
    }
    row.snapshot.state = SnapshotState::Deleting;
    tx.put::<Snapshots>(&row.snapshot.id, &row);
}

fn modify(tx: &mut Transaction<'_>, id: SnapshotId, change: impl FnOnce(&mut SnapshotRow)) -> Result<(), Failure> {
    let mut row = existing(tx, id)?;
    change(&mut row);
    tx.put::<Snapshots>(&id, &row);
    Ok(())
}

fn existing(tx: &Transaction<'_>, id: SnapshotId) -> Result<SnapshotRow, Failure> {
    Ok(tx.row::<Snapshots>(&id)?.ok_or_else(|| no_record(RecordKind::Snapshot, id))?)
}

#[cfg(test)]
mod tests {
    use rocksdb::WriteBatch;
    use types::{Change, Operation, Request};

    use super::*;
    use crate::Store;
    use crate::schema::keys::Key as _;
    use crate::schema::rows::encode;
    use crate::session::tests::apply;

    #[test]
    fn live_snapshots_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let mut batch = WriteBatch::default();
        for number in 1..SNAPSHOTS_MAX as u64 {
            // Above the ids that this test allocates.
            let id = SnapshotId(1000 + number);
            let name = id.to_string();
            let created = Timestamp::default();
            let snapshot = new_record(id, name, created);
            let row = encode(&SnapshotRow {
                snapshot,
                is_released: false,
                schedule: None,
                date: created,
                circumstances: types::Circumstances::default(),
                lock_end: Duration::ZERO,
            });
            batch.put_cf(store.database().family(Family::Snapshot), id.encode(), row);
        }
        store.database().write(batch).unwrap();
        let mut index = 0;
        let mut run = |change| {
            index += 1;
            apply(&store, index, Request { key: None, author: None, operation: Operation::Change(change) }).0
        };
        let take = |name: &str| Change::cluster_snapshot(name);
        let Ok(Outcome::Snapshot(last)) = run(take("last")) else { panic!("no snapshot") };
        let result = run(take("one more"));
        assert!(matches!(result, Err(OperationError::OutOfRange { limit: 10_000, .. })), "{result:?}");
        run(Change::DeleteSnapshot { snapshot: last.id }).unwrap();
        assert!(run(take("one more")).is_ok());
    }
}
