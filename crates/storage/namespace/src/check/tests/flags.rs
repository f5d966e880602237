//! Change flag corruption.

use bytes::Bytes;
use types::Revision;

use super::fixture::{Fixture, Rows, name};
use crate::schema::change_flags::ChangeFlags;
use crate::schema::family::Family;
use crate::schema::keys::{ChangedKey, Key as _, LinkKey, XattrKey};
use crate::schema::rows::ChangedRow;
use crate::schema::tables::{Changes, Inodes, Links, Xattrs};
use crate::storage::history::{ReadPoint, version};
use crate::storage::read::Read as _;

/// Clears flags in a change index row.
fn without(rows: &mut Rows<'_>, key: &ChangedKey, flags: ChangeFlags) {
    let row = rows.0.row::<Changes>(key).unwrap().unwrap();
    let flags = ChangeFlags::from_bits(row.flags).without(flags).bits();
    rows.put::<Changes>(key, &ChangedRow { flags, ..ChangedRow::default() });
}

#[test]
fn detects_unflagged_change() {
    let fixture = Fixture::new();
    let reason = "change is not flagged in the change index";
    let file = fixture.changed(fixture.file);
    let directory = fixture.changed(fixture.directory);
    for (key, flags, family) in [
        (file, ChangeFlags::CONTENT, Family::Extent),
        (file, ChangeFlags::CONTENT, Family::ExtentHistory),
        (file, ChangeFlags::XATTRS, Family::XattrHistory),
        (file, ChangeFlags::ATTRIBUTES, Family::InodeHistory),
        (directory, ChangeFlags::ATTRIBUTES, Family::Dentry),
        (directory, ChangeFlags::ATTRIBUTES, Family::DentryHistory),
    ] {
        fixture.assert_detects(|rows| without(rows, &key, flags), family, reason);
    }
    let link = LinkKey { lin: fixture.file, parent: fixture.directory, name: name("f") };
    let saved = version::<Inodes>(&fixture.database, ReadPoint::Head, &fixture.file).unwrap().unwrap().revision;
    let renamed = |rows: &mut Rows<'_>| rows.edit::<Links>(&link, |row| row.revision = saved);
    fixture.assert_detects(renamed, Family::Link, reason);
}

#[test]
fn detects_missing_created_or_removed_flag() {
    let fixture = Fixture::new();
    let created = fixture.changed(fixture.clone);
    let cleared = |rows: &mut Rows<'_>| without(rows, &created, ChangeFlags::CREATED);
    fixture.assert_detects(cleared, Family::Changed, "CREATED flag is missing");
    let removed = ChangedKey::decode(&fixture.dead(Family::Changed).key).unwrap();
    let reason = "REMOVED flag does not match the inode table";
    fixture.assert_detects(|rows| without(rows, &removed, ChangeFlags::REMOVED), Family::Changed, reason);
}

#[test]
fn detects_unflagged_change_before_removal() {
    let fixture = Fixture::new();
    let removed = ChangedKey::decode(&fixture.dead(Family::Changed).key).unwrap();
    let reason = "change is not flagged in the change index";
    let key = XattrKey { lin: removed.lin, name: Bytes::from_static(b"user.x") };
    let first = fixture.first.0;
    // One xattr is written after the snapshot and dies with the LIN; the other is removed earlier.
    for lived in [(first + 1, removed.revision.0), (removed.lin.0, first + 1)] {
        let old = |rows: &mut Rows<'_>| rows.put_old::<Xattrs>(&key, lived, Bytes::new());
        fixture.assert_detects(old, Family::Changed, reason);
    }
    let mut inode =
        version::<Inodes>(&fixture.database, ReadPoint::at(Revision(first)), &removed.lin).unwrap().unwrap().row;
    inode.mode += 1;
    let changed = |rows: &mut Rows<'_>| rows.put_old::<Inodes>(&removed.lin, (first + 1, removed.revision.0), inode);
    fixture.assert_detects(changed, Family::Changed, reason);
}
