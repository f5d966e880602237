//! Block publication, overwrites and garbage collection.

use std::collections::BTreeSet;

use bytes::Bytes;
use namespace::StoredContent;
use types::{
    AttributeChanges, BLOCK_LENGTH_MAX, BlockId, Change, CloneRange, Content, FileExtent, FileKind, Lin, NewExtent,
    NodeId, Operation, OperationError, Outcome, PgId, PgVersion, ReplicaSet, SessionId, Tail,
};

use crate::fixture::{Fixture, attributes, count_freed, extent, freed, layout, part, resize, rows_scanned};

fn write(fixture: &mut Fixture, lin: Lin, extents: &[NewExtent]) -> Result<u64, OperationError> {
    fixture.write(lin, Content::Extents(extents.to_vec())).map(|outcome| attributes(Ok(outcome)).size)
}

#[test]
fn overwrite_splits_partly_covered_extents() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    assert_eq!(write(&mut fixture, f, &[extent(session, 1, 0, 100), extent(session, 2, 100, 100)]), Ok(200));
    assert_eq!(write(&mut fixture, f, &[extent(session, 3, 40, 20)]), Ok(200));
    assert_eq!(layout(&fixture, f), [(0, 40, 1, 0), (40, 20, 3, 0), (60, 40, 1, 60), (100, 100, 2, 0)]);
    assert_eq!(write(&mut fixture, f, &[extent(session, 4, 50, 100)]), Ok(200));
    assert_eq!(layout(&fixture, f), [(0, 40, 1, 0), (40, 10, 3, 0), (50, 100, 4, 0), (150, 50, 2, 50)]);
    assert!(freed(&fixture).is_empty(), "every block is still partly used");
    let born = |sequence| {
        let extents = fixture.view().extents(f, 0, 1000).unwrap();
        extents.into_iter().find(|extent| extent.extent.block.sequence == sequence).unwrap().block_born
    };
    assert!(born(2) < born(3) && born(3) < born(4), "a split extent keeps its block's birth");
    fixture.check();
}

#[test]
fn block_is_freed_with_its_last_extent() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    write(&mut fixture, f, &[extent(session, 1, 0, 300)]).unwrap();
    write(&mut fixture, f, &[extent(session, 2, 100, 100)]).unwrap();
    write(&mut fixture, f, &[extent(session, 3, 0, 100)]).unwrap();
    assert!(freed(&fixture).is_empty());
    write(&mut fixture, f, &[extent(session, 4, 200, 100)]).unwrap();
    assert_eq!(freed(&fixture), [1]);
    let changes = AttributeChanges { size: Some(150), ..AttributeChanges::default() };
    fixture.change(Change::SetAttributes { lin: f, changes }).unwrap();
    assert_eq!(freed(&fixture), [1, 4]);
    assert_eq!(layout(&fixture, f), [(0, 100, 3, 0), (100, 50, 2, 0)]);
    fixture.remove(Lin::ROOT, "f").unwrap();
    assert_eq!(freed(&fixture), [1, 2, 3, 4]);
    fixture.check();
}

#[test]
fn acknowledgement_clears_one_nodes_queue() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    write(&mut fixture, f, &[extent(session, 1, 0, 300)]).unwrap();
    fixture.remove(Lin::ROOT, "f").unwrap();
    let node = fixture.view().nodes().unwrap().remove(1).id;
    let replicas = fixture.view().freed(node, None, 10).unwrap();
    fixture.change(Change::AcknowledgeFreed { node, replicas: replicas.clone() }).unwrap();
    assert!(fixture.view().freed(node, None, 10).unwrap().is_empty());
    assert_eq!(fixture.view().freed(NodeId(1), None, 10).unwrap(), replicas);
}

#[test]
fn write_needs_quorum_at_current_version() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    let block = BlockId { session, sequence: 1 };
    let mut new = extent(session, 1, 0, 10);
    new.acknowledged = ReplicaSet(0b100);
    let rejected = OperationError::TooFewReplicas { block, acknowledged: 1, needed: 2 };
    assert_eq!(write(&mut fixture, f, &[new.clone()]), Err(rejected));
    new.acknowledged = ReplicaSet(0b11_1000);
    let rejected = OperationError::TooFewReplicas { block, acknowledged: 0, needed: 2 };
    assert_eq!(write(&mut fixture, f, &[new.clone()]), Err(rejected), "replicas that do not exist");
    new.acknowledged = ReplicaSet(0b101);
    new.pg_version = PgVersion(2);
    let rejected = OperationError::StalePlacement { pg: PgId(2), given: PgVersion(2), current: PgVersion(1) };
    assert_eq!(write(&mut fixture, f, &[new.clone()]), Err(rejected));
    new.pg_version = PgVersion(1);
    write(&mut fixture, f, &[new]).unwrap();
    let node = fixture.view().placement_group(PgId(2)).unwrap().replicas[1].node;
    assert_eq!(fixture.view().nodes_missing(PgId(2), block).unwrap(), [node]);
    fixture.remove(Lin::ROOT, "f").unwrap();
    assert!(fixture.view().nodes_missing(PgId(2), block).unwrap().is_empty(), "a freed block needs no repair");
    fixture.check();
}

