//! Publishing, overwriting and freeing of blocks.

use std::collections::BTreeSet;

use bytes::Bytes;
use namespace::StoredContent;
use types::{
    AttributeChanges, BLOCK_LENGTH_MAX, BlockId, Change, CloneRange, Content, FileKind, Lin, NewExtent, NodeId,
    Operation, OperationError, Outcome, PgId, PgVersion, ReplicaSet, Run, SessionId, ShortCopy, Tail,
};

use crate::world::{World, attributes, extent, part, steps_over_rows};

fn write(world: &mut World, lin: Lin, extents: &[NewExtent]) -> Result<u64, OperationError> {
    world.write(lin, Content::Extents(extents.to_vec())).map(|outcome| attributes(Ok(outcome)).size)
}

/// Offset, length, number of the block and offset in it of every extent.
fn layout(world: &World, lin: Lin) -> Vec<(u64, u32, u64, u32)> {
    let extents = world.view().extents(lin, 0, 1000).unwrap();
    let fields = |extent: types::Extent| (extent.offset, extent.length, extent.block.sequence, extent.block_offset);
    extents.into_iter().map(|published| fields(published.extent)).collect()
}

fn freed(world: &World) -> Vec<u64> {
    let copies = world.view().freed(NodeId(1), None, 1000).unwrap();
    for node in world.view().nodes().unwrap() {
        assert_eq!(world.view().freed(node.id, None, 1000).unwrap(), copies, "every holder frees the same blocks");
    }
    copies.into_iter().map(|copy| copy.block.sequence).collect()
}

#[test]
fn an_extent_takes_the_place_of_what_it_covers_and_splits_what_it_does_not() {
    let (mut world, session) = World::with_pool();
    let f = world.file(Lin::ROOT, "f");
    assert_eq!(write(&mut world, f, &[extent(session, 1, 0, 100), extent(session, 2, 100, 100)]), Ok(200));
    assert_eq!(write(&mut world, f, &[extent(session, 3, 40, 20)]), Ok(200));
    assert_eq!(layout(&world, f), [(0, 40, 1, 0), (40, 20, 3, 0), (60, 40, 1, 60), (100, 100, 2, 0)]);
    assert_eq!(write(&mut world, f, &[extent(session, 4, 50, 100)]), Ok(200));
    assert_eq!(layout(&world, f), [(0, 40, 1, 0), (40, 10, 3, 0), (50, 100, 4, 0), (150, 50, 2, 50)]);
    assert!(freed(&world).is_empty(), "every block has a piece left");
    let born = |sequence| {
        let extents = world.view().extents(f, 0, 1000).unwrap();
        extents.into_iter().find(|extent| extent.extent.block.sequence == sequence).unwrap().block_born
    };
    assert!(born(2) < born(3) && born(3) < born(4), "a piece inherits the birth of its block");
    world.check();
}

#[test]
fn a_block_is_freed_with_its_last_piece() {
    let (mut world, session) = World::with_pool();
    let f = world.file(Lin::ROOT, "f");
    write(&mut world, f, &[extent(session, 1, 0, 300)]).unwrap();
    write(&mut world, f, &[extent(session, 2, 100, 100)]).unwrap();
    write(&mut world, f, &[extent(session, 3, 0, 100)]).unwrap();
    assert!(freed(&world).is_empty());
    write(&mut world, f, &[extent(session, 4, 200, 100)]).unwrap();
    assert_eq!(freed(&world), [1]);
    let resize = AttributeChanges { size: Some(150), ..AttributeChanges::default() };
    world.change(Change::SetAttributes { lin: f, changes: resize }).unwrap();
    assert_eq!(freed(&world), [1, 4]);
    assert_eq!(layout(&world, f), [(0, 100, 3, 0), (100, 50, 2, 0)]);
    world.remove(Lin::ROOT, "f").unwrap();
    assert_eq!(freed(&world), [1, 2, 3, 4]);
    world.check();
}

