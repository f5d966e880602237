//! The backup job state machine, as pure functions from records and a step to new records.
//!
//! Effects on snapshots are returned as an ordered list of [`SnapshotStep`]s.

use types::problem::Problem;
use types::{
    CommitPart, CommitTicket, Epoch, Fence, Job, JobId, JobPhase, JobStep, JobTotals, NodeId, OperationError,
    PhaseFault, PolicyTarget, RecordKind, SetId, Shrinkage, Site, Snapshot, SnapshotId, Timestamp, UseKind,
};

/// The records that a job step reads and writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Records {
    pub job: Job,
    pub site: Site,
    pub policy: PolicyTarget,
}

/// A change to a snapshot's reference count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotStep {
    /// Adds a reference.
    Pin(SnapshotId),
    /// Drops a reference.
    Unpin(SnapshotId),
    /// Drops a reference and deletes the snapshot if it was the last.
    Release(SnapshotId),
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transition {
    pub records: Records,
    /// Snapshot changes to apply, in order.
    pub snapshots: Vec<SnapshotStep>,
}

/// An event in the life of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Another node takes over as coordinator.
    TakeOver(NodeId),
    /// Packing starts over under the next epoch, on this fresh snapshot if there is one.
    Renew(Option<SnapshotId>),
    Progress(&'a JobTotals),
    /// All upload objects have been reported.
    Seal,
    /// Fixes the commit's name and bytes, given its parent's number.
    PrepareCommit(Option<u64>, &'a CommitTicket),
    /// The commit was written to the repository.
    Confirm,
    /// The coordinator reports a failure.
    Fail(&'a Problem),
    /// The coordinator reports that the cluster no longer owns the repository.
    Abandon(&'a Problem),
    /// An admin cancels the job.
    Cancel,
}

impl Step<'_> {
    const fn name(&self) -> JobStep {
        match self {
            Self::TakeOver(_) | Self::Renew(_) => JobStep::TakeOver,
            Self::Progress(_) => JobStep::Progress,
            Self::Seal => JobStep::Seal,
            Self::PrepareCommit(..) => JobStep::PrepareCommit,
            Self::Confirm => JobStep::Confirm,
            Self::Fail(_) | Self::Abandon(_) => JobStep::Fail,
            Self::Cancel => JobStep::Cancel,
        }
    }
}

/// Returns the name of a job's snapshot.
pub fn snapshot_name(id: JobId, policy: &str, site: &Site) -> String {
    format!("backup-{policy}-{}-job-{id}", site.state.epoch.next())
}

/// Starts a job on a newly taken snapshot: assigns an epoch and a fencing token, and pins the snapshot and the base.
///
/// A full backup starts a new set. It writes no tombstones, so in the old set it would resurrect deleted files. The same
/// holds for a backup whose base snapshot was released.
pub fn start(
    id: JobId,
    coordinator: NodeId,
    shrinkage: Shrinkage,
    full: bool,
    snapshot: &Snapshot,
    mut site: Site,
    policy: PolicyTarget,
) -> Transition {
    let full = full || policy.target.needs_full;
    site.state.epoch = site.state.epoch.next();
    site.state.fence = site.state.fence.next();
    let job = Job {
        id,
        policy: policy.id,
        site: site.id,
        // Set ids are revisions; a job id could collide with the set of another policy.
        set: if full { SetId(snapshot.revision.0) } else { policy.target.next_set() },
        definition: policy.spec.definition.clone(),
        epoch: site.state.epoch,
        fence: site.state.fence,
        takeovers: 0,
        first_snapshot: None,
        coordinator,
        snapshot: snapshot.id,
        base: policy.target.base.filter(|_| !full && policy.target.released.is_none()),
        base_snapshot: policy.target.base_snapshot.filter(|_| !full),
        shrinkage,
        phase: JobPhase::Packing,
        totals: JobTotals::default(),
        started: snapshot.created,
        finished: None,
    };
    let snapshots = [Some(job.snapshot), job.base_snapshot].into_iter().flatten().map(SnapshotStep::Pin).collect();
    Transition { records: Records { job, site, policy }, snapshots }
}

/// Rejects a stale fencing token.
pub fn check_fence(job: &Job, given: Fence) -> Result<(), OperationError> {
    if job.fence == given {
        return Ok(());
    }
    Err(OperationError::Fenced { job: job.id, given, current: job.fence })
}

/// Applies a step. Repeating a step is a no-op.
pub fn step(mut records: Records, step: &Step<'_>, now: Timestamp) -> Result<Transition, OperationError> {
    let wrong = |reason| Err(OperationError::WrongPhase { job: records.job.id, step: step.name(), reason });
    let unchanged = |records| Ok(Transition { records, snapshots: Vec::new() });
    match (&records.job.phase, step) {
        (JobPhase::Coalescing, Step::Seal)
        | (JobPhase::Succeeded(_), Step::Confirm)
        | (JobPhase::Failed(_), Step::Fail(_) | Step::Abandon(_))
        | (JobPhase::Cancelled, Step::Cancel) => unchanged(records),
        (JobPhase::Committing(fixed), Step::PrepareCommit(_, ticket)) if fixed == *ticket => unchanged(records),
        (JobPhase::Succeeded(_) | JobPhase::Failed(_) | JobPhase::Cancelled, _) => wrong(PhaseFault::Ended),
        (_, Step::TakeOver(coordinator)) => {
            records.site.state.fence = records.site.state.fence.next();
            records.job.takeovers = records.job.takeovers.saturating_add(1);
            records.job.fence = records.site.state.fence;
            records.job.coordinator = *coordinator;
            unchanged(records)
        }
        (JobPhase::Packing, Step::Progress(totals)) => {
            records.job.totals = (*totals).clone();
            unchanged(records)
        }
        (JobPhase::Packing, Step::Renew(fresh)) => Ok(renew(records, *fresh)),
        (JobPhase::Packing, Step::Seal) => {
            records.job.phase = JobPhase::Coalescing;
            unchanged(records)
        }
        (JobPhase::Coalescing, Step::PrepareCommit(parent, ticket)) => prepare_commit(records, *parent, ticket),
        (JobPhase::Committing(ticket), Step::Confirm) => {
            let ticket = ticket.clone();
            Ok(confirm(records, ticket, now))
        }
        (_, Step::Abandon(reason)) => {
            records.site.state.pending.take_if(|pending| *pending == records.job.id);
            Ok(end(records, JobPhase::Failed((*reason).clone()), now))
        }
        // A late progress report would overwrite the final totals.
        (_, Step::Progress(_) | Step::Renew(_)) => wrong(PhaseFault::Packed),
        (JobPhase::Committing(_), _) => wrong(PhaseFault::CommitPrepared),
        (_, Step::Fail(reason)) => Ok(end(records, JobPhase::Failed((*reason).clone()), now)),
        (_, Step::Cancel) => Ok(end(records, JobPhase::Cancelled, now)),
        (JobPhase::Packing, Step::PrepareCommit(..)) => wrong(PhaseFault::Packing),
        (JobPhase::Packing | JobPhase::Coalescing, Step::Confirm) => wrong(PhaseFault::NoCommit),
    }
}

/// Gives a job the next epoch, so that only the blocks of its earlier objects count
/// (docs/protocols/protection-backups.md#fresh-snapshots).
fn renew(mut records: Records, fresh: Option<SnapshotId>) -> Transition {
    let Records { job, site, .. } = &mut records;
    (job.epoch, job.fence) = (site.state.epoch.next(), site.state.fence.next());
    (site.state.epoch, site.state.fence) = (job.epoch, job.fence);
    (job.takeovers, job.totals.lins_changed) = (0, 0);
    let mut snapshots = Vec::new();
    if let Some(fresh) = fresh {
        snapshots = vec![SnapshotStep::Pin(fresh), SnapshotStep::Release(job.snapshot)];
        (job.first_snapshot, job.snapshot) = (Some(job.run()), fresh);
    }
    Transition { records, snapshots }
}

/// Fixes the commit, provided that it builds on the set's last backup
/// (docs/protocols/protection-backups.md#linear-history) and directly follows the site's last confirmed commit
/// (docs/protocols/protection-repository.md#commit-protocol).
fn prepare_commit(
    mut records: Records,
    parent: Option<u64>,
    ticket: &CommitTicket,
) -> Result<Transition, OperationError> {
    let Records { job, site, policy } = &mut records;
    if site.state.has_pending_commit() || site.state.is_queued(job.epoch) {
        let what = RecordKind::Site;
        let name = site.name.clone();
        let by = UseKind::Commit;
        let user = site.state.pending.map_or_else(|| "prune".to_owned(), |other| other.to_string());
        return Err(OperationError::InUse { what, name, by, user });
    }
    let wrong = |part, given, current| Err(OperationError::WrongCommit { job: job.id, part, given, current });
    if job.set == policy.target.set && job.base != policy.target.base {
        return wrong(CommitPart::Base, job.base.map(Epoch::get), policy.target.base.map(Epoch::get));
    }
    let head = site.state.head.as_ref().map(|head| head.number);
    if parent != head {
        return wrong(CommitPart::Parent, parent, head);
    }
    let next = parent.map_or(Some(ticket.commit.number), |parent| parent.checked_add(1));
    if next != Some(ticket.commit.number) {
        return wrong(CommitPart::Number, Some(ticket.commit.number), next);
    }
    site.state.pending = Some(job.id);
    job.phase = JobPhase::Committing(ticket.clone());
    Ok(Transition { records, snapshots: Vec::new() })
}

/// Makes the commit the site's head and the job's snapshot the policy's base. The policy inherits the job's reference;
/// the previous base loses both of its references.
fn confirm(mut records: Records, ticket: CommitTicket, now: Timestamp) -> Transition {
    let Records { job, site, policy } = &mut records;
    let mut snapshots: Vec<_> = job.base_snapshot.map(SnapshotStep::Unpin).into_iter().collect();
    snapshots.extend(policy.target.base_snapshot.map(SnapshotStep::Release));
    policy.target.set = job.set;
    policy.target.needs_full = false;
    policy.target.base = Some(job.epoch);
    policy.target.base_snapshot = Some(job.snapshot);
    policy.target.released = None;
    policy.target.base_definition = Some(job.definition.clone());
    policy.target.base_lins = job.totals.lins_in_set;
    policy.target.base_unreadable = std::mem::take(&mut job.totals.unreadable);
    job.totals.expired = ticket.expired;
    site.state.pending = None;
    site.state.pruned.get_or_insert(now);
    site.state.head = Some(ticket.commit.clone());
    job.phase = JobPhase::Succeeded(ticket.commit);
    job.finished = Some(now);
    Transition { records, snapshots }
}

/// Ends a job without a commit: releases its snapshot and leaves the policy's base unchanged.
fn end(mut records: Records, phase: JobPhase, now: Timestamp) -> Transition {
    let job = &mut records.job;
    let mut snapshots = vec![SnapshotStep::Release(job.snapshot)];
    snapshots.extend(job.base_snapshot.map(SnapshotStep::Unpin));
    records.policy.target.needs_full =
        matches!(phase, JobPhase::Failed(_)) && job.set != records.policy.target.next_set();
    job.totals.unreadable.clear();
    job.phase = phase;
    job.finished = Some(now);
    Transition { records, snapshots }
}

#[cfg(test)]
mod tests;