#[test]
fn block_is_published_once_by_live_session_above_mark() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    let g = fixture.file(Lin::ROOT, "g");
    let stale = |session: SessionId, sequence| OperationError::StaleBlock { block: BlockId { session, sequence } };
    write(&mut fixture, f, &[extent(session, 3, 0, 10)]).unwrap();
    assert_eq!(write(&mut fixture, g, &[extent(session, 3, 0, 10)]), Err(stale(session, 3)));
    assert_eq!(write(&mut fixture, f, &[extent(session, 3, 10, 10)]), Err(stale(session, 3)));
    let twice = [extent(session, 4, 0, 10), extent(session, 5, 10, 10), extent(session, 4, 20, 10)];
    assert_eq!(write(&mut fixture, f, &twice), Err(stale(session, 4)));
    fixture.run(Operation::RaiseBlockMark { session, mark: 6 }).unwrap();
    assert_eq!(write(&mut fixture, f, &[extent(session, 5, 0, 10)]), Err(stale(session, 5)));
    write(&mut fixture, f, &[extent(session, 6, 0, 10)]).unwrap();
    fixture.run(Operation::CloseSession { session }).unwrap();
    assert_eq!(write(&mut fixture, f, &[extent(session, 7, 0, 10)]), Err(stale(session, 7)));
    let unknown = SessionId(99);
    assert_eq!(write(&mut fixture, f, &[extent(unknown, 1, 0, 10)]), Err(stale(unknown, 1)));
    fixture.check();
}

#[test]
fn block_may_span_a_hole() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    let extents = [part(session, 1, 1000, (0, 10, 100)), part(session, 1, 1050, (50, 50, 100))];
    assert_eq!(write(&mut fixture, f, &extents), Ok(1100));
    let changes = AttributeChanges { size: Some(1040), ..AttributeChanges::default() };
    fixture.change(Change::SetAttributes { lin: f, changes }).unwrap();
    assert_eq!(layout(&fixture, f), [(1000, 10, 1, 0)]);
    assert!(freed(&fixture).is_empty());
    fixture.write(f, Content::Empty).unwrap();
    assert_eq!(freed(&fixture), [1]);
    assert_eq!(fixture.view().attributes(f).unwrap().size, 1040, "the file is now one hole");
    fixture.check();
}

#[test]
fn write_preserves_surrounding_inline_data() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    let inline = Content::Inline(Bytes::from(vec![7; 100]));
    fixture.write(f, inline.clone()).unwrap();
    write(&mut fixture, f, &[extent(session, 1, 40, 20), extent(session, 2, 150, 50)]).unwrap();
    assert_eq!(fixture.view().content(f).unwrap(), StoredContent::Extents);
    let runs = fixture.view().list_extents(f, 0, 10).unwrap().extents;
    let kept = |offset| FileExtent::Tail(Tail { offset, bytes: Bytes::from(vec![7; 40]) });
    assert_eq!((&runs[0], &runs[2]), (&kept(0), &kept(60)), "data around the write must survive");
    assert_eq!(layout(&fixture, f), [(40, 20, 1, 0), (150, 50, 2, 0)]);
    fixture.check();
    fixture.write(f, inline).unwrap();
    assert_eq!(freed(&fixture), [1, 2]);
    assert!(layout(&fixture, f).is_empty());
    let d = fixture.make(Lin::ROOT, "l", FileKind::Symlink);
    assert_eq!(
        write(&mut fixture, d, &[extent(session, 3, 0, 40)]),
        Err(OperationError::WrongKind { lin: d, kind: FileKind::Symlink })
    );
    fixture.check();
}

#[test]
fn extents_are_paged_from_any_offset() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    let extents: Vec<_> = (0..10).map(|index| extent(session, index, index * 100, 50)).collect();
    write(&mut fixture, f, &extents).unwrap();
    let from = |offset, limit| {
        let page = fixture.view().extents(f, offset, limit).unwrap();
        page.into_iter().map(|extent| extent.extent.offset).collect::<Vec<_>>()
    };
    assert_eq!(from(0, 2), [0, 100]);
    assert_eq!(from(149, 2), [100, 200]);
    assert_eq!(from(150, 2), [200, 300]);
    assert_eq!(from(950, 2), [0; 0]);
}

