//! Directory leases: grants, recalls, releases and revocations.
//!
//! Nothing here expires by itself. A lease ends when its holder releases it, or when the leader has seen a recall go
//! unanswered for so long that the holder no longer uses it. [`crate::access`] finds the leases that a request conflicts with.

use std::time::Duration;

use types::{
    ACQUIRED_LEASES_MAX, Change, FileKind, LEASES_MAX, LeaseConflict, LeaseMode, LeaseOperation, Lin, LogPosition,
    OperationError, Outcome, Quantity, Recall, SessionId, Timestamp,
};

use crate::access::Accessor;
use crate::error::{Failure, Result};
use crate::schema::keys::{RecallKey, SessionLeaseKey};
use crate::schema::rows::{CooldownRow, HeldLeases, LeaseRow, Present, RecallRow, SessionLeases, SessionRow};
use crate::schema::tables::{Cooldowns, Inodes, Leases, Recalls, SessionLease, Sessions};
use crate::storage::{Read as _, ReadPoint, Rows, Transaction, version};

/// The part of a session's label that marks a node's SMB server.
pub const SMB_SERVER_LABEL: &str = ": server at ";
/// The most sessions with a lease on one directory.
pub const HOLDERS_MAX: usize = 256;
/// The most leases of a session, with those on directories that it created. It counts on these before it sends the `mkdir`,
/// so they have a margin above [`LEASES_MAX`].
pub const HELD_MAX: u64 = 2 * LEASES_MAX;
/// How long a recalled directory stays unavailable, so that two clients do not take its lease from each other in turn.
const COOLDOWN: Duration = Duration::from_secs(60);
/// What remains of a shortened cooldown: time for the requests that waited for the recall to be repeated.
const SHORT_COOLDOWN: Duration = Duration::from_millis(500);
/// Recalls within this time count as one conflict: another client's lookup and its change cause one each.
const CONFLICT_DURATION: Duration = Duration::from_secs(1);

/// Returns whether a cooldown that lasts `until` then is in force. One from before state time was set back is not.
fn is_cooling_down(until: Timestamp, now: Timestamp) -> bool {
    now < until && until <= now.plus(COOLDOWN)
}

const fn has_exclusive_leases(session: &SessionRow) -> bool {
    session.leases.held.exclusive > 0
}

impl CooldownRow {
    /// Returns whether the row no longer has any effect.
    pub fn is_over(&self, rows: &dyn Rows, now: Timestamp) -> Result<bool> {
        for stand_in in &self.stand_ins {
            if rows.row::<Sessions>(stand_in)?.is_some() {
                return Ok(false);
            }
        }
        Ok(!is_cooling_down(self.exclusive_from, now) && self.recently_shortened(now).is_none())
    }

    fn recently_shortened(&self, now: Timestamp) -> Option<Timestamp> {
        self.shortened.filter(|shortened| is_cooling_down(shortened.plus(COOLDOWN), now))
    }

    /// A single visit of another client must not slow a writer down for the whole cooldown. A second conflict within that time
    /// shows that both are active, so only shared leases return early then.
    fn shorten(&mut self, now: Timestamp) {
        let until = now.plus(SHORT_COOLDOWN);
        self.shared_from = self.shared_from.min(until);
        let first = self.recently_shortened(now).unwrap_or(now);
        if now < first.plus(CONFLICT_DURATION) {
            self.exclusive_from = self.exclusive_from.min(until);
            self.shortened = Some(first);
        }
    }
}

