//! Flips bits in the tables of a random history, and compares what is salvaged with what was there.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use namespace::{Family, StoredContent, View};
use types::{
    Account, Attributes, BlockId, Change, CloneRange, Content, FileExtent, FileKind, Limits, Lin, NewLocation,
    NewReplicas, Operation, PgId, PgVersion, QuotaOperation, Relocation, ReplicaSet, RequestKey, SnapshotState,
};

use super::History;
use crate::fixture::{Fixture, extent};

/// One history goes through every round of damage.
const SEEDS: u64 = 0;
const STEPS: u64 = 150;
/// Enough for tables of several blocks.
const FILES_PER_ROUND: u64 = 100;
/// The families whose damage costs no file and no snapshot.
const DERIVED: [Family; 7] =
    [Family::Changed, Family::Deadlist, Family::Block, Family::GroupBlock, Family::Scope, Family::Usage, Family::Audit];
/// Their damage costs no file either, but ends the sessions.
const BOOKKEEPING: [Family; 9] = [
    Family::Reference,
    Family::TailLength,
    Family::Freed,
    Family::Session,
    Family::Open,
    Family::SessionHandle,
    Family::Lock,
    Family::Locked,
    Family::Pin,
];
const HISTORIES: [Family; 5] =
    [Family::InodeHistory, Family::DentryHistory, Family::LinkHistory, Family::ExtentHistory, Family::XattrHistory];

#[derive(Debug, PartialEq)]
struct Inode {
    attributes: Attributes,
    content: StoredContent,
    extents: Vec<FileExtent>,
    xattrs: Vec<(Bytes, Bytes)>,
}

/// Inodes by path.
type Listing = BTreeMap<String, Inode>;

#[test]
fn salvage_keeps_each_file_whole_or_reports_it() {
    let mut lost = 0;
    let mut kept = 0;
    for seed in testkit::seeds(SEEDS) {
        let mut history = History::new(seed);
        history.has_leases = false;
        (0..STEPS).for_each(|step| history.step(step));
        let History { seed, mut fixture, .. } = history;
        let rounds: [&[Family]; 11] = [
            &[Family::Changed, Family::Block, Family::Usage],
            &[Family::Deadlist, Family::GroupBlock, Family::Scope, Family::Audit],
            &DERIVED,
            &[Family::Xattr],
            &[Family::Inode],
            &[Family::Extent, Family::Block, Family::GroupBlock],
            &[Family::Dentry, Family::Extent],
            &[Family::Inode, Family::Link, Family::Extent, Family::Xattr],
            &HISTORIES,
            &BOOKKEEPING,
            &[Family::Location],
        ];
        for (round, families) in rounds.into_iter().enumerate() {
            if families == BOOKKEEPING || families == [Family::Location] {
                add_special_files(&mut fixture, &format!("round {round}"));
            } else {
                add_files(&mut fixture, &format!("round {round}"));
            }
            let before = fixture.view();
            let losses = fixture.damage_and_salvage(families, |bound| seed.below(bound)).losses;
            let after = fixture.view();
            let [old, new] = [&before, &after].map(list);
            compare_head(&old, &new, &losses);
            compare_snapshots(&before, &after, &losses);
            if families.iter().all(|family| DERIVED.contains(family)) {
                assert!(old == new, "{families:?}: {losses:#?}");
                compare_derived(&before, &after, &losses);
            }
            if families == BOOKKEEPING {
                assert!(old == new && after.sessions(None, 1).unwrap().is_empty(), "{losses:#?}");
            } else if families == [Family::Location] {
                let mut gone = old.keys().filter(|path| !new.contains_key(*path));
                assert!(gone.all(|path| path.ends_with("/moved") || path.ends_with("/clone")), "{losses:#?}");
            }
            lost += old.len() - new.len();
            kept += new.values().filter(|inode| !inode.extents.is_empty()).count();
        }
        for snapshot in fixture.view().snapshots().unwrap() {
            if snapshot.state == SnapshotState::Deleting {
                fixture.change(Change::DropStep { snapshot: snapshot.id, rows_max: 10_000 }).unwrap();
            }
        }
        fixture.check();
    }
    assert!((lost > 0 && kept > lost) || !testkit::uses_fixed_seeds(), "{lost} files were lost and {kept} kept");
}

#[test]
fn entries_and_links_that_are_damaged_in_different_places_complete_each_other() {
    let mut fixture = Fixture::new();
    for number in 0..1000 {
        fixture.file(Lin::ROOT, &format!("{number:03}"));
    }
    let before = list(&fixture.view());
    // The first block of the entries, and one in the middle of the links.
    let calls = Cell::new(0);
    let below = |bound: u64| if calls.replace(calls.get() + 1) == 3 { bound - 1 } else { 0 };
    let salvaged = fixture.damage_and_salvage(&[Family::Dentry, Family::Link], below);
    assert!(salvaged.losses.is_empty() && list(&fixture.view()) == before, "{salvaged:?}");
}

/// Adds a directory with a quota, and files of which a snapshot sees some. Flushes in between, so that tables overlap.
fn add_files(fixture: &mut Fixture, name: &str) {
    let session = fixture.open_session();
    let directory = fixture.directory(Lin::ROOT, name);
    let limits = Limits { bytes: Some(1 << 40), inodes: None };
    fixture.run(Operation::Quota(QuotaOperation::Set { account: Account::Directory(directory), limits })).unwrap();
    for number in 0..FILES_PER_ROUND {
        let lin = fixture.file(directory, &number.to_string());
        let extents = (0..2).map(|part| extent(session, 2 * number + part, part * 100, 100)).collect();
        fixture.write(lin, Content::Extents(extents)).unwrap();
        if number == FILES_PER_ROUND / 2 {
            fixture.snapshot(name);
            fixture.remove(directory, "0").unwrap();
            fixture.store.flush().unwrap();
        }
    }
}