/// More extents than one operation can drop.
const LONG: usize = 4000;

/// A file of 100-byte extents over blocks 0 to `count`.
fn long_file(fixture: &mut Fixture, session: SessionId, name: &str, count: u64) -> Lin {
    let f = fixture.file(Lin::ROOT, name);
    let extents: Vec<_> = (0..count).map(|index| extent(session, index, index * 100, 100)).collect();
    write(fixture, f, &extents).unwrap();
    f
}

#[test]
fn deleting_large_file_frees_blocks_in_steps() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = long_file(&mut fixture, session, "f", LONG as u64);
    fixture.remove(Lin::ROOT, "f").unwrap();
    assert!(fixture.view().attributes(f).is_err());
    fixture.check();
    let mut steps = 0;
    let mut before = count_freed(&fixture);
    assert!(before < 2500, "freeing must be deferred");
    while before < LONG {
        fixture.file(Lin::ROOT, &format!("other{steps}"));
        fixture.check();
        let freed = count_freed(&fixture);
        assert!(freed > before && freed <= before + 256, "{before}, then {freed}");
        (steps, before) = (steps + 1, freed);
    }
    fixture.file(Lin::ROOT, "last");
    let rows = fixture.view().row_counts().unwrap();
    assert!(rows.iter().all(|(family, rows)| !["orphan", "extent"].contains(&family.name()) || *rows == 0));
}

#[test]
fn only_earlier_snapshot_retains_truncated_blocks() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = long_file(&mut fixture, session, "f", LONG as u64);
    let seeing = fixture.snapshot("seeing");
    let resize = |size| AttributeChanges { size: Some(size), ..AttributeChanges::default() };
    fixture.change(Change::SetAttributes { lin: f, changes: resize(0) }).unwrap();
    fixture.change(Change::SetAttributes { lin: f, changes: resize(1000) }).unwrap();
    assert!(layout(&fixture, f).is_empty(), "orphan extents must be invisible");
    let late = fixture.snapshot("late");
    let then = fixture.view().at(seeing.id).unwrap();
    assert_eq!(then.extents(f, 0, usize::MAX).unwrap().len(), LONG, "split between head and history");
    for step in 0..8 {
        fixture.file(Lin::ROOT, &format!("step{step}"));
    }
    fixture.check();
    assert_eq!(count_freed(&fixture), 0);
    let then = fixture.view().at(seeing.id).unwrap();
    assert_eq!(then.extents(f, 0, usize::MAX).unwrap().len(), LONG);
    assert!(fixture.view().at(late.id).unwrap().extents(f, 0, usize::MAX).unwrap().is_empty());
    fixture.drop_snapshot(seeing.id, 10_000);
    assert_eq!(count_freed(&fixture), LONG);
    fixture.check();
}

/// Creates a 64 KiB file whose first 20,000 bytes were overwritten by one-byte extents.
fn fragmented_file(fixture: &mut Fixture, session: SessionId) -> Lin {
    let f = fixture.file(Lin::ROOT, "f");
    write(fixture, f, &[extent(session, 1, 0, 1 << 16)]).unwrap();
    for (block, from) in [(2, 0), (3, 10_000)] {
        let fragments = (0..10_000).map(|at| part(session, block, from + u64::from(at), (at, 1, 1 << 16)));
        write(fixture, f, &fragments.collect::<Vec<_>>()).unwrap();
    }
    // Finish the search for the first block's remaining extent.
    while searches(fixture) > 0 {
        fixture.remove(Lin::ROOT, "nothing").unwrap_err();
    }
    assert!(freed(fixture).is_empty());
    f
}

fn searches(fixture: &Fixture) -> u64 {
    fixture.view().row_counts().unwrap().into_iter().find(|(family, _)| family.name() == "search").unwrap().1
}

#[test]
fn search_under_many_extents_is_bounded() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fragmented_file(&mut fixture, session);
    resize(&mut fixture, f, 20_000);
    let mut steps = 0;
    while searches(&fixture) > 0 {
        assert!(freed(&fixture).is_empty(), "the search has not finished");
        fixture.check();
        fixture.remove(Lin::ROOT, "nothing").unwrap_err();
        steps += 1;
    }
    assert!((2..5).contains(&steps), "{steps} steps for 20,000 rows");
    assert_eq!(freed(&fixture), [1]);
    fixture.check();
}

