//! Every invariant that the check knows, broken behind the store's back: the check has to name the row.

mod audit;
mod blocks;
mod copies;
mod flags;
mod holds;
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
fn entries_and_links_belong_together() {
    let world = World::new();
    let (f, file, directory) = (world.entry("f"), world.file, world.directory);
    let link = |lin| LinkKey { lin, parent: directory, name: name("f") };
    world.break_rows(|rows| rows.delete::<Entries>(&f), Family::Link, "it has no entry");
    world.break_rows(|rows| rows.delete::<Links>(&link(file)), Family::Dentry, "it has no link");
    let missing = "its inode is of another kind or missing";
    world.break_rows(|rows| rows.edit::<Entries>(&f, |entry| entry.row.lin = Lin(999)), Family::Dentry, missing);
    let kind = FileKind::Pipe;
    world.break_rows(|rows| rows.edit::<Entries>(&f, |entry| entry.row.kind = kind), Family::Dentry, missing);
    let lost = |rows: &mut Rows<'_>| rows.put_head::<Links>(&link(Lin(999)), Revision(1), Present);
    world.break_rows(lost, Family::Link, "its inode is not there");
    let in_file = EntryKey { parent: file, name: name("x") };
    let entry = EntryRow { lin: file, kind: FileKind::File };
    let inside = |rows: &mut Rows<'_>| rows.put_head::<Entries>(&in_file, Revision(1), entry);
    world.break_rows(inside, Family::Dentry, "its parent is no directory");
    let alone = |rows: &mut Rows<'_>| rows.put_head::<Xattrs>(&xattr(Lin(999)), Revision(1), Bytes::new());
    world.break_rows(alone, Family::Xattr, "its inode is not there");
}

fn xattr(lin: Lin) -> XattrKey {
    XattrKey { lin, name: Bytes::from_static(b"user.x") }
}

#[test]
fn a_directory_has_one_name_and_its_way_up_ends_at_the_root() {
    let world = World::new();
    let (directory, below) = (world.directory, world.below);
    let link = |lin, parent, text| LinkKey { lin, parent, name: name(text) };
    let again = |rows: &mut Rows<'_>| rows.put_head::<Links>(&link(below, Lin::ROOT, "b"), Revision(1), Present);
    world.break_rows(again, Family::Inode, "the directory has 2 names");
    let root = |rows: &mut Rows<'_>| rows.put_head::<Links>(&link(Lin::ROOT, below, "r"), Revision(1), Present);
    world.break_rows(root, Family::Inode, "the directory has 1 names");
    let move_to = |rows: &mut Rows<'_>, parent| {
        rows.delete::<Links>(&link(directory, Lin::ROOT, "d"));
        rows.put_head::<Links>(&link(directory, parent, "d"), Revision(1), Present);
    };
    world.break_rows(|rows| move_to(rows, below), Family::Link, "the way up is a cycle");
    world.break_rows(|rows| move_to(rows, Lin(999)), Family::Link, "the way up does not end at the root");
}

#[test]
fn what_an_inode_counts_is_there() {
    let world = World::new();
    let (directory, file) = (world.directory, world.file);
    let size = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&directory, |inode| inode.row.size += 1);
    world.break_rows(size, Family::Inode, "entries");
    let nlink = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&directory, |inode| inode.row.nlink += 1);
    world.break_rows(nlink, Family::Inode, "it has 1 subdirectories");
    let nlink = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&file, |inode| inode.row.nlink += 1);
    world.break_rows(nlink, Family::Inode, "it has 2 links");
    let xattrs = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&directory, |inode| inode.row.xattrs += 1);
    world.break_rows(xattrs, Family::Inode, "it has 1 extended attributes");
    let usage = |rows: &mut Rows<'_>| rows.edit_progress(|progress| progress.usage.bytes += 1);
    world.break_rows(usage, Family::Meta, "the usage says");
    let orphans = |rows: &mut Rows<'_>| rows.edit_progress(|progress| progress.orphans += 1);
    world.break_rows(orphans, Family::Meta, "there are 0 orphans and not 1");
}

