//! Flips bits in the file tables of a random history, and compares what is salvaged with what was there.

use std::collections::BTreeMap;

use bytes::Bytes;
use namespace::{Family, StoredContent, View};
use types::{
    Account, Attributes, Change, Content, FileExtent, FileKind, Limits, Lin, Operation, QuotaOperation, SnapshotState,
};

use super::History;
use crate::fixture::{Fixture, extent};

const SEEDS: u64 = 3;
const STEPS: u64 = 150;
/// Enough for tables of several blocks.
const FILES_PER_ROUND: u64 = 100;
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
        let rounds: [&[Family]; 6] = [
            &[Family::Xattr],
            &[Family::Inode],
            &[Family::Extent],
            &[Family::Dentry, Family::Extent],
            &[Family::Inode, Family::Link, Family::Extent, Family::Xattr],
            &HISTORIES,
        ];
        for (round, families) in rounds.into_iter().enumerate() {
            add_files(&mut fixture, &format!("round {round}"));
            let before = fixture.view();
            let losses = fixture.damage_and_salvage(families, |bound| seed.below(bound)).losses;
            let after = fixture.view();
            let [old, new] = [&before, &after].map(list);
            compare_head(&old, &new, &losses);
            compare_snapshots(&before, &after, &losses);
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