/// Applies an operation of a node.
pub fn perform(tx: &mut Transaction<'_>, operation: &LeaseOperation) -> Result<Outcome, Failure> {
    match *operation {
        LeaseOperation::Recall(ref conflict) => tx.recall_leases(conflict)?,
        LeaseOperation::Flush => tx.request_flush()?,
        LeaseOperation::FlushSessions(ref sessions) => tx.request_flush_of(sessions, has_exclusive_leases)?,
        LeaseOperation::ProbeSessions(ref sessions) => tx.request_flush_of(sessions, |_| true)?,
        LeaseOperation::Allowance(ref operation) => crate::quota::allowance::perform(tx, operation)?,
        LeaseOperation::ShortenCooldowns(ref directories) => tx.shorten_cooldowns(directories)?,
        LeaseOperation::RecallSession(session) => tx.recall_session(session)?,
        LeaseOperation::SetAddress { session, ref address } => {
            tx.update::<Sessions>(&session, |row| row.address = Some(address.clone()))?;
        }
        LeaseOperation::Revoke { session, directory, issued } => {
            if tx.row::<Recalls>(&RecallKey { session, directory })?.is_some_and(|recall| recall.issued == issued) {
                tx.appoint_stand_in(session)?;
                tx.end_epoch(session)?;
                tx.progress.leases.revocations += 1;
            }
        }
        LeaseOperation::Reset { session, epoch } => {
            if tx.session(session)?.leases.next.epoch == epoch {
                tx.end_epoch(session)?;
            }
            return Ok(Outcome::LeaseEpoch(tx.session(session)?.leases.next.epoch));
        }
        LeaseOperation::Resume { session, previous, epoch } => {
            return tx.resume_log(session, previous, epoch).map(Outcome::ResumedLog);
        }
        LeaseOperation::EndCooldowns(ref directories) => {
            tx.budget.charge(directories.len());
            for directory in directories {
                if let Some(cooldown) = tx.row::<Cooldowns>(directory)?
                    && cooldown.is_over(&*tx, tx.now())?
                {
                    tx.delete::<Cooldowns>(directory);
                }
            }
        }
    }
    Ok(Outcome::Done)
}

