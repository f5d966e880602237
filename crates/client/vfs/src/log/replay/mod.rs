//! Reintegration: replaying the change log after its leases have ended (docs/protocols/access.md#reintegration).
//!
//! The client forgets its leases, so nothing is added to the log but handles, and whatever depends on the log waits. It asks the
//! cluster how much the ended epoch has applied, and sends the rest with preconditions. [`plan`] decides about the conflicts.
//!
//! Every failure ends the epoch again. That settles the outcome of the failed request and fences delayed copies of it, so the
//! next request may differ. The replay holds no leases, so nobody can revoke it, however slow it is.

mod copy;
mod guard;
mod plan;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use client::{ClientError, ReplayedChange, Session};
use parking_lot::Mutex;
use runtime::host::fault_point;
use rustix::io::Errno;
use tokio::time::Instant;
use types::{Acl, Change, ErrorKind, Lin, LogPosition, ResumedLog, Timestamp};
use wire::{ErrorCode, Failure, Requester};

use self::copy::{conflict_tag, into_append, redirect};
use self::guard::Place;
use self::plan::{Action, Alias, Kind, Plan, make_private};
use super::queue::{Body, Link, Record};
use super::sender::{ACTION, Outgoing, RETRY_DELAY, stage};
use crate::fail_stop::{Cause, LOST_LOCK, Location, Unapplied};
use crate::file::GrantedLocks;
use crate::lease::Epoch;
use crate::{Node, Vfs};

/// The most records and bytes in one request.
const REQUEST_RECORDS_MAX: usize = 256;
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// How long a replay waits for space, before it rescues what does not fit.
const FULL_WAIT: Duration = Duration::from_secs(30);
/// How often a replay hands its rescued records over. Each time makes a new rescue directory.
const RESCUE_INTERVAL: Duration = Duration::from_secs(5);
/// How many conflict names are tried for one record.
const COLLISIONS_MAX: u32 = 64;

/// A failed request.
struct RequestFailure {
    error: ClientError,
    /// Whether it is certain that the error concerns the first record.
    concerns_first: bool,
}

/// Any request but the one that carries several steps is made for the first.
impl From<ClientError> for RequestFailure {
    fn from(error: ClientError) -> Self {
        Self { error, concerns_first: true }
    }
}

/// A replay in progress. All of its state is here, so it can be interrupted and [given up](Self::give_up).
pub struct Replay {
    vfs: Arc<Vfs>,
    pub session: Session,
    /// The position of the first step.
    pub position: LogPosition,
    /// Whether a request may have carried the first steps at that position.
    is_sent: bool,
    /// The records as the log counts them, until they have been dealt with.
    originals: VecDeque<Record>,
    /// What remains to be done. Conflict copies redirect these records, and add buffered writes.
    steps: VecDeque<Outgoing>,
    plan: Plan,
    /// The places of open directories that have yet to be checked.
    places: Vec<Place>,
    /// The reason for the latest rescue, which is also that for the records that depend on it.
    cause: Cause,
    /// The rescued records that have not been handed over yet.
    unapplied: Arc<Mutex<Vec<Unapplied>>>,
    /// The most records in the next request. It is 1 after a failure, to find the record at fault.
    limit: usize,
    full_since: Option<Instant>,
    /// The time that identifies the conflict copy of the first step, from the first attempt to make it.
    copy_time: Option<Timestamp>,
}

