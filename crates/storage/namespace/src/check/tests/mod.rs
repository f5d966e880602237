//! Violates each invariant with raw writes and expects the check to report it.

mod audit;
mod blocks;
mod fixture;
mod flags;
mod handles;
mod leases;
mod locks;
mod pins;
mod quotas;
mod records;
mod replicas;

use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use types::{BLOCK_LENGTH_MAX, Device, FileKind, Lin, Outcome, Revision, SessionId, SnapshotId};

use self::fixture::{Fixture, Rows, SPECIAL, name};
use crate::check::fsck;
use crate::error::StoreError;
use crate::fs::tails::ROW_LENGTH_MAX;
use crate::schema::family::Family;
use crate::schema::keys::{
    CachedResultKey, ChangedKey, ContentKey, DeadKey, EntryKey, ExtentKey, Key as _, LinkKey, XattrKey,
};
use crate::schema::rows::{Body, CachedResultRow, ChangedRow, EntryRow, ExtentRow, Present};
use crate::schema::tables::{CachedResult, Changes, Deadlist, Entries, Extents, Inodes, Links, Xattrs};
use crate::storage::cache::RowCache;
use crate::storage::history::{ReadPoint, version};
use crate::storage::meta;
use crate::storage::overlay::Overlay;

#[test]
fn detects_entry_link_mismatch() {
    let fixture = Fixture::new();
    let f = fixture.entry("f");
    let file = fixture.file;
    let directory = fixture.directory;
    let link = |lin| LinkKey { lin, parent: directory, name: name("f") };
    fixture.assert_detects(|rows| rows.delete::<Entries>(&f), Family::Link, "link has no directory entry");
    fixture.assert_detects(|rows| rows.delete::<Links>(&link(file)), Family::Dentry, "entry has no link row");
    let missing = "inode is missing or of a different kind";
    fixture.assert_detects(|rows| rows.edit::<Entries>(&f, |entry| entry.row.lin = Lin(999)), Family::Dentry, missing);
    let kind = FileKind::Pipe;
    fixture.assert_detects(|rows| rows.edit::<Entries>(&f, |entry| entry.row.kind = kind), Family::Dentry, missing);
    let lost = |rows: &mut Rows<'_>| rows.put_head::<Links>(&link(Lin(999)), Revision(1), Present);
    fixture.assert_detects(lost, Family::Link, "inode does not exist");
    let in_file = EntryKey { parent: file, name: name("x") };
    let entry = EntryRow { lin: file, kind: FileKind::File };
    let inside = |rows: &mut Rows<'_>| rows.put_head::<Entries>(&in_file, Revision(1), entry);
    fixture.assert_detects(inside, Family::Dentry, "parent is not a directory");
    let alone = |rows: &mut Rows<'_>| rows.put_head::<Xattrs>(&xattr(Lin(999)), Revision(1), Bytes::new());
    fixture.assert_detects(alone, Family::Xattr, "inode does not exist");
}

fn xattr(lin: Lin) -> XattrKey {
    XattrKey { lin, name: Bytes::from_static(b"user.x") }
}

#[test]
fn detects_broken_ancestor_chain() {
    let fixture = Fixture::new();
    let directory = fixture.directory;
    let below = fixture.below;
    let link = |lin, parent, text| LinkKey { lin, parent, name: name(text) };
    let again = |rows: &mut Rows<'_>| rows.put_head::<Links>(&link(below, Lin::ROOT, "b"), Revision(1), Present);
    fixture.assert_detects(again, Family::Inode, "directory has 2 parent links");
    let root = |rows: &mut Rows<'_>| rows.put_head::<Links>(&link(Lin::ROOT, below, "r"), Revision(1), Present);
    fixture.assert_detects(root, Family::Inode, "directory has 1 parent links");
    let move_to = |rows: &mut Rows<'_>, parent| {
        rows.delete::<Links>(&link(directory, Lin::ROOT, "d"));
        rows.put_head::<Links>(&link(directory, parent, "d"), Revision(1), Present);
    };
    fixture.assert_detects(|rows| move_to(rows, below), Family::Link, "ancestor chain contains a cycle");
    fixture.assert_detects(|rows| move_to(rows, Lin(999)), Family::Link, "ancestor chain does not reach the root");
}

