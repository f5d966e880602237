//! Snapshot schedules, and the progress of all schedules.
//!
//! The leader decides when a run is due; cron expressions and time zones are never evaluated here, since their meaning
//! depends on the host. A run and the cursor's advance are one operation conditional on the state's version, so each
//! slot runs once even if several nodes believe that they are the leader.

use types::problem::Problem;
use types::{
    Job, JobOperation, JobPhase, Outcome, PolicyId, RecordKind, RunFailure, ScheduleId, ScheduleOperation,
    ScheduleSpec, ScheduleState, ScheduledRun, Shrinkage, SnapshotId, SnapshotSchedule, Timestamp,
};

use super::destinations::{Destinations, jobs_since};
use super::job;
use crate::error::{Failure, no_record, record_exists, record_modified};
use crate::schema::tables::{ScheduleStates, SnapshotSchedules, Snapshots};
use crate::schema::validate::check_name_prefix;
use crate::snapshot;
use crate::storage::{Read as _, Transaction};

/// A job that fails after uploading leaves billable objects behind, so beyond this it waits for the next slot.
const UPLOADING_RETRIES_MAX: u32 = 3;

/// Applies a schedule operation.
pub fn perform(tx: &mut Transaction<'_>, operation: &ScheduleOperation) -> Result<(), Failure> {
    match operation {
        ScheduleOperation::Create(new) => {
            check_name_prefix(&new.name)?;
            if find(tx, &new.name)?.is_some() {
                return Err(record_exists(RecordKind::SnapshotSchedule, &new.name).into());
            }
            let id = ScheduleId(tx.revision().0);
            put(tx, id, new);
            configure(tx, id, None, &new.schedule)
        }
        ScheduleOperation::Update(new) => {
            let (id, old) = existing(tx, &new.name)?;
            if old.modified != new.modified {
                return Err(record_modified(RecordKind::SnapshotSchedule, &new.name).into());
            }
            put(tx, id, new);
            configure(tx, id, Some(&old.schedule), &new.schedule)
        }
        ScheduleOperation::Delete { name } => {
            let (id, _) = existing(tx, name)?;
            tx.delete::<SnapshotSchedules>(&id);
            tx.delete::<ScheduleStates>(&id);
            Ok(())
        }
        ScheduleOperation::Run { schedule, version, at, run } => match tx.row::<ScheduleStates>(schedule)? {
            Some(state) if state.version == *version => start(tx, *schedule, *at, run),
            _ => Ok(()),
        },
    }
}

fn put(tx: &mut Transaction<'_>, id: ScheduleId, settings: &SnapshotSchedule) {
    let modified = tx.revision();
    tx.put::<SnapshotSchedules>(&id, &SnapshotSchedule { modified, ..settings.clone() });
}

/// Creates or adjusts the state of a schedule for new settings. Slots from before a change of timing are skipped.
pub fn configure(
    tx: &mut Transaction<'_>,
    id: ScheduleId,
    old: Option<&ScheduleSpec>,
    new: &ScheduleSpec,
) -> Result<(), Failure> {
    if old.is_none() {
        tx.put::<ScheduleStates>(&id, &ScheduleState::default());
    }
    modify(tx, id, |state, now| {
        if old.is_none_or(|old| {
            (&old.expression, &old.timezone, old.paused) != (&new.expression, &new.timezone, new.paused)
        }) {
            (state.cursor, state.satisfied) = (now, now);
        }
    })
}

/// Records the outcome of a run, scheduled or manual, in the state of its policy's schedule once its last job has ended.
pub fn job_ended(tx: &mut Transaction<'_>, job: &Job) -> Result<(), Failure> {
    let destinations = Destinations::load(&*tx, job.policy)?;
    let mut jobs = jobs_since(&*tx, &destinations.policy, job.run())?;
    jobs.retain(|other| other.run() == job.run());
    if !jobs.iter().all(Job::is_finished) {
        return Ok(());
    }
    let copies = jobs.iter().filter(|job| matches!(job.phase, JobPhase::Succeeded(_))).count();
    let is_superseded = destinations.all.iter().any(|to| to.target.last_snapshot() > Some(job.snapshot));
    // The next job continues where one that was interrupted in mid-upload has stopped.
    let was_advancing = job.totals.bytes_plain > 0 && job.totals.units_done < job.totals.units;
    modify(tx, destinations.policy.id.into(), |state, now| {
        if copies >= destinations.policy.spec.required_copies() {
            if jobs.iter().any(Job::is_partial) {
                // The slot is served, and the next one retries the unreadable files; but it does not count as a success.
                (state.satisfied, state.failure) = (now, None);
            } else {
                succeed(state, now);
            }
        } else if jobs.iter().any(|job| job.phase == JobPhase::Cancelled) {
            // Otherwise a slot that passed during the run would restart it immediately.
            advance(state, now.max(state.cursor));
        } else if !is_superseded {
            let retries_max = match copies {
                // Nothing has failed, so a retry would find the same sites busy or ineligible.
                _ if copies == jobs.len() => 0,
                0 if was_advancing || jobs.iter().all(|job| job.totals.objects == 0) => u32::MAX,
                _ => UPLOADING_RETRIES_MAX,
            };
            fail(state, now, &destinations.explain_missing_copies(&jobs), retries_max);
        }
    })
}

