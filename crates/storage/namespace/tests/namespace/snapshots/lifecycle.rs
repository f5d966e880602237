//! Snapshot reads and deletion.

use bytes::Bytes;
use namespace::{Failure, StoredContent};
use types::{Change, Content, FileKind, Lin, NodeId, OperationError, RecordKind, RenameMode, SnapshotState, XattrMode};

use crate::fixture::{Fixture, attributes, extent, name};

#[test]
fn snapshot_preserves_all_state() {
    let (mut fixture, session) = Fixture::with_pool();
    let d = fixture.directory(Lin::ROOT, "d");
    let f = fixture.file(d, "f");
    let xattr = Bytes::from_static(b"user.a");
    let set = |value: &'static [u8]| Change::SetXattr {
        lin: f,
        name: xattr.clone(),
        value: Bytes::from_static(value),
        mode: XattrMode::Any,
    };
    fixture.write(f, Content::Extents(vec![extent(session, 1, 0, 100)])).unwrap();
    fixture.change(set(b"old")).unwrap();
    let before = fixture.view().attributes(f).unwrap();
    let snapshot = fixture.snapshot("s");

    fixture.write(f, Content::Extents(vec![extent(session, 2, 50, 100)])).unwrap();
    fixture.change(set(b"new")).unwrap();
    fixture.rename((d, "f"), (Lin::ROOT, "g"), RenameMode::NoReplace).unwrap();
    fixture.remove_directory(Lin::ROOT, "d").unwrap();
    fixture.file(Lin::ROOT, "h");
    fixture.remove(Lin::ROOT, "g").unwrap();

    let then = fixture.view().at(snapshot.id).unwrap();
    assert_eq!(fixture.names(&then, Lin::ROOT), ["d"]);
    assert_eq!(fixture.names(&then, d), ["f"]);
    assert_eq!(then.attributes(f).unwrap(), before);
    assert_eq!(then.xattr(f, &xattr).unwrap(), "old");
    assert_eq!(then.links(f).unwrap(), [(d, name("f"))]);
    let extents = then.extents(f, 0, 10).unwrap();
    assert_eq!(extents.len(), 1);
    assert_eq!((extents[0].extent.length, extents[0].extent.block.sequence), (100, 1));
    assert_eq!(fixture.names(&fixture.view(), Lin::ROOT), ["h"]);
    let freed = fixture.view().freed(NodeId(1), None, 10).unwrap();
    assert_eq!(
        freed.into_iter().map(|replica| replica.block.sequence).collect::<Vec<_>>(),
        [2],
        "the snapshot needs block 1"
    );
    fixture.check();
}

#[test]
fn history_keeps_only_rows_visible_in_snapshots() {
    let mut fixture = Fixture::new();
    fixture.snapshot("s");
    let f = fixture.file(Lin::ROOT, "f");
    let before = fixture.view().check().unwrap();
    fixture.write(f, Content::Inline(Bytes::from_static(b"1"))).unwrap();
    fixture.write(f, Content::Inline(Bytes::from_static(b"2"))).unwrap();
    fixture.remove(Lin::ROOT, "f").unwrap();
    assert_eq!(before, []);
    // Only the root has an old version; the file was created after the snapshot.
    let rows = fixture.view().row_counts().unwrap();
    let old: u64 = rows.iter().filter(|(family, _)| family.name().ends_with("_history")).map(|(_, rows)| rows).sum();
    assert_eq!(old, 1, "{rows:?}");
    fixture.check();
}

#[test]
fn deleting_newer_snapshot_keeps_older_ones_rows() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    fixture.write(f, Content::Extents(vec![extent(session, 1, 0, 100)])).unwrap();
    let first = fixture.snapshot("first");
    fixture.write(f, Content::Extents(vec![extent(session, 2, 100, 100)])).unwrap();
    let second = fixture.snapshot("second");
    fixture.write(f, Content::Empty).unwrap();
    let freed = |fixture: &Fixture| {
        let replicas = fixture.view().freed(NodeId(1), None, 10).unwrap();
        replicas.into_iter().map(|replica| replica.block.sequence).collect::<Vec<_>>()
    };
    assert!(freed(&fixture).is_empty());
    assert!(fixture.drop_snapshot(second.id, 1) > 2, "in steps of one row");
    assert_eq!(freed(&fixture), [2]);
    let then = fixture.view().at(first.id).unwrap();
    assert_eq!(then.extents(f, 0, 10).unwrap().len(), 1);
    assert_eq!(then.attributes(f).unwrap().size, 100);
    fixture.check();
    fixture.drop_snapshot(first.id, 10_000);
    assert_eq!(freed(&fixture), [1, 2]);
    fixture.check();
}

