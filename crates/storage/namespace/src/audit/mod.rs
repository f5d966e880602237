//! The audit log: one record per admin operation, successful or rejected.
//!
//! The node that received the request supplies the principal; the state machine looks nothing up
//! (determinism). A record is written in the same batch as the operation. File operations go to the
//! [file audit](crate::file_audit) instead.
//!
//! **Retries.** A session request returns its cached result (docs/protocols/storage-cluster.md#idempotent-retries) and
//! writes no second record. Admin requests have no session but carry a request id; a retry with the same id, principal
//! and action returns the original result. [`Operation::Audit`] events are always recorded, so that an action cannot be
//! hidden by reusing a request id.
//!
//! **Retention.** Beyond [`RECORDS_MAX`] or [`BYTES_MAX`] in its [`Class`], each new record prunes the oldest ones of that
//! class. The class's row counts what was pruned. Records also [expire](expiry).

mod class;
mod event;
mod expiry;

use types::{
    Action, AuditEvent, AuditRecord, Author, Change, Job, JobOperation, Occurrences, Operation, Outcome, PolicyId,
    Principal, RecordKind, Registration, Revision, SiteId, SnapshotId,
};

use crate::backup::destinations::jobs_since;
use crate::error::{Result, no_record};
use crate::schema::keys::{Key as _, KeyRange, NameKey, Named};
use crate::schema::rows::{AuditCounts, encode};
use crate::schema::tables::{AuditClasses, AuditLog, Jobs, Names, Policies, Sites};
use crate::session::OperationResult;
use crate::snapshot;
use crate::storage::{Read as _, Transaction};

pub use class::Class;
pub use event::audit_event;
pub use expiry::AuditRetention;

/// Records retained in each class: almost three years at 100 events a day.
const RECORDS_MAX: u64 = 100_000;
/// Bytes retained in each class, keys included. Allows 300 bytes per record; most need half that.
const BYTES_MAX: u64 = 32 << 20;
/// Records examined per operation: enough to offset the largest possible record. A class exceeds its limits only while the
/// search passes the records of the others, so by at most a hundredth of their number.
const SEARCHED_PER_STEP_MAX: usize = 100;
/// Maximum bytes of a resource name; fits the largest batch of join tokens.
const OBJECT_LENGTH_MAX: usize = 1024;
/// Maximum bytes of a principal name, a request id, an address or the reason for a denial.
const NAME_LENGTH_MAX: usize = 255;
const CREATES: [Action; 5] =
    [Action::CreateSnapshot, Action::CreateSchedule, Action::AddSite, Action::CreatePolicy, Action::StartBackup];

impl Transaction<'_> {
    /// Returns the original result if this admin request is a retry.
    pub fn original_result(
        &self,
        author: Option<&Author>,
        event: &AuditEvent,
        operation: &Operation,
    ) -> Result<Option<OperationResult>> {
        let (Some(author), Some(key)) = (author, author.and_then(request_key)) else { return Ok(None) };
        let Some(revision) = self.row::<Names>(&key)?.map(Revision) else { return Ok(None) };
        let is_same = |first: &AuditRecord| {
            let same_author = first.author.as_ref().is_some_and(|first| first.principal == author.principal);
            // Only creates compare the resource: after a delete, it is named by its id.
            let same_resource = !(CREATES.contains(&event.action) || matches!(operation, Operation::Records(_)))
                || first.event.resource == truncated(event.resource.clone(), OBJECT_LENGTH_MAX);
            same_author && first.event.action == event.action && same_resource
        };
        let first = self.row::<AuditLog>(&revision)?.filter(is_same);
        first.map(|first| result_of(self, operation, revision, first)).transpose()
    }

    /// Appends an audit record and prunes the oldest records beyond the retention limits.
    pub fn record_event(
        &mut self,
        author: Option<&Author>,
        event: AuditEvent,
        observed: Option<&Occurrences>,
        result: &OperationResult,
    ) -> Result<()> {
        let record = AuditRecord {
            at: self.now(),
            author: author.cloned().map(bounded),
            event: AuditEvent { resource: truncated(event.resource, OBJECT_LENGTH_MAX), ..event },
            error: result.as_ref().err().cloned(),
            observed: observed.cloned().map(|Occurrences { count, address, denial }| Occurrences {
                count,
                address: address.map(|address| truncated(address, NAME_LENGTH_MAX)),
                denial: denial.map(|reason| truncated(reason, NAME_LENGTH_MAX)),
            }),
        };
        let revision = self.revision();
        let key = record.author.as_ref().and_then(request_key);
        if let Some(key) = key.filter(|_| is_replayable(result)) {
            self.put::<Names>(&key, &revision.0);
        }
        self.put::<AuditLog>(&revision, &record);
        let class = Class::of(&record);
        let mut counts = self.row::<AuditClasses>(&class)?.unwrap_or_default();
        if counts.records == 0 {
            counts.searched = Revision(revision.0 - 1);
        }
        counts.records += 1;
        counts.bytes += length(revision, &record);
        self.prune_oldest(class, &mut counts)?;
        self.put::<AuditClasses>(&class, &counts);
        Ok(())
    }

    fn prune_oldest(&mut self, class: Class, counts: &mut AuditCounts) -> Result<()> {
        for _ in 0..SEARCHED_PER_STEP_MAX {
            if counts.records <= RECORDS_MAX && counts.bytes <= BYTES_MAX {
                break;
            }
            // Start after the pruned range to avoid scanning its tombstones.
            let rest = KeyRange::all().after(&counts.searched);
            let Some((revision, record)) = self.rows::<AuditLog>(rest).next().transpose()? else { break };
            counts.searched = revision;
            if Class::of(&record) == class {
                self.prune_record(revision, &record, counts)?;
            }
        }
        Ok(())
    }

    fn prune_record(&mut self, revision: Revision, record: &AuditRecord, counts: &mut AuditCounts) -> Result<()> {
        if let Some(key) = record.author.as_ref().and_then(request_key)
            && self.row::<Names>(&key)? == Some(revision.0)
        {
            self.delete::<Names>(&key);
        }
        self.delete::<AuditLog>(&revision);
        counts.records = counts.records.saturating_sub(1);
        counts.bytes = counts.bytes.saturating_sub(length(revision, record));
        counts.forgotten.records += 1;
        // A repair may have lost later records.
        counts.forgotten.until = counts.forgotten.until.max(revision);
        Ok(())
    }
}