impl Replay {
    /// Forgets all leases and takes over the log, whose oldest records are `steps`.
    pub fn new(
        vfs: Arc<Vfs>,
        session: Session,
        position: LogPosition,
        mut steps: VecDeque<Outgoing>,
        is_sent: bool,
    ) -> Self {
        let open_files: Vec<Lin> = vfs.open_files.lock().keys().copied().collect();
        let open_directories: Vec<_> = vfs.open_directories.lock().values().cloned().collect();
        let mut local = vfs.local.lock();
        let unsent = local.log.take_unsent();
        steps.extend(Outgoing::all(&mut local.log, unsent));
        let originals: Vec<_> = steps.iter().map(|step| step.record.clone()).collect();
        vfs.remember_names(&local.tree, &originals, &open_files);
        let places = Place::all(&local.tree, &open_directories, &originals);
        local.forget_leases();
        vfs.allowance.close();
        drop(local);
        Self {
            plan: Plan { tag: conflict_tag(vfs.now()), ..Plan::default() },
            vfs,
            session,
            position,
            is_sent,
            originals: originals.into(),
            steps,
            places,
            cause: Cause::new("an earlier change was rescued"),
            unapplied: Arc::default(),
            limit: REQUEST_RECORDS_MAX / 8,
            full_since: None,
            copy_time: None,
        }
    }

    /// Deals with all records, and allows leases again. `code` is that of the error which has ended the epoch.
    pub async fn run(&mut self, code: ErrorCode) {
        self.plan.is_revoked = code == ErrorCode::LogFenced;
        let vfs = Arc::clone(&self.vfs);
        let unapplied = Arc::clone(&self.unapplied);
        let mut replay = Box::pin(self.replay(code == ErrorCode::NoSession));
        // An outage can hold up a request for any time, and rescued data must not stay in memory meanwhile.
        while vfs.clock.timeout(RESCUE_INTERVAL, &mut replay).await.is_err() {
            vfs.rescue(std::mem::take(&mut *unapplied.lock()));
        }
    }

    async fn replay(&mut self, mut has_expired: bool) {
        let mut rejection: Option<ClientError> = None;
        loop {
            let applied = Box::pin(self.resume(has_expired)).await;
            // A delayed copy of the request may have succeeded after all.
            if let Some(error) = rejection.take().filter(|_| applied == 0) {
                self.resolve(error);
            }
            let Err(failed) = self.send_all().await else { break };
            has_expired = failed.error.code() == ErrorCode::NoSession;
            self.limit = 1;
            rejection = self.judge(failed).await;
        }
        let epoch = Epoch { session: self.session.id(), number: self.position.epoch };
        self.vfs.local.lock().start_epoch(epoch, self.vfs.moment());
    }

    /// Starts the next epoch, in a new session if necessary. Returns how many steps the last one turns out to have applied.
    async fn resume(&mut self, has_expired: bool) -> u64 {
        let vfs = Arc::clone(&self.vfs);
        let previous = self.session.id();
        let epoch = self.position.epoch;
        let resume = move |session: Session| async move {
            if has_expired && session.id() == previous {
                return Err(ClientError::SessionExpired { action: ACTION, session: previous });
            }
            let resumed = session.resume_log(previous, epoch).await?;
            Ok((session, resumed))
        };
        loop {
            let attempted_in = vfs.sessions.id();
            match vfs.sessions.run(resume).await {
                Ok((session, resumed)) => return self.continue_in(session, resumed),
                Err(error) if error.0 == Errno::IO && vfs.sessions.id() != attempted_in => continue,
                Err(error) if error.0 == Errno::IO => vfs.report_progress(Some(error)),
                Err(error) => {
                    self.give_up(Cause { error, text: format!("the cluster refuses this mount: {error}") });
                    vfs.report_progress(Some(error));
                }
            }
            vfs.clock.sleep(RETRY_DELAY).await;
        }
    }

    fn continue_in(&mut self, session: Session, resumed: ResumedLog) -> u64 {
        // A write may have obtained another since the replay began.
        self.vfs.allowance.close();
        if resumed.applied.is_none() {
            self.plan.has_given_up = true;
            self.cause = Cause::new("the cluster no longer knows which changes it has applied");
        }
        let applied = resumed.applied.filter(|_| self.is_sent).map_or(0, |end| end.saturating_sub(self.position.index));
        self.advance(applied);
        self.steps.retain(|step| Kind::of(&step.record) != Kind::Lease);
        if session.id() != self.session.id() {
            self.leave_session();
        }
        if fault_point("planted-ignored-lock") {
            self.steps.retain(|step| !matches!(Kind::of(&step.record), Kind::Lock | Kind::Reclaim));
        }
        self.plan.detects_contests = resumed.detects_contests;
        self.session = session;
        self.position = LogPosition { epoch: resumed.epoch, index: 0 };
        self.is_sent = true;
        applied
    }

