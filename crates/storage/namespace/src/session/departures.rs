//! Moving a directory out of an export whose clients have leases below it.
//!
//! Their logged changes there would be rejected afterwards, and a replay treats everything after a rejection as late. So the move
//! first recalls those leases. A busy holder would keep getting new ones, which it is therefore refused for a while. It can still
//! get some by creating directories, so the move stops waiting after [`PATIENCE`].

use std::cell::Cell;
use std::time::Duration;

use types::{FileKind, LeaseConflict, Lin, Name, OperationError, Rename, RenameMode, SessionId};

use crate::access::{Accessor, is_beneath};
use crate::error::{Failure, Result};
use crate::fs::inode::entry_key;
use crate::schema::rows::{Departure, SessionRow};
use crate::schema::tables::{SessionLease, Sessions};
use crate::storage::{Read as _, ReadPoint, Transaction};

/// For how long after its first recall a move causes further ones.
const PATIENCE: Duration = Duration::from_secs(5);
/// For how long the holder gets no lease below the directory. That outlasts the last recall, even if it ends in a revocation.
const DURATION: Duration = Duration::from_secs(20);
/// The most leases in one recall.
const RECALLED_MAX: usize = 4096;

impl Transaction<'_> {
    /// Fails if a rename takes leased directories out of the export of their holder.
    pub fn check_departures(&mut self, mover: Accessor, rename: &Rename) -> Result<(), Failure> {
        let &Rename { from_parent, ref from_name, to_parent, ref to_name, mode } = rename;
        if from_parent == to_parent {
            return Ok(());
        }
        self.check_departure(mover, from_parent, from_name, to_parent)?;
        if mode == RenameMode::Exchange { self.check_departure(mover, to_parent, to_name, from_parent) } else { Ok(()) }
    }

    fn check_departure(&mut self, mover: Accessor, from: Lin, name: &Name, to: Lin) -> Result<(), Failure> {
        let entry = self.entry(&entry_key(from, name))?.filter(|entry| entry.kind == FileKind::Directory);
        let Some(moved) = entry.map(|entry| entry.lin) else { return Ok(()) };
        // Authorization rejects a request that names an inode outside its export.
        if let Some(root) = mover.root
            && !(self.is_within(from, root)? && self.is_within(to, root)?)
        {
            return Ok(());
        }
        let mut directories = Vec::new();
        for session in self.sessions_where(|row| row.leases.held.exclusive > 0)? {
            if Some(session) != mover.session && self.awaits_holder(session, moved, from, to)? {
                directories.extend(self.leases_below(session, moved)?);
            }
        }
        if directories.is_empty() {
            return Ok(());
        }
        directories.sort_unstable();
        directories.dedup();
        directories.truncate(RECALLED_MAX);
        let conflict = LeaseConflict { directories, keep_shared: false, requester: mover.session, moved: Some(moved) };
        Err(OperationError::Leased(conflict).into())
    }

    /// Returns whether a move leaves the export of a session, and has not waited too long for it.
    fn awaits_holder(&mut self, session: SessionId, moved: Lin, from: Lin, to: Lin) -> Result<bool, Failure> {
        let Some(row) = self.row::<Sessions>(&session)? else { return Ok(false) };
        let Some(root) = row.leases.export_root else { return Ok(false) };
        let is_overdue = |known: Departure| known.directory == moved && known.since.plus(PATIENCE) <= self.now();
        let has_waited = self.departure_of(&row).is_some_and(is_overdue);
        Ok(!has_waited && self.is_within(from, root)? && !self.is_within(to, root)?)
    }

    fn leases_below(&mut self, session: SessionId, top: Lin) -> Result<Vec<Lin>, Failure> {
        let leases: Vec<_> = self.rows_of::<SessionLease>(session).collect::<Result<_, _>>()?;
        let mut below = Vec::new();
        for (lease, _) in leases {
            if self.is_within(lease.directory, top)? {
                below.push(lease.directory);
            }
        }
        Ok(below)
    }

    /// Records that the leases of a session are being recalled because a directory above them is to be moved.
    pub(super) fn note_departure(&mut self, session: SessionId, directory: Lin) -> Result<()> {
        if let Some(mut row) = self.row::<Sessions>(&session)?
            && self.departure_of(&row).is_none_or(|known| known.directory != directory)
        {
            row.leases.departure = Some(Departure { directory, since: self.now() });
            self.put::<Sessions>(&session, &row);
        }
        Ok(())
    }

    /// Returns whether a directory is about to leave the export of a session.
    pub(super) fn is_departing(&mut self, session: &SessionRow, directory: Lin) -> Result<bool, Failure> {
        self.departure_of(session).map_or(Ok(false), |departure| self.is_within(directory, departure.directory))
    }

    fn departure_of(&self, session: &SessionRow) -> Option<Departure> {
        session.leases.departure.filter(|it| (it.since..it.since.plus(DURATION)).contains(&self.now()))
    }

    fn is_within(&mut self, lin: Lin, top: Lin) -> Result<bool, Failure> {
        let cost = Cell::new(1);
        let result = is_beneath(&*self, ReadPoint::Head, lin, top, &cost);
        self.budget.charge(cost.get());
        result
    }
}