impl Transaction<'_> {
    /// Grants the calling session those leases that are available, and returns their directories.
    pub fn acquire_leases(&mut self, directories: &[Lin], mode: LeaseMode) -> Result<Vec<Lin>, Failure> {
        let session = self.calling_session()?;
        let mut row = self.session(session)?;
        let mut granted = Vec::new();
        for &directory in directories.iter().take(ACQUIRED_LEASES_MAX) {
            let lease = self.row::<Leases>(&directory)?;
            self.budget.charge(3 + lease.as_ref().map_or(0, |lease| lease.holders.len()));
            let held = lease.as_ref().filter(|lease| lease.holders.contains(&session)).map(|lease| lease.mode);
            let has_room = held.is_some()
                || (row.leases.held.all < LEASES_MAX
                    && lease.as_ref().is_none_or(|lease| lease.holders.len() < HOLDERS_MAX));
            if has_room && self.is_available(directory, lease.as_ref(), mode)? && !self.is_departing(&row, directory)? {
                self.set_lease(SessionLeaseKey { session, directory }, held.max(Some(mode)), &mut row.leases.held)?;
                granted.push(directory);
            }
        }
        self.put::<Sessions>(&session, &row);
        Ok(granted)
    }

    /// If `change` is an SMB server's request for exclusive leases, has the other holders recalled, and ends the cooldowns. The
    /// server asks outside its log when a client is about to cache writes, which it cannot prevent.
    pub fn clear_way_for(&mut self, change: &Change) -> Result<(), Failure> {
        let Change::AcquireLeases { directories, mode: LeaseMode::Exclusive } = change else { return Ok(()) };
        if !self.is_smb_server(self.calling_session()?)? {
            return Ok(());
        }
        for directory in directories.iter().take(ACQUIRED_LEASES_MAX) {
            self.check_targets(Accessor { session: self.caller, root: None }, vec![(*directory, None)], false)?;
            let now = self.now();
            self.update::<Cooldowns>(directory, |cooldown| cooldown.exclusive_from = now)?;
        }
        Ok(())
    }

    fn is_available(&self, directory: Lin, lease: Option<&LeaseRow>, mode: LeaseMode) -> Result<bool> {
        if lease.is_some_and(|lease| lease.conflicting(self.caller, mode == LeaseMode::Shared).next().is_some()) {
            return Ok(false);
        }
        // A recall can outlast its cooldown.
        for &session in lease.iter().flat_map(|lease| &lease.holders) {
            if self.row::<Recalls>(&RecallKey { session, directory: Some(directory) })?.is_some() {
                return Ok(false);
            }
        }
        let must_wait = self.row::<Cooldowns>(&directory)?.is_some_and(|cooldown| match mode {
            LeaseMode::Shared => is_cooling_down(cooldown.shared_from, self.now()),
            LeaseMode::Exclusive => is_cooling_down(cooldown.exclusive_from, self.now()),
        });
        // An SMB server cannot keep a client from caching a file, so it needs the lease for every open.
        let reader = self.caller.filter(|_| mode == LeaseMode::Shared);
        let must_wait = must_wait && !reader.map_or(Ok(false), |session| self.is_smb_server(session))?;
        let inode = version::<Inodes>(self, ReadPoint::Head, &directory)?;
        Ok(!must_wait && inode.is_some_and(|inode| inode.row.kind == FileKind::Directory && inode.row.nlink > 0))
    }

    /// Returns whether a session's leases also protect the caches of SMB clients. Any client can choose the label, so the owner counts too.
    pub fn is_smb_server(&self, session: SessionId) -> Result<bool> {
        Ok(self.row::<Sessions>(&session)?.is_some_and(|row| row.is_smb_server()))
    }

    /// Grants the calling session an exclusive lease on a directory that it has just created.
    pub fn lease_new_directory(&mut self, directory: Lin) -> Result<(), Failure> {
        let session = self.calling_session()?;
        let mut row = self.session(session)?;
        self.set_lease(SessionLeaseKey { session, directory }, Some(LeaseMode::Exclusive), &mut row.leases.held)?;
        if row.leases.held.all > HELD_MAX {
            let value = row.leases.held.all;
            return Err(OperationError::OutOfRange { what: Quantity::Leases, value, limit: HELD_MAX }.into());
        }
        self.put::<Sessions>(&session, &row);
        Ok(())
    }

    /// Releases or downgrades leases of the calling session.
    pub fn release_leases(&mut self, recalls: &[Recall]) -> Result<(), Failure> {
        let session = self.calling_session()?;
        let mut row = self.session(session)?;
        // Enough for every lease and a flush request.
        for &Recall { directory, keep_shared } in recalls.iter().take(HELD_MAX as usize + 1) {
            self.budget.charge(3);
            let key = RecallKey { session, directory };
            let is_satisfied = |recall: RecallRow| directory.is_none() || recall.keep_shared || !keep_shared;
            if self.row::<Recalls>(&key)?.is_some_and(is_satisfied) {
                self.clear_recall(key)?;
            }
            if let Some(directory) = directory
                && self.row::<Leases>(&directory)?.is_some_and(|lease| lease.holders.contains(&session))
            {
                let mode = keep_shared.then_some(LeaseMode::Shared);
                self.set_lease(SessionLeaseKey { session, directory }, mode, &mut row.leases.held)?;
            }
        }
        self.put::<Sessions>(&session, &row);
        Ok(())
    }

    /// Drops the leases and recalls of a directory that is being removed.
    pub fn drop_leases_on(&mut self, directory: Lin) -> Result<()> {
        if self.progress.leases.held.all == 0 {
            return Ok(());
        }
        for session in self.row::<Leases>(&directory)?.into_iter().flat_map(|lease| lease.holders) {
            let Some(mut row) = self.row::<Sessions>(&session)? else { continue };
            self.set_lease(SessionLeaseKey { session, directory }, None, &mut row.leases.held)?;
            self.clear_recall(RecallKey { session, directory: Some(directory) })?;
            self.put::<Sessions>(&session, &row);
        }
        Ok(())
    }

    /// Drops all leases and recalls of a session. The caller updates or deletes its row.
    pub fn drop_leases_of(&mut self, session: SessionId) -> Result<()> {
        if self.progress.leases.held.all == 0 && self.progress.leases.outstanding == 0 {
            return Ok(());
        }
        let leases: Vec<_> = self.rows_of::<SessionLease>(session).collect::<Result<_, _>>()?;
        let recalls: Vec<_> = self.rows_of::<Recalls>(session).collect::<Result<_, _>>()?;
        self.budget.charge(2 * leases.len() + recalls.len());
        for (key, Present) in leases {
            self.set_lease(key, None, &mut HeldLeases::default())?;
        }
        recalls.into_iter().try_for_each(|(key, _)| self.clear_recall(key))
    }

    /// Drops all leases and reservations of a session, which may have expired, and fences the rest of its log.
    pub(super) fn end_epoch(&mut self, session: SessionId) -> Result<(), Failure> {
        let Some(mut row) = self.row::<Sessions>(&session)? else { return Ok(()) };
        self.drop_leases_of(session)?;
        self.remember_log(session, &row)?;
        let next = LogPosition { epoch: row.leases.next.epoch + 1, index: 0 };
        row.leases = SessionLeases { next, ..SessionLeases::default() };
        self.put::<Sessions>(&session, &row);
        Ok(())
    }

    fn recall_leases(&mut self, conflict: &LeaseConflict) -> Result<()> {
        let &LeaseConflict { ref directories, keep_shared, requester, moved } = conflict;
        let until = self.now().plus(COOLDOWN);
        for directory in directories {
            let Some(lease) = self.row::<Leases>(directory)? else { continue };
            self.budget.charge(2 + lease.holders.len());
            let mut holders = lease.conflicting(requester, keep_shared).peekable();
            if holders.peek().is_none() {
                continue;
            }
            for session in holders {
                self.issue_recall(RecallKey { session, directory: Some(*directory) }, keep_shared)?;
                moved.map_or(Ok(()), |moved| self.note_departure(session, moved))?;
            }
            let mut cooldown = self.row::<Cooldowns>(directory)?.unwrap_or_default();
            cooldown.exclusive_from = until;
            if !keep_shared {
                cooldown.shared_from = until;
            }
            self.put::<Cooldowns>(directory, &cooldown);
        }
        Ok(())
    }

    fn shorten_cooldowns(&mut self, directories: &[Lin]) -> Result<()> {
        self.budget.charge(directories.len());
        let now = self.now();
        directories.iter().try_for_each(|lin| self.update::<Cooldowns>(lin, |cooldown| cooldown.shorten(now)))
    }

    fn recall_session(&mut self, session: SessionId) -> Result<()> {
        let leases: Vec<_> = self.rows_of::<SessionLease>(session).collect::<Result<_, _>>()?;
        self.budget.charge(2 * leases.len());
        for (key, Present) in leases {
            self.issue_recall(RecallKey { session, directory: Some(key.directory) }, false)?;
        }
        Ok(())
    }

    fn request_flush(&mut self) -> Result<()> {
        let mut holders = self.sessions_where(has_exclusive_leases)?.into_iter();
        holders.try_for_each(|session| self.issue_recall(RecallKey { session, directory: None }, false))
    }

    fn request_flush_of(&mut self, sessions: &[SessionId], wanted: fn(&SessionRow) -> bool) -> Result<()> {
        self.budget.charge(sessions.len());
        for &session in sessions {
            if self.row::<Sessions>(&session)?.is_some_and(|row| wanted(&row)) {
                self.issue_recall(RecallKey { session, directory: None }, false)?;
            }
        }
        Ok(())
    }

    /// Cancels all reservations of LINs. Their sessions learn of it by the end of their epoch.
    pub fn cancel_reservations(&mut self) -> Result<(), Failure> {
        let sessions = self.sessions_where(|row| !row.leases.reserved.is_empty())?;
        sessions.into_iter().try_for_each(|session| self.end_epoch(session))?;
        Ok(self.forget_logs("", 0)?)
    }

    pub(super) fn sessions_where(&mut self, wanted: impl Fn(&SessionRow) -> bool) -> Result<Vec<SessionId>> {
        let sessions = self.all::<Sessions>().map(|row| row.map(|(id, row)| wanted(&row).then_some(id)));
        let sessions = sessions.collect::<Result<Vec<_>>>()?;
        self.budget.charge(sessions.len());
        Ok(sessions.into_iter().flatten().collect())
    }

    /// Issues a recall, unless one that demands as much is outstanding.
    fn issue_recall(&mut self, key: RecallKey, keep_shared: bool) -> Result<()> {
        let issued = match self.row::<Recalls>(&key)? {
            Some(earlier) if keep_shared || !earlier.keep_shared => return Ok(()),
            Some(earlier) => earlier.issued,
            None => {
                self.progress.leases.outstanding += 1;
                self.revision()
            }
        };
        self.progress.leases.issued += 1;
        self.put::<Recalls>(&key, &RecallRow { issued, keep_shared });
        Ok(())
    }

    fn clear_recall(&mut self, key: RecallKey) -> Result<()> {
        if self.progress.leases.outstanding > 0 && self.row::<Recalls>(&key)?.is_some() {
            self.delete::<Recalls>(&key);
            self.progress.leases.outstanding -= 1;
        }
        Ok(())
    }

    /// Sets the mode of a lease, or ends it, and updates its session's counts in `held`. Other holders must be compatible.
    fn set_lease(&mut self, key: SessionLeaseKey, mode: Option<LeaseMode>, held: &mut HeldLeases) -> Result<()> {
        let unleased = LeaseRow { mode: LeaseMode::Shared, holders: Vec::new() };
        let mut lease = self.row::<Leases>(&key.directory)?.unwrap_or(unleased);
        let before = lease.holders.contains(&key.session).then_some(lease.mode);
        if before == mode {
            return Ok(());
        }
        held.update(before, mode);
        self.progress.leases.held.update(before, mode);
        lease.holders.retain(|holder| *holder != key.session);
        if let Some(mode) = mode {
            lease.mode = mode;
            lease.holders.push(key.session);
        }
        self.set::<SessionLease>(&key, mode.map(|_| &Present));
        self.set::<Leases>(&key.directory, (!lease.holders.is_empty()).then_some(&lease));
        Ok(())
    }
}