#[test]
fn an_acknowledged_holder_has_nothing_left_to_free() {
    let (mut world, session) = World::with_pool();
    let f = world.file(Lin::ROOT, "f");
    write(&mut world, f, &[extent(session, 1, 0, 300)]).unwrap();
    world.remove(Lin::ROOT, "f").unwrap();
    let node = world.view().nodes().unwrap().remove(1).id;
    let copies = world.view().freed(node, None, 10).unwrap();
    world.change(Change::AcknowledgeFreed { node, copies: copies.clone() }).unwrap();
    assert!(world.view().freed(node, None, 10).unwrap().is_empty());
    assert_eq!(world.view().freed(NodeId(1), None, 10).unwrap(), copies);
}

#[test]
fn a_write_needs_a_quorum_of_full_replicas_of_the_present_membership() {
    let (mut world, session) = World::with_pool();
    let f = world.file(Lin::ROOT, "f");
    let block = BlockId { session, sequence: 1 };
    let mut new = extent(session, 1, 0, 10);
    new.acknowledged = ReplicaSet(0b100);
    let refused = OperationError::TooFewCopies { block, acknowledged: 1, needed: 2 };
    assert_eq!(write(&mut world, f, &[new.clone()]), Err(refused));
    new.acknowledged = ReplicaSet(0b11_1000);
    let refused = OperationError::TooFewCopies { block, acknowledged: 0, needed: 2 };
    assert_eq!(write(&mut world, f, &[new.clone()]), Err(refused), "replicas that do not exist");
    new.acknowledged = ReplicaSet(0b101);
    new.pg_version = PgVersion(2);
    let refused = OperationError::StalePlacement { pg: PgId(2), given: PgVersion(2), current: PgVersion(1) };
    assert_eq!(write(&mut world, f, &[new.clone()]), Err(refused));
    new.pg_version = PgVersion(1);
    write(&mut world, f, &[new]).unwrap();
    let holder = world.view().placement_group(PgId(2)).unwrap().replicas[1].node;
    let short = ShortCopy { pg: PgId(2), block, holder };
    assert_eq!(world.view().short(PgId(2), None, 10).unwrap(), [short]);
    world.remove(Lin::ROOT, "f").unwrap();
    assert!(world.view().short(PgId(2), None, 10).unwrap().is_empty(), "a freed block lacks nothing");
    world.check();
}

#[test]
fn a_block_is_published_once_and_only_by_a_live_session_above_its_mark() {
    let (mut world, session) = World::with_pool();
    let (f, g) = (world.file(Lin::ROOT, "f"), world.file(Lin::ROOT, "g"));
    let stale = |session: SessionId, sequence| OperationError::StaleBlock { block: BlockId { session, sequence } };
    write(&mut world, f, &[extent(session, 3, 0, 10)]).unwrap();
    assert_eq!(write(&mut world, g, &[extent(session, 3, 0, 10)]), Err(stale(session, 3)));
    assert_eq!(write(&mut world, f, &[extent(session, 3, 10, 10)]), Err(stale(session, 3)));
    let twice = [extent(session, 4, 0, 10), extent(session, 5, 10, 10), extent(session, 4, 20, 10)];
    assert_eq!(write(&mut world, f, &twice), Err(stale(session, 4)));
    world.run(Operation::RaiseBlockMark { session, mark: 6 }).unwrap();
    assert_eq!(write(&mut world, f, &[extent(session, 5, 0, 10)]), Err(stale(session, 5)));
    write(&mut world, f, &[extent(session, 6, 0, 10)]).unwrap();
    world.run(Operation::CloseSession { session }).unwrap();
    assert_eq!(write(&mut world, f, &[extent(session, 7, 0, 10)]), Err(stale(session, 7)));
    let unknown = SessionId(99);
    assert_eq!(write(&mut world, f, &[extent(unknown, 1, 0, 10)]), Err(stale(unknown, 1)));
    world.check();
}

