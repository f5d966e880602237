//! Operation cost, measured in rows scanned, must be proportional to the change and not to earlier activity.

use namespace::{ChangeFlags, Family, Need, SeekResult, View};
use types::{
    AttributeChanges, BLOCK_LENGTH_MAX, Blocklist, Change, Clearing, CloneRange, Condition, Content, Credentials,
    FileKind, Lin, Operation, Outcome, RecordUpdate, RenameMode, Seek, SessionId, Subject,
};

use crate::fixture::{
    Fixture, attributes, create, extent, iterator_seeks, name, part, point_lookups, resize, rows_scanned,
};

/// Creates a file of `count` one-byte extents from one block.
fn fragmented_file(fixture: &mut Fixture, session: SessionId, block: u64, count: u32) -> Lin {
    let f = fixture.file(Lin::ROOT, &block.to_string());
    let fragments = (0..count).map(|at| part(session, block, at.into(), (at, 1, BLOCK_LENGTH_MAX)));
    attributes(fixture.write(f, Content::Extents(fragments.collect())));
    f
}

#[test]
fn overwrite_cost_is_linear_in_extents() {
    let (mut fixture, session) = Fixture::with_pool();
    let steps = [(0, 6000), (2, 60_000)].map(|(block, count)| {
        let f = fragmented_file(&mut fixture, session, block, count);
        let over = Content::Extents(vec![extent(session, block + 1, 0, count)]);
        rows_scanned(|| assert_eq!(attributes(fixture.write(f, over)).size, u64::from(count)))
    });
    assert!(steps[1] < 15 * steps[0], "{steps:?}");
    fixture.check();
}

#[test]
fn write_loads_pending_truncations_once() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fragmented_file(&mut fixture, session, 0, 60_000);
    let write = |fixture: &mut Fixture, block, from: u32| {
        let parts = (from..from + 2000).map(|at| part(session, block, at.into(), (at, 1, BLOCK_LENGTH_MAX)));
        let extents = Content::Extents(parts.collect());
        rows_scanned(|| assert!(fixture.write(f, extents).is_ok()))
    };
    let before = write(&mut fixture, 1, 0);
    // Each truncation leaves orphans, while deferred work is still busy with the first.
    for round in 1..=20 {
        let changes = AttributeChanges { size: Some(25_000 - round * 1024), ..AttributeChanges::default() };
        attributes(fixture.change(Change::SetAttributes { lin: f, changes }));
    }
    let truncations = fixture.view().row_counts().unwrap().into_iter().find(|(family, _)| family.name() == "orphan");
    assert_eq!(truncations.map(|(_, rows)| rows), Some(20));
    let after = write(&mut fixture, 2, 2000);
    assert!(after < before + 30_000, "{before} steps, then {after}");
    fixture.check();
}

