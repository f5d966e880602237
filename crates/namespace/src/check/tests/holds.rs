//! Open handle corruption.

use types::{FileKind, Lin, LockKind, Revision, SessionId};

use super::world::{Rows, World, name};
use crate::family::Family;
use crate::keys::{EntryKey, HeldKey, LockedKey, OpenKey};
use crate::rows::{EntryRow, Present};
use crate::tables::{Entries, Held, Inodes, Locked, Opens, Scopes};

#[test]
fn detects_leaked_or_scoped_unlinked_inode() {
    let world = World::new();
    for lin in [world.held, world.removed] {
        let open = OpenKey { lin, session: world.session };
        let lost = |rows: &mut Rows<'_>| {
            rows.delete::<Opens>(&open);
            rows.delete::<Held>(&open.reversed());
            rows.edit_session(world.session, |session| session.handles = 1);
        };
        world.break_rows(lost, Family::Inode, "inode has no links and no open handles");
        let scope = |rows: &mut Rows<'_>| rows.put::<Scopes>(&lin, &world.directory);
        world.break_rows(scope, Family::Scope, "scope does not match the inode's location");
    }
}

#[test]
fn detects_removed_directory_with_entries() {
    let world = World::new();
    let reason = "removed directory has entries or links";
    let links = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&world.removed, |inode| inode.row.nlink = 2);
    world.break_rows(links, Family::Inode, reason);
    let entries = |rows: &mut Rows<'_>| {
        let key = EntryKey { parent: world.removed, name: name("x") };
        rows.put_head::<Entries>(&key, Revision(1), EntryRow { lin: world.file, kind: FileKind::File });
        rows.edit::<Inodes>(&world.removed, |inode| inode.row.size = 1);
    };
    world.break_rows(entries, Family::Inode, reason);
}

#[test]
fn detects_handle_index_mismatch() {
    let world = World::new();
    let open = OpenKey { lin: world.held, session: world.session };
    let reason = "pin is missing from the session row";
    world.break_rows(|rows| rows.delete::<Held>(&open.reversed()), Family::Open, reason);
    world.break_rows(|rows| rows.delete::<Held>(&open.reversed()), Family::Session, "handle count is wrong: found 1");
    let more = HeldKey { session: world.session, lin: world.file };
    world.break_rows(|rows| rows.put::<Held>(&more, &Present), Family::Held, "handle is missing from the inode index");
    world.break_rows(|rows| rows.put::<Held>(&more, &Present), Family::Session, "handle count is wrong: found 3");
    let nothing = OpenKey { lin: Lin(999), session: SessionId(999) };
    world.break_rows(|rows| rows.put::<Opens>(&nothing, &Present), Family::Open, "inode does not exist");
}

#[test]
fn detects_handle_or_lock_of_future_session() {
    let world = World::new();
    let held = HeldKey { session: SessionId(999), lin: world.file };
    let reason = "session id is in the future";
    let handles = |rows: &mut Rows<'_>| {
        rows.put::<Held>(&held, &Present);
        rows.put::<Opens>(&held.reversed(), &Present);
    };
    world.break_rows(handles, Family::Held, reason);
    let locked = LockedKey { session: SessionId(999), lin: world.file, kind: LockKind::Range };
    world.break_rows(|rows| rows.put::<Locked>(&locked, &Present), Family::Locked, reason);
}
