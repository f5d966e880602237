//! Reconstructs the result of a retried admin request from its audit record.

use types::{
    AuditRecord, Change, Job, JobOperation, Operation, Outcome, PolicyId, RecordKind, Registration, Revision, SiteId,
    SnapshotId,
};

use crate::backup::destinations::jobs_since;
use crate::error::{StoreError, no_record};
use crate::schema::tables::{Jobs, Policies, Sites};
use crate::session::OperationResult;
use crate::snapshot;
use crate::storage::read::Read as _;
use crate::storage::transaction::Transaction;

/// Returns whether [`result_of`] can reconstruct this result. Node starts cannot be replayed: each process needs its
/// own incarnation.
pub const fn is_replayable(result: &OperationResult) -> bool {
    matches!(
        result,
        Err(_) | Ok(Outcome::Done | Outcome::Snapshot(_) | Outcome::Site(_) | Outcome::Policy(_) | Outcome::Job(_))
    )
}

/// Rebuilds an operation's result from its audit record. A site, policy or job is returned in its current state, or
/// reported as not found if it has been deleted since.
pub fn result_of(
    tx: &Transaction<'_>,
    operation: &Operation,
    revision: Revision,
    record: AuditRecord,
) -> Result<OperationResult, StoreError> {
    if let Some(rejection) = record.error {
        return Ok(Err(rejection));
    }
    let number = revision.0;
    let (what, found) = match operation {
        Operation::Change(Change::CreateSnapshot { .. }) => {
            let created = snapshot::new_record(SnapshotId(number), record.event.resource.clone(), record.at);
            (RecordKind::Snapshot, Some(Outcome::Snapshot(created)))
        }
        Operation::Register(Registration::UpdateSite { site, .. }) => {
            (RecordKind::Site, tx.row::<Sites>(site)?.map(Outcome::Site))
        }
        Operation::Register(Registration::AddSite(_)) => {
            (RecordKind::Site, tx.row::<Sites>(&SiteId(number))?.map(Outcome::Site))
        }
        Operation::Register(Registration::CreatePolicy(_)) => {
            (RecordKind::Policy, tx.row::<Policies>(&PolicyId(number))?.map(Outcome::Policy))
        }
        Operation::Job(JobOperation::Start { policy, .. }) => {
            (RecordKind::Job, job_with_snapshot(tx, *policy, SnapshotId(number))?.map(Outcome::Job))
        }
        Operation::Job(JobOperation::Cancel { job }) => (RecordKind::Job, tx.row::<Jobs>(job)?.map(Outcome::Job)),
        _ => return Ok(Ok(Outcome::Done)),
    };
    Ok(found.ok_or_else(|| no_record(what, record.event.resource)))
}

/// Finds the first job of a run by its snapshot, whose id is the revision that started the run.
fn job_with_snapshot(tx: &Transaction<'_>, policy: PolicyId, snapshot: SnapshotId) -> Result<Option<Job>, StoreError> {
    let Some(policy) = tx.row::<Policies>(&policy)? else { return Ok(None) };
    Ok(jobs_since(tx, &policy, snapshot)?.into_iter().find(|job| job.run() == snapshot))
}
