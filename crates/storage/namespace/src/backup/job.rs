//! Applies backup job operations: loads the records, runs the [state machine](super::job_state), stores the result.

use types::problem::Problem;
use types::{
    Fence, Job, JobId, JobOperation, JobPhase, JobStep, NodeId, ObjectReport, OperationError, Outcome, PhaseFault,
    Policy, PolicyId, PolicyTarget, RecordKind, Shrinkage, SiteId, Snapshot, SnapshotId, Target,
};

use super::destinations::{Destination, Destinations, jobs_since};
use super::job_state::{self, Records, SnapshotStep, Step, Transition};
use super::{maintenance, policy, schedule, site};
use crate::error::{Failure, Result, no_record};
use crate::schema::keys::{JobObjectKey, PolicyJobKey};
use crate::schema::rows::Present;
use crate::schema::tables::{JobObjects, Jobs, PolicyJobs, Sites, Snapshots};
use crate::schema::validate::check_record_name;
use crate::snapshot;
use crate::storage::{Read as _, Transaction};
use crate::topology::registry;

/// Object rows deleted when a job succeeds; the leader deletes the rest in steps.
const DELETED_AT_END_MAX: usize = 1000;
/// Maximum object rows deleted per cleanup step.
const DELETED_PER_STEP_MAX: u32 = 10_000;

/// Applies a job operation.
pub fn perform(tx: &mut Transaction<'_>, operation: &JobOperation) -> Result<Outcome, Failure> {
    let job = match operation {
        JobOperation::Start { policy, coordinator, shrinkage, full } => {
            return start(tx, *policy, *coordinator, *shrinkage, *full);
        }
        JobOperation::TakeOver { job, fence, coordinator } => {
            registry::existing(tx, *coordinator)?;
            fenced_step(tx, *job, *fence, &Step::TakeOver(*coordinator))
        }
        JobOperation::Report { job, fence, object } => return report(tx, *job, *fence, object),
        JobOperation::Progress { job, fence, totals } => {
            return fenced_step(tx, *job, *fence, &Step::Progress(totals)).map(|_| Outcome::Done);
        }
        JobOperation::Seal { job, fence } => fenced_step(tx, *job, *fence, &Step::Seal),
        JobOperation::PrepareCommit { job, fence, parent, ticket } => {
            fenced_step(tx, *job, *fence, &Step::PrepareCommit(*parent, ticket))
        }
        JobOperation::Confirm { job, fence } => fenced_step(tx, *job, *fence, &Step::Confirm),
        JobOperation::Fail { job, fence, reason } => fenced_step(tx, *job, *fence, &Step::Fail(reason)),
        JobOperation::Abandon { job, fence, reason } => fenced_step(tx, *job, *fence, &Step::Abandon(reason)),
        JobOperation::Cancel { job } => step(tx, existing(tx, *job)?, &Step::Cancel),
        JobOperation::ForgetObjects { job, rows_max } => return cleanup_step(tx, *job, *rows_max),
        JobOperation::Maintain { site, step } => return maintenance::perform(tx, *site, step),
        JobOperation::Renew { job, fence, takes_snapshot } => {
            let fresh = takes_snapshot.then(|| fresh_snapshot(tx, *job)).transpose()?;
            fenced_step(tx, *job, *fence, &Step::Renew(fresh))
        }
    };
    job.map(Outcome::Job)
}

/// Takes a snapshot, starts a job for each of its copies, and returns the first. Rejected while the policy is busy
/// (docs/protocols/protection-backups.md#linear-history), or if no site is eligible. A site whose recovery kit was
/// never exported is not eligible, since the backup could be impossible to decrypt
/// (docs/protocols/protection-repository.md#write-only-nodes).
fn start(
    tx: &mut Transaction<'_>,
    id: PolicyId,
    coordinator: NodeId,
    shrinkage: Shrinkage,
    full: bool,
) -> Result<Outcome, Failure> {
    crate::fs::import::reject_during_recovery(tx)?;
    let destinations = Destinations::load(&*tx, id)?;
    registry::existing(tx, coordinator)?;
    if let Some(job) = destinations.blocking_job() {
        return Err(policy::in_use(&destinations.policy, job).into());
    }
    let chosen = destinations.choose(&[], |to| to.target.open_job.is_none());
    let Some((first, others)) = chosen.split_first() else {
        return Err(match destinations.all.iter().find(|to| !to.site.state.kit_exported) {
            Some(to) => OperationError::NoRecoveryKit { site: to.site.name.clone() },
            None => no_record(RecordKind::Site, format!("eligible for policy {}", destinations.policy.spec.name)),
        }
        .into());
    };
    let name =
        job_state::snapshot_name(JobId(tx.progress.last_ids.job + 1), &destinations.policy.spec.name, &first.site);
    let name = snapshot::unused_name(tx, &name)?;
    let snapshot = snapshot::take(tx, &name, snapshot::Origin::default())?;
    let run = Run { policy: &destinations.policy, snapshot, first_snapshot: None, coordinator, shrinkage, full };
    // Invalidates a scheduled run that was planned before this one started.
    schedule::modify(tx, destinations.policy.id.into(), |_, _| {})?;
    let job = run.start_job(tx, first)?;
    others.iter().try_for_each(|to| run.start_job(tx, to).map(drop))?;
    Ok(Outcome::Job(job))
}

