//! Audit log corruption.

use types::Revision;

use super::fixture::{Fixture, Rows};
use crate::audit::Class;
use crate::schema::family::Family;
use crate::schema::keys::{KeyRange, NameKey, Named};
use crate::schema::rows::AuditCounts;
use crate::schema::tables::{AuditClasses, AuditLog, Names};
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