    /// Accounts for what has ended with a session: its unpublished blocks and its locks.
    fn leave_session(&mut self) {
        let reclaims = self.vfs.local.lock().locks.take_reclaims(self.vfs.now());
        reclaims.into_iter().rev().for_each(|record| self.steps.push_front(Outgoing::new(record)));
        self.plan.is_revoked = true;
        self.steps.iter_mut().for_each(|step| step.staged = None);
    }

    /// Returns the error of a failed request if it is the final answer to the first step.
    async fn judge(&mut self, RequestFailure { error, concerns_first }: RequestFailure) -> Option<ClientError> {
        let now = self.vfs.clock.now();
        match error.kind() {
            _ if matches!(error.code(), ErrorCode::NoSession | ErrorCode::LogFenced) => return None,
            ErrorKind::Unavailable => self.vfs.report_progress(Some(Errno::IO.into())),
            ErrorKind::NoSpace if now < *self.full_since.get_or_insert(now) + FULL_WAIT => {}
            ErrorKind::InvalidRequest
            | ErrorKind::NotFound
            | ErrorKind::AlreadyExists
            | ErrorKind::Conflict
            | ErrorKind::Denied
            | ErrorKind::NotLeader
            | ErrorKind::NoSpace
            | ErrorKind::Corrupt
            | ErrorKind::Unsupported
            | ErrorKind::Internal
            | ErrorKind::OverQuota => return concerns_first.then_some(error),
        }
        tracing::warn!(%error, "cannot replay changes; retrying");
        self.vfs.clock.sleep(RETRY_DELAY).await;
        None
    }

    async fn send_all(&mut self) -> Result<(), RequestFailure> {
        Box::pin(self.find_moves()).await?;
        loop {
            self.complete_before(self.steps.front().map(|step| step.record.sequence));
            let Some(Outgoing { record, .. }) = self.steps.front() else { return Ok(()) };
            let requester = record.requester.clone();
            let action = self.plan.action(record);
            match action {
                Action::Send => Requester::scope_of(requester, Box::pin(self.send())).await?,
                Action::Copy => Requester::scope_of(requester, Box::pin(self.copy())).await?,
                // A server's client is told that its call has failed.
                Action::Skip if record.added_link().is_some() && self.vfs.can_rescue() => {
                    Requester::scope_of(requester, Box::pin(self.skip_move())).await?
                }
                Action::Skip if Kind::of(record) == Kind::Permissions => {
                    Requester::scope_of(requester, Box::pin(self.restrict(record.lin()))).await?;
                    self.settle(action);
                }
                Action::Skip | Action::Contest | Action::Rescue => self.settle(action),
            }
        }
    }

    /// Sends one request, which commits some of the first steps.
    async fn send(&mut self) -> Result<(), RequestFailure> {
        if let Some(Outgoing { record, .. }) = self.steps.front().filter(|first| self.plan.is_late(&first.record))
            && let Some(link) = record.added_link()
        {
            let user = record.user();
            Box::pin(self.find_winner(record, &link)).await?;
            Box::pin(self.directory_for(link.parent, user)).await?;
        }
        let count = self.request_length();
        let staged = stage(&self.session, &mut self.steps, count).await;
        // The records before a write that cannot be staged go first. They may create its file or directory.
        let changes: Vec<_> = self.steps.iter().take(count).map_while(|step| self.change_of(step)).collect();
        if changes.is_empty() {
            return Ok(staged?);
        }
        let concerns_first = changes.len() == 1;
        let results = self.session.replay_logged(self.position, changes).await;
        let mut results = results.map_err(|error| RequestFailure { error, concerns_first })?;
        self.advance(results.iter().flatten().count() as u64);
        self.session.report_published().await;
        let Some(Err(failure)) = results.pop() else {
            self.limit = REQUEST_RECORDS_MAX.min(2 * self.limit);
            return Ok(());
        };
        if let Some(Outgoing { staged: Some(update), .. }) = self.steps.front_mut()
            && !is_conflict(&failure)
            && self.session.repair(update, &failure).await?
        {
            return Ok(());
        }
        Err(ClientError::Rejected { action: ACTION, failure }.into())
    }

