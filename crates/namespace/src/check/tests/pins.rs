//! Snapshot pin corruption.

use types::{Action, Revision, SessionId, SnapshotId, SnapshotState};

use super::world::{Rows, World};
use crate::family::Family;
use crate::keys::PinKey;
use crate::read::Read as _;
use crate::rows::{PinRow, SnapshotRow};
use crate::tables::{AuditLog, Pins, Snapshots};

fn edit_snapshot(rows: &mut Rows<'_>, world: &World, id: SnapshotId, what: impl FnOnce(&mut SnapshotRow)) {
    let mut row = world.database.row::<Snapshots>(&id).unwrap().unwrap();
    what(&mut row);
    rows.put::<Snapshots>(&id, &row);
}

#[test]
fn detects_pin_session_mismatch() {
    let world = World::new();
    let pin = PinKey { snapshot: world.first, session: world.session };
    let reason = format!("no pin row for snapshot {}", world.first);
    world.break_rows(|rows| rows.delete::<Pins>(&pin), Family::Session, &reason);
    let row = PinRow { label: String::new() };
    for unknown in [PinKey { snapshot: world.second, ..pin }, PinKey { session: SessionId(999), ..pin }] {
        let more = |rows: &mut Rows<'_>| rows.put::<Pins>(&unknown, &row);
        world.break_rows(more, Family::Pin, "pin is missing from the session row");
    }
    let twice = |rows: &mut Rows<'_>| rows.edit_session(world.session, |session| session.pins.push(world.first));
    world.break_rows(twice, Family::Session, "pin list is unsorted or too long");
}

#[test]
fn detects_dropped_pinned_and_leaked_snapshots() {
    let world = World::new();
    let dying = |rows: &mut Rows<'_>| {
        edit_snapshot(rows, &world, world.first, |row| row.snapshot.state = SnapshotState::Dying);
    };
    world.break_rows(dying, Family::Pin, "pinned snapshot is not live");
    let left = |rows: &mut Rows<'_>| edit_snapshot(rows, &world, world.second, |row| row.is_released = true);
    world.break_rows(left, Family::Snapshot, "released snapshot has no pins but is still live");
    let of_a_job = |rows: &mut Rows<'_>| {
        let taken = Revision(world.second.0);
        let mut record = world.database.row::<AuditLog>(&taken).unwrap().unwrap();
        record.act.action = Action::StartBackup;
        rows.put::<AuditLog>(&taken, &record);
    };
    world.break_rows(of_a_job, Family::Snapshot, "unreferenced job snapshot was not released");
}
