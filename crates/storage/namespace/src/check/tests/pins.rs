//! Snapshot pin corruption.

use types::{Action, Revision, SessionId, SnapshotId, SnapshotState};

use super::fixture::{Fixture, Rows};
use crate::schema::family::Family;
use crate::schema::keys::PinKey;
use crate::schema::rows::{PinRow, SnapshotRow};
use crate::schema::tables::{AuditLog, Pins, Snapshots};
use crate::storage::read::Read as _;

fn edit_snapshot(rows: &mut Rows<'_>, fixture: &Fixture, id: SnapshotId, what: impl FnOnce(&mut SnapshotRow)) {
    let mut row = fixture.database.row::<Snapshots>(&id).unwrap().unwrap();
    what(&mut row);
    rows.put::<Snapshots>(&id, &row);
}

#[test]
fn detects_pin_session_mismatch() {
    let fixture = Fixture::new();
    let pin = PinKey { snapshot: fixture.first, session: fixture.session };
    let reason = format!("no pin row for snapshot {}", fixture.first);
    fixture.assert_detects(|rows| rows.delete::<Pins>(&pin), Family::Session, &reason);
    let row = PinRow { label: String::new() };
    for unknown in [PinKey { snapshot: fixture.second, ..pin }, PinKey { session: SessionId(999), ..pin }] {
        let more = |rows: &mut Rows<'_>| rows.put::<Pins>(&unknown, &row);
        fixture.assert_detects(more, Family::Pin, "pin is missing from the session row");
    }
    let twice = |rows: &mut Rows<'_>| rows.edit_session(fixture.session, |session| session.pins.push(fixture.first));
    fixture.assert_detects(twice, Family::Session, "pin list is unsorted or too long");
}

#[test]
fn detects_dropped_pinned_and_leaked_snapshots() {
    let fixture = Fixture::new();
    let dying = |rows: &mut Rows<'_>| {
        edit_snapshot(rows, &fixture, fixture.first, |row| row.snapshot.state = SnapshotState::Deleting);
    };
    fixture.assert_detects(dying, Family::Pin, "pinned snapshot is not live");
    let left = |rows: &mut Rows<'_>| edit_snapshot(rows, &fixture, fixture.second, |row| row.is_released = true);
    fixture.assert_detects(left, Family::Snapshot, "released snapshot has no pins but is still live");
    let of_a_job = |rows: &mut Rows<'_>| {
        let taken = Revision(fixture.second.0);
        let mut record = fixture.database.row::<AuditLog>(&taken).unwrap().unwrap();
        record.event.action = Action::StartBackup;
        rows.put::<AuditLog>(&taken, &record);
    };
    fixture.assert_detects(of_a_job, Family::Snapshot, "unreferenced job snapshot was not released");
}