/// Adds a file with a moved block, its clone, a file with a tail, and a removed file that is open.
fn add_special_files(fixture: &mut Fixture, name: &str) {
    let session = fixture.open_session();
    let directory = fixture.directory(Lin::ROOT, name);
    let [moved, to, tail, open] = ["moved", "clone", "tail", "open"].map(|name| fixture.file(directory, name));
    for (sequence, lin) in (0..).zip([moved, tail, open]) {
        fixture.write(lin, Content::Extents(vec![extent(session, sequence, 0, 100)])).unwrap();
    }
    let clone = CloneRange { from: moved, snapshot: None, from_offset: 0, to, to_offset: 0, length: 100, mtime: None };
    fixture.change(Change::Clone(clone)).unwrap();
    fixture.append(tail, Content::Inline(Bytes::from_static(b"tail"))).unwrap();
    let key = RequestKey { session, sequence: 1, low_water: 1 };
    fixture.run_in(key, Operation::Change(Change::OpenHandle { lin: open })).unwrap();
    fixture.remove(directory, "open").unwrap();
    let [block, id] = [0, 3].map(|sequence| BlockId { session, sequence });
    let from = fixture.view().block_location(block).unwrap().unwrap();
    let new = NewReplicas { id, length: 100, pg: PgId(2), pg_version: PgVersion(1), acknowledged: ReplicaSet(0b111) };
    fixture.run(Operation::Relocate(vec![Relocation { block, from, to: NewLocation::Replicas(new) }])).unwrap();
}

fn list(view: &View) -> Listing {
    let mut listing = Listing::new();
    let mut pending = vec![("/".to_owned(), Lin::ROOT)];
    while let Some((path, lin)) = pending.pop() {
        let mut attributes = view.attributes(lin).unwrap();
        let mut extents = Vec::new();
        if attributes.kind == FileKind::Directory {
            let entries = view.read_directory(lin, None, 1000).unwrap();
            // The lost entries are compared by themselves.
            assert_eq!(std::mem::take(&mut attributes.size), entries.len() as u64, "{path}");
            attributes.allocated = 0;
            attributes.nlink = 0;
            let parent = path.trim_end_matches('/');
            pending.extend(entries.into_iter().map(|entry| (format!("{parent}/{}", entry.name), entry.lin)));
        } else if attributes.kind == FileKind::File {
            extents = view.list_extents(lin, 0, 1000).unwrap().extents;
        }
        let content = view.content(lin).unwrap();
        listing.insert(path, Inode { attributes, content, extents, xattrs: view.xattrs(lin).unwrap() });
    }
    listing
}

/// Asserts that every remaining path has its old data, and that a file which has lost xattrs is private.
fn compare_data(old: &Listing, new: &Listing) {
    for (path, inode) in new {
        let was = &old[path];
        assert!(inode.content == was.content && inode.extents == was.extents, "{path}: {was:?} became {inode:?}");
        let mode = if inode.xattrs == was.xattrs { was.attributes.mode } else { was.attributes.mode & !0o077 };
        let expected = Attributes { mode, xattrs: inode.attributes.xattrs, ..was.attributes.clone() };
        assert!(expected.kind == FileKind::Directory || inode.attributes == expected, "{path}: {was:?}, {inode:?}");
    }
}

fn compare_head(old: &Listing, new: &Listing, losses: &[String]) {
    compare_data(old, new);
    for (path, inode) in old {
        let item = format!("  {path}");
        let is_reported = losses.iter().any(|line| line.split(" (also in ").next() == Some(item.as_str()));
        assert!(new.get(path) == Some(inode) || is_reported, "{path} is not in {losses:#?}");
        assert!(new.contains_key(path) || inode.attributes.kind != FileKind::Directory, "{path}");
    }
}

/// Compares what `fsck` cannot verify: tombstones, and the report of lost audit records.
fn compare_derived(before: &View, after: &View, losses: &[String]) {
    for snapshot in before.snapshots().unwrap().iter().filter(|snapshot| snapshot.state == SnapshotState::Live) {
        let [old, new] = [before, after].map(|view| {
            let changes = view.changed_after(snapshot.id, None, usize::MAX).unwrap().changes;
            changes.iter().map(|change| change.lin).collect::<BTreeSet<_>>()
        });
        assert_eq!(old, new, "the changes since {}", snapshot.name);
    }
    let [old, new] = [before, after].map(|view| view.audit_log(None, usize::MAX).unwrap().len());
    let report = format!("{} records of the audit log", old - new);
    assert!(old == new || losses.iter().any(|line| line.starts_with(&report)), "{report}: {losses:#?}");
}

fn compare_snapshots(before: &View, after: &View, losses: &[String]) {
    for snapshot in before.snapshots().unwrap().iter().filter(|snapshot| snapshot.state == SnapshotState::Live) {
        let Ok(then) = after.at(snapshot.id) else {
            assert!(losses.contains(&format!("  {}", snapshot.name)), "{} is not in {losses:#?}", snapshot.name);
            continue;
        };
        let [old, new] = [&before.at(snapshot.id).unwrap(), &then].map(list);
        compare_data(&old, &new);
        for path in old.keys().filter(|path| !new.contains_key(*path)) {
            // Its directory may have had another path in other snapshots.
            let name = format!("/{} (", path.rsplit('/').next().unwrap());
            assert!(losses.iter().any(|line| line.contains(&name)), "{path} is not in {losses:#?}");
        }
    }
}