#[test]
fn detects_wrong_inode_counts() {
    let fixture = Fixture::new();
    let directory = fixture.directory;
    let file = fixture.file;
    let size = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&directory, |inode| inode.row.size += 1);
    fixture.assert_detects(size, Family::Inode, "entries");
    let nlink = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&directory, |inode| inode.row.nlink += 1);
    fixture.assert_detects(nlink, Family::Inode, "found 1 subdirectories");
    let nlink = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&file, |inode| inode.row.nlink += 1);
    fixture.assert_detects(nlink, Family::Inode, "found 2 links");
    let xattrs = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&directory, |inode| inode.row.xattrs += 1);
    fixture.assert_detects(xattrs, Family::Inode, "xattr count is wrong: found 1");
    let usage = |rows: &mut Rows<'_>| rows.edit_progress(|progress| progress.usage.bytes += 1);
    fixture.assert_detects(usage, Family::Meta, "recorded usage is");
    let orphans = |rows: &mut Rows<'_>| rows.edit_progress(|progress| progress.orphans += 1);
    fixture.assert_detects(orphans, Family::Meta, "found 0 orphan ranges, counter says 1");
}

#[test]
fn detects_body_kind_mismatch() {
    let fixture = Fixture::new();
    let reason = "body does not match the inode's kind or size";
    let long = Bytes::from(vec![7; 5101]);
    for (text, body) in [
        ("f", Body::Nothing),
        ("f", Body::Target(Bytes::new())),
        ("f", Body::Inline(Bytes::new())),
        ("f", Body::Inline(long)),
        ("below", Body::Nothing),
        ("link", Body::Inline(Bytes::from_static(b"target"))),
        ("pipe", Body::Inline(Bytes::new())),
        ("socket", Body::Device(Device::default())),
        ("terminal", Body::Nothing),
        ("disk", Body::Extents(Revision(1))),
    ] {
        let put = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&fixture.lin(text), |inode| inode.row.body = body);
        fixture.assert_detects(put, Family::Inode, reason);
    }
    for (text, _) in SPECIAL {
        let longer = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&fixture.lin(text), |inode| inode.row.size += 1);
        fixture.assert_detects(longer, Family::Inode, reason);
    }
    let link = fixture.lin("link");
    let mut old = version::<Inodes>(&fixture.database, ReadPoint::Head, &link).unwrap().unwrap().row;
    old.body = Body::Nothing;
    fixture.assert_detects(|rows| rows.put_old::<Inodes>(&link, (1, 2), old), Family::InodeHistory, reason);
}

#[test]
fn detects_invalid_extents() {
    let fixture = Fixture::new();
    let extents = fixture.extents(fixture.file);
    let first = extents[0].0;
    let last = extents.last().unwrap().0;
    let longer = |rows: &mut Rows<'_>, key, by| rows.edit_extent(key, |extent| extent.length += by);
    let reason = "extent does not fit its block";
    fixture.assert_detects(|rows| longer(rows, first, 1), Family::Extent, reason);
    let long = |rows: &mut Rows<'_>| rows.edit_extent(first, |extent| extent.block_length = BLOCK_LENGTH_MAX + 1);
    fixture.assert_detects(long, Family::Extent, reason);
    let mut old = extents[0].1.row.clone();
    if let ExtentRow::Block(extent) = &mut old {
        extent.block_offset = extent.block_length;
    }
    fixture.assert_detects(|rows| rows.put_old::<Extents>(&first, (1, 2), old), Family::ExtentHistory, reason);
    let next = extents[1].0;
    let over = |rows: &mut Rows<'_>| longer(rows, next, 1);
    fixture.assert_detects(over, Family::Extent, "extent overlaps its predecessor");
    let short = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&fixture.file, |inode| inode.row.size = last.offset + 1);
    fixture.assert_detects(short, Family::Extent, "extent reaches past the end of the file");
    let other = |rows: &mut Rows<'_>| {
        rows.edit::<Inodes>(&fixture.file, |inode| inode.row.body = Body::Extents(Revision(999)));
    };
    fixture.assert_detects(other, Family::Extent, "extent belongs to no file and is not an orphan");
}

#[test]
fn detects_invalid_tails() {
    let fixture = Fixture::new();
    let tails: Vec<_> = fixture.extents(fixture.tailed).into_iter().map(|(key, _)| key).collect();
    let set_tail = |rows: &mut Rows<'_>, key, length| {
        rows.edit::<Extents>(key, |version| version.row = ExtentRow::Tail(vec![0; length].into()));
    };
    let reason = "tail is empty or exceeds the row limit";
    fixture.assert_detects(|rows| set_tail(rows, &tails[0], 0), Family::Extent, reason);
    fixture.assert_detects(|rows| set_tail(rows, &tails[1], ROW_LENGTH_MAX + 1), Family::Extent, reason);
    let old = ExtentRow::Tail(Bytes::new());
    fixture.assert_detects(|rows| rows.put_old::<Extents>(&tails[0], (1, 2), old), Family::ExtentHistory, reason);
    fixture.assert_detects(|rows| set_tail(rows, &tails[0], 4097), Family::Extent, "extent overlaps its predecessor");
    fixture.assert_detects(
        |rows| set_tail(rows, &tails[1], 912),
        Family::Extent,
        "extent reaches past the end of the file",
    );
    let stray = ExtentKey { content: ContentKey { since: Revision(1), ..tails[0].content }, offset: 0 };
    let put = |rows: &mut Rows<'_>| rows.put_head::<Extents>(&stray, Revision(1), ExtentRow::Tail(vec![7].into()));
    fixture.assert_detects(put, Family::Extent, "extent belongs to no file and is not an orphan");
}