/// Takes the snapshot that replaces a job's. For retention, it counts as started by whoever started the job.
fn fresh_snapshot(tx: &mut Transaction<'_>, id: JobId) -> Result<SnapshotId, Failure> {
    let job = existing(tx, id)?;
    let name =
        job_state::snapshot_name(id, &policy::existing(&*tx, job.policy)?.spec.name, &site::existing(tx, job.site)?);
    let name = snapshot::unused_name(tx, &name)?;
    let fresh = snapshot::take(tx, &name, snapshot::Origin::default())?.id;
    if let Some((old, mut row)) = tx.row::<Snapshots>(&job.snapshot)?.zip(tx.row::<Snapshots>(&fresh)?) {
        row.circumstances.is_manual = old.circumstances.is_manual;
        row.circumstances.is_by_operator = old.circumstances.is_by_operator;
        tx.put::<Snapshots>(&fresh, &row);
    }
    Ok(fresh)
}

/// What the jobs that copy one snapshot have in common.
struct Run<'a> {
    policy: &'a Policy,
    snapshot: Snapshot,
    first_snapshot: Option<SnapshotId>,
    coordinator: NodeId,
    shrinkage: Shrinkage,
    full: bool,
}

impl Run<'_> {
    fn start_job(&self, tx: &mut Transaction<'_>, to: &Destination) -> Result<Job, Failure> {
        tx.progress.last_ids.job += 1;
        let job = JobId(tx.progress.last_ids.job);
        let Destination { target, site } = to.clone();
        let spec = self.policy.spec.clone();
        let policy = PolicyTarget { id: self.policy.id, spec, target, minimum: None, protected_after: None };
        tx.put::<PolicyJobs>(&PolicyJobKey { target: policy.target_id(), job }, &Present);
        policy::prune_jobs(tx, policy.target_id(), policy::ENDED_JOBS_MAX)?;
        let mut transition =
            job_state::start(job, self.coordinator, self.shrinkage, self.full, &self.snapshot, site, policy);
        transition.records.job.first_snapshot = self.first_snapshot;
        store_transition(tx, transition)
    }
}

/// Starts jobs at the next sites in place of one that has failed
/// (docs/protocols/protection-backups.md#independent-copies).
fn try_next_sites(tx: &mut Transaction<'_>, failed: &Job, full: bool) -> Result<(), Failure> {
    let destinations = Destinations::load(&*tx, failed.policy)?;
    let jobs = jobs_since(&*tx, &destinations.policy, failed.run())?;
    let Some(row) = tx.row::<Snapshots>(&failed.snapshot)? else { return Ok(()) };
    let is_copy = |job: &&Job| job.run() == failed.run() && !matches!(job.phase, JobPhase::Failed(_));
    let has_copy = |to: &&Destination| jobs.iter().filter(is_copy).any(|job| job.site == to.site.id);
    let taken: Vec<_> = destinations.all.iter().filter(has_copy).collect();
    // A site's backups must follow the order of their snapshots.
    let is_untried = |to: &Destination| {
        to.target.open_job.is_none()
            && to.target.last_snapshot() < Some(failed.snapshot)
            && jobs.iter().all(|job| job.site != to.site.id)
    };
    let Job { first_snapshot, coordinator, shrinkage, .. } = *failed;
    let run =
        Run { policy: &destinations.policy, snapshot: row.snapshot, first_snapshot, coordinator, shrinkage, full };
    destinations.choose(&taken, is_untried).into_iter().try_for_each(|to| run.start_job(tx, to).map(drop))
}

/// Fails the open jobs of a site, even those whose commit is prepared.
pub fn abandon_all(tx: &mut Transaction<'_>, site: SiteId, reason: &str) -> Result<(), Failure> {
    // Release 0.4.0 stored a plain sentence, and replaying its log must give the same rows.
    let reason = &Problem::opaque(reason);
    for id in policy::at_site(&*tx, site)?.into_iter().filter_map(|policy| policy.target.open_job) {
        let job = existing(tx, id)?;
        step(tx, job, &Step::Abandon(reason))?;
    }
    Ok(())
}

