//! Block liveness and reference corruption.

use types::{BlockId, Digest, PgId, Revision, SessionId};

use super::fixture::{Fixture, Rows};
use crate::schema::family::Family;
use crate::schema::keys::{ContentKey, MappingKey};
use crate::schema::rows::{BlockRow, ReferenceRow, SearchRow, SearchTable};
use crate::schema::tables::{Blocks, References, Searches, TailLengths};
use crate::session::GAPS_MAX;

#[test]
fn detects_wrong_block_liveness() {
    let fixture = Fixture::new();
    let reason = "block is not registered as live";
    fixture.assert_detects(|rows| rows.delete::<Blocks>(&fixture.block(1)), Family::Extent, reason);
    fixture.assert_detects(|rows| rows.delete::<Blocks>(&fixture.block(2)), Family::ExtentHistory, reason);
    let more = |rows: &mut Rows<'_>| rows.put::<Blocks>(&fixture.block(77), &BlockRow { pg: PgId(1), digest: None });
    fixture.assert_detects(more, Family::Block, "no extent uses it");
    let other = BlockRow { pg: PgId(1), digest: Some(Digest([0xab; 32])) };
    fixture.assert_detects(
        |rows| rows.put::<Blocks>(&fixture.block(1), &other),
        Family::Extent,
        "does not have this digest",
    );
    let nowhere = |rows: &mut Rows<'_>| rows.put::<Blocks>(&fixture.block(1), &BlockRow { pg: PgId(99), digest: None });
    fixture.assert_detects(nowhere, Family::Block, "placement group does not exist");
}

#[test]
fn detects_wrong_clone_references() {
    let fixture = Fixture::new();
    for lin in [fixture.file, fixture.clone] {
        let mapping = fixture.mapping(lin);
        let reason = "mapping is missing from the block's references";
        fixture.assert_detects(|rows| rows.delete::<References>(&mapping), Family::Extent, reason);
    }
    let both = [fixture.mapping(fixture.file), fixture.mapping(fixture.clone)];
    let none = |rows: &mut Rows<'_>| both.iter().for_each(|mapping| rows.delete::<References>(mapping));
    fixture.assert_detects(none, Family::Block, "block has 2 mappings but no reference rows");
    let narrow = |rows: &mut Rows<'_>| rows.put::<References>(&both[0], &ReferenceRow { part: Some(1..2) });
    fixture.assert_detects(narrow, Family::Extent, "outside the part of its mapping");
    let elsewhere = MappingKey { start: both[0].start + 1, ..both[0] };
    let more = |rows: &mut Rows<'_>| rows.put::<References>(&elsewhere, &ReferenceRow::default());
    fixture.assert_detects(more, Family::Reference, "no extent uses this mapping");
    let of_another = MappingKey { block: fixture.block(3), ..both[0] };
    let more = |rows: &mut Rows<'_>| rows.put::<References>(&of_another, &ReferenceRow::default());
    fixture.assert_detects(more, Family::Extent, "mapping is missing from the block's references");
}

#[test]
fn detects_invalid_search() {
    let fixture = Fixture::new();
    let mapping = fixture.mapping(fixture.file);
    let pg = PgId(1);
    let block_length = 5000;
    let put = |rows: &mut Rows<'_>, mapping: &MappingKey, searched, from| {
        rows.put::<Searches>(mapping, &SearchRow { pg, block_length, searched, from, block_born: None, part: None });
    };
    let history = |rows: &mut Rows<'_>| put(rows, &mapping, SearchTable::History, Vec::new());
    fixture.assert_detects(history, Family::Search, "search skipped a use of the block");
    let past = |rows: &mut Rows<'_>| put(rows, &mapping, SearchTable::Head, vec![u8::MAX]);
    fixture.assert_detects(past, Family::Search, "search skipped a use of the block");
    let freed = MappingKey { block: fixture.block(4), ..mapping };
    let gone = |rows: &mut Rows<'_>| put(rows, &freed, SearchTable::Head, Vec::new());
    fixture.assert_detects(gone, Family::Search, "block is not registered as live");
    fixture.assert_detects(gone, Family::Meta, "found 1 pending searches, counter says 0");
}

#[test]
fn detects_republishable_block() {
    let fixture = Fixture::new();
    let id = fixture.session;
    let reset = |rows: &mut Rows<'_>| {
        rows.edit_session(id, |session| (session.block_mark, session.published) = (0, Vec::new()));
    };
    fixture.assert_detects(reset, Family::Block, "session could publish the block again");
    let too_many: Vec<(u64, u64)> = (3..).map(|gap| (2 * gap, 2 * gap + 1)).take(GAPS_MAX + 1).collect();
    for published in [vec![(5, 5)], vec![(7, 8), (6, 7)], vec![(1, 2)], vec![(6, 8), (8, 9)], too_many] {
        let put = |rows: &mut Rows<'_>| {
            rows.edit_session(id, |session| (session.block_mark, session.published) = (5, published));
        };
        fixture.assert_detects(put, Family::Session, "published block ranges are invalid");
    }
}

#[test]
fn detects_conflicting_block_metadata() {
    let fixture = Fixture::new();
    let reason = "extents disagree about the block's metadata";
    for lin in [fixture.file, fixture.clone] {
        let key = fixture.extents(lin).remove(0).0;
        let corrupt = |rows: &mut Rows<'_>| rows.edit_extent(key, |extent| extent.digest = Digest([9; 32]));
        fixture.assert_detects(corrupt, Family::Extent, reason);
    }
    // Within one mapping: the remainder of a partly overwritten block.
    let slice_extent = fixture.extents(fixture.file).pop().unwrap().0;
    let corrupt = |rows: &mut Rows<'_>| rows.edit_extent(slice_extent, |extent| extent.pg = PgId(2));
    fixture.assert_detects(corrupt, Family::Extent, reason);
    let old = |rows: &mut Rows<'_>| rows.edit_extent(slice_extent, |extent| extent.block_born = Revision(999));
    fixture.assert_detects(old, Family::Extent, "extent is older than its block");
    let early =
        |rows: &mut Rows<'_>| rows.edit_extent(slice_extent, |extent| extent.block_born = Revision(fixture.session.0));
    fixture.assert_detects(early, Family::Extent, "block is older than the session that published it");
}

#[test]
fn detects_invalid_block_id() {
    let fixture = Fixture::new();
    let put = |session, sequence| {
        let block = BlockId { session, sequence };
        move |rows: &mut Rows<'_>| rows.put::<Blocks>(&block, &BlockRow { pg: PgId(1), digest: None })
    };
    fixture.assert_detects(put(SessionId(999), 1), Family::Block, "session id is in the future");
    fixture.assert_detects(put(SessionId(2), u64::MAX), Family::Block, "block sequence number is out of range");
}

#[test]
fn detects_wrong_tail_length() {
    let fixture = Fixture::new();
    let content = fixture.extents(fixture.tailed)[0].0.content;
    fixture.assert_detects(|rows| rows.delete::<TailLengths>(&content), Family::TailLength, "counter says 0");
    let other = ContentKey { since: Revision(1), ..content };
    fixture.assert_detects(|rows| rows.put::<TailLengths>(&other, &1), Family::TailLength, "content has no extents");
}