#[test]
fn detects_row_on_wrong_deadlist() {
    let fixture = Fixture::new();
    let dead = fixture.dead(Family::ExtentHistory);
    assert_eq!(dead.snapshot, fixture.first);
    let unlisted = |rows: &mut Rows<'_>| rows.delete::<Deadlist>(&dead);
    fixture.assert_detects(unlisted, Family::ExtentHistory, "row is on 0 deadlists");
    let second = DeadKey { snapshot: fixture.second, ..dead.clone() };
    let both = |rows: &mut Rows<'_>| rows.put::<Deadlist>(&second, &Present);
    fixture.assert_detects(both, Family::ExtentHistory, "row is on 2 deadlists");
    let (key, row) = fixture.extents(fixture.file).remove(0);
    let later = (key.content.since.0, fixture.second.0 + 1);
    let outlives = |rows: &mut Rows<'_>| {
        rows.put_old::<Extents>(&key, later, row.row);
        let snapshot = fixture.first;
        let key = key.encode();
        let birth = Revision(later.0);
        rows.put::<Deadlist>(&DeadKey { snapshot, family: Family::ExtentHistory, key, birth }, &Present);
    };
    fixture.assert_detects(outlives, Family::Deadlist, "row is also visible in newer snapshot");
}

#[test]
fn detects_invalid_deadlist_entry() {
    let fixture = Fixture::new();
    let dead = fixture.dead(Family::ExtentHistory);
    let living = DeadKey {
        snapshot: fixture.first,
        family: Family::Changed,
        key: fixture.changed(fixture.file).encode(),
        birth: Revision(fixture.file.0),
    };
    let of_the_head = DeadKey { family: Family::Inode, ..dead.clone() };
    let wrong = [
        (living, "entry does not name a dead row"),
        (of_the_head, "entry does not name a dead row"),
        (DeadKey { family: Family::Extent, ..dead.clone() }, "entry does not name a region"),
        (DeadKey { snapshot: SnapshotId(999), ..dead.clone() }, "snapshot does not exist"),
        (DeadKey { birth: Revision(dead.birth.0 - 1), ..dead.clone() }, "entry does not name a dead row"),
        (DeadKey { snapshot: fixture.second, ..dead.clone() }, "row died before the snapshot was taken"),
        (DeadKey { birth: Revision(fixture.second.0), ..dead }, "row is newer than the snapshot"),
    ];
    for (key, reason) in wrong {
        fixture.assert_detects(|rows| rows.put::<Deadlist>(&key, &Present), Family::Deadlist, reason);
    }
}

#[test]
fn detects_overlapping_versions() {
    let fixture = Fixture::new();
    let dead = fixture.dead(Family::ExtentHistory);
    let key = ExtentKey::decode(&dead.key).unwrap();
    let row = fixture.extents(fixture.file).remove(0).1.row;
    let head = fixture.extents(fixture.file);
    let birth = dead.birth.0;
    let death = fixture.second.0;
    let within = |rows: &mut Rows<'_>| rows.put_old::<Extents>(&key, (birth + 1, death), row.clone());
    fixture.assert_detects(within, Family::ExtentHistory, "lifetime overlaps the previous version");
    let backward = |rows: &mut Rows<'_>| rows.put_old::<Extents>(&key, (death, death), row.clone());
    fixture.assert_detects(backward, Family::ExtentHistory, "lifetime overlaps the previous version");
    let (first, version) = &head[0];
    let with_head = (1, version.revision.0 + 1);
    let beside = |rows: &mut Rows<'_>| rows.put_old::<Extents>(first, with_head, row.clone());
    fixture.assert_detects(beside, Family::ExtentHistory, "lifetime overlaps the head version");
}