/// Applies a step after checking the coordinator's fencing token.
fn fenced_step(tx: &mut Transaction<'_>, id: JobId, fence: Fence, event: &Step<'_>) -> Result<Job, Failure> {
    let job = existing(tx, id)?;
    job_state::check_fence(&job, fence)?;
    step(tx, job, event)
}

fn step(tx: &mut Transaction<'_>, job: Job, event: &Step<'_>) -> Result<Job, Failure> {
    let was_finished = job.is_finished();
    let policy = policy::existing_target(&*tx, job.target())?;
    let site = site::existing(tx, job.site)?;
    let transition = job_state::step(Records { job, site, policy }, event, tx.now())?;
    if was_finished {
        // Write nothing: the step was a no-op, and the policy may have a newer open job.
        return Ok(transition.records.job);
    }
    store_transition(tx, transition)
}

fn store_transition(tx: &mut Transaction<'_>, transition: Transition) -> Result<Job, Failure> {
    let Records { job, site, policy } = transition.records;
    let over = job.is_finished();
    tx.put::<Jobs>(&job.id, &job);
    tx.put::<Sites>(&site.id, &site);
    let open_job = (!over).then_some(job.id);
    let is_full = job.set != policy.target.next_set();
    policy::put_target(tx, policy.id, Target { open_job, ..policy.target })?;
    if matches!(job.phase, JobPhase::Failed(_)) {
        // While the failed job still pins the snapshot.
        try_next_sites(tx, &job, is_full)?;
    }
    for step in transition.snapshots {
        match step {
            SnapshotStep::Pin(id) => snapshot::pin(tx, id)?,
            SnapshotStep::Unpin(id) => snapshot::unpin(tx, id)?,
            SnapshotStep::Release(id) => snapshot::release(tx, id)?,
        }
    }
    // Those of any other job remain for the target's next ones
    // (docs/protocols/protection-repository.md#resumed-backups).
    if matches!(job.phase, JobPhase::Succeeded(_)) {
        delete_objects(tx, job.id, DELETED_AT_END_MAX)?;
    }
    if over {
        schedule::job_ended(tx, &job)?;
    }
    Ok(job)
}

/// Records an upload object. Idempotent.
fn report(tx: &mut Transaction<'_>, id: JobId, fence: Fence, object: &ObjectReport) -> Result<Outcome, Failure> {
    let job = existing(tx, id)?;
    job_state::check_fence(&job, fence)?;
    check_record_name(&object.name)?;
    let rejection = |reason| OperationError::WrongPhase { job: id, step: JobStep::Report, reason };
    let key = JobObjectKey { job: id, name: object.name.clone() };
    match tx.row::<JobObjects>(&key)? {
        Some(reported) if reported == *object => return Ok(Outcome::Done),
        Some(_) => return Err(rejection(PhaseFault::ObjectConflict).into()),
        None if job.phase != JobPhase::Packing => return Err(rejection(PhaseFault::Sealed).into()),
        None => tx.put::<JobObjects>(&key, object),
    }
    Ok(Outcome::Done)
}

/// Deletes some object rows of an ended job, whose own record may already be gone.
fn cleanup_step(tx: &mut Transaction<'_>, id: JobId, rows_max: u32) -> Result<Outcome, Failure> {
    if tx.row::<Jobs>(&id)?.is_some_and(|job| !job.is_finished()) {
        let step = JobStep::ForgetObjects;
        let reason = PhaseFault::Running;
        return Err(OperationError::WrongPhase { job: id, step, reason }.into());
    }
    let limit = rows_max.clamp(1, DELETED_PER_STEP_MAX) as usize;
    let deleted = delete_objects(tx, id, limit)?;
    Ok(Outcome::Remaining((deleted == limit).into()))
}

/// Deletes up to `limit` object rows and returns the count.
fn delete_objects(tx: &mut Transaction<'_>, id: JobId, limit: usize) -> Result<usize, Failure> {
    let objects = tx.rows_of::<JobObjects>(id).take(limit).collect::<Result<Vec<_>>>()?;
    objects.iter().for_each(|(key, _)| tx.delete::<JobObjects>(key));
    Ok(objects.len())
}

fn existing(tx: &Transaction<'_>, id: JobId) -> Result<Job, Failure> {
    Ok(tx.row::<Jobs>(&id)?.ok_or_else(|| no_record(RecordKind::Job, id))?)
}
