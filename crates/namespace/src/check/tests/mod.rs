//! Violates each invariant with raw writes and expects the check to report it.

mod audit;
mod blocks;
mod replicas;
mod flags;
mod handles;
mod locks;
mod pins;
mod quotas;
mod records;
mod world;

use bytes::Bytes;
use types::{BLOCK_LENGTH_MAX, Device, FileKind, Lin, Outcome, Revision, SessionId, SnapshotId};

use self::world::{Rows, SPECIAL, World, name};
use crate::family::Family;
use crate::history::{Moment, version};
use crate::keys::{ChangedKey, ContentKey, DeadKey, EntryKey, ExtentKey, Key as _, LinkKey, RememberedKey, XattrKey};
use crate::meta;
use crate::rows::{Body, ChangedRow, EntryRow, Present, RememberedRow, RunRow};
use crate::tables::{Changes, Deadlist, Entries, Extents, Inodes, Links, Remembered, Xattrs};
use crate::tails::ROW_LENGTH_MAX;

#[test]
fn detects_entry_link_mismatch() {
    let world = World::new();
    let (f, file, directory) = (world.entry("f"), world.file, world.directory);
    let link = |lin| LinkKey { lin, parent: directory, name: name("f") };
    world.break_rows(|rows| rows.delete::<Entries>(&f), Family::Link, "link has no directory entry");
    world.break_rows(|rows| rows.delete::<Links>(&link(file)), Family::Dentry, "entry has no link row");
    let missing = "inode is missing or of a different kind";
    world.break_rows(|rows| rows.edit::<Entries>(&f, |entry| entry.row.lin = Lin(999)), Family::Dentry, missing);
    let kind = FileKind::Pipe;
    world.break_rows(|rows| rows.edit::<Entries>(&f, |entry| entry.row.kind = kind), Family::Dentry, missing);
    let lost = |rows: &mut Rows<'_>| rows.put_head::<Links>(&link(Lin(999)), Revision(1), Present);
    world.break_rows(lost, Family::Link, "inode does not exist");
    let in_file = EntryKey { parent: file, name: name("x") };
    let entry = EntryRow { lin: file, kind: FileKind::File };
    let inside = |rows: &mut Rows<'_>| rows.put_head::<Entries>(&in_file, Revision(1), entry);
    world.break_rows(inside, Family::Dentry, "parent is not a directory");
    let alone = |rows: &mut Rows<'_>| rows.put_head::<Xattrs>(&xattr(Lin(999)), Revision(1), Bytes::new());
    world.break_rows(alone, Family::Xattr, "inode does not exist");
}

fn xattr(lin: Lin) -> XattrKey {
    XattrKey { lin, name: Bytes::from_static(b"user.x") }
}

#[test]
fn detects_broken_ancestor_chain() {
    let world = World::new();
    let (directory, below) = (world.directory, world.below);
    let link = |lin, parent, text| LinkKey { lin, parent, name: name(text) };
    let again = |rows: &mut Rows<'_>| rows.put_head::<Links>(&link(below, Lin::ROOT, "b"), Revision(1), Present);
    world.break_rows(again, Family::Inode, "directory has 2 parent links");
    let root = |rows: &mut Rows<'_>| rows.put_head::<Links>(&link(Lin::ROOT, below, "r"), Revision(1), Present);
    world.break_rows(root, Family::Inode, "directory has 1 parent links");
    let move_to = |rows: &mut Rows<'_>, parent| {
        rows.delete::<Links>(&link(directory, Lin::ROOT, "d"));
        rows.put_head::<Links>(&link(directory, parent, "d"), Revision(1), Present);
    };
    world.break_rows(|rows| move_to(rows, below), Family::Link, "ancestor chain contains a cycle");
    world.break_rows(|rows| move_to(rows, Lin(999)), Family::Link, "ancestor chain does not reach the root");
}

#[test]
fn detects_wrong_inode_counts() {
    let world = World::new();
    let (directory, file) = (world.directory, world.file);
    let size = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&directory, |inode| inode.row.size += 1);
    world.break_rows(size, Family::Inode, "entries");
    let nlink = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&directory, |inode| inode.row.nlink += 1);
    world.break_rows(nlink, Family::Inode, "found 1 subdirectories");
    let nlink = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&file, |inode| inode.row.nlink += 1);
    world.break_rows(nlink, Family::Inode, "found 2 links");
    let xattrs = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&directory, |inode| inode.row.xattrs += 1);
    world.break_rows(xattrs, Family::Inode, "xattr count is wrong: found 1");
    let usage = |rows: &mut Rows<'_>| rows.edit_progress(|progress| progress.usage.bytes += 1);
    world.break_rows(usage, Family::Meta, "recorded usage is");
    let orphans = |rows: &mut Rows<'_>| rows.edit_progress(|progress| progress.orphans += 1);
    world.break_rows(orphans, Family::Meta, "found 0 orphan ranges, counter says 1");
}