    /// Returns how many of the first steps can share a request. A late one goes alone, because it decides the names of the next.
    fn request_length(&self) -> usize {
        let requester = self.steps.front().map(|first| &first.record.requester);
        let mut bytes = 0;
        let fits = |record: &&Record| {
            let has_room = bytes < REQUEST_BYTES_MAX;
            bytes += record.bytes();
            let is_plain = self.plan.action(record) == Action::Send && !self.plan.is_late(record);
            has_room && is_plain && Some(&record.requester) == requester
        };
        self.steps.iter().map(|step| &step.record).take(self.limit).take_while(fits).count().max(1)
    }

    fn change_of(&self, step: &Outgoing) -> Option<ReplayedChange> {
        let record = &step.record;
        let has_moved = record.is_append && self.plan.copies.contains(&record.lin());
        let mut change = if has_moved { into_append(step.change()?) } else { step.change()? };
        if self.plan.is_late(record) {
            self.plan.translate(record, &mut change);
        }
        // A replay that has given up sends only changes of handles, which need no precondition.
        let precondition = (!self.plan.has_given_up).then(|| self.plan.precondition(record));
        Some(ReplayedChange { time: record.time, change, precondition })
    }

    /// Removes steps that the cluster has applied.
    fn advance(&mut self, count: u64) {
        for _ in 0..count {
            let Some(Outgoing { record, .. }) = self.steps.pop_front() else { break };
            self.position.index += 1;
            if let Body::Change(change) = &record.body {
                self.vfs.local.lock().locks.learn(change, record.requester.as_ref());
            }
            let created = (Kind::of(&record) == Kind::Create).then(|| record.lin());
            if self.plan.is_late(&record) {
                self.plan.note_saved(&record);
                self.note_late(&record);
                created.into_iter().for_each(|lin| self.divert(lin, lin));
            } else {
                self.plan.created.extend(created);
            }
            self.plan.collisions = 0;
        }
    }