#[test]
fn one_block_may_lie_around_a_hole_of_its_file() {
    let (mut world, session) = World::with_pool();
    let f = world.file(Lin::ROOT, "f");
    let extents = [part(session, 1, 1000, (0, 10, 100)), part(session, 1, 1050, (50, 50, 100))];
    assert_eq!(write(&mut world, f, &extents), Ok(1100));
    let resize = AttributeChanges { size: Some(1040), ..AttributeChanges::default() };
    world.change(Change::SetAttributes { lin: f, changes: resize }).unwrap();
    assert_eq!(layout(&world, f), [(1000, 10, 1, 0)]);
    assert!(freed(&world).is_empty());
    world.write(f, Content::Empty).unwrap();
    assert_eq!(freed(&world), [1]);
    assert_eq!(world.view().attributes(f).unwrap().size, 1040, "a hole over the whole length");
    world.check();
}

#[test]
fn a_file_has_inline_bytes_or_extents_and_never_loses_one_to_the_other() {
    let (mut world, session) = World::with_pool();
    let f = world.file(Lin::ROOT, "f");
    let inline = Content::Inline(Bytes::from(vec![7; 100]));
    world.write(f, inline.clone()).unwrap();
    write(&mut world, f, &[extent(session, 1, 40, 20), extent(session, 2, 150, 50)]).unwrap();
    assert_eq!(world.view().content(f).unwrap(), StoredContent::Extents);
    let runs = world.view().runs(f, 0, 10).unwrap().runs;
    let kept = |offset| Run::Tail(Tail { offset, bytes: Bytes::from(vec![7; 40]) });
    assert_eq!((&runs[0], &runs[2]), (&kept(0), &kept(60)), "what lies around the write stays");
    assert_eq!(layout(&world, f), [(40, 20, 1, 0), (150, 50, 2, 0)]);
    world.check();
    world.write(f, inline).unwrap();
    assert_eq!(freed(&world), [1, 2]);
    assert!(layout(&world, f).is_empty());
    let d = world.make(Lin::ROOT, "l", FileKind::Symlink);
    assert_eq!(
        write(&mut world, d, &[extent(session, 3, 0, 40)]),
        Err(OperationError::WrongKind { lin: d, kind: FileKind::Symlink })
    );
    world.check();
}

#[test]
fn extents_are_found_page_by_page_from_any_offset() {
    let (mut world, session) = World::with_pool();
    let f = world.file(Lin::ROOT, "f");
    let extents: Vec<_> = (0..10).map(|place| extent(session, place, place * 100, 50)).collect();
    write(&mut world, f, &extents).unwrap();
    let from = |offset, limit| {
        let page = world.view().extents(f, offset, limit).unwrap();
        page.into_iter().map(|extent| extent.extent.offset).collect::<Vec<_>>()
    };
    assert_eq!(from(0, 2), [0, 100]);
    assert_eq!(from(149, 2), [100, 200]);
    assert_eq!(from(150, 2), [200, 300]);
    assert_eq!(from(950, 2), [0; 0]);
}

/// Extents of a file that are too many to go with it at once.
const LONG: usize = 4000;

/// A file of 100-byte extents over blocks 0 to `count`.
fn long_file(world: &mut World, session: SessionId, name: &str, count: u64) -> Lin {
    let f = world.file(Lin::ROOT, name);
    let extents: Vec<_> = (0..count).map(|place| extent(session, place, place * 100, 100)).collect();
    write(world, f, &extents).unwrap();
    f
}

fn count_freed(world: &World) -> usize {
    world.view().freed(NodeId(1), None, usize::MAX).unwrap().len()
}

#[test]
fn a_long_file_goes_at_once_and_its_blocks_follow_in_bounded_steps() {
    let (mut world, session) = World::with_pool();
    let f = long_file(&mut world, session, "f", LONG as u64);
    world.remove(Lin::ROOT, "f").unwrap();
    assert!(world.view().attributes(f).is_err());
    world.check();
    let (mut steps, mut before) = (0, count_freed(&world));
    assert!(before < 2500, "not all at once");
    while before < LONG {
        world.file(Lin::ROOT, &format!("other{steps}"));
        world.check();
        let freed = count_freed(&world);
        assert!(freed > before && freed <= before + 256, "{before}, then {freed}");
        (steps, before) = (steps + 1, freed);
    }
    world.file(Lin::ROOT, "last");
    let rows = world.view().row_counts().unwrap();
    assert!(rows.iter().all(|(family, rows)| !["orphan", "extent"].contains(&family.name()) || *rows == 0));
}