#[test]
fn the_body_is_that_of_the_kind() {
    let world = World::new();
    let reason = "its body is that of another kind, or of another length";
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
fn extents_lie_apart_within_their_file_and_their_block() {
    let world = World::new();
    let extents = world.extents(world.file);
    let (first, last) = (extents[0].0, extents.last().unwrap().0);
    let longer = |rows: &mut Rows<'_>, key, by| rows.edit_extent(key, |extent| extent.length += by);
    let reason = "it does not lie within its block";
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
    world.break_rows(over, Family::Extent, "it overlaps the one before it");
    let short = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&world.file, |inode| inode.row.size = last.offset + 1);
    world.break_rows(short, Family::Extent, "it reaches beyond its file");
    let other = |rows: &mut Rows<'_>| {
        rows.edit::<Inodes>(&world.file, |inode| inode.row.body = Body::Extents(Revision(999)));
    };
    world.break_rows(other, Family::Extent, "it is of no file, and no orphan");
}

#[test]
fn tails_have_bytes_and_lie_apart_within_their_file() {
    let world = World::new();
    let tails: Vec<_> = world.extents(world.tailed).into_iter().map(|(key, _)| key).collect();
    let hold = |rows: &mut Rows<'_>, key, length| {
        rows.edit::<Extents>(key, |version| version.row = RunRow::Tail(vec![0; length].into()));
    };
    let reason = "its bytes are none, or more than a row has";
    world.break_rows(|rows| hold(rows, &tails[0], 0), Family::Extent, reason);
    world.break_rows(|rows| hold(rows, &tails[1], ROW_LENGTH_MAX + 1), Family::Extent, reason);
    let old = RunRow::Tail(Bytes::new());
    world.break_rows(|rows| rows.put_old::<Extents>(&tails[0], (1, 2), old), Family::ExtentHistory, reason);
    world.break_rows(|rows| hold(rows, &tails[0], 4097), Family::Extent, "it overlaps the one before it");
    world.break_rows(|rows| hold(rows, &tails[1], 912), Family::Extent, "it reaches beyond its file");
    let stray = ExtentKey { content: ContentKey { since: Revision(1), ..tails[0].content }, offset: 0 };
    let put = |rows: &mut Rows<'_>| rows.put_head::<Extents>(&stray, Revision(1), RunRow::Tail(vec![7].into()));
    world.break_rows(put, Family::Extent, "it is of no file, and no orphan");
}

#[test]
fn an_old_version_is_on_the_list_of_one_snapshot_which_is_the_last_that_sees_it() {
    let world = World::new();
    let dead = world.dead(Family::ExtentHistory);
    assert_eq!(dead.snapshot, world.first);
    let nobody = |rows: &mut Rows<'_>| rows.delete::<Deadlist>(&dead);
    world.break_rows(nobody, Family::ExtentHistory, "0 snapshots have it on their lists");
    let second = DeadKey { snapshot: world.second, ..dead.clone() };
    let both = |rows: &mut Rows<'_>| rows.put::<Deadlist>(&second, &Present);
    world.break_rows(both, Family::ExtentHistory, "2 snapshots have it on their lists");
    let (key, row) = world.extents(world.file).remove(0);
    let later = (key.content.since.0, world.second.0 + 1);
    let outlives = |rows: &mut Rows<'_>| {
        rows.put_old::<Extents>(&key, later, row.row);
        let (snapshot, key, birth) = (world.first, key.encode(), Revision(later.0));
        rows.put::<Deadlist>(&DeadKey { snapshot, family: Family::ExtentHistory, key, birth }, &Present);
    };
    world.break_rows(outlives, Family::Deadlist, "which is younger, sees the row, too");
}

#[test]
fn a_list_belongs_to_a_snapshot_and_names_rows_that_are_there() {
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
        (living, "it names no row that is dead"),
        (of_the_head, "it names no row that is dead"),
        (DeadKey { snapshot: SnapshotId(999), ..dead.clone() }, "its snapshot is not there"),
        (DeadKey { birth: Revision(dead.birth.0 - 1), ..dead.clone() }, "it names no row that is dead"),
        (DeadKey { snapshot: world.second, ..dead.clone() }, "the row had died before its snapshot was taken"),
        (DeadKey { birth: Revision(world.second.0), ..dead }, "its snapshot does not see the row"),
    ];
    for (key, reason) in wrong {
        world.break_rows(|rows| rows.put::<Deadlist>(&key, &Present), Family::Deadlist, reason);
    }
}

