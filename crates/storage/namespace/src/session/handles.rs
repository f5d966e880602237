//! Open handles, which keep an unlinked file or removed directory alive as in POSIX.
//!
//! A session has at most one handle per inode; the client counts its own descriptors. An inode with no links and no
//! handles is deleted. When a session ends, its handles are released in bounded steps: the leader repeats
//! `CloseSession` until none are left.
//!
//! The holder of a lease opens files without handles at first. Its revocation therefore leaves a *stand-in*: a session that nobody
//! can use, and that gets a handle of each file which leaves one of the leased directories, until it expires.

use std::collections::BTreeSet;

use types::{FileKind, Lin, OperationError, Outcome, SessionId};

use super::leases::HOLDERS_MAX;
use super::{LEASE_TICKS, SESSIONS_MAX};
use crate::error::{Failure, Result};
use crate::schema::keys::{EntryKey, OpenKey};
use crate::schema::rows::{HandleRow, SessionRow};
use crate::schema::tables::{Cooldowns, Entries, Opens, SessionHandle, SessionLease, Sessions};
use crate::storage::{Read as _, ReadPoint, Rows, Transaction, version};

/// Maximum open handles per session; bounds the cleanup after it ends.
pub const HANDLES_MAX: u64 = 65_536;
/// Handles of an ended session released per operation.
const RELEASED_PER_STEP_MAX: usize = 1024;
/// Inodes deleted per cleanup operation; each may drop 1024 extents.
const REMOVED_PER_STEP_MAX: usize = 16;
/// The most directories that are searched for the root of an export.
const ANCESTORS_MAX: usize = 8192;
/// How long a stand-in keeps the space of removed files: ten minutes with the default lease.
const STAND_IN_TICKS: u64 = 10;

/// Returns whether any session has the inode open.
pub fn is_open(rows: &dyn Rows, lin: Lin) -> Result<bool> {
    Ok(rows.rows_of::<Opens>(lin).next().transpose()?.is_some())
}

