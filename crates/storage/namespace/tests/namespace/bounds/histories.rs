//! The rows that work reads must grow no faster than the number of snapshots, or of a file's hard links.

use std::collections::BTreeSet;

use namespace::{Family, Need, SpaceWalk};
use types::{Change, CloneRange, Content, Credentials, Lin, Operation, RenameMode, SnapshotId, Subject, XattrMode};

use crate::fixture::{Fixture, attributes, extent, freed, name, rename, rows_scanned};

/// Asserts that four times the size costs about four times as much, and not sixteen.
#[track_caller]
fn assert_linear(cost: impl Fn(u64) -> u64) {
    let [small, large] = [50, 200].map(cost);
    println!("{small} rows, then {large}");
    assert!(large <= 6 * small, "{small} rows, then {large}");
}

fn take_snapshots(fixture: &mut Fixture, count: u64, mut change: impl FnMut(&mut Fixture, u64)) -> Vec<SnapshotId> {
    let take = |number: u64| {
        change(fixture, number);
        fixture.snapshot(&number.to_string()).id
    };
    (0..count).map(take).collect()
}

/// Returns the rows that views read during `work`.
fn rows_read(fixture: &Fixture, work: impl FnOnce()) -> u64 {
    let take = || {
        let view = fixture.view();
        Family::ALL.into_iter().map(|family| view.take_rows_read(family)).sum()
    };
    let _earlier: u64 = take();
    work();
    take()
}

fn subject(credentials: Credentials) -> Subject {
    Subject {
        root: Lin::ROOT,
        read_only: false,
        credentials,
        principal: None,
        skips_ancestors: false,
        hides_snapshots: false,
        unconfirmed_groups: Vec::new(),
    }
}

/// Overwrites one block of a file before each snapshot.
fn overwritten_file(count: u64) -> (Fixture, Lin, Vec<SnapshotId>) {
    let (mut fixture, session) = Fixture::with_pool();
    let file = fixture.file(Lin::ROOT, "file");
    let snapshots = take_snapshots(&mut fixture, count, |fixture, number| {
        attributes(fixture.write(file, Content::Extents(vec![extent(session, number, 0, 1000)])));
        let value = number.to_string().into();
        fixture.change(Change::SetXattr { lin: file, name: "user.a".into(), value, mode: XattrMode::Any }).unwrap();
    });
    (fixture, file, snapshots)
}

#[test]
fn taking_and_deleting_snapshots_is_linear() {
    assert_linear(|count| {
        let mut fixture = Fixture::new();
        let work = || {
            let snapshots = take_snapshots(&mut fixture, count, |_, _| ());
            snapshots.into_iter().for_each(|snapshot| _ = fixture.drop_snapshot(snapshot, 10));
        };
        count + rows_scanned(work)
    });
}

#[test]
fn deleting_the_snapshots_of_an_overwritten_file_is_linear() {
    assert_linear(|count| {
        let (mut fixture, _, snapshots) = overwritten_file(count);
        let rows = rows_scanned(|| snapshots.into_iter().for_each(|id| _ = fixture.drop_snapshot(id, 100)));
        assert_eq!(BTreeSet::from_iter(freed(&fixture)), (0..count - 1).collect());
        fixture.check();
        rows
    });
}

#[test]
fn cost_of_an_overwrite_does_not_grow_with_the_snapshots() {
    assert_linear(|count| {
        let (mut fixture, file, _) = overwritten_file(count);
        let session = fixture.open_session();
        let overwrite =
            |number| _ = attributes(fixture.write(file, Content::Extents(vec![extent(session, number, 0, 1000)])));
        count + rows_scanned(|| (0..count).for_each(overwrite))
    });
}

/// Each block loses its two halves in turn, so the searches meet many versions of several keys.
#[test]
fn skipping_versions_misses_no_use_of_a_block() {
    const COUNT: u64 = 60;
    let (mut fixture, session) = Fixture::with_pool();
    let file = fixture.file(Lin::ROOT, "file");
    let snapshots = take_snapshots(&mut fixture, COUNT, |fixture, number| {
        let new = if number % 2 == 0 { extent(session, number, 0, 2000) } else { extent(session, number, 0, 1000) };
        attributes(fixture.write(file, Content::Extents(vec![new])));
    });
    // A large block is also seen by the next snapshot, at its second key.
    for number in (0..COUNT - 2).rev().filter(|number| number % 2 == 0) {
        fixture.drop_snapshot(snapshots[number as usize], 100);
        assert!(!freed(&fixture).contains(&number), "block {number} is in use");
        if number % 8 == 0 {
            fixture.drop_snapshot(snapshots[number as usize + 1], 100);
            assert!(freed(&fixture).contains(&number), "block {number} is unused");
        }
    }
    fixture.check();
}