#[test]
fn a_snapshot_keeps_the_blocks_of_a_long_file_that_it_sees_and_a_later_one_does_not() {
    let (mut world, session) = World::with_pool();
    let f = long_file(&mut world, session, "f", LONG as u64);
    let seeing = world.snapshot("seeing");
    let resize = |size| AttributeChanges { size: Some(size), ..AttributeChanges::default() };
    world.change(Change::SetAttributes { lin: f, changes: resize(0) }).unwrap();
    world.change(Change::SetAttributes { lin: f, changes: resize(1000) }).unwrap();
    assert!(layout(&world, f).is_empty(), "a hole, though the old extents are not all dropped");
    let late = world.snapshot("late");
    let then = world.view().at(seeing.id).unwrap();
    assert_eq!(then.extents(f, 0, usize::MAX).unwrap().len(), LONG, "some in the head and some in the history");
    for step in 0..8 {
        world.file(Lin::ROOT, &format!("step{step}"));
    }
    world.check();
    assert_eq!(count_freed(&world), 0);
    let then = world.view().at(seeing.id).unwrap();
    assert_eq!(then.extents(f, 0, usize::MAX).unwrap().len(), LONG);
    assert!(world.view().at(late.id).unwrap().extents(f, 0, usize::MAX).unwrap().is_empty());
    world.drop_snapshot(seeing.id, 10_000);
    assert_eq!(count_freed(&world), LONG);
    world.check();
}

/// A file with a block of 64 KiB, of which 20,000 extents of a byte each were written over the front.
fn dusty_file(world: &mut World, session: SessionId) -> Lin {
    let f = world.file(Lin::ROOT, "f");
    write(world, f, &[extent(session, 1, 0, 1 << 16)]).unwrap();
    for (block, from) in [(2, 0), (3, 10_000)] {
        let dust = (0..10_000).map(|at| part(session, block, from + u64::from(at), (at, 1, 1 << 16)));
        write(world, f, &dust.collect::<Vec<_>>()).unwrap();
    }
    // What is left of the first block lies behind them, and is searched for.
    while searches(world) > 0 {
        world.remove(Lin::ROOT, "nothing").unwrap_err();
    }
    assert!(freed(world).is_empty());
    f
}

fn cut(world: &mut World, lin: Lin, size: u64) {
    let changes = AttributeChanges { size: Some(size), ..AttributeChanges::default() };
    world.change(Change::SetAttributes { lin, changes }).unwrap();
}

fn searches(world: &World) -> u64 {
    world.view().row_counts().unwrap().into_iter().find(|(family, _)| family.name() == "search").unwrap().1
}

#[test]
fn a_block_that_lay_under_many_extents_is_freed_in_bounded_steps() {
    let (mut world, session) = World::with_pool();
    let f = dusty_file(&mut world, session);
    cut(&mut world, f, 20_000);
    let mut steps = 0;
    while searches(&world) > 0 {
        assert!(freed(&world).is_empty(), "nobody knows yet");
        world.check();
        world.remove(Lin::ROOT, "nothing").unwrap_err();
        steps += 1;
    }
    assert!((2..5).contains(&steps), "{steps} steps for 20,000 rows");
    assert_eq!(freed(&world), [1]);
    world.check();
}

/// Each of the blocks may be used up to 4 MiB behind its beginning, and all the others lay there.
#[test]
fn a_write_over_many_bytes_of_long_blocks_passes_each_row_a_few_times_and_frees_each_block_once() {
    const MANY: u32 = 5000;
    let (mut world, session) = World::with_pool();
    let f = world.file(Lin::ROOT, "f");
    let dust = (0..u64::from(MANY)).map(|place| part(session, place, place, (0, 1, BLOCK_LENGTH_MAX)));
    write(&mut world, f, &dust.collect::<Vec<_>>()).unwrap();
    let over = extent(session, MANY.into(), 0, MANY);
    let steps = steps_over_rows(|| assert_eq!(write(&mut world, f, &[over]), Ok(MANY.into())));
    assert!(steps < 20 * u64::from(MANY), "{steps} steps over {MANY} rows");
    // The operation leaves some places to search, and the entry works off as many.
    assert_eq!(searches(&world), 0);
    let freed = world.view().freed(NodeId(1), None, usize::MAX).unwrap();
    let blocks: BTreeSet<_> = freed.iter().map(|copy| copy.block.sequence).collect();
    assert_eq!(freed.len(), MANY as usize);
    assert!(blocks.into_iter().eq(0..u64::from(MANY)));
    world.check();
}

