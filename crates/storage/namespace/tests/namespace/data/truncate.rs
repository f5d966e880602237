//! Truncation of files with more extents than one operation can drop.

use namespace::SeekResult;
use types::{
    BLOCK_LENGTH_MAX, Change, Content, FileExtent, Lin, NewExtent, OperationError, Quantity, Rewrite, Seek, SessionId,
    Snapshot,
};

use crate::fixture::{Fixture, count_freed, extent, part, resize};

/// Bytes per extent.
const SLOT: u32 = 10;
/// Extents in the large file: enough to leave orphans for several entries after [`DROPPED_PER_ENTRY`].
const SLOTS: u64 = 3600;
/// Extents that one entry can drop: 1024 in the operation, then as many plus 256 as deferred work.
const DROPPED_PER_ENTRY: usize = 1024 + 1024 + 256;

fn rows_in(fixture: &Fixture, family: &str) -> u64 {
    let counts = fixture.view().row_counts().unwrap();
    counts.iter().find(|(found, _)| found.name() == family).unwrap().1
}

/// Creates a file of `slots` extents, each with its own block.
fn long_file(fixture: &mut Fixture, session: SessionId, slots: u64) -> Lin {
    let lin = fixture.file(Lin::ROOT, "long");
    let extents = (0..slots).map(|slot| extent(session, slot, slot * u64::from(SLOT), SLOT)).collect();
    fixture.write(lin, Content::Extents(extents)).unwrap();
    lin
}

#[test]
fn truncate_is_visible_immediately_and_cleaned_up_in_steps() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = long_file(&mut fixture, session, SLOTS);
    resize(&mut fixture, lin, 25);
    let freed = count_freed(&fixture);
    assert!(freed <= DROPPED_PER_ENTRY, "{freed} blocks in one operation");
    resize(&mut fixture, lin, SLOTS * u64::from(SLOT));
    let left = fixture.view().extents(lin, 0, usize::MAX).unwrap();
    assert_eq!(
        left.iter().map(|found| found.extent.length).collect::<Vec<_>>(),
        [10, 10, 5],
        "the regrown range is a hole"
    );
    fixture.check();
    let mut steps = 0;
    let mut before = count_freed(&fixture);
    while rows_in(&fixture, "orphan") > 0 {
        // A rejected operation also drives deferred work.
        fixture.remove(Lin::ROOT, "nothing").unwrap_err();
        fixture.check();
        let freed = count_freed(&fixture);
        assert!(freed <= before + 256, "{before}, then {freed}");
        (steps, before) = (steps + 1, freed);
    }
    assert_eq!(before as u64, SLOTS - 3);
    assert_eq!(rows_in(&fixture, "extent"), 3);
}

#[test]
fn write_past_truncation_is_not_orphaned() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = long_file(&mut fixture, session, SLOTS);
    let before = fixture.snapshot("before");
    resize(&mut fixture, lin, 10);
    let between = fixture.snapshot("between");
    // Partly overlaps orphan extents.
    let offset = (SLOTS - 20) * u64::from(SLOT) + 3;
    fixture.write(lin, Content::Extents(vec![extent(session, SLOTS, offset, 17)])).unwrap();
    let later = fixture.snapshot("later");
    let layout = |fixture: &Fixture| {
        let found = fixture.view().extents(lin, 5, usize::MAX).unwrap();
        found.iter().map(|found| (found.extent.offset, found.extent.block.sequence)).collect::<Vec<_>>()
    };
    assert_eq!(layout(&fixture), [(0, 0), (offset, SLOTS)]);
    assert_eq!(fixture.view().extents(lin, offset - 1, 1).unwrap()[0].extent.offset, offset);
    // Truncate again while the first truncation is pending.
    assert_eq!(rows_in(&fixture, "orphan"), 1);
    resize(&mut fixture, lin, offset + 7);
    fixture.check();
    let seen = |fixture: &Fixture, snapshot: &Snapshot| {
        fixture.view().at(snapshot.id).unwrap().extents(lin, 0, usize::MAX).unwrap().len() as u64
    };
    assert_eq!([&before, &between, &later].map(|snapshot| seen(&fixture, snapshot)), [SLOTS, 1, 2]);
    for step in 0..20 {
        fixture.file(Lin::ROOT, &format!("step{step}"));
    }
    assert_eq!(layout(&fixture), [(0, 0), (offset, SLOTS)]);
    assert_eq!((rows_in(&fixture, "orphan"), rows_in(&fixture, "extent")), (0, 2));
    assert_eq!([&before, &between, &later].map(|snapshot| seen(&fixture, snapshot)), [SLOTS, 1, 2]);
    assert_eq!(count_freed(&fixture), 0);
    fixture.drop_snapshot(before.id, 10_000);
    assert_eq!(count_freed(&fixture) as u64, SLOTS - 1, "later snapshots must not retain truncated blocks");
    fixture.check();
}