/// Returns the stored size of a record in bytes.
pub fn length(revision: Revision, record: &AuditRecord) -> u64 {
    (revision.encode().len() + encode(record).len()) as u64
}

/// Returns the name index key that maps a request id to its record.
pub fn request_key(author: &Author) -> Option<NameKey> {
    // Keys are NUL-terminated, so such an id could not be decoded.
    let name = author.request_id.as_ref().filter(|name| !name.contains('\0'))?;
    Some(NameKey { named: Named::Request, name: name.clone() })
}

fn bounded(author: Author) -> Author {
    let name = |name| truncated(name, NAME_LENGTH_MAX);
    let principal = match author.principal {
        Principal::Admin(admin) => Principal::Admin(name(admin)),
        Principal::Operator(user) => Principal::Operator(name(user)),
        Principal::Viewer(user) => Principal::Viewer(name(user)),
        Principal::Client(user) => Principal::Client(name(user)),
        Principal::Token(fingerprint) => Principal::Token(name(fingerprint)),
        principal @ (Principal::User(_) | Principal::Node(_) | Principal::Anonymous) => principal,
    };
    Author { principal, request_id: author.request_id.map(name), ..author }
}

/// Truncates text to `length_max` bytes, ending it with an ellipsis.
fn truncated(mut text: String, length_max: usize) -> String {
    const ELLIPSIS: &str = "…";
    if text.len() > length_max {
        text.truncate(text.floor_char_boundary(length_max - ELLIPSIS.len()));
        text.push_str(ELLIPSIS);
    }
    text
}

/// Returns whether [`result_of`] can reconstruct this result. Node starts cannot be replayed: each process needs its
/// own incarnation.
const fn is_replayable(result: &OperationResult) -> bool {
    matches!(
        result,
        Err(_) | Ok(Outcome::Done | Outcome::Snapshot(_) | Outcome::Site(_) | Outcome::Policy(_) | Outcome::Job(_))
    )
}

/// Rebuilds an operation's result from its audit record. A site, policy or job is returned in its current state, or
/// reported as not found if it has been deleted since. So is a directory snapshot that is gone.
fn result_of(
    tx: &Transaction<'_>,
    operation: &Operation,
    revision: Revision,
    record: AuditRecord,
) -> Result<OperationResult> {
    if let Some(rejection) = record.error {
        return Ok(Err(rejection));
    }
    let number = revision.0;
    let (what, found) = match operation {
        Operation::Change(Change::CreateSnapshot { name, directory }) => {
            let id = SnapshotId(number);
            let root = tx.row::<crate::schema::tables::Snapshots>(&id)?.and_then(|row| row.snapshot.root);
            let is_known = root.is_some() || directory.is_root();
            let created = types::Snapshot { root, ..snapshot::new_record(id, name.clone(), record.at) };
            (RecordKind::Snapshot, is_known.then_some(Outcome::Snapshot(created)))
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
fn job_with_snapshot(tx: &Transaction<'_>, policy: PolicyId, snapshot: SnapshotId) -> Result<Option<Job>> {
    let Some(policy) = tx.row::<Policies>(&policy)? else { return Ok(None) };
    Ok(jobs_since(tx, &policy, snapshot)?.into_iter().find(|job| job.run() == snapshot))
}
