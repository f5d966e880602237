//! Audit log reads.

use types::{AuditRecord, AuditTruncation, Revision};

use super::View;
use crate::audit::Class;
use crate::error::Result;
use crate::schema::keys::{KeyRange, Named};
use crate::schema::tables::{AuditClasses, AuditLog, Names};
use crate::storage::{Direction, Read as _};

/// The audit log. Always read at the head.
impl View {
    /// Returns up to `limit` records before a revision, newest first.
    pub fn audit_log(&self, before: Option<Revision>, limit: usize) -> Result<Vec<(Revision, AuditRecord)>> {
        let range = before.map_or_else(KeyRange::all, |before| KeyRange::all().until(&before));
        self.rows.walk_rows::<AuditLog>(range, Direction::Reverse).take(limit).collect()
    }

    /// Returns up to `limit` records after a revision, oldest first.
    pub fn audit_log_after(&self, after: Revision, limit: usize) -> Result<Vec<(Revision, AuditRecord)>> {
        self.rows.rows::<AuditLog>(KeyRange::all().after(&after)).take(limit).collect()
    }

    /// Returns the record whose result a retry with this request ID would get, unless it has been pruned.
    pub fn audit_record_of_request(&self, request_id: &str) -> Result<Option<AuditRecord>> {
        let Some(revision) = self.rows.row::<Names>(&Named::Request.key(request_id))? else { return Ok(None) };
        self.rows.row::<AuditLog>(&Revision(revision))
    }

    /// Returns a summary of the records pruned from the log, in all classes.
    pub fn pruned_audit_records(&self) -> Result<AuditTruncation> {
        self.rows.rows::<AuditClasses>(Class::keys()).try_fold(AuditTruncation::default(), |sum, row| {
            let pruned = row?.1.forgotten;
            Ok(AuditTruncation { records: sum.records + pruned.records, until: sum.until.max(pruned.until) })
        })
    }
}