impl Transaction<'_> {
    /// Opens a handle for the calling session. Idempotent.
    pub fn open_handle(&mut self, lin: Lin) -> Result<Outcome, Failure> {
        let id = self.calling_session()?;
        let inode = self.inode(lin)?;
        self.add_handle(OpenKey { lin, session: id }, None)?;
        Ok(Outcome::Inode(inode.attributes()))
    }

    fn add_handle(&mut self, open: OpenKey, export_root: Option<Lin>) -> Result<(), Failure> {
        if self.row::<Opens>(&open)?.is_none() {
            let mut session = self.session(open.session)?;
            session.count_handle(open.session)?;
            self.put::<Sessions>(&open.session, &session);
            self.put::<Opens>(&open, &export_root);
            self.put::<SessionHandle>(&open.reversed(), &HandleRow::default());
        }
        Ok(())
    }

    /// Records the root of the export in which the calling session takes leases, for the handles of its stand-in.
    pub fn bind_leases(&mut self, export_root: Lin) -> Result<(), Failure> {
        let id = self.calling_session()?;
        let mut row = self.session(id)?;
        if row.leases.export_root.replace(export_root) != Some(export_root) {
            self.put::<Sessions>(&id, &row);
        }
        Ok(())
    }

    /// Opens a stand-in for a session whose leases are about to be revoked, unless sessions are scarce.
    pub(super) fn appoint_stand_in(&mut self, holder: SessionId) -> Result<(), Failure> {
        let Some(revoked) = self.live_session(holder)?.filter(|row| !row.is_fenced) else { return Ok(()) };
        if self.sessions()? >= SESSIONS_MAX / 2 {
            return Ok(());
        }
        let id = self.open_session(&format!("stand-in for {}", revoked.label))?;
        let shortened_by = LEASE_TICKS - STAND_IN_TICKS;
        let mut row = SessionRow { owner: revoked.owner, is_fenced: true, shortened_by, ..self.session(id)? };
        row.leases.export_root = revoked.leases.export_root;
        self.put::<Sessions>(&id, &row);
        let leases: Vec<_> = self.rows_of::<SessionLease>(holder).collect::<Result<_, _>>()?;
        self.budget.charge(leases.len());
        for (lease, _) in leases {
            let mut cooldown = self.row::<Cooldowns>(&lease.directory)?.unwrap_or_default();
            cooldown.stand_ins.insert(0, id);
            cooldown.stand_ins.truncate(HOLDERS_MAX);
            self.put::<Cooldowns>(&lease.directory, &cooldown);
        }
        Ok(())
    }

    /// Gives a handle to each stand-in whose holder may have opened a file through an entry, which is about to be removed.
    pub fn open_for_stand_ins(&mut self, key: &EntryKey) -> Result<(), Failure> {
        for session in self.row::<Cooldowns>(&key.parent)?.unwrap_or_default().stand_ins {
            self.budget.charge(3);
            if let Some(stand_in) = self.live_session(session)?.filter(|row| row.handles < HANDLES_MAX)
                && let Some(entry) = version::<Entries>(self, ReadPoint::Head, key)?
                && entry.row.kind == FileKind::File
                && entry.revision.0 < session.0
            {
                self.add_handle(OpenKey { lin: entry.row.lin, session }, stand_in.leases.export_root)?;
            }
        }
        Ok(())
    }

    /// Records the root of the export through which the calling session has opened an inode.
    pub fn bind_handle(&mut self, lin: Lin, export_root: Lin) -> Result<(), Failure> {
        let open = OpenKey { lin, session: self.calling_session()? };
        self.put::<Opens>(&open, &Some(export_root));
        Ok(())
    }

    /// Unbinds the handles of an inode from the exports that do not contain `parent`, where it is losing its last link. Their
    /// clients lost access when it left the export, and must not regain it. The same holds for the stand-ins of other directories.
    pub fn unbind_handles_outside(&mut self, lin: Lin, parent: Lin) -> Result<()> {
        let handles: Vec<_> = self.rows_of::<Opens>(lin).collect::<Result<_, _>>()?;
        self.budget.charge(handles.len());
        if handles.iter().all(|(_, export_root)| export_root.is_none()) {
            return Ok(());
        }
        let mut ancestors = BTreeSet::new();
        let mut next = Some(parent);
        while let Some(directory) = next.filter(|_| ancestors.len() < ANCESTORS_MAX) {
            ancestors.insert(directory);
            next = self.parent_directory(directory)?;
        }
        let stand_ins = self.row::<Cooldowns>(&parent)?.unwrap_or_default().stand_ins;
        for (open, export_root) in handles {
            let is_stand_in = self.row::<Sessions>(&open.session)?.is_some_and(|row| row.shortened_by > 0);
            let has_moved_away = is_stand_in && !stand_ins.contains(&open.session);
            if has_moved_away || export_root.is_some_and(|root| !ancestors.contains(&root)) {
                self.put::<Opens>(&open, &None);
            }
        }
        Ok(())
    }

    /// Closes the calling session's handle, if any.
    pub fn close_handle(&mut self, lin: Lin) -> Result<Outcome, Failure> {
        let id = self.calling_session()?;
        let open = OpenKey { lin, session: id };
        if self.row::<Opens>(&open)?.is_some() {
            let mut session = self.session(id)?;
            session.handles = session.handles.saturating_sub(1);
            self.put::<Sessions>(&id, &session);
            self.remove_handle(open)?;
        }
        Ok(Outcome::Done)
    }

    /// Closes a bounded number of an ended session's handles.
    pub fn close_some_handles(&mut self, session: SessionId) -> Result<(), Failure> {
        let handles = self.rows_of::<SessionHandle>(session).take(RELEASED_PER_STEP_MAX);
        let mut removed = 0;
        for (key, _) in handles.collect::<Result<Vec<_>>>()? {
            removed += usize::from(self.remove_handle(key.reversed())?);
            if removed == REMOVED_PER_STEP_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Closes a handle and deletes the inode if it is now unreferenced. Returns whether it was.
    fn remove_handle(&mut self, open: OpenKey) -> Result<bool, Failure> {
        self.delete::<Opens>(&open);
        self.delete::<SessionHandle>(&open.reversed());
        let inode = self.inode(open.lin)?;
        if inode.row.nlink > 0 || is_open(self, open.lin)? {
            return Ok(false);
        }
        self.delete_inode(&inode)?;
        Ok(true)
    }

    /// Returns the session that issued the current operation.
    pub fn calling_session(&self) -> Result<SessionId, OperationError> {
        self.caller.ok_or(OperationError::NoSession { session: SessionId(0) })
    }
}

impl SessionRow {
    /// Counts a new handle, or fails at the limit.
    const fn count_handle(&mut self, session: SessionId) -> Result<(), OperationError> {
        if self.handles >= HANDLES_MAX {
            return Err(OperationError::TooManyOpenHandles { session, limit: HANDLES_MAX });
        }
        self.handles += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use types::ErrorKind;

    use super::*;
    use crate::session::tests::session;

    #[test]
    fn handles_per_session_are_limited() {
        let mut row = SessionRow { handles: HANDLES_MAX - 1, ..session() };
        row.count_handle(SessionId(7)).unwrap();
        let error = row.count_handle(SessionId(7)).unwrap_err();
        assert_eq!((error.kind(), row.handles), (ErrorKind::Conflict, HANDLES_MAX), "{error}");
    }
}