    /// Deals with the final rejection of the first step.
    fn resolve(&mut self, error: ClientError) {
        let Some(record) = self.steps.front().map(|step| step.record.clone()) else { return };
        tracing::debug!(%error, "a replayed change was rejected");
        let code = error.code();
        let is_taken = code == ErrorCode::EntryExists;
        // A conflict name would be refused too. A server's client waits for the reason of any refusal.
        let is_refused = code == ErrorCode::Blocked
            || matches!(error.kind(), ErrorKind::NoSpace | ErrorKind::OverQuota)
            || (self.vfs.is_smb_server() && error.kind() == ErrorKind::Denied);
        if code == ErrorCode::Blocked {
            self.plan.blocked.insert(record.user());
            self.plan.held_back.insert(record.user());
        }
        let kind = Kind::of(&record);
        let action = match kind {
            // The file has ended with the session, and nobody else could open it.
            Kind::Reclaim if error.kind() == ErrorKind::NotFound && self.vfs.has_committed_unlink(record.lin()) => {
                return drop(self.steps.pop_front());
            }
            Kind::Lease | Kind::Handle | Kind::Probe | Kind::Reclaim => Action::Skip,
            _ if !is_refused && !self.plan.is_late(&record) => {
                // A temporary file that has just been written needs no copy.
                if kind == Kind::Rename && is_taken && self.plan.created.contains(&record.lin()) {
                    self.plan.saved.insert(record.lin());
                }
                if is_taken {
                    self.vfs.local.lock().lost_names.learn_rival(&record, None);
                }
                self.plan.is_denied |= error.kind() == ErrorKind::Denied;
                Action::Contest
            }
            _ if is_taken && self.plan.collisions < COLLISIONS_MAX => {
                self.plan.collisions += 1;
                return;
            }
            Kind::Lock => Action::Skip,
            Kind::Remove | Kind::Rename | Kind::Times if !is_refused => Action::Skip,
            Kind::Create
            | Kind::Link
            | Kind::Remove
            | Kind::Rename
            | Kind::Write
            | Kind::Truncate
            | Kind::Times
            | Kind::Permissions => Action::Rescue,
        };
        if is_refused && !matches!(Kind::of(&record), Kind::Handle | Kind::Probe) {
            self.hold_back(&record);
        }
        if is_refused || action == Action::Rescue {
            // A file that is gone may have had a name that the mount no longer knows.
            let is_nameless = error.kind() == ErrorKind::NotFound && self.plan.action(&record) == Action::Copy;
            let is_forbidden = error.kind() == ErrorKind::Denied;
            self.plan.rescues_conflict = !is_refused && !self.plan.is_denied && (is_forbidden || is_nameless);
            self.cause = Cause::from(error);
        }
        self.settle(action);
    }

    /// Takes an action on the first step that needs no request.
    fn settle(&mut self, action: Action) {
        let Some(step) = self.steps.pop_front() else { return };
        self.plan.collisions = 0;
        self.copy_time = None;
        match action {
            Action::Contest => {
                self.contest(&step.record);
                self.steps.push_front(step);
            }
            Action::Rescue => self.rescue(step.record),
            Action::Send | Action::Copy | Action::Skip => self.skip(&step.record),
        }
        // Nothing that is cached may show the change as it was made.
        self.vfs.discard_cached_data();
    }

    /// Makes a record late, with all that follow. The users of a server, and a blocked user, affect no others.
    fn hold_back(&mut self, record: &Record) {
        if self.vfs.is_smb_server() {
            self.plan.held_back.insert(record.user());
        }
        self.plan.is_contested |= !self.plan.held_back.contains(&record.user());
    }

    /// Ends the client's authority at the first contested record.
    fn contest(&mut self, record: &Record) {
        self.hold_back(record);
        if self.plan.is_contested || Kind::of(record) == Kind::Lock {
            self.vfs.end_tenure();
        }
        // The rest of the log may leave no trace of it.
        if Kind::of(record) == Kind::Create {
            self.report(record, " (lost name)");
        }
    }

    /// Lets programs learn that a record has not been applied as it was made.
    fn note_late(&self, record: &Record) {
        if self.vfs.is_smb_server() {
            self.vfs.record_loss(record, Errno::IO.into());
        }
        let mut local = self.vfs.local.lock();
        local.losses.record_conflict(record.user());
        if record.added_link().is_none_or(|link| !self.plan.saved.contains(&link.parent)) {
            local.lost_names.learn(record, self.vfs.clock.now());
        }
    }

    fn report(&self, record: &Record, remark: &'static str) {
        let link = record.removed_link().or(record.added_link());
        self.vfs.report_conflict(Location::new(record.lin(), link, record.requester.clone()), remark);
    }

    fn skip(&mut self, record: &Record) {
        let lin = record.lin();
        match Kind::of(record) {
            Kind::Probe if !self.plan.saved.contains(&lin) => return self.vfs.divert_pages(lin, None),
            Kind::Probe | Kind::Lease | Kind::Handle => return,
            Kind::Reclaim => {
                self.contest(record);
                return self.lose_lock(record);
            }
            Kind::Lock => self.lose_lock(record),
            Kind::Remove => self.report(record, " (not removed)"),
            Kind::Rename => self.report(record, " (not renamed)"),
            Kind::Link => self.report(record, " (not linked)"),
            Kind::Create | Kind::Write | Kind::Truncate | Kind::Times | Kind::Permissions => {
                self.report(record, " (not changed)")
            }
        }
        self.plan.note_skipped(record);
        self.note_late(record);
    }

