//! The dirty pages of shared mappings, which the kernel may hold while the file's lease is revoked.
//!
//! They arrive after the log has been replayed, so a *probe* stands in for them: an empty change of attributes, whose precondition
//! tells whether another client has changed the file. If so, the pages of the handles that were open go to a conflict copy.
//! A later open makes the kernel write its dirty pages first, so the pages of a new handle belong in the file itself.
//!
//! Buffered writes whose [tenure](crate::session::Tenure) has ended take the same way to a conflict copy. So do those that the client
//! of a file server has cached.
//!
//! If such a client has not answered the break of its [lease](crate::lease::client_caches) in time, the server notes the state of
//! the file and gives way. The client's next write waits until the server has its lease again. If another session has changed the
//! file by then, or holds a lock on it, the writes go to a conflict copy.

use std::time::Duration;

use bytes::Bytes;
use client::{FileUpdate, Piece, Session};
use rustix::io::Errno;
use types::{AttributeChanges, Attributes, Change, LeaseMode, Lin};

use super::write_back::records_of;
use super::{FileHandle, OpenFile, OpenMode, WriteMode};
use crate::fail_stop::Cause;
use crate::log::NO_CHANGE;
use crate::log::queue::{Body, Record};
use crate::{Node, Requester, Result, Vfs};

/// A recall waits this long for the writes that have been accepted.
const FLUSH_WAIT_MAX: Duration = Duration::from_millis(1500);

/// Together, these outlast the deadline of a recall, during which a lease may be neither valid nor revoked.
const ATTEMPTS_MAX: u32 = 60;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// What is known about the mappings that an open file may have.
#[derive(Default)]
pub struct Mappings {
    /// Whether a handle has been opened for writing.
    is_writable: bool,
    overdue: Option<Overdue>,
    /// How many replays have found that another client has changed the file.
    conflicts: u64,
    /// The value of `conflicts` when pages were last kept out of the file.
    diverted: u64,
    /// The copy for the latest conflict, once it exists.
    copy: Option<Lin>,
}

impl Mappings {
    /// Diverts the pages of the handles that are open now, to `copy` or else to a copy that is made for the first of them.
    pub const fn note_conflict(&mut self, copy: Option<Lin>) {
        self.conflicts += 1;
        self.copy = copy;
    }

    /// Returns whether pages have been kept out of the file since a handle was opened for writing.
    pub fn has_diverted(&self, handle: &FileHandle) -> bool {
        handle.conflicts_at_open.is_some_and(|at_open| at_open < self.diverted)
    }
}

/// Where a handle's pages belong.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    File,
    Copy,
    /// The lease may have been revoked, or has been returned without the writes that a client has cached.
    Unknown,
}

impl Vfs {
    /// Records that a handle has been opened for writing, so that the kernel may write pages through it.
    pub(super) fn allow_writes(&self, handle: &mut FileHandle) {
        handle.opened_in = Some(self.sessions.id());
        handle.is_cached = self.may_cache(handle.opener());
        if let Some(file) = &handle.file {
            let mut state = file.writes.lock();
            state.mappings.is_writable = true;
            handle.conflicts_at_open = Some(state.mappings.conflicts);
        }
    }

    /// Fails with `EIO` if the writes that a client has cached for a handle belong in a conflict copy.
    pub(crate) fn check_client_cache(&self, handle: &FileHandle) -> Result<()> {
        let is_lost = handle.is_cached && self.destination(handle.writable()?, handle) == Destination::Copy;
        if is_lost { Err(Errno::IO.into()) } else { Ok(()) }
    }

    /// Writes pages of a shared mapping, which a program may have changed at any time since it opened the handle. They go to a
    /// conflict copy if another client has changed the file during a revocation. The handles that were open for writing then fail.
    ///
    /// # Errors
    /// As [`Self::write`]. After the loss of a lease, a lock or the user's access, pages that cannot be written are rescued.
    pub async fn write_pages(&self, handle: &FileHandle, offset: u64, data: Bytes) -> Result<()> {
        let file = handle.writable()?;
        let piece = Piece { offset, bytes: data };
        let Err(error) = Box::pin(self.place_pages(handle, offset, &piece.bytes)).await else { return Ok(()) };
        // The kernel does not send them again.
        let is_lost = self.destination(file, handle) != Destination::File;
        // The refusal of one user, or a file that has failed already, must not stop the mount for the others.
        let is_contained = error.0 == Errno::ACCESS || self.local.lock().losses.of(file.lin).is_some();
        if self.can_rescue() && (is_lost || is_contained) {
            let cause = Cause { error, text: format!("cannot commit the pages of a shared mapping: {error}") };
            if !is_contained {
                self.stop(&cause);
            }
            self.rescue_writes(records_of(self.update_of(file.lin, piece), Requester::current()), &cause);
        }
        Err(error)
    }