/// Punches a hole from offset 0 to `end`, in as many steps as needed.
fn clear(fixture: &mut Fixture, lin: Lin, end: u64) {
    let mut offset = 0;
    while offset < end {
        let clear =
            Change::ClearRange { lin, offset, length: end - offset, clearing: Clearing::KeepLength, mtime: None };
        match fixture.change(clear) {
            Ok(Outcome::Remaining(left)) => offset = end - left,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn hole_punch_cost_is_linear_in_extents() {
    let (mut fixture, session) = Fixture::with_pool();
    let steps = [(0, 6000), (1, 60_000)].map(|(block, count)| {
        let f = fragmented_file(&mut fixture, session, block, count);
        rows_scanned(|| clear(&mut fixture, f, count.into()))
    });
    assert!(steps[1] < 20 * steps[0], "{steps:?}");
    fixture.check();
}

#[test]
fn operations_on_cleared_range_do_not_rescan_tombstones() {
    const COUNT: u32 = 60_000;
    let (mut fixture, session) = Fixture::with_pool();
    let f = fragmented_file(&mut fixture, session, 0, COUNT);
    clear(&mut fixture, f, COUNT.into());
    let steps = rows_scanned(|| {
        for block in 1..=100 {
            let byte = part(session, block, block * 500, (0, 1, BLOCK_LENGTH_MAX));
            attributes(fixture.write(f, Content::Extents(vec![byte])));
        }
        for size in [1, u64::from(COUNT)].into_iter().cycle().take(100) {
            let changes = AttributeChanges { size: Some(size), ..AttributeChanges::default() };
            attributes(fixture.change(Change::SetAttributes { lin: f, changes }));
        }
    });
    assert!(steps < 10 * u64::from(COUNT), "{steps} steps for 200 operations");
    fixture.check();
}

#[test]
fn removal_cost_is_linear_in_clones() {
    const CLONES: u64 = 60;
    const EXTENTS: u64 = 100;
    // Scattered writes are packed into one block, which then has a mapping for each.
    for extents_per_block in [EXTENTS, 1] {
        let (mut fixture, session) = Fixture::with_pool();
        let from = fixture.file(Lin::ROOT, "0");
        let scattered = (0..EXTENTS).map(|at| part(session, at / extents_per_block, 1000 * at, (at as u32, 1, 100)));
        let length = attributes(fixture.write(from, Content::Extents(scattered.collect()))).size;
        for number in 1..CLONES {
            let to = fixture.file(Lin::ROOT, &number.to_string());
            let clone = CloneRange { from, snapshot: None, from_offset: 0, to, to_offset: 0, length, mtime: None };
            fixture.change(Change::Clone(clone)).unwrap();
        }
        let remove = |number: u64| assert!(fixture.remove(Lin::ROOT, &number.to_string()).is_ok());
        let steps = rows_scanned(|| (0..CLONES).for_each(remove));
        assert!(steps < 15 * CLONES * EXTENTS, "{steps} steps with {extents_per_block} extents in a block");
        fixture.check();
    }
}

#[test]
fn snapshot_read_skips_later_growth() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fragmented_file(&mut fixture, session, 0, 1);
    let snapshot = fixture.snapshot("short");
    let growth = (1..6000).map(|at| part(session, 1, at.into(), (at, 1, BLOCK_LENGTH_MAX)));
    attributes(fixture.write(f, Content::Extents(growth.collect())));
    let then = fixture.view().at(snapshot.id).unwrap();
    let steps = rows_scanned(|| {
        assert_eq!(then.list_extents(f, 0, 100).unwrap().extents.len(), 1);
        assert_eq!(then.extents(f, 0, 100).unwrap().len(), 1);
        assert_eq!(then.seek(f, 0, Seek::Hole, 100).unwrap(), SeekResult::Found(1));
    });
    assert!(steps < 100, "{steps} steps");
}

#[test]
fn snapshot_adds_no_lookups_to_a_create() {
    let mut fixture = Fixture::new();
    let lookups = |fixture: &mut Fixture, prefix: &str| {
        // The first creates fill the cache of rows.
        fixture.file(Lin::ROOT, &format!("{prefix} 1"));
        fixture.file(Lin::ROOT, &format!("{prefix} 2"));
        point_lookups(|| _ = fixture.file(Lin::ROOT, prefix))
    };
    let without = lookups(&mut fixture, "before");
    fixture.snapshot("snapshot");
    assert_eq!(lookups(&mut fixture, "after"), without);
}

#[test]
fn read_ahead_saves_lookups_and_changes_no_result() {
    let (mut fixture, session) = Fixture::with_pool();
    // One file has more extents than are read ahead.
    let extents = |block| if block == 30 { 500 } else { 2 };
    let lins: Vec<Lin> = (0..40).map(|block| fragmented_file(&mut fixture, session, block, extents(block))).collect();
    let snapshot = fixture.snapshot("before").id;
    resize(&mut fixture, lins[3], 1);
    fixture.remove(Lin::ROOT, "5").unwrap();
    let read = |view: &View, lins: &[Lin]| {
        let inode = |&lin: &Lin| (view.file(lin).ok(), view.links(lin).ok(), view.list_extents(lin, 1, 1000).ok());
        lins.iter().rev().map(inode).collect::<Vec<_>>()
    };
    for (view, families) in [(fixture.view(), 4), (fixture.view().at(snapshot).unwrap(), 7)] {
        let ahead = view.with_read_ahead(lins.iter().copied());
        view.take_lookups();
        read(&ahead, &lins[..30]);
        assert_eq!(view.take_lookups(), families);
        assert_eq!(read(&ahead, &lins), read(&view, &lins));
    }
}

#[test]
fn record_is_looked_up_once_until_a_record_changes() {
    let (mut fixture, _) = Fixture::with_pool();
    let exists = |view: &View| view.cached_record::<Blocklist>(Blocklist::NAME).unwrap().is_some();
    let before = fixture.view();
    assert!(!exists(&before));
    let update = RecordUpdate::default().put(Blocklist::NAME, &Blocklist::default(), Condition::Absent);
    fixture.run(update.into()).unwrap();
    assert!(exists(&fixture.view()) && !exists(&before));

    fixture.file(Lin::ROOT, "file");
    let after = fixture.view();
    assert_eq!(point_lookups(|| assert!(exists(&after))), 0);
}

#[test]
fn topology_and_short_lists_of_records_are_read_once_until_they_change() {
    let (mut fixture, _) = Fixture::with_pool();
    let count = |view: &View| view.records::<Blocklist>().unwrap().len();
    for number in 0..20 {
        let before = fixture.view();
        let groups = before.placement_groups().unwrap();
        assert_eq!(count(&before), number);
        fixture.file(Lin::ROOT, &number.to_string());
        let after = fixture.view();
        after.take_lookups();
        assert_eq!(after.placement_groups().unwrap(), groups);
        assert_eq!(count(&after), number);
        assert_eq!(after.take_lookups(), u64::from(number >= 16), "{number} records");

        let update = RecordUpdate::default().put(&number.to_string(), &Blocklist::default(), Condition::Absent);
        fixture.run(update.into()).unwrap();
        assert_eq!(count(&fixture.view()), number + 1);
        assert_eq!(count(&before), number);
    }
}

#[test]
fn known_path_needs_no_scan_and_follows_a_move() {
    let (mut fixture, _) = Fixture::with_pool();
    let old = fixture.directory(Lin::ROOT, "old");
    let new = fixture.directory(Lin::ROOT, "new");
    let moved = fixture.directory(old, "moved");
    let file = fixture.file(moved, "file");
    let before = fixture.view();
    assert!(before.is_beneath(file, Lin::ROOT).unwrap());
    assert_eq!(iterator_seeks(|| assert!(before.is_beneath(moved, Lin::ROOT).unwrap())), 0);

    fixture.rename((old, "moved"), (new, "moved"), RenameMode::Replace).unwrap();
    let is_beneath_each = |view: &View| [old, new].map(|root| view.is_beneath(file, root).unwrap());
    assert_eq!(is_beneath_each(&fixture.view()), [false, true]);
    assert_eq!(is_beneath_each(&before), [true, false]);
}

#[test]
fn path_of_a_new_file_needs_no_scan_until_it_has_another_name() {
    let (mut fixture, _) = Fixture::with_pool();
    let first = fixture.directory(Lin::ROOT, "first");
    let second = fixture.directory(Lin::ROOT, "second");
    let confined_to = |root| Subject {
        root,
        read_only: false,
        credentials: Credentials::ROOT,
        principal: None,
        skips_ancestors: false,
        hides_snapshots: false,
        unconfirmed_groups: Vec::new(),
    };
    let change = create(first, "file", FileKind::File);
    let file = attributes(fixture.run(Operation::ChangeAs { subject: Box::new(confined_to(first)), change })).lin;
    let is_in = |view: &View, root| view.authorize(&confined_to(root), file, Need::Read).is_ok();
    let before = fixture.view();
    assert_eq!(iterator_seeks(|| assert!(is_in(&before, first))), 0);
    let inline = Content::Inline(vec![1].into());
    assert_eq!(iterator_seeks(|| _ = attributes(fixture.write(file, inline))), 0, "nor does its first write");

    fixture.change(Change::Link { lin: file, parent: second, name: name("link") }).unwrap();
    assert!(is_in(&fixture.view(), second) && !is_in(&before, second));
    fixture.remove(first, "file").unwrap();
    assert_eq!([first, second].map(|root| is_in(&fixture.view(), root)), [false, true]);
}

#[test]
fn diff_lists_new_files_without_reading_their_inodes() {
    let (mut fixture, _) = Fixture::with_pool();
    let base = fixture.snapshot("base");
    let files = ["a", "b", "c"].map(|name| fixture.file(Lin::ROOT, name));
    let view = fixture.view();
    view.take_rows_read(Family::Inode);
    let changes = view.changed_after(base.id, None, 10).unwrap().changes;
    let created = changes.iter().filter(|change| change.flags.contains(ChangeFlags::CREATED));
    assert_eq!(Vec::from_iter(created.map(|change| change.lin)), files);
    assert_eq!(view.take_rows_read(Family::Inode), 2, "only their directory is read, before and after");
}