    /// Creates a conflict copy of the first step's file, and sends all its records there. The copy starts with the file's
    /// current content, which is the nearest to what the records were made for.
    async fn copy(&mut self) -> Result<(), ClientError> {
        let Some(first) = self.steps.front().map(|step| step.record.clone()) else { return Ok(()) };
        let lin = first.lin();
        Box::pin(self.restrict(lin)).await?;
        let mut new = self.vfs.describe_copy(&self.session, lin).await?;
        let link = Link { parent: new.create.parent, name: new.create.name.clone() };
        Box::pin(self.find_winner(&first, &link)).await?;
        // A later time means that the file is another client's version.
        let is_unfinished = self.will_write(lin) && new.create.inode.mtime <= Some(first.time);
        match Kind::of(&first) {
            Kind::Rename if new.source.is_none() => {
                self.settle(Action::Skip);
                return Ok(());
            }
            Kind::Rename => self.report(&first, " (not renamed)"),
            Kind::Truncate => new.source = None,
            Kind::Create
            | Kind::Link
            | Kind::Remove
            | Kind::Write
            | Kind::Times
            | Kind::Permissions
            | Kind::Probe
            | Kind::Lock
            | Kind::Reclaim
            | Kind::Handle
            | Kind::Lease => {}
        }
        if self.plan.saves_privately {
            make_private(&mut new.create.inode);
        }
        new.create.parent = Box::pin(self.directory_for(new.create.parent, first.user())).await?;
        let (copy, actual) = new.make(&self.session, *self.copy_time.get_or_insert(self.vfs.now())).await?;
        self.copy_time = None;
        self.note_late(&first);
        self.vfs.local.lock().losses.mark_incomplete(lin, is_unfinished);
        self.divert(lin, copy);
        for step in &mut self.steps {
            if redirect(&mut step.record, lin, copy) {
                step.staged = None;
            }
        }
        self.plan.saved.insert(copy);
        self.plan.copies.insert(copy);
        self.plan.aliases.push(Alias { lin: copy, logged: None, actual, requester: first.requester });
        Ok(())
    }

    /// Returns where to save what a user has written in a directory. A server's clients are told to write it again instead.
    async fn directory_for(&mut self, logged: Lin, user: Option<u32>) -> Result<Lin, ClientError> {
        if self.vfs.can_rescue()
            && !self.plan.directories.contains_key(&(logged, user))
            && let Some(new) = self.vfs.describe_substitute(logged, user.unwrap_or_default()).await?
        {
            let (substitute, _) = new.make(&self.session, *self.copy_time.get_or_insert(self.vfs.now())).await?;
            self.copy_time = None;
            self.plan.directories.insert((logged, user), substitute);
            for step in &mut self.steps {
                if let Body::Write(update) = &mut step.record.body {
                    update.created_in.take_if(|directory| *directory == logged);
                }
            }
        }
        Ok(*self.plan.directories.entry((logged, user)).or_insert(logged))
    }

    /// Fails the handles of a file, and sends what they have written to the `saved` inode.
    fn divert(&mut self, lin: Lin, saved: Lin) {
        self.take_buffered(lin);
        self.vfs.divert_pages(lin, Some(saved));
        self.vfs.discard_cached_data();
    }