    /// Returns whether the kernel may hold dirty pages of a file that belong in a conflict copy.
    pub fn may_divert_pages(&self, node: Node) -> bool {
        self.open_file(node)
            .is_some_and(|file| self.is_lease_in_doubt(file.lin) || file.writes.lock().mappings.conflicts > 0)
    }

    pub(super) async fn place_pages(&self, handle: &FileHandle, offset: u64, data: &[u8]) -> Result<()> {
        let file = handle.writable()?;
        for _ in 0..ATTEMPTS_MAX {
            let is_placed = match self.destination(file, handle) {
                Destination::File => {
                    let is_withdrawn = || self.destination(file, handle) != Destination::File;
                    Box::pin(self.write_unless(handle, WriteMode::At(offset), data, is_withdrawn)).await?
                }
                Destination::Copy => {
                    let piece = Piece { offset, bytes: Bytes::copy_from_slice(data) };
                    Box::pin(self.write_to_copy(file, &self.update_of(file.lin, piece))).await?
                }
                Destination::Unknown => {
                    self.detect_revocation(file.lin).await?;
                    self.clock.sleep(RETRY_DELAY).await;
                    if self.is_connected() {
                        self.resume_cached_writes(file.lin).await;
                    }
                    false
                }
            };
            if is_placed {
                return Ok(());
            }
        }
        Err(Errno::IO.into())
    }

    pub(super) fn destination(&self, file: &OpenFile, handle: &FileHandle) -> Destination {
        // First, because a replay notes a conflict before it ends the doubt.
        if self.is_lease_in_doubt(file.lin) || file.writes.lock().mappings.overdue.is_some() {
            return Destination::Unknown;
        }
        let conflicts = file.writes.lock().mappings.conflicts;
        let is_older = handle.conflicts_at_open.is_some_and(|at_open| at_open < conflicts);
        let has_lost_lock = self.check_locks(handle).is_err() || self.tenure_of(handle).is_fenced;
        if is_older || has_lost_lock { Destination::Copy } else { Destination::File }
    }

    /// Returns whether a file's exclusive lease has run out, or its changes are waiting for a replay.
    fn is_lease_in_doubt(&self, lin: Lin) -> bool {
        if self.is_connected() {
            return false;
        }
        let local = self.local.lock();
        local.may_lose_lease_on(lin) || local.log.pending(lin).is_some()
    }

    /// Waits for the replay of a file's changes, if its lease has run out and turns out to have been revoked.
    pub(super) async fn detect_revocation(&self, lin: Lin) -> Result<()> {
        if self.is_lease_in_doubt(lin) {
            self.append_control(&mut self.local.lock(), NO_CHANGE);
            self.drain_log().await?;
            self.drain_changes_to(lin).await?;
        }
        Ok(())
    }

    /// Commits a batch to the file's conflict copy instead of the file, and fails the handles that are open for writing.
    pub(super) async fn divert_batch(&self, file: &OpenFile, update: &FileUpdate) -> Result<()> {
        {
            let mut state = file.writes.lock();
            self.check_not_reverted(state.tenure)?;
            if !std::mem::replace(&mut state.is_late, true) {
                state.mappings.note_conflict(None);
            }
        }
        self.local.lock().losses.mark_incomplete(file.lin, false);
        self.discard_cached_data();
        if self.write_to_copy(file, update).await? { Ok(()) } else { Err(Errno::IO.into()) }
    }

    /// Commits data to a file's conflict copy. Returns `false` if that has been deleted, so that the next attempt makes another.
    async fn write_to_copy(&self, file: &OpenFile, update: &FileUpdate) -> Result<bool> {
        let _only_writer = file.copying.lock().await;
        let existing = {
            let mut state = file.writes.lock();
            state.mappings.diverted = state.mappings.conflicts;
            state.mappings.copy.take()
        };
        let copy = if let Some(copy) = existing { copy } else { Box::pin(self.create_conflict_copy(file.lin)).await? };
        let update = &FileUpdate { lin: copy, created_in: None, ..update.clone() };
        let commit = |session: Session| async move {
            let Some(staged) = session.stage(vec![update.clone()]).await?.pop() else { return Ok(()) };
            session.publish_update(staged).await.map(drop)
        };
        let result = self.after_log(commit).await;
        self.invalidate(copy);
        if result.is_err_and(|error| error.0 == Errno::STALE) {
            return Ok(false);
        }
        file.writes.lock().mappings.copy.get_or_insert(copy);
        result.map(|()| true)
    }