#[test]
fn the_versions_of_a_key_live_one_after_the_other() {
    let world = World::new();
    let dead = world.dead(Family::ExtentHistory);
    let key = ExtentKey::decode(&dead.key).unwrap();
    let (row, head) = (world.extents(world.file).remove(0).1.row, world.extents(world.file));
    let (birth, death) = (dead.birth.0, world.second.0);
    let within = |rows: &mut Rows<'_>| rows.put_old::<Extents>(&key, (birth + 1, death), row.clone());
    world.break_rows(within, Family::ExtentHistory, "it lives at the same time as the one before it");
    let backward = |rows: &mut Rows<'_>| rows.put_old::<Extents>(&key, (death, death), row.clone());
    world.break_rows(backward, Family::ExtentHistory, "it lives at the same time as the one before it");
    let (first, version) = &head[0];
    let with_head = (1, version.revision.0 + 1);
    let beside = |rows: &mut Rows<'_>| rows.put_old::<Extents>(first, with_head, row.clone());
    world.break_rows(beside, Family::ExtentHistory, "it lives at the same time as the row of the head");
}

#[test]
fn the_change_index_has_every_inode_where_it_is_looked_for() {
    let world = World::new();
    let lin = world.file;
    let key = world.changed(lin);
    world.break_rows(|rows| rows.delete::<Changes>(&key), Family::Inode, "the change index does not have it");
    let early = ChangedKey { revision: Revision(world.first.0 - 1), lin };
    let row = ChangedRow { flags: 1 };
    world.break_rows(|rows| rows.put::<Changes>(&early, &row), Family::Changed, "the inode has another row");
    let moved = |rows: &mut Rows<'_>| {
        rows.delete::<Changes>(&key);
        rows.put::<Changes>(&early, &row);
        rows.edit::<Inodes>(&lin, |inode| inode.row.changed = early.revision);
    };
    world.break_rows(moved, Family::Inode, "who asks for what changed since a snapshot does not find it");
    let mourned = world.dead(Family::Changed);
    let forgotten = |rows: &mut Rows<'_>| rows.delete::<Deadlist>(&mourned);
    world.break_rows(forgotten, Family::Changed, "0 snapshots have it on their lists");
}

#[test]
fn an_inode_is_saved_with_everything_that_is_its_own() {
    let world = World::new();
    let later = Revision(meta::progress(&world.database).unwrap().revision.0 + 1);
    let reason = "its inode was not saved with it";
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
        world.break_rows(saved, Family::Inode, "it is older than its LIN, or of an operation that is to come");
    }
    let attribute = xattr(world.directory);
    world.break_rows(|rows| rows.edit::<Xattrs>(&attribute, |row| row.revision = later), Family::Xattr, reason);
    // The operation that took the snapshot has saved no inode.
    let (key, version) = world.extents(file).remove(0);
    let died = |rows: &mut Rows<'_>| rows.put_old::<Extents>(&key, (file.0, world.second.0), version.row);
    world.break_rows(died, Family::ExtentHistory, reason);
}

#[test]
fn a_session_remembers_what_lies_in_its_window_and_was_heard_of_before_now() {
    let world = World::new();
    let row = RememberedRow { result: Ok(Outcome::Done) };
    for (session, sequence) in [(world.session, 0), (world.session, 1025), (SessionId(999), 1)] {
        let key = RememberedKey { session, sequence };
        let put = |rows: &mut Rows<'_>| rows.put::<Remembered>(&key, &row);
        world.break_rows(put, Family::Remembered, "it is outside of its session's window");
    }
    let ahead = |rows: &mut Rows<'_>| rows.edit_session(world.session, |session| session.renewed = 1);
    world.break_rows(ahead, Family::Session, "it was heard of in a tick that is to come");
}