#[test]
fn detects_body_kind_mismatch() {
    let world = World::new();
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
        let put = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&world.lin(text), |inode| inode.row.body = body);
        world.break_rows(put, Family::Inode, reason);
    }
    for (text, _) in SPECIAL {
        let longer = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&world.lin(text), |inode| inode.row.size += 1);
        world.break_rows(longer, Family::Inode, reason);
    }
    let link = world.lin("link");
    let mut old = version::<Inodes>(&world.database, Moment::Head, &link).unwrap().unwrap().row;
    old.body = Body::Nothing;
    world.break_rows(|rows| rows.put_old::<Inodes>(&link, (1, 2), old), Family::InodeHistory, reason);
}

#[test]
fn detects_invalid_extents() {
    let world = World::new();
    let extents = world.extents(world.file);
    let (first, last) = (extents[0].0, extents.last().unwrap().0);
    let longer = |rows: &mut Rows<'_>, key, by| rows.edit_extent(key, |extent| extent.length += by);
    let reason = "extent does not fit its block";
    world.break_rows(|rows| longer(rows, first, 1), Family::Extent, reason);
    let long = |rows: &mut Rows<'_>| rows.edit_extent(first, |extent| extent.block_length = BLOCK_LENGTH_MAX + 1);
    world.break_rows(long, Family::Extent, reason);
    let mut old = extents[0].1.row.clone();
    if let RunRow::Block(extent) = &mut old {
        extent.block_offset = extent.block_length;
    }
    world.break_rows(|rows| rows.put_old::<Extents>(&first, (1, 2), old), Family::ExtentHistory, reason);
    let next = extents[1].0;
    let over = |rows: &mut Rows<'_>| longer(rows, next, 1);
    world.break_rows(over, Family::Extent, "extent overlaps its predecessor");
    let short = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&world.file, |inode| inode.row.size = last.offset + 1);
    world.break_rows(short, Family::Extent, "extent reaches past the end of the file");
    let other = |rows: &mut Rows<'_>| {
        rows.edit::<Inodes>(&world.file, |inode| inode.row.body = Body::Extents(Revision(999)));
    };
    world.break_rows(other, Family::Extent, "extent belongs to no file and is not an orphan");
}

#[test]
fn detects_invalid_tails() {
    let world = World::new();
    let tails: Vec<_> = world.extents(world.tailed).into_iter().map(|(key, _)| key).collect();
    let set_tail = |rows: &mut Rows<'_>, key, length| {
        rows.edit::<Extents>(key, |version| version.row = RunRow::Tail(vec![0; length].into()));
    };
    let reason = "tail is empty or exceeds the row limit";
    world.break_rows(|rows| set_tail(rows, &tails[0], 0), Family::Extent, reason);
    world.break_rows(|rows| set_tail(rows, &tails[1], ROW_LENGTH_MAX + 1), Family::Extent, reason);
    let old = RunRow::Tail(Bytes::new());
    world.break_rows(|rows| rows.put_old::<Extents>(&tails[0], (1, 2), old), Family::ExtentHistory, reason);
    world.break_rows(|rows| set_tail(rows, &tails[0], 4097), Family::Extent, "extent overlaps its predecessor");
    world.break_rows(|rows| set_tail(rows, &tails[1], 912), Family::Extent, "extent reaches past the end of the file");
    let stray = ExtentKey { content: ContentKey { since: Revision(1), ..tails[0].content }, offset: 0 };
    let put = |rows: &mut Rows<'_>| rows.put_head::<Extents>(&stray, Revision(1), RunRow::Tail(vec![7].into()));
    world.break_rows(put, Family::Extent, "extent belongs to no file and is not an orphan");
}

#[test]
fn detects_row_on_wrong_deadlist() {
    let world = World::new();
    let dead = world.dead(Family::ExtentHistory);
    assert_eq!(dead.snapshot, world.first);
    let unlisted = |rows: &mut Rows<'_>| rows.delete::<Deadlist>(&dead);
    world.break_rows(unlisted, Family::ExtentHistory, "row is on 0 deadlists");
    let second = DeadKey { snapshot: world.second, ..dead.clone() };
    let both = |rows: &mut Rows<'_>| rows.put::<Deadlist>(&second, &Present);
    world.break_rows(both, Family::ExtentHistory, "row is on 2 deadlists");
    let (key, row) = world.extents(world.file).remove(0);
    let later = (key.content.since.0, world.second.0 + 1);
    let outlives = |rows: &mut Rows<'_>| {
        rows.put_old::<Extents>(&key, later, row.row);
        let (snapshot, key, birth) = (world.first, key.encode(), Revision(later.0));
        rows.put::<Deadlist>(&DeadKey { snapshot, family: Family::ExtentHistory, key, birth }, &Present);
    };
    world.break_rows(outlives, Family::Deadlist, "row is also visible in newer snapshot");
}