#[test]
fn block_that_a_clone_has_brought_back_outlives_its_first_snapshot() {
    let (mut fixture, session) = Fixture::with_pool();
    let file = fixture.file(Lin::ROOT, "file");
    let overwrite = |fixture: &mut Fixture, number| {
        attributes(fixture.write(file, Content::Extents(vec![extent(session, number, 0, 4096)])));
    };
    let first = take_snapshots(&mut fixture, 30, overwrite)[0];
    let snapshot = Some(first);
    let back = CloneRange { from: file, snapshot, from_offset: 0, to: file, to_offset: 0, length: 4096, mtime: None };
    fixture.change(Change::Clone(back)).unwrap();
    let last = fixture.snapshot("with the clone").id;
    overwrite(&mut fixture, 30);
    fixture.drop_snapshot(first, 100);
    assert!(freed(&fixture).is_empty());
    fixture.check();
    fixture.drop_snapshot(last, 100);
    assert_eq!(freed(&fixture), [0]);
}

#[test]
fn reading_every_version_of_a_file_is_linear() {
    assert_linear(|count| {
        let (fixture, file, snapshots) = overwritten_file(count);
        let view = fixture.view();
        rows_read(&fixture, || {
            for (number, snapshot) in (0_u64..).zip(snapshots) {
                let then = view.at(snapshot).unwrap();
                // An offset within the extent also searches backwards.
                for offset in [0, 500] {
                    let extents = then.extents(file, offset, 10).unwrap();
                    assert_eq!(Vec::from_iter(extents.iter().map(|found| found.extent.block.sequence)), [number]);
                }
                let (xattrs, _) = then.xattrs_after(file, None, 1000).unwrap();
                assert_eq!(xattrs, [("user.a".into(), number.to_string().into())]);
            }
        })
    });
}

#[test]
fn listing_every_version_of_a_directory_is_linear() {
    assert_linear(|count| {
        let mut fixture = Fixture::new();
        fixture.file(Lin::ROOT, "a");
        fixture.file(Lin::ROOT, "z");
        let snapshots = take_snapshots(&mut fixture, count, |fixture, _| {
            fixture.file(Lin::ROOT, "new");
            fixture.rename((Lin::ROOT, "new"), (Lin::ROOT, "saved"), RenameMode::Replace).unwrap();
        });
        let view = fixture.view();
        let list = |snapshot| assert_eq!(fixture.names(&view.at(snapshot).unwrap(), Lin::ROOT), ["a", "saved", "z"]);
        rows_read(&fixture, || snapshots.into_iter().for_each(list))
    });
}

#[test]
fn access_to_every_version_of_a_removed_file_is_nearly_linear() {
    assert_linear(|count| {
        let mut fixture = Fixture::new();
        let file = fixture.file(Lin::ROOT, "file");
        let snapshots = take_snapshots(&mut fixture, count, |_, _| ());
        fixture.remove(Lin::ROOT, "file").unwrap();
        fixture.snapshot("without the file");
        let view = fixture.view();
        let user = subject(Credentials::new(4711, 4711));
        let check = |snapshot| view.at(snapshot).unwrap().authorize(&user, file, Need::Attributes).unwrap();
        rows_read(&fixture, || snapshots.into_iter().for_each(check))
    });
}

#[test]
fn adding_renaming_and_removing_hard_links_is_linear() {
    assert_linear(|count| {
        let mut fixture = Fixture::new();
        let lin = fixture.file(Lin::ROOT, "file");
        let directories: Vec<Lin> =
            (0..count).map(|number| fixture.directory(Lin::ROOT, &number.to_string())).collect();
        fixture.snapshot("before");
        let steps: [fn(Lin, Lin) -> Change; 3] = [
            |lin, parent| Change::Link { lin, parent, name: name("link") },
            |_, parent| rename((parent, "link"), (parent, "renamed"), RenameMode::Replace),
            |_, parent| Change::Remove { parent, name: name("renamed"), expect: types::Removal::NotDirectory },
        ];
        let work = || {
            for change in steps.iter().flat_map(|step| directories.iter().map(move |parent| step(lin, *parent))) {
                fixture.run(Operation::ChangeAs { subject: Box::new(subject(Credentials::ROOT)), change }).unwrap();
            }
        };
        count + rows_scanned(work)
    });
}

#[test]
fn measuring_the_space_of_an_overwritten_file_is_linear() {
    assert_linear(|count| {
        let (fixture, ..) = overwritten_file(count);
        let mut walk = SpaceWalk::default();
        let rows = rows_read(&fixture, || fixture.view().advance_space_walk(&mut walk, usize::MAX).unwrap());
        assert_eq!(walk.space.snapshot_bytes, 1000 * (count - 1));
        rows
    });
}