#[test]
fn deleting_older_snapshot_keeps_newer_ones_rows() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    let first = fixture.snapshot("first");
    fixture.write(f, Content::Inline(Bytes::from_static(b"one"))).unwrap();
    let second = fixture.snapshot("second");
    fixture.remove(Lin::ROOT, "f").unwrap();
    fixture.drop_snapshot(first.id, 10_000);
    let then = fixture.view().at(second.id).unwrap();
    assert_eq!(then.content(f).unwrap(), StoredContent::Inline(Bytes::from_static(b"one")));
    fixture.check();
    fixture.drop_snapshot(second.id, 10_000);
    let rows = fixture.view().row_counts().unwrap();
    let left = |family: &str| rows.iter().find(|(of, _)| of.name() == family).map_or(0, |(_, rows)| *rows);
    assert_eq!((left("inode_history"), left("deadlist"), left("snapshot"), left("changed")), (0, 0, 0, 1));
}

#[test]
fn dying_snapshot_is_unreadable_and_frees_its_name() {
    let mut fixture = Fixture::new();
    let snapshot = fixture.snapshot("s");
    let taken = fixture.change(Change::cluster_snapshot("s"));
    assert_eq!(taken, Err(OperationError::RecordExists { what: RecordKind::Snapshot, name: "s".into() }));
    let step = Change::DropStep { snapshot: snapshot.id, rows_max: 1 };
    assert!(matches!(fixture.change(step.clone()), Err(OperationError::InUse { .. })), "it is live");
    fixture.file(Lin::ROOT, "f");
    fixture.change(Change::DeleteSnapshot { snapshot: snapshot.id }).unwrap();
    assert!(matches!(fixture.view().at(snapshot.id), Err(Failure::Rejected(OperationError::NoRecord { .. }))));
    assert_eq!(fixture.view().snapshot(snapshot.id).unwrap().state, SnapshotState::Deleting);
    let again = fixture.snapshot("s");
    assert_ne!(again.id, snapshot.id);
    assert_eq!(fixture.view().snapshot_by_name("s").unwrap().id, again.id);
    while fixture.change(step.clone()) != Ok(types::Outcome::Remaining(0)) {}
    assert_eq!(fixture.view().snapshots().unwrap().len(), 1);
    assert_eq!(fixture.change(step), Ok(types::Outcome::Remaining(0)), "it is gone already");
    fixture.check();
}

#[test]
fn directory_is_paged_at_snapshot() {
    let mut fixture = Fixture::new();
    for text in ["a", "b", "c", "d"] {
        fixture.file(Lin::ROOT, text);
    }
    let snapshot = fixture.snapshot("s");
    fixture.remove(Lin::ROOT, "b").unwrap();
    fixture.remove(Lin::ROOT, "d").unwrap();
    fixture.file(Lin::ROOT, "bb");
    fixture.file(Lin::ROOT, "d");
    let then = fixture.view().at(snapshot.id).unwrap();
    let page = |after: Option<&str>| {
        let entries = then.read_directory(Lin::ROOT, after.map(name).as_ref(), 3).unwrap();
        entries.into_iter().map(|entry| entry.name.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(page(None), ["a", "b", "c"]);
    assert_eq!(page(Some("a")), ["b", "c", "d"]);
    assert_eq!(page(Some("b")), ["c", "d"]);
    assert_eq!(then.lookup(Lin::ROOT, &name("bb")).map_err(|error| error.kind()), Err(types::ErrorKind::NotFound));
    assert_eq!(attributes(fixture.change(crate::fixture::create(Lin::ROOT, "b", FileKind::File))).nlink, 1);
    fixture.check();
}
