//! Reintegration: replaying the change log after its leases have ended (docs/protocols/access.md#reintegration).
//!
//! The client forgets its leases, so nothing is added to the log but handles, and whatever depends on the log waits. It asks the
//! cluster how much the ended epoch has applied, and sends the rest with preconditions. [`plan`] decides about the conflicts.
//!
//! Every failure ends the epoch again. That settles the outcome of the failed request and fences delayed copies of it, so the
//! next request may differ. The replay holds no leases, so nobody can revoke it, however slow it is.

mod copy;
mod plan;

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use client::{ClientError, ReplayedChange, Session};
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::time::Instant;
use types::{Acl, Attributes, Change, Create, ErrorKind, Lin, LogPosition, Name, ResumedLog, SessionId, Timestamp};
use wire::{ErrorCode, Requester};

use self::copy::{conflict_tag, describe_copy};
use self::plan::{Action, Facts, Kind, added_name, conflict_name, follow_name, into_append, is_conflict, redirect};
use super::outgoing::{Outgoing, stage};
use super::queue::{Body, Record};
use super::sender::{ACTION, RETRY_DELAY};
use crate::fail_stop::{Cause, Unapplied};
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
struct Setback {
    error: ClientError,
    /// Whether it is certain that the error concerns the first record.
    is_of_first: bool,
}

impl Setback {
    const fn of_first(error: ClientError) -> Self {
        Self { error, is_of_first: true }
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
    /// What remains to be done. Conflicts rewrite these records, and add buffered writes.
    steps: VecDeque<Outgoing>,
    facts: Facts,
    /// The reason for the latest rescue, which is also that for the records that depend on it.
    cause: Cause,
    /// The rescued records that have not been handed over yet.
    unapplied: Arc<Mutex<Vec<Unapplied>>>,
    /// The most records in the next request. It is 1 after a failure, to find the record at fault.
    limit: usize,
    full_since: Option<Instant>,
    /// The host and the time, for conflict names.
    tag: String,
    /// When the replay began. A new conflict copy has this modification time, by which the replay recognizes it.
    started: Timestamp,
    /// How many names the first step has found taken, and the name that it had at first.
    collisions: u32,
    wanted: Option<Name>,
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
        let mut local = vfs.local.lock();
        let unsent = local.log.take_unsent();
        steps.extend(Outgoing::all(&mut local.log, unsent));
        let originals: Vec<_> = steps.iter().map(|step| step.record.clone()).collect();
        vfs.remember_names(&local.tree, &originals, &open_files);
        local.forget_leases();
        vfs.allowance.close();
        drop(local);
        let started = vfs.now();
        Self {
            tag: conflict_tag(started),
            started,
            vfs,
            session,
            position,
            is_sent,
            originals: originals.into(),
            steps,
            facts: Facts::default(),
            cause: Cause::new("an earlier change was rescued"),
            unapplied: Arc::default(),
            limit: REQUEST_RECORDS_MAX / 8,
            full_since: None,
            collisions: 0,
            wanted: None,
        }
    }

