//! Snapshot operations.

use types::{AttributeChanges, Change, Operation, Outcome, SnapshotId, SnapshotState};

use crate::{Fixture, Prepare};

/// Rows dropped per step.
const ROWS: u32 = 10_000;

/// Only one snapshot exists at a time.
pub const OPERATIONS: &[(&str, Prepare)] = &[
    ("take a snapshot", |fixture| {
        drop_all(fixture);
        Operation::Change(create(fixture))
    }),
    ("pin a snapshot", |fixture| {
        let snapshot = take(fixture);
        Operation::Change(Change::PinSnapshot { snapshot, label: "bench".to_owned() })
    }),
    ("unpin a snapshot", |fixture| {
        let snapshot = take(fixture);
        fixture.change(Change::PinSnapshot { snapshot, label: "bench".to_owned() });
        Operation::Change(Change::UnpinSnapshot { snapshot })
    }),
    ("delete a snapshot", |fixture| {
        let snapshot = take(fixture);
        Operation::Change(Change::DeleteSnapshot { snapshot })
    }),
    ("drop a snapshot of one old row", |fixture| {
        let snapshot = take(fixture);
        let lin = fixture.long_lived;
        let changes = AttributeChanges { mode: Some(0o600), ..AttributeChanges::default() };
        fixture.change(Change::SetAttributes { lin, changes });
        fixture.change(Change::DeleteSnapshot { snapshot });
        Operation::Change(Change::DropStep { snapshot, rows_max: ROWS })
    }),
];

fn create(fixture: &Fixture) -> Change {
    Change::cluster_snapshot(format!("snapshot {}", fixture.next))
}

/// Drops the existing snapshots and takes a new one.
fn take(fixture: &mut Fixture) -> SnapshotId {
    drop_all(fixture);
    let Outcome::Snapshot(snapshot) = fixture.change(create(fixture)) else { panic!("a snapshot") };
    snapshot.id
}

/// Drops all snapshots that no policy or job needs.
pub fn drop_all(fixture: &mut Fixture) {
    let unused = fixture.view().snapshots().unwrap().into_iter().filter(|snapshot| snapshot.pins == 0);
    for snapshot in unused {
        let id = snapshot.id;
        let is_live = snapshot.state == SnapshotState::Live;
        if is_live {
            fixture.change(Change::UnpinSnapshot { snapshot: id });
            fixture.change(Change::DeleteSnapshot { snapshot: id });
        }
        while fixture.change(Change::DropStep { snapshot: id, rows_max: ROWS }) != Outcome::Remaining(0) {}
    }
}
