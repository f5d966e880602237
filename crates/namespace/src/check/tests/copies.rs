//! Copies of blocks that are to be deleted or made, and who makes them.

use types::{FreedCopy, NodeId, PgId, ReplicaState, Revision};

use super::world::{Rows, World};
use crate::family::Family;
use crate::keys::{FreedKey, KeyRange, RepairKey, ShortKey};
use crate::read::Read as _;
use crate::rows::{FreedRow, JoiningRow, Noted, Present};
use crate::tables::{Backlogs, Freed, Joinings, Pgs, Repairs, Short};

#[test]
fn a_copy_is_made_or_deleted_and_only_where_there_is_reason_to() {
    let world = World::new();
    let (freed, _) = world.database.rows::<Freed>(KeyRange::all()).next().unwrap().unwrap();
    let (pg, block, holder) = (PgId(1), freed.copy.block, freed.holder);
    let both = |rows: &mut Rows<'_>| rows.put::<Short>(&ShortKey { pg, block, holder }, &Present);
    world.break_rows(both, Family::Freed, "the copy is also missing");
    world.break_rows(both, Family::Short, "its block is not in use");
    let used = FreedKey { holder, copy: FreedCopy { block: world.block(1), ..freed.copy } };
    let row = FreedRow { pg, revision: Revision(1) };
    world.break_rows(|rows| rows.put::<Freed>(&used, &row), Family::Freed, "its block is in use");
    let ahead = FreedKey { holder, copy: FreedCopy { since: 1, ..freed.copy } };
    let reason = "it was freed in a tick that is to come";
    world.break_rows(|rows| rows.put::<Freed>(&ahead, &row), Family::Freed, reason);
    let stranger = ShortKey { pg, block: world.block(1), holder: NodeId(999) };
    let reason = "the node has no replica in the placement group";
    world.break_rows(|rows| rows.put::<Short>(&stranger, &Present), Family::Short, reason);
}

#[test]
fn a_node_finds_each_copy_that_it_lacks_and_has_counted_them() {
    let world = World::new();
    let (repair, _) = world.database.rows::<Repairs>(KeyRange::all()).next().unwrap().unwrap();
    let unknown = |rows: &mut Rows<'_>| rows.delete::<Repairs>(&repair);
    world.break_rows(unknown, Family::Short, "the node does not know that it lacks the copy");
    world.break_rows(unknown, Family::Backlog, "the node lacks 2 copies");
    let urgent = RepairKey { left: repair.left - 1, ..repair };
    let moved = |rows: &mut Rows<'_>| {
        rows.delete::<Repairs>(&repair);
        rows.put::<Repairs>(&urgent, &Present);
    };
    world.break_rows(moved, Family::Short, "the node does not know that it lacks the copy");
    let twice = |rows: &mut Rows<'_>| rows.put::<Repairs>(&urgent, &Present);
    world.break_rows(twice, Family::Repair, "another number of copies is left");
    let there = |rows: &mut Rows<'_>| rows.delete::<Short>(&repair.reversed());
    world.break_rows(there, Family::Repair, "the copy is not missing");
    let uncounted = |rows: &mut Rows<'_>| rows.delete::<Backlogs>(&repair.node);
    world.break_rows(uncounted, Family::Backlog, "there is none, and the node lacks 3 copies");
}

#[test]
fn a_replica_that_is_joining_is_filled_by_one_operation() {
    let world = World::new();
    let mut group = world.database.row::<Pgs>(&PgId(1)).unwrap().unwrap();
    let node = group.replicas[0].node;
    group.replicas[0].state = ReplicaState::Joining;
    let alone = |rows: &mut Rows<'_>| rows.put::<Pgs>(&PgId(1), &group);
    world.break_rows(alone, Family::Pg, "nobody fills a replica that is joining");
    let joining = JoiningRow { replicas: [(PgId(1), node)].into(), noted: Noted::All };
    let full = |rows: &mut Rows<'_>| rows.put::<Joinings>(&Revision(9), &joining);
    world.break_rows(full, Family::Joining, "has no replica there that is joining");
}
