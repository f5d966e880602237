//! The audit log: one record per admin operation, successful or rejected.
//!
//! The node that received the request supplies the principal; the state machine looks nothing up
//! (determinism). A record is written in the same batch as the operation. File operations are not audited, because that
//! would double their cost.
//!
//! **Retries.** A session request returns its cached result (docs/protocols.md#idempotent-retries) and writes no second
//! record. Admin requests have no session but carry a request id; a retry with the same id, principal and action
//! returns the original result. [`Operation::Audit`] events are always recorded, so that an action cannot be hidden by
//! reusing a request id.
//!
//! **Retention.** Beyond [`RECORDS_MAX`] or [`BYTES_MAX`], each new record prunes the oldest ones. The progress row
//! counts what was pruned.

mod event;
mod replay;

use types::{Action, AuditEvent, AuditRecord, Author, Operation, Principal, Revision};

use crate::error::StoreError;
use crate::schema::keys::{Key as _, KeyRange, NameKey, Named};
use crate::schema::rows::encode;
use crate::schema::tables::{AuditLog, Names};
use crate::session::OperationResult;
use crate::storage::read::Read as _;
use crate::storage::transaction::Transaction;

pub use event::audit_event;

/// Records retained: almost three years at 100 events a day.
const RECORDS_MAX: u64 = 100_000;
/// Bytes retained, keys included. Allows 300 bytes per record; most need half that.
const BYTES_MAX: u64 = 32 << 20;
/// Records pruned per operation: enough to offset the largest possible record.
const DROPPED_PER_STEP_MAX: usize = 100;
/// Maximum bytes of a resource name; fits the largest batch of join tokens.
const OBJECT_LENGTH_MAX: usize = 1024;
/// Maximum bytes of a principal name or request id.
const NAME_LENGTH_MAX: usize = 255;

impl Transaction<'_> {
    /// Returns the original result if this admin request is a retry.
    pub fn original_result(
        &self,
        author: Option<&Author>,
        event: &AuditEvent,
        operation: &Operation,
    ) -> Result<Option<OperationResult>, StoreError> {
        let (Some(author), Some(key)) = (author, author.and_then(request_key)) else { return Ok(None) };
        let Some(revision) = self.row::<Names>(&key)?.map(Revision) else { return Ok(None) };
        let is_same = |first: &AuditRecord| {
            let same_author = first.author.as_ref().is_some_and(|first| first.principal == author.principal);
            // Only creates compare the resource: after a delete, it is named by its id.
            let creates = [
                Action::CreateSnapshot,
                Action::CreateSchedule,
                Action::AddSite,
                Action::CreatePolicy,
                Action::StartBackup,
            ];
            let same_resource = !(creates.contains(&event.action) || matches!(operation, Operation::Records(_)))
                || first.event.resource == truncated(event.resource.clone(), OBJECT_LENGTH_MAX);
            same_author && first.event.action == event.action && same_resource
        };
        let first = self.row::<AuditLog>(&revision)?.filter(is_same);
        first.map(|first| replay::result_of(self, operation, revision, first)).transpose()
    }

    /// Appends an audit record and prunes the oldest records beyond the retention limits.
    pub fn record_event(
        &mut self,
        author: Option<&Author>,
        event: AuditEvent,
        result: &OperationResult,
    ) -> Result<(), StoreError> {
        let record = AuditRecord {
            at: self.now(),
            author: author.cloned().map(bounded),
            event: AuditEvent { resource: truncated(event.resource, OBJECT_LENGTH_MAX), ..event },
            error: result.as_ref().err().cloned(),
        };
        let revision = self.revision();
        let key = record.author.as_ref().and_then(request_key);
        if let Some(key) = key.filter(|_| replay::is_replayable(result)) {
            self.put::<Names>(&key, &revision.0);
        }
        self.put::<AuditLog>(&revision, &record);
        self.progress.audit.records += 1;
        self.progress.audit.bytes += length(revision, &record);
        self.prune_oldest()
    }

    fn prune_oldest(&mut self) -> Result<(), StoreError> {
        for _ in 0..DROPPED_PER_STEP_MAX {
            let audit = self.progress.audit;
            if audit.records <= RECORDS_MAX && audit.bytes <= BYTES_MAX {
                break;
            }
            // Start after the pruned range to avoid scanning its tombstones.
            let rest = KeyRange::all().after(&audit.forgotten.until);
            let Some((revision, record)) = self.rows::<AuditLog>(rest).next().transpose()? else { break };
            self.prune_record(revision, &record)?;
        }
        Ok(())
    }

    fn prune_record(&mut self, revision: Revision, record: &AuditRecord) -> Result<(), StoreError> {
        if let Some(key) = record.author.as_ref().and_then(request_key)
            && self.row::<Names>(&key)? == Some(revision.0)
        {
            self.delete::<Names>(&key);
        }
        self.delete::<AuditLog>(&revision);
        let audit = &mut self.progress.audit;
        audit.records = audit.records.saturating_sub(1);
        audit.bytes = audit.bytes.saturating_sub(length(revision, record));
        audit.forgotten.records += 1;
        audit.forgotten.until = revision;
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
        principal @ (Principal::User(_) | Principal::Node(_)) => principal,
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