/// The search ranges of these blocks all overlap, since each spans 4 MiB.
#[test]
fn overlapping_searches_share_one_scan() {
    const MANY: u32 = 5000;
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    let fragments = (0..u64::from(MANY)).map(|index| part(session, index, index, (0, 1, BLOCK_LENGTH_MAX)));
    write(&mut fixture, f, &fragments.collect::<Vec<_>>()).unwrap();
    let over = extent(session, MANY.into(), 0, MANY);
    let steps = rows_scanned(|| assert_eq!(write(&mut fixture, f, &[over]), Ok(MANY.into())));
    assert!(steps < 20 * u64::from(MANY), "{steps} steps over {MANY} rows");
    // The entry completes the searches that the operation deferred.
    assert_eq!(searches(&fixture), 0);
    let freed = fixture.view().freed(NodeId(1), None, usize::MAX).unwrap();
    let blocks: BTreeSet<_> = freed.iter().map(|replica| replica.block.sequence).collect();
    assert_eq!(freed.len(), MANY as usize);
    assert!(blocks.into_iter().eq(0..u64::from(MANY)));
    fixture.check();
}

#[test]
fn one_step_resumes_many_searches() {
    const BEHIND: u64 = 1 << 17;
    let (mut fixture, session) = Fixture::with_pool();
    let f = fragmented_file(&mut fixture, session);
    // A hundred blocks, each with a neighbouring extent inside its search range.
    let bytes_of = |block, from: u32| (0..100).map(move |at| (block, from + 2 * at));
    let piece = |(block, at): (u64, u32)| part(session, block, BEHIND + u64::from(at), (at, 1, 200));
    let blocks = (0..100).map(|at| part(session, 100 + at, BEHIND + 2 * at, (0, 1, 2)));
    write(&mut fixture, f, &blocks.collect::<Vec<_>>()).unwrap();
    write(&mut fixture, f, &bytes_of(50, 1).map(piece).collect::<Vec<_>>()).unwrap();

    // The first block's search exhausts the row limit, so the others are deferred too.
    let over_all = [extent(session, 51, 20_000, (1 << 16) - 20_000)].into_iter().chain(bytes_of(52, 0).map(piece));
    write(&mut fixture, f, &over_all.collect::<Vec<_>>()).unwrap();
    assert_eq!(searches(&fixture), 101);
    let mut steps = 0;
    while searches(&fixture) > 0 {
        fixture.remove(Lin::ROOT, "nothing").unwrap_err();
        steps += 1;
    }
    assert!(steps < 10, "{steps} steps");
    assert_eq!(freed(&fixture), [1].into_iter().chain(100..200).collect::<Vec<_>>());
    fixture.check();
}

#[test]
fn empty_acknowledgement_drives_deferred_work() {
    let (mut fixture, session) = Fixture::with_pool();
    long_file(&mut fixture, session, "f", LONG as u64);
    assert!(!fixture.view().has_deferred_work());
    fixture.remove(Lin::ROOT, "f").unwrap();
    let mut steps = 0;
    while fixture.view().has_deferred_work() {
        assert!(fixture.store.has_deferred_work());
        fixture.change(Change::AcknowledgeFreed { node: NodeId(1), replicas: Vec::new() }).unwrap();
        steps += 1;
    }
    assert!(!fixture.store.has_deferred_work());
    assert!((1..10).contains(&steps), "{steps} steps");
    assert_eq!(count_freed(&fixture), LONG);
}

#[test]
fn clone_cancels_search_for_reused_block() {
    let (mut fixture, session) = Fixture::with_pool();
    let g = fixture.file(Lin::ROOT, "g");
    let f = fragmented_file(&mut fixture, session);
    let clone = |from, to, offset, length| {
        let from_offset = offset;
        let to_offset = offset;
        Change::Clone(CloneRange { from, snapshot: None, from_offset, to, to_offset, length, mtime: None })
    };
    // The remainder of the first block.
    assert_eq!(fixture.change(clone(f, g, 20_480, (1 << 16) - 20_480)), Ok(Outcome::Remaining(0)));
    resize(&mut fixture, f, 20_000);
    assert_eq!(searches(&fixture), 1);
    fixture.change(clone(g, f, 20_480, 4096)).unwrap();
    assert_eq!(searches(&fixture), 0);
    fixture.check();
    for _ in 0..10 {
        fixture.remove(Lin::ROOT, "nothing").unwrap_err();
    }
    fixture.remove(Lin::ROOT, "g").unwrap();
    assert!(freed(&fixture).is_empty(), "the clone reuses the block");
    fixture.check();
    resize(&mut fixture, f, 0);
    for _ in 0..100 {
        fixture.remove(Lin::ROOT, "nothing").unwrap_err();
    }
    assert_eq!(freed(&fixture), [1, 2, 3]);
    fixture.check();
}
