//! Change flag corruption.

use bytes::Bytes;
use types::Revision;

use super::world::{Rows, World, name};
use crate::changes::ChangeFlags;
use crate::family::Family;
use crate::history::{Moment, version};
use crate::keys::{ChangedKey, Key as _, LinkKey, XattrKey};
use crate::read::Read as _;
use crate::rows::ChangedRow;
use crate::tables::{Changes, Inodes, Links, Xattrs};

/// Clears flags in a change index row.
fn without(rows: &mut Rows<'_>, key: &ChangedKey, flags: ChangeFlags) {
    let row = rows.0.row::<Changes>(key).unwrap().unwrap();
    let flags = ChangeFlags::from_bits(row.flags).without(flags).bits();
    rows.put::<Changes>(key, &ChangedRow { flags });
}

#[test]
fn detects_unflagged_change() {
    let world = World::new();
    let reason = "change is not flagged in the change index";
    let (file, directory) = (world.changed(world.file), world.changed(world.directory));
    for (key, flags, family) in [
        (file, ChangeFlags::CONTENT, Family::Extent),
        (file, ChangeFlags::CONTENT, Family::ExtentHistory),
        (file, ChangeFlags::XATTRS, Family::XattrHistory),
        (file, ChangeFlags::ATTRIBUTES, Family::InodeHistory),
        (directory, ChangeFlags::ATTRIBUTES, Family::Dentry),
        (directory, ChangeFlags::ATTRIBUTES, Family::DentryHistory),
    ] {
        world.break_rows(|rows| without(rows, &key, flags), family, reason);
    }
    let link = LinkKey { lin: world.file, parent: world.directory, name: name("f") };
    let saved = version::<Inodes>(&world.database, Moment::Head, &world.file).unwrap().unwrap().revision;
    let renamed = |rows: &mut Rows<'_>| rows.edit::<Links>(&link, |row| row.revision = saved);
    world.break_rows(renamed, Family::Link, reason);
}

#[test]
fn detects_missing_created_or_removed_flag() {
    let world = World::new();
    let created = world.changed(world.clone);
    let cleared = |rows: &mut Rows<'_>| without(rows, &created, ChangeFlags::CREATED);
    world.break_rows(cleared, Family::Changed, "CREATED flag is missing");
    let removed = ChangedKey::decode(&world.dead(Family::Changed).key).unwrap();
    let reason = "REMOVED flag does not match the inode table";
    world.break_rows(|rows| without(rows, &removed, ChangeFlags::REMOVED), Family::Changed, reason);
}

#[test]
fn detects_unflagged_change_before_removal() {
    let world = World::new();
    let removed = ChangedKey::decode(&world.dead(Family::Changed).key).unwrap();
    let reason = "change is not flagged in the change index";
    let (key, first) = (XattrKey { lin: removed.lin, name: Bytes::from_static(b"user.x") }, world.first.0);
    // One xattr is written after the snapshot and dies with the LIN; the other is removed earlier.
    for lived in [(first + 1, removed.revision.0), (removed.lin.0, first + 1)] {
        let old = |rows: &mut Rows<'_>| rows.put_old::<Xattrs>(&key, lived, Bytes::new());
        world.break_rows(old, Family::Changed, reason);
    }
    let mut inode = version::<Inodes>(&world.database, Moment::At(Revision(first)), &removed.lin).unwrap().unwrap().row;
    inode.mode += 1;
    let changed = |rows: &mut Rows<'_>| rows.put_old::<Inodes>(&removed.lin, (first + 1, removed.revision.0), inode);
    world.break_rows(changed, Family::Changed, reason);
}
