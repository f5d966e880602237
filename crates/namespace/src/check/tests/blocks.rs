//! Block liveness and reference corruption.

use types::{BlockId, Digest, PgId, Revision, SessionId};

use super::world::{Rows, World};
use crate::family::Family;
use crate::places::PlaceKey;
use crate::rows::{Present, SearchRow, Searched};
use crate::session::GAPS_MAX;
use crate::tables::{Blocks, References, Searches};

#[test]
fn detects_wrong_block_liveness() {
    let world = World::new();
    let reason = "block is not registered as live";
    world.break_rows(|rows| rows.delete::<Blocks>(&world.block(1)), Family::Extent, reason);
    world.break_rows(|rows| rows.delete::<Blocks>(&world.block(2)), Family::ExtentHistory, reason);
    let more = |rows: &mut Rows<'_>| rows.put::<Blocks>(&world.block(77), &PgId(1));
    world.break_rows(more, Family::Block, "no extent uses it");
    let nowhere = |rows: &mut Rows<'_>| rows.put::<Blocks>(&world.block(1), &PgId(99));
    world.break_rows(nowhere, Family::Block, "placement group does not exist");
}

#[test]
fn detects_wrong_clone_references() {
    let world = World::new();
    for lin in [world.file, world.clone] {
        let mapping = world.mapping(lin);
        let reason = "mapping is missing from the block's references";
        world.break_rows(|rows| rows.delete::<References>(&mapping), Family::Extent, reason);
    }
    let both = [world.mapping(world.file), world.mapping(world.clone)];
    let none = |rows: &mut Rows<'_>| both.iter().for_each(|mapping| rows.delete::<References>(mapping));
    world.break_rows(none, Family::Block, "block has 2 mappings but no reference rows");
    let elsewhere = PlaceKey { start: both[0].start + 1, ..both[0] };
    let more = |rows: &mut Rows<'_>| rows.put::<References>(&elsewhere, &Present);
    world.break_rows(more, Family::Reference, "no extent uses this mapping");
    let of_another = PlaceKey { block: world.block(3), ..both[0] };
    let more = |rows: &mut Rows<'_>| rows.put::<References>(&of_another, &Present);
    world.break_rows(more, Family::Extent, "mapping is missing from the block's references");
}

#[test]
fn detects_invalid_search() {
    let world = World::new();
    let (mapping, (pg, block_length)) = (world.mapping(world.file), (PgId(1), 5000));
    let put = |rows: &mut Rows<'_>, mapping: &PlaceKey, searched, from| {
        rows.put::<Searches>(mapping, &SearchRow { pg, block_length, searched, from });
    };
    let history = |rows: &mut Rows<'_>| put(rows, &mapping, Searched::History, Vec::new());
    world.break_rows(history, Family::Search, "search skipped a use of the block");
    let past = |rows: &mut Rows<'_>| put(rows, &mapping, Searched::Head, vec![u8::MAX]);
    world.break_rows(past, Family::Search, "search skipped a use of the block");
    let freed = PlaceKey { block: world.block(4), ..mapping };
    let gone = |rows: &mut Rows<'_>| put(rows, &freed, Searched::Head, Vec::new());
    world.break_rows(gone, Family::Search, "block is not registered as live");
    world.break_rows(gone, Family::Meta, "found 1 pending searches, counter says 0");
}

#[test]
fn detects_republishable_block() {
    let world = World::new();
    let id = world.session;
    let reset = |rows: &mut Rows<'_>| {
        rows.edit_session(id, |session| (session.block_mark, session.published) = (0, Vec::new()));
    };
    world.break_rows(reset, Family::Block, "session could publish the block again");
    let too_many: Vec<(u64, u64)> = (3..).map(|gap| (2 * gap, 2 * gap + 1)).take(GAPS_MAX + 1).collect();
    for published in [vec![(5, 5)], vec![(7, 8), (6, 7)], vec![(1, 2)], vec![(6, 8), (8, 9)], too_many] {
        let put = |rows: &mut Rows<'_>| {
            rows.edit_session(id, |session| (session.block_mark, session.published) = (5, published));
        };
        world.break_rows(put, Family::Session, "published block ranges are invalid");
    }
}

#[test]
fn detects_conflicting_block_metadata() {
    let world = World::new();
    let reason = "extents disagree about the block's metadata";
    for lin in [world.file, world.clone] {
        let key = world.extents(lin).remove(0).0;
        let corrupt = |rows: &mut Rows<'_>| rows.edit_extent(key, |extent| extent.digest = Digest([9; 32]));
        world.break_rows(corrupt, Family::Extent, reason);
    }
    // Within one mapping: the remainder of a partly overwritten block.
    let piece = world.extents(world.file).pop().unwrap().0;
    let corrupt = |rows: &mut Rows<'_>| rows.edit_extent(piece, |extent| extent.pg = PgId(2));
    world.break_rows(corrupt, Family::Extent, reason);
    let old = |rows: &mut Rows<'_>| rows.edit_extent(piece, |extent| extent.block_born = Revision(999));
    world.break_rows(old, Family::Extent, "extent is older than its block");
    let early = |rows: &mut Rows<'_>| rows.edit_extent(piece, |extent| extent.block_born = Revision(world.session.0));
    world.break_rows(early, Family::Extent, "block is older than the session that published it");
}

#[test]
fn detects_invalid_block_id() {
    let world = World::new();
    let put = |session, sequence| {
        let block = BlockId { session, sequence };
        move |rows: &mut Rows<'_>| rows.put::<Blocks>(&block, &PgId(1))
    };
    world.break_rows(put(SessionId(999), 1), Family::Block, "session id is in the future");
    world.break_rows(put(SessionId(2), u64::MAX), Family::Block, "block sequence number is out of range");
}
