//! Open handle corruption.

use types::{FileKind, Lin, LockKind, Revision, SessionId};

use super::fixture::{Fixture, Rows, name};
use crate::schema::family::Family;
use crate::schema::keys::{EntryKey, LockedKey, OpenKey, SessionHandleKey};
use crate::schema::rows::{EntryRow, HandleRow, Present};
use crate::schema::tables::{Entries, Inodes, Locked, Opens, Scopes, SessionHandle};

#[test]
fn detects_leaked_or_scoped_unlinked_inode() {
    let fixture = Fixture::new();
    for lin in [fixture.held, fixture.removed] {
        let open = OpenKey { lin, session: fixture.session };
        let lost = |rows: &mut Rows<'_>| {
            rows.delete::<Opens>(&open);
            rows.delete::<SessionHandle>(&open.reversed());
            rows.edit_session(fixture.session, |session| session.handles = 1);
        };
        fixture.assert_detects(lost, Family::Inode, "inode has no links and no open handles");
        let scope = |rows: &mut Rows<'_>| rows.put::<Scopes>(&lin, &fixture.directory);
        fixture.assert_detects(scope, Family::Meta, "unlinked: 1");
    }
}

#[test]
fn detects_removed_directory_with_entries() {
    let fixture = Fixture::new();
    let reason = "removed directory has entries or links";
    let links = |rows: &mut Rows<'_>| rows.edit::<Inodes>(&fixture.removed, |inode| inode.row.nlink = 2);
    fixture.assert_detects(links, Family::Inode, reason);
    let entries = |rows: &mut Rows<'_>| {
        let key = EntryKey { parent: fixture.removed, name: name("x") };
        rows.put_head::<Entries>(&key, Revision(1), EntryRow { lin: fixture.file, kind: FileKind::File });
        rows.edit::<Inodes>(&fixture.removed, |inode| inode.row.size = 1);
    };
    fixture.assert_detects(entries, Family::Inode, reason);
}

#[test]
fn detects_handle_index_mismatch() {
    let fixture = Fixture::new();
    let open = OpenKey { lin: fixture.held, session: fixture.session };
    let reason = "handle is missing from the session index";
    fixture.assert_detects(|rows| rows.delete::<SessionHandle>(&open.reversed()), Family::Open, reason);
    fixture.assert_detects(
        |rows| rows.delete::<SessionHandle>(&open.reversed()),
        Family::Session,
        "handle count is wrong: found 1",
    );
    let more = SessionHandleKey { session: fixture.session, lin: fixture.file };
    fixture.assert_detects(
        |rows| rows.put::<SessionHandle>(&more, &HandleRow::default()),
        Family::SessionHandle,
        "handle is missing from the inode index",
    );
    fixture.assert_detects(
        |rows| rows.put::<SessionHandle>(&more, &HandleRow::default()),
        Family::Session,
        "handle count is wrong: found 3",
    );
    let nothing = OpenKey { lin: Lin(999), session: SessionId(999) };
    fixture.assert_detects(|rows| rows.put::<Opens>(&nothing, &None), Family::Open, "inode does not exist");
}

#[test]
fn detects_handle_or_lock_of_future_session() {
    let fixture = Fixture::new();
    let held = SessionHandleKey { session: SessionId(999), lin: fixture.file };
    let reason = "session id is in the future";
    let handles = |rows: &mut Rows<'_>| {
        rows.put::<SessionHandle>(&held, &HandleRow::default());
        rows.put::<Opens>(&held.reversed(), &None);
    };
    fixture.assert_detects(handles, Family::SessionHandle, reason);
    let locked = LockedKey { session: SessionId(999), lin: fixture.file, kind: LockKind::Range };
    fixture.assert_detects(|rows| rows.put::<Locked>(&locked, &Present), Family::Locked, reason);
}