    fn rescue(&mut self, record: Record) {
        let cause = self.cause.clone();
        // At once, because those who wait for this record continue before the replay ends.
        self.vfs.record_loss(&record, cause.error);
        if !self.plan.is_contested {
            // It builds on the change of a user who is held back.
            self.plan.held_back.insert(record.user());
        }
        let is_contained = self.plan.rescues_conflict || self.plan.held_back.contains(&record.user());
        // The clients of a server build on no change before it has been committed.
        if !self.vfs.is_smb_server() && (self.plan.has_given_up || !is_contained) {
            self.vfs.stop(&cause);
        }
        // A mode or data must not follow without the ACL that was meant to restrict them, nor a removal without the new link.
        let is_acl = matches!(&record.body, Body::Change(Change::SetXattr { name, .. }) if name == Acl::ACCESS);
        let is_basis = is_acl || matches!(Kind::of(&record), Kind::Create | Kind::Link | Kind::Write | Kind::Truncate);
        if is_basis && self.plan.rescued.insert(record.lin()) {
            self.take_buffered(record.lin());
        }
        self.unapplied.lock().push(Unapplied { record, cause });
    }

    /// Reports the lock that a record could not take, and stops those who hold it.
    fn lose_lock(&mut self, record: &Record) {
        let lin = record.lin();
        self.vfs.report_conflict(Location::new(lin, None, record.requester.clone()), LOST_LOCK);
        let Some(file) = self.vfs.open_file(Node::head(lin)) else { return };
        self.vfs.lock_shares.lock().lose(lin);
        // This covers the changes that have begun before the fence.
        self.vfs.end_tenure();
        if file.pending().is_some() {
            self.take_buffered(lin);
        }
    }

    /// Makes a file's buffered writes share the fate of its records, and fails its handles: they refer to the original.
    fn take_buffered(&mut self, lin: Lin) {
        let Some(file) = self.vfs.open_file(Node::head(lin)) else { return };
        let records = self.vfs.take_uncommitted(lin, &mut file.writes.lock(), Errno::IO.into());
        let sequence = self.originals.back().map_or(0, |last| last.sequence);
        let step = |record: Record| Outgoing::new(Record { sequence, ..record });
        self.steps.extend(records.into_iter().map(step));
    }

    /// Rescues all remaining changes without asking the cluster.
    pub fn give_up(&mut self, cause: Cause) {
        self.plan.has_given_up = true;
        self.is_sent = false;
        self.cause = cause;
        let mut handles = VecDeque::new();
        while let Some(action) = self.steps.front().map(|step| self.plan.action(&step.record)) {
            match action {
                Action::Send => handles.extend(self.steps.pop_front()),
                Action::Contest | Action::Copy | Action::Skip | Action::Rescue => self.settle(action),
            }
        }
        self.steps = handles;
        self.complete_before(None);
    }

    /// Tells those who wait for the log that the records before `next`, or all, have been dealt with.
    fn complete_before(&mut self, next: Option<u64>) {
        let vfs = &self.vfs;
        if next.is_none() {
            // Not earlier, because a record may rename or remove what another has saved.
            for Alias { lin, actual, requester, .. } in self.plan.aliases.drain(..) {
                vfs.report_conflict(Location::new(lin, Some(actual), requester), "");
            }
            vfs.rescue(std::mem::take(&mut *self.unapplied.lock()));
        }
        let mut local = vfs.local.lock();
        if next != Some(GrantedLocks::RECLAIM) {
            local.locks.session = self.session.id();
        }
        while let Some(record) = self.originals.pop_front_if(|record| next.is_none_or(|next| record.sequence < next)) {
            local.log.complete(&record);
            // A read that was sent while the record was pending may have missed it.
            record.affected.iter().for_each(|lin| vfs.attributes.invalidate(*lin));
        }
        drop(local);
        vfs.report_progress(None);
    }
}

/// Returns whether a write has failed its precondition. At a later offset, the same code says that the file is longer than an
/// inline write, and the mount itself may have extended it.
fn is_conflict(failure: &Failure) -> bool {
    failure.code == ErrorCode::RangeChanged && failure.fields.get("offset").is_none_or(|offset| offset == "0")
}
