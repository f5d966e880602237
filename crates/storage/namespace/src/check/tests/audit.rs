//! Audit log corruption.

use types::Revision;

use super::fixture::{Fixture, Rows};
use crate::audit::Class;
use crate::file_audit::summary::summarize;
use crate::schema::family::Family;
use crate::schema::keys::{EventBlockKey, KeyRange, NameKey, Named, Stream, SummaryKey};
use crate::schema::rows::{AuditCounts, EventBlockRow, FileAuditRow, StreamCounts, SummaryRow};
use crate::schema::tables::{AuditClasses, AuditLog, EventBlocks, EventSummaries, Names};
use crate::storage::read::Read as _;

#[test]
fn detects_audit_counter_mismatch() {
    let fixture = Fixture::new();
    let (first, record) = fixture.database.rows::<AuditLog>(KeyRange::all()).next().unwrap().unwrap();
    let class = Class::of(&record);
    let counts = fixture.database.row::<AuditClasses>(&class).unwrap().unwrap();
    fixture.assert_detects(|rows| rows.delete::<AuditLog>(&first), Family::AuditClass, "audit log contains");
    let bytes = |rows: &mut Rows<'_>| rows.put::<AuditClasses>(&class, &AuditCounts { bytes: 1, ..counts });
    fixture.assert_detects(bytes, Family::AuditClass, "audit log contains");
    let reason = "revision is pruned or in the future";
    let pruned = |rows: &mut Rows<'_>| rows.put::<AuditClasses>(&class, &AuditCounts { searched: first, ..counts });
    fixture.assert_detects(pruned, Family::Audit, reason);
    let later = |rows: &mut Rows<'_>| rows.put::<AuditLog>(&Revision(999), &record);
    fixture.assert_detects(later, Family::Audit, reason);
}

#[test]
fn detects_dangling_request_id() {
    let fixture = Fixture::new();
    let key = |name: &str| NameKey { named: Named::Request, name: name.to_owned() };
    let noted = Revision(fixture.database.row::<Names>(&key("noted")).unwrap().unwrap());
    let reason = "no audit record has this request id";
    fixture.assert_detects(|rows| rows.delete::<AuditLog>(&noted), Family::Name, reason);
    fixture.assert_detects(|rows| rows.put::<Names>(&key("another"), &noted.0), Family::Name, reason);
}

#[test]
fn detects_file_audit_mismatch() {
    let fixture = Fixture::new();
    let changes = StreamCounts { sealed_bytes: 1, ..StreamCounts::default() };
    let audit = Some(FileAuditRow { changes, ..FileAuditRow::default() });
    let counted = |rows: &mut Rows<'_>| rows.edit_progress(|progress| progress.file_audit = audit);
    fixture.assert_detects(counted, Family::Meta, "file audit contains");
    let stream = Stream::Changes;
    let last = Revision(5);
    let empty = EventBlockRow::default();
    let block = |rows: &mut Rows<'_>| rows.put::<EventBlocks>(&EventBlockKey { stream, last }, &empty);
    fixture.assert_detects(block, Family::AuditClass, "has no summary");
    let summary = SummaryRow { first: last, ..summarize(&[], &empty) };
    let both = |rows: &mut Rows<'_>| {
        block(rows);
        rows.put::<EventSummaries>(&SummaryKey { stream, last }, &summary);
    };
    fixture.assert_detects(both, Family::AuditClass, "summary does not match");
    fixture.assert_detects(both, Family::AuditClass, "out of order");
}