    /// Deals with all records, and allows leases again. `has_expired` says that the session is known to have ended.
    pub async fn run(&mut self, has_expired: bool) {
        let vfs = Arc::clone(&self.vfs);
        let unapplied = Arc::clone(&self.unapplied);
        let mut replay = Box::pin(self.replay(has_expired));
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
            let Err(setback) = self.send_all().await else { break };
            has_expired = setback.error.code() == ErrorCode::NoSession;
            self.limit = 1;
            rejection = self.judge(setback).await;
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
            self.facts.is_hopeless = true;
            self.cause = Cause::new("the cluster no longer knows which changes it has applied");
        }
        let applied = resumed.applied.filter(|_| self.is_sent).map_or(0, |end| end.saturating_sub(self.position.index));
        self.advance(applied);
        self.steps.retain(|step| Kind::of(&step.record) != Kind::Lease);
        if session.id() != self.session.id() {
            self.leave_session(self.session.id());
        }
        self.session = session;
        self.position = LogPosition { epoch: resumed.epoch, index: 0 };
        self.is_sent = true;
        applied
    }

    /// Accounts for what has ended with a session: its unpublished blocks and its locks.
    fn leave_session(&mut self, expired: SessionId) {
        let files = self.vfs.open_files.lock();
        self.facts.lost_locks.extend(files.values().filter(|file| file.is_locked_in(expired)).map(|file| file.lin));
        // A lock that the remaining records both acquire and release is replayed with them.
        let mut acquired = HashSet::new();
        for step in &mut self.steps {
            step.staged = None;
            match step.record.body {
                Body::Change(Change::Lock { lin, .. }) => acquired.insert(lin),
                Body::Change(Change::Unlock { lin, .. }) if !acquired.contains(&lin) => {
                    self.facts.lost_locks.insert(lin)
                }
                _ => false,
            };
        }
    }

    /// Returns the error of a failed request if it is the final answer to the first step.
    async fn judge(&mut self, Setback { error, is_of_first }: Setback) -> Option<ClientError> {
        let now = self.vfs.clock.now();
        match error.kind() {
            _ if matches!(error.code(), ErrorCode::NoSession | ErrorCode::LogFenced) => return None,
            ErrorKind::Unavailable => self.vfs.report_progress(Some(Errno::IO.into())),
            ErrorKind::NoSpace => {
                if now >= *self.full_since.get_or_insert(now) + FULL_WAIT {
                    return is_of_first.then_some(error);
                }
            }
            _ => return is_of_first.then_some(error),
        }
        tracing::warn!(%error, "cannot replay changes; retrying");
        self.vfs.clock.sleep(RETRY_DELAY).await;
        None
    }

    async fn send_all(&mut self) -> Result<(), Setback> {
        loop {
            self.complete_before(self.steps.front().map(|step| step.record.sequence));
            let Some(Outgoing { record, .. }) = self.steps.front() else { return Ok(()) };
            let requester = record.requester.clone();
            let action = self.facts.plan(record);
            match action {
                Action::Send(_) => Requester::scope_of(requester, Box::pin(self.send())).await?,
                Action::Copy => {
                    Requester::scope_of(requester, Box::pin(self.copy())).await.map_err(Setback::of_first)?
                }
                _ => self.settle(action),
            }
        }
    }

    /// Sends one request, which commits some of the first steps.
    async fn send(&mut self) -> Result<(), Setback> {
        let count = self.request_length();
        let staged = stage(&self.session, &mut self.steps, count).await;
        // The records before a write that cannot be staged go first. They may create its file or directory.
        let changes: Vec<_> = self.steps.iter().take(count).map_while(|step| self.change_of(step)).collect();
        if changes.is_empty() {
            return staged.map_err(Setback::of_first);
        }
        let is_of_first = changes.len() == 1;
        let results = self.session.replay_logged(self.position, changes).await;
        let mut results = results.map_err(|error| Setback { error, is_of_first })?;
        self.advance(results.iter().flatten().count() as u64);
        self.session.report_published().await;
        let Some(Err(failure)) = results.pop() else {
            self.limit = REQUEST_RECORDS_MAX.min(2 * self.limit);
            return Ok(());
        };
        if let Some(Outgoing { staged: Some(update), .. }) = self.steps.front_mut()
            && !is_conflict(&failure)
            && self.session.repair(update, &failure).await.map_err(Setback::of_first)?
        {
            return Ok(());
        }
        Err(Setback::of_first(ClientError::Rejected { action: ACTION, failure }))
    }

    /// Returns how many of the first steps can share a request.
    fn request_length(&self) -> usize {
        let requester = self.steps.front().map(|first| &first.record.requester);
        let mut bytes = 0;
        let fits = |record: &&Record| {
            let has_room = bytes < REQUEST_BYTES_MAX;
            bytes += record.bytes();
            has_room && Some(&record.requester) == requester && matches!(self.facts.plan(record), Action::Send(_))
        };
        self.steps.iter().map(|step| &step.record).take(self.limit).take_while(fits).count()
    }

    fn change_of(&self, step: &Outgoing) -> Option<ReplayedChange> {
        let Action::Send(expected) = self.facts.plan(&step.record) else { return None };
        // A replay that has given up sends only changes of handles, which need no precondition.
        let precondition = (!self.facts.is_hopeless).then_some(expected);
        let has_moved = step.record.is_append && !expected.is_unchanged;
        let change = if has_moved { into_append(step.change()?) } else { step.change()? };
        Some(ReplayedChange { time: step.record.time, change, precondition })
    }

    /// Removes steps that the cluster has applied.
    fn advance(&mut self, count: u64) {
        for _ in 0..count {
            let is_renamed = self.wanted.is_some();
            let Some(record) = self.pop() else { break };
            self.position.index += 1;
            if is_renamed {
                self.vfs.report_conflict(&record);
            }
        }
    }

    fn pop(&mut self) -> Option<Record> {
        self.collisions = 0;
        self.wanted = None;
        self.steps.pop_front().map(|step| step.record)
    }

    /// Deals with the final rejection of the first step.
    fn resolve(&mut self, error: ClientError) {
        let Some(Outgoing { record, .. }) = self.steps.front() else { return };
        let action = match self.facts.after_rejection(record, &error.code()) {
            Action::Rename if self.collisions >= COLLISIONS_MAX => Action::Rescue,
            action => action,
        };
        tracing::debug!(%error, ?action, "a replayed change was rejected");
        let is_blocked = error.code() == ErrorCode::Blocked;
        if is_blocked {
            self.facts.blocked.insert(record.user());
        }
        if action == Action::Rescue || is_blocked {
            self.cause = Cause::from(error);
        }
        self.settle(action);
    }

    /// Takes an action on the first step that needs no request.
    fn settle(&mut self, action: Action) {
        let lin = self.steps.front().and_then(|step| step.record.affected.first().copied());
        match action {
            Action::Contest => lin.into_iter().for_each(|lin| self.contest(lin)),
            Action::Rename => self.rename_first(),
            _ => match (action, self.pop(), lin) {
                (Action::Skip, Some(record), _) => self.vfs.report_conflict(&record),
                (Action::Rescue, Some(record), Some(lin)) => self.rescue(record, lin),
                (Action::LoseLock, Some(record), Some(lin)) => {
                    self.facts.withhold(&record);
                    self.lose_lock(lin);
                }
                _ => {}
            },
        }
        // Nothing that is cached may show the change as it was made.
        self.vfs.discard_cached_data();
    }

    /// Notes that another client has changed a file. An append to it can no longer be staged as its whole content.
    fn contest(&mut self, lin: Lin) {
        self.facts.contested.insert(lin);
        self.vfs.divert_pages(lin, None);
        for step in self.steps.iter_mut().filter(|step| step.record.is_append) {
            if let Body::Write(update) = &mut step.record.body
                && update.lin == lin
                && update.created_in.take().is_some()
            {
                step.staged = None;
            }
        }
    }

    /// Gives the name that the first step adds a conflict suffix. If the step needs a conflict copy, that gets the next name.
    fn rename_first(&mut self) {
        let collisions = self.collisions;
        self.collisions += 1;
        let mut records = self.steps.iter_mut().map(|step| &mut step.record);
        let Some(first) = records.next() else { return };
        let Some(&lin) = first.affected.first() else { return };
        let Some((parent, name)) = added_name(first) else { return };
        let new = conflict_name(self.wanted.get_or_insert_with(|| name.clone()), &self.tag, collisions);
        follow_name(records, lin, parent, name, &new);
        *name = new;
    }

    /// Creates a conflict copy of the first step's file, and sends all its records there. The copy starts with the file's
    /// current content, which is the nearest to what the records were made for.
    async fn copy(&mut self) -> Result<(), ClientError> {
        let Some(mut first) = self.steps.front().map(|step| step.record.clone()) else { return Ok(()) };
        let lin = first.affected.first().copied().unwrap_or_default();
        let mut create = describe_copy(&self.session, lin).await?;
        let name = create.name.clone();
        create.name = conflict_name(&name, &self.tag, self.collisions);
        create.inode.mtime = Some(self.started);
        let source = (Kind::of(&first) != Kind::Truncate).then_some(lin);
        let created = self.create_copy(source, &create).await?;
        self.take_buffered(lin);
        self.vfs.divert_pages(lin, Some(created.lin));
        for step in &mut self.steps {
            if redirect(&mut step.record, lin, created.lin) {
                step.staged = None;
            }
        }
        let records = self.steps.iter_mut().map(|step| &mut step.record);
        follow_name(records, created.lin, create.parent, &name, &create.name);
        self.facts.contested.extend([lin, created.lin]);
        self.facts.copies.insert(created.lin);
        self.collisions = 0;
        self.vfs.discard_cached_data();
        first.body = Body::Change(Change::Create(create));
        self.vfs.report_conflict(&first);
        Ok(())
    }

    /// Creates a clone of `source`, or an empty file. Returns the file of an earlier attempt whose response was lost, if any.
    async fn create_copy(&self, source: Option<Lin>, create: &Create) -> Result<Attributes, ClientError> {
        let created = match source {
            Some(source) => self.session.clone_file(source, None, create.clone()).await,
            None => self.session.execute_on_inode(ACTION, Change::Create(create.clone())).await,
        };
        let taken = match created {
            Err(error) if error.code() == ErrorCode::EntryExists => error,
            result => return result,
        };
        let found = self.session.client().lookup(create.parent, std::slice::from_ref(&create.name), None).await?.pop();
        found.filter(|file| file.mtime == self.started && !self.facts.copies.contains(&file.lin)).ok_or(taken)
    }

    fn rescue(&mut self, record: Record, lin: Lin) {
        let is_unlocked = self.facts.lost_locks.contains(&lin) && !self.facts.is_hopeless;
        let cause = if is_unlocked { Cause::new("the lock on the file was lost") } else { self.cause.clone() };
        // At once, because those who wait for this record continue before the replay ends.
        self.vfs.record_loss(&record, cause.error);
        // The clients of a server build on no change before it has been committed.
        if !self.facts.withhold(&record) && !self.vfs.is_smb_server() {
            self.vfs.stop(&cause);
            self.facts.has_rescued = true;
        }
        // A mode or data must not follow without the ACL that was meant to restrict them.
        let is_acl = matches!(&record.body, Body::Change(Change::SetXattr { name, .. }) if name == Acl::ACCESS);
        let is_basis = is_acl || matches!(Kind::of(&record), Kind::Create | Kind::Write | Kind::Truncate);
        if is_basis && self.facts.rescued.insert(lin) {
            self.take_buffered(lin);
        }
        self.unapplied.lock().push(Unapplied { record, cause });
    }

    fn lose_lock(&mut self, lin: Lin) {
        self.facts.lost_locks.insert(lin);
        let Some(file) = self.vfs.open_file(Node::head(lin)) else { return };
        file.lose_locks();
        if self.facts.contested.contains(&lin) {
            self.vfs.divert_pages(lin, None);
        }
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
        self.facts.is_hopeless = true;
        self.is_sent = false;
        self.cause = cause;
        let mut handles = VecDeque::new();
        while let Some(action) = self.steps.front().map(|step| self.facts.plan(&step.record)) {
            match action {
                Action::Send(_) => handles.extend(self.steps.pop_front()),
                _ => self.settle(action),
            }
        }
        self.steps = handles;
        self.complete_before(None);
    }

    /// Tells those who wait for the log that the records before `next`, or all, have been dealt with.
    fn complete_before(&mut self, next: Option<u64>) {
        let vfs = &self.vfs;
        if next.is_none() {
            vfs.rescue(std::mem::take(&mut *self.unapplied.lock()));
        }
        let mut local = vfs.local.lock();
        while let Some(record) = self.originals.pop_front_if(|record| next.is_none_or(|next| record.sequence < next)) {
            local.log.complete(&record);
            // A read that was sent while the record was pending may have missed it.
            record.affected.iter().for_each(|lin| vfs.attributes.invalidate(*lin));
        }
        drop(local);
        vfs.report_progress(None);
    }
}
