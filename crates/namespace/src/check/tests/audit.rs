//! Audit log corruption.

use types::Revision;

use super::world::{Rows, World};
use crate::family::Family;
use crate::keys::{KeyRange, NameKey, Named};
use crate::read::Read as _;
use crate::tables::{AuditLog, Names};

#[test]
fn detects_audit_counter_mismatch() {
    let world = World::new();
    let (first, record) = world.database.rows::<AuditLog>(KeyRange::all()).next().unwrap().unwrap();
    world.break_rows(|rows| rows.delete::<AuditLog>(&first), Family::Meta, "audit log contains");
    let bytes = |rows: &mut Rows<'_>| rows.edit_progress(|progress| progress.audit.bytes += 1);
    world.break_rows(bytes, Family::Meta, "audit log contains");
    let reason = "revision is pruned or in the future";
    let forgotten = |rows: &mut Rows<'_>| rows.edit_progress(|progress| progress.audit.forgotten.until = first);
    world.break_rows(forgotten, Family::Audit, reason);
    let later = |rows: &mut Rows<'_>| rows.put::<AuditLog>(&Revision(999), &record);
    world.break_rows(later, Family::Audit, reason);
}

#[test]
fn detects_dangling_request_id() {
    let world = World::new();
    let key = |name: &str| NameKey { named: Named::Request, name: name.to_owned() };
    let noted = Revision(world.database.row::<Names>(&key("noted")).unwrap().unwrap());
    let reason = "no audit record has this request id";
    world.break_rows(|rows| rows.delete::<AuditLog>(&noted), Family::Name, reason);
    world.break_rows(|rows| rows.put::<Names>(&key("another"), &noted.0), Family::Name, reason);
}
