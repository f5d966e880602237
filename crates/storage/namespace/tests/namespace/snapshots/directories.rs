//! Directory snapshots, beyond what the random histories cover: permissions, large files, space and costs.

use std::collections::BTreeMap;

use namespace::{Family, Need};
use types::{AttributeChanges, Change, Content, Credentials, Export, Lin, RenameMode, SessionId, SnapshotId};

use super::space::measure;
use crate::fixture::{Fixture, attributes, count_freed, extent, iterator_seeks, name, point_lookups, rows_scanned};

fn chmod(fixture: &mut Fixture, lin: Lin, mode: u32) {
    let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
    fixture.change(Change::SetAttributes { lin, changes }).unwrap();
}

fn open_directory(fixture: &mut Fixture, parent: Lin, name: &str) -> Lin {
    let lin = fixture.directory(parent, name);
    chmod(fixture, lin, 0o755);
    lin
}

/// Creates `file` with blocks of 3 bytes, whose sequence numbers start at `first`.
fn store(fixture: &mut Fixture, session: SessionId, parent: Lin, first: u64, blocks: u64) -> Lin {
    let lin = fixture.file(parent, "file");
    let extents = (0..blocks).map(|number| extent(session, first + number, number * 3, 3));
    attributes(fixture.write(lin, Content::Extents(extents.collect())));
    lin
}

fn may_read(fixture: &Fixture, snapshot: SnapshotId, lin: Lin) -> bool {
    let user =
        Export { root: Lin::ROOT, ..Export::default() }.subject(Credentials { uid: 77, gid: 77, groups: Vec::new() });
    fixture.view().at_covered(snapshot).unwrap().authorize(&user, lin, Need::Read).is_ok()
}

fn finish_deferred_work(fixture: &mut Fixture) {
    while fixture.view().has_deferred_work() {
        fixture.tick(1);
    }
}

#[test]
fn large_file_outside_is_freed_and_one_inside_is_kept_although_it_has_left() {
    let (mut fixture, session) = Fixture::with_pool();
    let [a, b] = ["a", "b"].map(|name| fixture.directory(Lin::ROOT, name));
    let kept = store(&mut fixture, session, a, 1, 5000);
    store(&mut fixture, session, b, 5001, 4000);
    let snapshot = fixture.directory_snapshot("of a", "/a");
    fixture.remove(b, "file").unwrap();
    fixture.rename((a, "file"), (b, "file"), RenameMode::Replace).unwrap();
    fixture.remove(b, "file").unwrap();
    fixture.remove_directory(Lin::ROOT, "a").unwrap();
    assert!(fixture.view().has_deferred_work());
    assert_eq!(measure(&fixture).bytes_by_directory, BTreeMap::from([(a, 15_000)]));

    finish_deferred_work(&mut fixture);
    assert_eq!(count_freed(&fixture), 4000);
    assert_eq!(fixture.view().at_covered(snapshot).unwrap().extents(kept, 0, usize::MAX).unwrap().len(), 5000);
    fixture.check();
    fixture.drop_snapshot(snapshot, 1000);
    finish_deferred_work(&mut fixture);
    assert_eq!(count_freed(&fixture), 9000);
}

#[test]
fn unrelated_snapshot_does_not_share_what_another_holds() {
    let (mut fixture, session) = Fixture::with_pool();
    let [_, b] = ["a", "b"].map(|name| fixture.directory(Lin::ROOT, name));
    store(&mut fixture, session, b, 1, 10);
    fixture.directory_snapshot("before", "/a");
    let whole = fixture.snapshot("whole").id;
    fixture.directory_snapshot("after", "/a");
    fixture.remove(b, "file").unwrap();
    assert_eq!(measure(&fixture).exclusive_bytes, BTreeMap::from([(whole, 30)]));
    assert!(fixture.view().rows_held_by_base(whole, 100).unwrap() > 10);
    fixture.drop_snapshot(whole, 1000);
    assert_eq!(count_freed(&fixture), 10);
}

#[test]
fn snapshot_that_does_not_cover_a_removed_file_does_not_reopen_it() {
    let (mut fixture, _) = Fixture::with_pool();
    let a = open_directory(&mut fixture, Lin::ROOT, "a");
    open_directory(&mut fixture, Lin::ROOT, "b");
    let private = open_directory(&mut fixture, a, "private");
    chmod(&mut fixture, private, 0o700);
    let file = fixture.file(a, "file");
    chmod(&mut fixture, file, 0o644);
    let first = fixture.directory_snapshot("first", "/a");
    assert!(may_read(&fixture, first, file));

    fixture.rename((a, "file"), (private, "file"), RenameMode::Replace).unwrap();
    (0..3).for_each(|number| _ = fixture.directory_snapshot(&number.to_string(), "/b"));
    fixture.directory_snapshot("second", "/a");
    fixture.remove(private, "file").unwrap();
    assert!(!may_read(&fixture, first, file));
    chmod(&mut fixture, private, 0o755);
    assert!(may_read(&fixture, first, file));
}

#[test]
fn file_with_too_many_links_to_follow_is_kept() {
    let (mut fixture, session) = Fixture::with_pool();
    let [b, a] = ["b", "a"].map(|name| fixture.directory(Lin::ROOT, name));
    let lin = store(&mut fixture, session, a, 1, 1);
    let links = (0..1100).map(|number| Change::Link { lin, parent: b, name: name(&number.to_string()) });
    assert!(fixture.apply_changes(links).iter().all(Result::is_ok));
    let snapshot = fixture.directory_snapshot("of a", "/a");
    attributes(fixture.write(lin, Content::Extents(vec![extent(session, 2, 0, 3)])));
    let then = fixture.view().at_covered(snapshot).unwrap();
    assert_eq!(then.extents(lin, 0, 9).unwrap()[0].extent.block.sequence, 1);
    assert_eq!(then.links(lin).unwrap(), [(a, name("file"))]);
    assert_eq!(fixture.view().snapshots_covering(lin).unwrap(), [snapshot]);
    fixture.check();
    fixture.drop_snapshot(snapshot, 1000);
    assert_eq!(count_freed(&fixture), 1);
}