#[test]
fn one_operation_takes_many_searches_on() {
    const BEHIND: u64 = 1 << 17;
    let (mut world, session) = World::with_pool();
    let f = dusty_file(&mut world, session);
    // A hundred blocks, each with a neighbour that lies within its length.
    let bytes_of = |block, from: u32| (0..100).map(move |at| (block, from + 2 * at));
    let piece = |(block, at): (u64, u32)| part(session, block, BEHIND + u64::from(at), (at, 1, 200));
    let blocks = (0..100).map(|at| part(session, 100 + at, BEHIND + 2 * at, (0, 1, 2)));
    write(&mut world, f, &blocks.collect::<Vec<_>>()).unwrap();
    write(&mut world, f, &bytes_of(50, 1).map(piece).collect::<Vec<_>>()).unwrap();

    // The first block, which lies under the dust, takes all that the operation may look at. So the others wait, too.
    let over_all = [extent(session, 51, 20_000, (1 << 16) - 20_000)].into_iter().chain(bytes_of(52, 0).map(piece));
    write(&mut world, f, &over_all.collect::<Vec<_>>()).unwrap();
    assert_eq!(searches(&world), 101);
    let mut steps = 0;
    while searches(&world) > 0 {
        world.remove(Lin::ROOT, "nothing").unwrap_err();
        steps += 1;
    }
    assert!(steps < 10, "{steps} steps");
    assert_eq!(freed(&world), [1].into_iter().chain(100..200).collect::<Vec<_>>());
    world.check();
}

#[test]
fn an_acknowledgement_of_nothing_gets_on_with_what_operations_have_left() {
    let (mut world, session) = World::with_pool();
    long_file(&mut world, session, "f", LONG as u64);
    assert!(!world.view().has_leftovers());
    world.remove(Lin::ROOT, "f").unwrap();
    let mut steps = 0;
    while world.view().has_leftovers() {
        assert!(world.store.has_leftovers());
        world.change(Change::AcknowledgeFreed { node: NodeId(1), copies: Vec::new() }).unwrap();
        steps += 1;
    }
    assert!(!world.store.has_leftovers());
    assert!((1..10).contains(&steps), "{steps} steps");
    assert_eq!(count_freed(&world), LONG);
}

#[test]
fn a_clone_ends_the_search_for_uses_of_a_block_that_it_brings_back() {
    let (mut world, session) = World::with_pool();
    let g = world.file(Lin::ROOT, "g");
    let f = dusty_file(&mut world, session);
    let clone = |from, to, offset, length| {
        let (from_offset, to_offset) = (offset, offset);
        Change::Clone(CloneRange { from, snapshot: None, from_offset, to, to_offset, length, mtime: None })
    };
    // All that is left of the first block.
    assert_eq!(world.change(clone(f, g, 20_480, (1 << 16) - 20_480)), Ok(Outcome::Remaining(0)));
    cut(&mut world, f, 20_000);
    assert_eq!(searches(&world), 1);
    world.change(clone(g, f, 20_480, 4096)).unwrap();
    assert_eq!(searches(&world), 0);
    for _ in 0..10 {
        world.check();
        world.remove(Lin::ROOT, "nothing").unwrap_err();
    }
    world.remove(Lin::ROOT, "g").unwrap();
    assert!(freed(&world).is_empty(), "the file uses it again");
    world.check();
    cut(&mut world, f, 0);
    for _ in 0..100 {
        world.remove(Lin::ROOT, "nothing").unwrap_err();
    }
    assert_eq!(freed(&world), [1, 2, 3]);
    world.check();
}