#[test]
fn detects_change_index_mismatch() {
    let fixture = Fixture::new();
    let lin = fixture.file;
    let key = fixture.changed(lin);
    fixture.assert_detects(
        |rows| rows.delete::<Changes>(&key),
        Family::Inode,
        "inode is missing from the change index",
    );
    let early = ChangedKey { revision: Revision(fixture.first.0 - 1), lin };
    let row = ChangedRow { flags: 1, ..ChangedRow::default() };
    fixture.assert_detects(
        |rows| rows.put::<Changes>(&early, &row),
        Family::Changed,
        "inode points to a different change index row",
    );
    let moved = |rows: &mut Rows<'_>| {
        rows.delete::<Changes>(&key);
        rows.put::<Changes>(&early, &row);
        rows.edit::<Inodes>(&lin, |inode| inode.row.changed = early.revision);
    };
    fixture.assert_detects(moved, Family::Inode, "change index row is too old to appear in a snapshot diff");
    let tombstone = fixture.dead(Family::Changed);
    let forgotten = |rows: &mut Rows<'_>| rows.delete::<Deadlist>(&tombstone);
    fixture.assert_detects(forgotten, Family::Changed, "row is on 0 deadlists");
}

#[test]
fn detects_change_without_inode_update() {
    let fixture = Fixture::new();
    let later = Revision(meta::progress(&fixture.database).unwrap().revision.0 + 1);
    let reason = "row changed without an update of its inode";
    let file = fixture.file;
    let link = LinkKey { lin: file, parent: fixture.directory, name: name("f") };
    let extent = fixture.extents(file).remove(0).0;
    fixture.assert_detects(
        |rows| rows.edit::<Entries>(&fixture.entry("f"), |row| row.revision = later),
        Family::Dentry,
        reason,
    );
    fixture.assert_detects(|rows| rows.edit::<Links>(&link, |row| row.revision = later), Family::Link, reason);
    fixture.assert_detects(|rows| rows.edit::<Extents>(&extent, |row| row.revision = later), Family::Extent, reason);
    for wrong in [Revision(file.0 - 1), later] {
        let saved = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&file, |inode| inode.revision = wrong);
        fixture.assert_detects(saved, Family::Inode, "inode revision is before its creation or in the future");
    }
    let attribute = xattr(fixture.directory);
    fixture.assert_detects(|rows| rows.edit::<Xattrs>(&attribute, |row| row.revision = later), Family::Xattr, reason);
    // Taking a snapshot updates no inode.
    let (key, version) = fixture.extents(file).remove(0);
    let died = |rows: &mut Rows<'_>| rows.put_old::<Extents>(&key, (file.0, fixture.second.0), version.row);
    fixture.assert_detects(died, Family::ExtentHistory, reason);
}

#[test]
fn detects_invalid_session_state() {
    let fixture = Fixture::new();
    let row = CachedResultRow { result: Ok(Outcome::Done) };
    for (session, sequence) in [(fixture.session, 0), (fixture.session, 1025), (SessionId(999), 1)] {
        let key = CachedResultKey { session, sequence };
        let put = |rows: &mut Rows<'_>| rows.put::<CachedResult>(&key, &row);
        fixture.assert_detects(put, Family::CachedResult, "result is outside its session's window");
    }
    let ahead = |rows: &mut Rows<'_>| rows.edit_session(fixture.session, |session| session.renewed = 1);
    fixture.assert_detects(ahead, Family::Session, "lease renewed at a future tick");
}

#[test]
fn fsck_counts_inconsistencies_beyond_those_listed() {
    let fixture = Fixture::new();
    let mut rows = Rows(Overlay::new(&fixture.database, RowCache::default()));
    for lin in 1000..1150 {
        rows.put_head::<Xattrs>(&xattr(Lin(lin)), Revision(1), Bytes::new());
    }
    let report = fsck(&rows.0, &AtomicBool::new(false)).unwrap();
    assert_eq!((report.inconsistencies.len(), report.total, report.is_complete), (100, 150, true));
}

#[test]
fn fsck_reports_undecodable_row() {
    let fixture = Fixture::new();
    let mut rows = Rows(Overlay::new(&fixture.database, RowCache::default()));
    rows.0.write(Family::Xattr, vec![0xff], Some(Vec::new()));
    let report = fsck(&rows.0, &AtomicBool::new(false)).unwrap();
    assert_eq!((report.total, report.is_complete), (1, false));
    assert_eq!(report.inconsistencies[0].to_string(), "xattr row ff: row is empty");
}

#[test]
fn fsck_can_be_cancelled() {
    let fixture = Fixture::new();
    assert!(matches!(fsck(&fixture.database, &AtomicBool::new(true)), Err(StoreError::Cancelled)));
}
