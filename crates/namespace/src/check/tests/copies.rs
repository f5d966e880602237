//! Replica table corruption.

use types::{FreedCopy, NodeId, PgId, ReplicaState, Revision};

use super::world::{Rows, World};
use crate::family::Family;
use crate::keys::{FreedKey, KeyRange, RepairKey, ShortKey};
use crate::read::Read as _;
use crate::rows::{FreedRow, JoiningRow, Noted, Present};
use crate::tables::{Backlogs, Freed, Joinings, Pgs, Repairs, Short};

#[test]
fn detects_invalid_freed_and_missing_replicas() {
    let world = World::new();
    let (freed, _) = world.database.rows::<Freed>(KeyRange::all()).next().unwrap().unwrap();
    let (pg, block, node) = (PgId(1), freed.replica.block, freed.node);
    let both = |rows: &mut Rows<'_>| rows.put::<Short>(&ShortKey { pg, block, node }, &Present);
    world.break_rows(both, Family::Freed, "freed replica is also queued for repair");
    world.break_rows(both, Family::Short, "missing replica belongs to a dead block");
    let used = FreedKey { node, replica: FreedCopy { block: world.block(1), ..freed.replica } };
    let row = FreedRow { pg, revision: Revision(1) };
    world.break_rows(|rows| rows.put::<Freed>(&used, &row), Family::Freed, "freed replica belongs to a live block");
    let ahead = FreedKey { node, replica: FreedCopy { since: 1, ..freed.replica } };
    let reason = "freed at a future tick";
    world.break_rows(|rows| rows.put::<Freed>(&ahead, &row), Family::Freed, reason);
    let non_member = ShortKey { pg, block: world.block(1), node: NodeId(999) };
    let reason = "node is not a member of the placement group";
    world.break_rows(|rows| rows.put::<Short>(&non_member, &Present), Family::Short, reason);
}

#[test]
fn detects_repair_queue_mismatch() {
    let world = World::new();
    let (repair, _) = world.database.rows::<Repairs>(KeyRange::all()).next().unwrap().unwrap();
    let unknown = |rows: &mut Rows<'_>| rows.delete::<Repairs>(&repair);
    world.break_rows(unknown, Family::Short, "missing replica is not in the node's repair queue");
    world.break_rows(unknown, Family::Backlog, "node is missing 2 replicas");
    let urgent = RepairKey { replicas_left: repair.replicas_left - 1, ..repair };
    let moved = |rows: &mut Rows<'_>| {
        rows.delete::<Repairs>(&repair);
        rows.put::<Repairs>(&urgent, &Present);
    };
    world.break_rows(moved, Family::Short, "missing replica is not in the node's repair queue");
    let twice = |rows: &mut Rows<'_>| rows.put::<Repairs>(&urgent, &Present);
    world.break_rows(twice, Family::Repair, "wrong count of remaining replicas");
    let there = |rows: &mut Rows<'_>| rows.delete::<Short>(&repair.reversed());
    world.break_rows(there, Family::Repair, "queued replica is not missing");
    let uncounted = |rows: &mut Rows<'_>| rows.delete::<Backlogs>(&repair.node);
    world.break_rows(uncounted, Family::Backlog, "no backlog row, but node is missing 3 replicas");
}

#[test]
fn detects_backfill_mismatch() {
    let world = World::new();
    let mut group = world.database.row::<Pgs>(&PgId(1)).unwrap().unwrap();
    let node = group.replicas[0].node;
    group.replicas[0].state = ReplicaState::Joining;
    let alone = |rows: &mut Rows<'_>| rows.put::<Pgs>(&PgId(1), &group);
    world.break_rows(alone, Family::Pg, "backfilling replica has no backfill row");
    let backfill = JoiningRow { replicas: [(PgId(1), node)].into(), scan: Noted::All };
    let full = |rows: &mut Rows<'_>| rows.put::<Joinings>(&Revision(9), &backfill);
    world.break_rows(full, Family::Joining, "has no backfilling replica in this group");
}