/// Changes the state of a schedule, if it still exists. `change` receives the leader's clock.
pub fn modify(
    tx: &mut Transaction<'_>,
    id: ScheduleId,
    change: impl FnOnce(&mut ScheduleState, Timestamp),
) -> Result<(), Failure> {
    let now = tx.leader_clock;
    Ok(tx.update::<ScheduleStates>(&id, |state| {
        change(state, now);
        state.version += 1;
    })?)
}

fn start(tx: &mut Transaction<'_>, id: ScheduleId, at: Timestamp, run: &ScheduledRun) -> Result<(), Failure> {
    modify(tx, id, |state, _| advance(state, at))?;
    match run {
        &ScheduledRun::Backup { coordinator } => {
            let start =
                JobOperation::Start { policy: PolicyId(id.0), coordinator, shrinkage: Shrinkage::Reject, full: false };
            let Outcome::Job(job) = job::perform(tx, &start)? else { return Ok(()) };
            snapshot::mark_scheduled(tx, job.snapshot)
        }
        ScheduledRun::Snapshot { name, expired } => {
            rotate_snapshots(tx, id, name, expired)?;
            modify(tx, id, succeed)
        }
        ScheduledRun::Rejected { reason } => modify(tx, id, |state, now| fail(state, now, reason, u32::MAX)),
    }
}

/// Deletes first, to make space below the snapshot limit. If the new snapshot is rejected, the deletions roll back, so a schedule whose
/// directory has gone expires nothing.
fn rotate_snapshots(
    tx: &mut Transaction<'_>,
    id: ScheduleId,
    name: &str,
    expired: &[SnapshotId],
) -> Result<(), Failure> {
    for old in expired {
        // A locked one expires in the first run after its lock has ended.
        if tx.row::<Snapshots>(old)?.is_some_and(|row| row.schedule == Some(id) && !row.is_locked(&tx.progress.time))
            && !crate::fs::standby::predates_test(tx, *old)?
        {
            snapshot::release(tx, *old)?;
        }
    }
    let name = snapshot::unused_name(tx, name)?;
    let SnapshotSchedule { path, lock_for, .. } = tx.row::<SnapshotSchedules>(&id)?.unwrap_or_default();
    let root = snapshot::resolve_root(tx, path.unwrap_or_default().as_bytes())?;
    let taken = snapshot::take(tx, &name, snapshot::Origin { root, schedule: Some(id) })?;
    lock_for.map_or(Ok(()), |period| snapshot::lock(tx, taken.id, period))
}

fn advance(state: &mut ScheduleState, cursor: Timestamp) {
    state.cursor = cursor;
    // Only a clock that was set back makes a difference here.
    state.satisfied = state.satisfied.min(cursor);
    if let Some(failure) = &mut state.failure {
        failure.retry_pending = false;
    }
}

fn succeed(state: &mut ScheduleState, now: Timestamp) {
    state.satisfied = now;
    state.last_success = Some(now);
    state.failure = None;
}

fn fail(state: &mut ScheduleState, at: Timestamp, reason: &Problem, retries_max: u32) {
    let count = state.failure.as_ref().map_or(1, |failure| failure.count.saturating_add(1));
    state.failure = Some(RunFailure { at, count, reason: reason.clone(), retry_pending: count <= retries_max });
}

fn existing(tx: &Transaction<'_>, name: &str) -> Result<(ScheduleId, SnapshotSchedule), Failure> {
    Ok(find(tx, name)?.ok_or_else(|| no_record(RecordKind::SnapshotSchedule, name))?)
}

fn find(tx: &Transaction<'_>, name: &str) -> Result<Option<(ScheduleId, SnapshotSchedule)>, Failure> {
    let mut schedules = tx.all::<SnapshotSchedules>();
    Ok(schedules.find(|row| row.as_ref().map_or(true, |(_, schedule)| schedule.name == name)).transpose()?)
}