#[test]
fn rejects_write_replacing_too_many_extents() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "dust");
    let fragments = |block: u64, from: u32, count: u32| -> Vec<NewExtent> {
        let whole = 1 << 22;
        (from..from + count).map(|index| part(session, block, u64::from(index * 2), (index * 2, 1, whole))).collect()
    };
    fixture.write(lin, Content::Extents(fragments(0, 0, 65_536))).unwrap();
    fixture.write(lin, Content::Extents(fragments(1, 65_536, 10))).unwrap();
    let over = |sequence, length| Content::Extents(vec![extent(session, sequence, 0, length)]);
    let rejected = fixture.write(lin, over(2, 1 << 18));
    assert!(matches!(rejected, Err(OperationError::OutOfRange { limit: 65_536, .. })), "{rejected:?}");
    assert_eq!(rows_in(&fixture, "extent"), 65_546, "the write must roll back");
    fixture.write(lin, over(3, 1 << 16)).unwrap();
    fixture.write(lin, over(4, 1 << 18)).unwrap();
    assert_eq!(rows_in(&fixture, "extent"), 1);
}

#[test]
fn oversized_rewrite_reports_limit_not_conflict() {
    const MOST: u32 = 65_536;
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "dust");
    for (block, places) in [(0, 0..MOST), (1, MOST..MOST + 1)] {
        let fragments = places.map(|at| part(session, block, at.into(), (at, 1, BLOCK_LENGTH_MAX)));
        fixture.write(lin, Content::Extents(fragments.collect())).unwrap();
    }
    let as_of = fixture.view().revision();
    let mut rewrite = |length: u32| {
        let extents = vec![extent(session, length.into(), 0, length)];
        fixture.change(Change::Rewrite(Rewrite { lin, offset: 0, length: length.into(), as_of, extents }))
    };
    let value = u64::from(MOST) + 1;
    let limit = MOST.into();
    assert_eq!(rewrite(MOST + 1), Err(OperationError::OutOfRange { what: Quantity::ReplacedExtents, value, limit }));
    rewrite(MOST).unwrap();
    assert_eq!(rows_in(&fixture, "extent"), 2);
}

#[test]
fn read_scans_bounded_number_of_orphans() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "dust");
    let whole = 1 << 22;
    for block in 0..2_u32 {
        let places = block * 40_000..(block + 1) * 40_000;
        let fragments = places.map(|index| part(session, block.into(), u64::from(index * 2), (index * 2, 1, whole)));
        fixture.write(lin, Content::Extents(fragments.collect())).unwrap();
    }
    resize(&mut fixture, lin, 1);
    fixture.write(lin, Content::Extents(vec![extent(session, 2, 200_000, 10)])).unwrap();
    let view = fixture.view();
    let page = |offset| {
        let page = view.list_extents(lin, offset, 10).unwrap();
        (page.extents.iter().map(FileExtent::offset).collect::<Vec<_>>(), page.next)
    };
    let (first, next) = page(0);
    let next = next.filter(|next| *next < 200_000).expect("the page ends among the orphans");
    assert_eq!((first, page(next)), (vec![0], (vec![200_000], None)));
    assert!(matches!(view.seek(lin, 1, Seek::Data, 1000), Ok(SeekResult::Continue(next)) if next > 1));
    assert_eq!(view.seek(lin, 1, Seek::Data, usize::MAX).unwrap(), SeekResult::Found(200_000));
    assert_eq!(view.seek(lin, 0, Seek::Hole, 1000).unwrap(), SeekResult::Found(1));
}