#[test]
fn detects_invalid_deadlist_entry() {
    let world = World::new();
    let dead = world.dead(Family::ExtentHistory);
    let living = DeadKey {
        snapshot: world.first,
        family: Family::Changed,
        key: world.changed(world.file).encode(),
        birth: Revision(world.file.0),
    };
    let of_the_head = DeadKey { family: Family::Extent, ..dead.clone() };
    let wrong = [
        (living, "entry does not name a dead row"),
        (of_the_head, "entry does not name a dead row"),
        (DeadKey { snapshot: SnapshotId(999), ..dead.clone() }, "snapshot does not exist"),
        (DeadKey { birth: Revision(dead.birth.0 - 1), ..dead.clone() }, "entry does not name a dead row"),
        (DeadKey { snapshot: world.second, ..dead.clone() }, "row died before the snapshot was taken"),
        (DeadKey { birth: Revision(world.second.0), ..dead }, "row is newer than the snapshot"),
    ];
    for (key, reason) in wrong {
        world.break_rows(|rows| rows.put::<Deadlist>(&key, &Present), Family::Deadlist, reason);
    }
}

#[test]
fn detects_overlapping_versions() {
    let world = World::new();
    let dead = world.dead(Family::ExtentHistory);
    let key = ExtentKey::decode(&dead.key).unwrap();
    let (row, head) = (world.extents(world.file).remove(0).1.row, world.extents(world.file));
    let (birth, death) = (dead.birth.0, world.second.0);
    let within = |rows: &mut Rows<'_>| rows.put_old::<Extents>(&key, (birth + 1, death), row.clone());
    world.break_rows(within, Family::ExtentHistory, "lifetime overlaps the previous version");
    let backward = |rows: &mut Rows<'_>| rows.put_old::<Extents>(&key, (death, death), row.clone());
    world.break_rows(backward, Family::ExtentHistory, "lifetime overlaps the previous version");
    let (first, version) = &head[0];
    let with_head = (1, version.revision.0 + 1);
    let beside = |rows: &mut Rows<'_>| rows.put_old::<Extents>(first, with_head, row.clone());
    world.break_rows(beside, Family::ExtentHistory, "lifetime overlaps the head version");
}

#[test]
fn detects_change_index_mismatch() {
    let world = World::new();
    let lin = world.file;
    let key = world.changed(lin);
    world.break_rows(|rows| rows.delete::<Changes>(&key), Family::Inode, "inode is missing from the change index");
    let early = ChangedKey { revision: Revision(world.first.0 - 1), lin };
    let row = ChangedRow { flags: 1 };
    world.break_rows(|rows| rows.put::<Changes>(&early, &row), Family::Changed, "inode points to a different change index row");
    let moved = |rows: &mut Rows<'_>| {
        rows.delete::<Changes>(&key);
        rows.put::<Changes>(&early, &row);
        rows.edit::<Inodes>(&lin, |inode| inode.row.changed = early.revision);
    };
    world.break_rows(moved, Family::Inode, "change index row is too old to appear in a snapshot diff");
    let tombstone = world.dead(Family::Changed);
    let forgotten = |rows: &mut Rows<'_>| rows.delete::<Deadlist>(&tombstone);
    world.break_rows(forgotten, Family::Changed, "row is on 0 deadlists");
}

#[test]
fn detects_change_without_inode_update() {
    let world = World::new();
    let later = Revision(meta::progress(&world.database).unwrap().revision.0 + 1);
    let reason = "row changed without an update of its inode";
    let file = world.file;
    let link = LinkKey { lin: file, parent: world.directory, name: name("f") };
    let extent = world.extents(file).remove(0).0;
    world.break_rows(
        |rows| rows.edit::<Entries>(&world.entry("f"), |row| row.revision = later),
        Family::Dentry,
        reason,
    );
    world.break_rows(|rows| rows.edit::<Links>(&link, |row| row.revision = later), Family::Link, reason);
    world.break_rows(|rows| rows.edit::<Extents>(&extent, |row| row.revision = later), Family::Extent, reason);
    for wrong in [Revision(file.0 - 1), later] {
        let saved = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&file, |inode| inode.revision = wrong);
        world.break_rows(saved, Family::Inode, "inode revision is before its creation or in the future");
    }
    let attribute = xattr(world.directory);
    world.break_rows(|rows| rows.edit::<Xattrs>(&attribute, |row| row.revision = later), Family::Xattr, reason);
    // Taking a snapshot updates no inode.
    let (key, version) = world.extents(file).remove(0);
    let died = |rows: &mut Rows<'_>| rows.put_old::<Extents>(&key, (file.0, world.second.0), version.row);
    world.break_rows(died, Family::ExtentHistory, reason);
}

#[test]
fn detects_invalid_session_state() {
    let world = World::new();
    let row = RememberedRow { result: Ok(Outcome::Done) };
    for (session, sequence) in [(world.session, 0), (world.session, 1025), (SessionId(999), 1)] {
        let key = RememberedKey { session, sequence };
        let put = |rows: &mut Rows<'_>| rows.put::<Remembered>(&key, &row);
        world.break_rows(put, Family::Remembered, "result is outside its session's window");
    }
    let ahead = |rows: &mut Rows<'_>| rows.edit_session(world.session, |session| session.renewed = 1);
    world.break_rows(ahead, Family::Session, "lease renewed at a future tick");
}