    fn update_of(&self, lin: Lin, piece: Piece) -> FileUpdate {
        FileUpdate { lin, created_in: None, ranges: vec![piece], mtime: self.now(), attributes: None }
    }

    /// Appends a probe for each leased file that may have dirty pages, because the replay of the log is about to begin.
    pub(crate) fn log_probes(&self) {
        let files: Vec<_> = self.open_files.lock().values().cloned().collect();
        for file in files.iter().filter(|file| !file.is_idle() && !file.is_unlinked_here()) {
            let is_writable = file.writes.lock().mappings.is_writable;
            let mut local = self.local.lock();
            if is_writable && local.may_lose_lease_on(file.lin) {
                // Keeps the previous record from absorbing the probe.
                self.append_control(&mut local, NO_CHANGE);
                let probe = Change::SetAttributes { lin: file.lin, changes: AttributeChanges::default() };
                let record = Record::new(Body::Change(probe), self.now(), file.opener.clone(), vec![file.lin]);
                self.append_record(&mut local, record);
            }
        }
    }

    /// Records that a replay has found a file changed by another client, and the conflict copy that it has made, if any.
    pub(crate) fn divert_pages(&self, lin: Lin, copy: Option<Lin>) {
        let Some(file) = self.open_file(Node::head(lin)) else { return };
        // A lock outlasts the lease.
        if copy.is_some() || !self.lock_shares.lock().is_locked(lin) {
            file.writes.lock().mappings.note_conflict(copy);
        }
    }

    /// Holds back the further writes of the clients that may have cached some.
    pub(crate) async fn suspend_cached_writes(&self, lin: Lin) {
        let Some(file) = self.open_file(Node::head(lin)) else { return };
        {
            let mappings = &mut file.writes.lock().mappings;
            if !mappings.is_writable || mappings.overdue.is_some() {
                return;
            }
            mappings.overdue = Some(Overdue::Flushing);
        }
        let flush = async {
            self.write_back(&file).await.ok()?;
            Some(self.fetch_inode(Node::head(lin), false).await.ok()?.attributes)
        };
        let attributes = self.clock.timeout(FLUSH_WAIT_MAX, Box::pin(flush)).await.ok().flatten();
        file.writes.lock().mappings.overdue = Some(Overdue::Flushed(attributes));
    }

    /// Protects the cache of the client that is opening a file, if it may have one.
    pub(super) async fn prepare_client_cache(&self, file: &OpenFile, mode: OpenMode) {
        if self.may_cache(Requester::current().as_ref()) {
            // A client's lease covers its earlier handles too.
            let may_write = mode == OpenMode::Write || file.writes.lock().mappings.is_writable;
            self.protect_client_cache(file.lin, if may_write { LeaseMode::Exclusive } else { LeaseMode::Shared }).await;
            self.resume_cached_writes(file.lin).await;
        }
    }

    /// Ends the suspension of a file's writes, if there is one, and decides where those of its present handles belong.
    pub(crate) async fn resume_cached_writes(&self, lin: Lin) {
        let Some(file) = self.open_file(Node::head(lin)) else { return };
        let before = match &file.writes.lock().mappings.overdue {
            Some(Overdue::Flushed(attributes)) => attributes.clone(),
            _ => return,
        };
        Box::pin(self.protect_client_cache(lin, LeaseMode::Exclusive)).await;
        let is_untouched = Requester::scope_of(None, Box::pin(self.is_untouched(before))).await.unwrap_or(false);
        let mappings = &mut file.writes.lock().mappings;
        // A concurrent write may have decided first.
        if mappings.overdue.take_if(|it| matches!(it, Overdue::Flushed(_))).is_some() && !is_untouched {
            mappings.note_conflict(None);
        }
    }

    /// The revision would not do, because Samba changes extended attributes by itself.
    async fn is_untouched(&self, before: Option<Attributes>) -> Result<bool> {
        let Some(before) = before else { return Ok(false) };
        let now = self.fetch_inode(Node::head(before.lin), false).await?.attributes;
        let locks = self.client.locks(before.lin).await?;
        let is_locked = locks.iter().any(|lock| lock.held.session != self.sessions.id());
        Ok(now.mtime == before.mtime && now.size == before.size && now.nlink > 0 && !is_locked)
    }
}

/// The state of a file whose cached writes are suspended.
enum Overdue {
    /// The earlier writes are being committed.
    Flushing,
    /// The attributes that they have left. If those are unknown, the file counts as changed.
    Flushed(Option<Attributes>),
}