#[test]
fn file_with_links_in_thousands_of_directories_outside_can_be_read() {
    let (mut fixture, session) = Fixture::with_pool();
    let outside = fixture.directory(Lin::ROOT, "outside");
    let parents = Vec::from_iter((0..8300).map(|number| fixture.directory(outside, &number.to_string())));
    let a = fixture.directory(Lin::ROOT, "a");
    let lin = store(&mut fixture, session, a, 1, 1);
    let links = parents.into_iter().map(|parent| Change::Link { lin, parent, name: name("link") });
    assert!(fixture.apply_changes(links).iter().all(Result::is_ok));
    let snapshot = fixture.directory_snapshot("of a", "/a");
    let then = fixture.view().at_covered(snapshot).unwrap();
    assert_eq!(then.extents(lin, 0, 9).unwrap().len(), 1);
    assert_eq!(then.links(lin).unwrap(), [(a, name("file"))]);
}

#[test]
fn diff_with_a_snapshot_of_a_new_or_removed_subdirectory_lists_nothing_beside_it() {
    let (mut fixture, _) = Fixture::with_pool();
    let a = fixture.directory(Lin::ROOT, "a");
    let beside = fixture.file(a, "file");
    let before = fixture.directory_snapshot("before", "/a");
    chmod(&mut fixture, beside, 0o600);
    let inner = fixture.directory(a, "inner");
    let between = fixture.directory_snapshot("between", "/a/inner");
    fixture.remove_directory(a, "inner").unwrap();
    chmod(&mut fixture, beside, 0o640);
    let after = fixture.directory_snapshot("after", "/a");
    for [base, to] in [[before, between], [between, after]] {
        let page = fixture.view().changed_since(Some(base), to, None, 100).unwrap();
        assert_eq!(Vec::from_iter(page.changes.iter().map(|change| change.lin)), [inner]);
    }
}

#[test]
fn removing_files_that_have_never_moved_takes_no_seek_for_their_links() {
    let seeks = |has_snapshot: bool| {
        let (mut fixture, _) = Fixture::with_pool();
        let [_, b] = ["a", "b"].map(|name| fixture.directory(Lin::ROOT, name));
        ["first", "second"].into_iter().for_each(|name| _ = fixture.file(b, name));
        if has_snapshot {
            fixture.directory_snapshot("of a", "/a");
        }
        fixture.remove(b, "first").unwrap();
        iterator_seeks(|| drop(fixture.remove(b, "second").unwrap()))
    };
    // A walk from the file's directory remains. One from the file would add two more.
    assert!(seeks(true) <= seeks(false) + 3, "{} and {}", seeks(true), seeks(false));
}

#[test]
fn link_that_a_snapshot_saw_counts_after_the_file_has_lost_it() {
    let (mut fixture, session) = Fixture::with_pool();
    let [a, b] = ["a", "b"].map(|name| fixture.directory(Lin::ROOT, name));
    let lin = store(&mut fixture, session, b, 1, 1);
    fixture.change(Change::Link { lin, parent: a, name: name("link") }).unwrap();
    let snapshot = fixture.directory_snapshot("of a", "/a");
    fixture.remove(a, "link").unwrap();
    fixture.remove(b, "file").unwrap();
    finish_deferred_work(&mut fixture);
    assert_eq!(fixture.view().at_covered(snapshot).unwrap().extents(lin, 0, 9).unwrap().len(), 1);
    fixture.check();
}

#[test]
fn deciding_on_a_row_reads_few_others_among_3000_snapshots() {
    let (mut fixture, session) = Fixture::with_pool();
    let homes = fixture.directory(Lin::ROOT, "homes");
    let directories = Vec::from_iter((0..=500).map(|number| fixture.directory(homes, &number.to_string())));
    let [covered, unrelated] = [directories[0], directories[500]].map(|home| fixture.directory(home, "work"));
    store(&mut fixture, session, covered, 1, 1);
    store(&mut fixture, session, unrelated, 2, 1);
    let snapshots = (0..3000).map(|number| Change::CreateSnapshot {
        name: number.to_string(),
        directory: types::RelativePath::parse(format!("/homes/{}", number % 500).as_bytes()).unwrap(),
    });
    let requests = snapshots.map(|change| crate::fixture::request(types::Operation::Change(change)));
    assert!(fixture.apply_all(requests.collect()).iter().all(Result::is_ok));
    let history = |fixture: &Fixture| {
        let counts = fixture.view().row_counts().unwrap().into_iter();
        counts.filter(|(family, _)| *family == Family::Deadlist).map(|(_, rows)| rows).sum::<u64>()
    };

    // A removal ends five rows: the entry, the link, the extent and two inodes. It also leaves a tombstone.
    for (directory, listed) in [(unrelated, 1), (covered, 7)] {
        let mut counts = [0; 3];
        counts[0] = rows_scanned(|| drop(fixture.remove(directory, "file").unwrap()));
        counts[1] = iterator_seeks(|| chmod(&mut fixture, directory, 0o700));
        counts[2] = point_lookups(|| chmod(&mut fixture, directories[1], 0o700));
        assert!(counts.iter().sum::<u64>() < 50, "{counts:?}");
        assert_eq!(history(&fixture), listed + 1, "the inode of another home is listed too");
    }
}
