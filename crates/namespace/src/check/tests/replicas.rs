//! Replica table corruption.

use types::{FreedReplica, NodeId, PgId, ReplicaState, Revision};

use super::fixture::{Fixture, Rows};
use crate::schema::family::Family;
use crate::schema::keys::{FreedKey, KeyRange, RepairKey, UnderReplicatedKey};
use crate::schema::rows::{BackfillRow, BackfillScan, FreedRow, Present};
use crate::schema::tables::{Backfills, Backlogs, Freed, Pgs, Repairs, UnderReplicated};
use crate::storage::read::Read as _;

#[test]
fn detects_invalid_freed_and_missing_replicas() {
    let fixture = Fixture::new();
    let (freed, _) = fixture.database.rows::<Freed>(KeyRange::all()).next().unwrap().unwrap();
    let (pg, block, node) = (PgId(1), freed.replica.block, freed.node);
    let both = |rows: &mut Rows<'_>| rows.put::<UnderReplicated>(&UnderReplicatedKey { pg, block, node }, &Present);
    fixture.assert_detects(both, Family::Freed, "freed replica is also queued for repair");
    fixture.assert_detects(both, Family::UnderReplicated, "missing replica belongs to a dead block");
    let used = FreedKey { node, replica: FreedReplica { block: fixture.block(1), ..freed.replica } };
    let row = FreedRow { pg, revision: Revision(1) };
    fixture.assert_detects(
        |rows| rows.put::<Freed>(&used, &row),
        Family::Freed,
        "freed replica belongs to a live block",
    );
    let ahead = FreedKey { node, replica: FreedReplica { since: 1, ..freed.replica } };
    let reason = "freed at a future tick";
    fixture.assert_detects(|rows| rows.put::<Freed>(&ahead, &row), Family::Freed, reason);
    let non_member = UnderReplicatedKey { pg, block: fixture.block(1), node: NodeId(999) };
    let reason = "node is not a member of the placement group";
    fixture.assert_detects(|rows| rows.put::<UnderReplicated>(&non_member, &Present), Family::UnderReplicated, reason);
}

#[test]
fn detects_repair_queue_mismatch() {
    let fixture = Fixture::new();
    let (repair, _) = fixture.database.rows::<Repairs>(KeyRange::all()).next().unwrap().unwrap();
    let unknown = |rows: &mut Rows<'_>| rows.delete::<Repairs>(&repair);
    fixture.assert_detects(unknown, Family::UnderReplicated, "missing replica is not in the node's repair queue");
    fixture.assert_detects(unknown, Family::Backlog, "node is missing 2 replicas");
    let urgent = RepairKey { replicas_left: repair.replicas_left - 1, ..repair };
    let moved = |rows: &mut Rows<'_>| {
        rows.delete::<Repairs>(&repair);
        rows.put::<Repairs>(&urgent, &Present);
    };
    fixture.assert_detects(moved, Family::UnderReplicated, "missing replica is not in the node's repair queue");
    let twice = |rows: &mut Rows<'_>| rows.put::<Repairs>(&urgent, &Present);
    fixture.assert_detects(twice, Family::Repair, "wrong count of remaining replicas");
    let there = |rows: &mut Rows<'_>| rows.delete::<UnderReplicated>(&repair.reversed());
    fixture.assert_detects(there, Family::Repair, "queued replica is not missing");
    let uncounted = |rows: &mut Rows<'_>| rows.delete::<Backlogs>(&repair.node);
    fixture.assert_detects(uncounted, Family::Backlog, "no backlog row, but node is missing 3 replicas");
}

#[test]
fn detects_backfill_mismatch() {
    let fixture = Fixture::new();
    let mut group = fixture.database.row::<Pgs>(&PgId(1)).unwrap().unwrap();
    let node = group.replicas[0].node;
    group.replicas[0].state = ReplicaState::Backfilling;
    let alone = |rows: &mut Rows<'_>| rows.put::<Pgs>(&PgId(1), &group);
    fixture.assert_detects(alone, Family::Pg, "backfilling replica has no backfill row");
    let backfill = BackfillRow { replicas: [(PgId(1), node)].into(), scan: BackfillScan::Complete };
    let full = |rows: &mut Rows<'_>| rows.put::<Backfills>(&Revision(9), &backfill);
    fixture.assert_detects(full, Family::Backfill, "has no backfilling replica in this group");
}
