//! Replica table corruption.

use types::{FreedReplica, PgId, ReplicaState, Revision};

use super::fixture::{Fixture, Rows};
use crate::schema::family::Family;
use crate::schema::keys::{FreedKey, KeyRange, RepairKey, UnderReplicatedKey};
use crate::schema::rows::{FreedRow, MissingRow, Present};
use crate::schema::tables::{Backlogs, Freed, GroupBlocks, GroupUsages, Pgs, Repairs, UnderReplicated};
use crate::storage::read::Read as _;

#[test]
fn detects_invalid_freed_and_missing_replicas() {
    let fixture = Fixture::new();
    let (freed, _) = fixture.database.rows::<Freed>(KeyRange::all()).next().unwrap().unwrap();
    let pg = PgId(1);
    let block = freed.replica.block;
    let node = freed.node;
    let both = |rows: &mut Rows<'_>| {
        rows.put::<UnderReplicated>(&UnderReplicatedKey { pg, block, node }, &MissingRow { replicas_left: 2 })
    };
    fixture.assert_detects(both, Family::Freed, "freed replica is also queued for repair");
    fixture.assert_detects(both, Family::UnderReplicated, "missing replica belongs to a dead block");
    let used = FreedKey { node, replica: FreedReplica { block: fixture.block(1), ..freed.replica } };
    let row = FreedRow { pg, revision: Revision(1), length: 1 };
    fixture.assert_detects(
        |rows| rows.put::<Freed>(&used, &row),
        Family::Freed,
        "freed replica belongs to a live block",
    );
    let ahead = FreedKey { node, replica: FreedReplica { since: 2, ..freed.replica } };
    let reason = "freed at a future tick";
    fixture.assert_detects(|rows| rows.put::<Freed>(&ahead, &row), Family::Freed, reason);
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
    group.replicas[0].state = ReplicaState::Backfilling;
    let alone = |rows: &mut Rows<'_>| rows.put::<Pgs>(&PgId(1), &group);
    fixture.assert_detects(alone, Family::GroupUsage, "backfills do not match the inactive replicas");
}

#[test]
fn detects_wrong_group_index() {
    let fixture = Fixture::new();
    let (key, _) = fixture.database.rows::<GroupBlocks>(KeyRange::all()).next().unwrap().unwrap();
    fixture.assert_detects(
        |rows| rows.delete::<GroupBlocks>(&key),
        Family::Block,
        "not in its placement group's index",
    );
    fixture.assert_detects(|rows| rows.delete::<GroupUsages>(&key.pg), Family::GroupUsage, "counters are wrong");
    let dead = crate::schema::keys::GroupBlockKey { block: fixture.block(77), ..key };
    fixture.assert_detects(|rows| rows.put::<GroupBlocks>(&dead, &1), Family::GroupBlock, "block is dead");
}
