//! The task that commits the change log, one request at a time.
//!
//! Each record has a position that the cluster counts too, so sending a record again is harmless, and the log outlasts an
//! outage. If a change is rejected, the leases are revoked or the session expires, the rest of the log is
//! [replayed](super::replay).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use client::{ClientError, Published, Session, StagedUpdate};
use rustix::io::Errno;
use tokio::sync::oneshot;
use types::{Change, ErrorKind, LogPosition, Outcome};
use wire::{ErrorCode, Failure, Requester, v1};

use super::queue::{Body, Queue, Record};
use super::replay::Replay;
use super::{ABANDONED, NO_CHANGE};
use crate::fail_stop::Cause;
use crate::{Error, Vfs};

/// A request is sent once no record has been added for this long. A program that makes one change after another would
/// otherwise cause a commit for each, and compete with them for the same processors and disks.
const QUIET_TIME: Duration = Duration::from_millis(20);
/// No record waits longer than this for the log to become quiet.
const DELAY_MAX: Duration = Duration::from_millis(500);
pub const ACTION: &str = "commit changes";
pub const RETRY_DELAY: Duration = Duration::from_millis(500);

struct Sender {
    vfs: Arc<Vfs>,
    session: Session,
    /// The position of the first record of `batch`.
    position: LogPosition,
    batch: VecDeque<Outgoing>,
    /// Whether a request has carried records of `batch`, which fixes their positions.
    is_sent: bool,
    replay: Option<Replay>,
}

impl Vfs {
    pub(crate) async fn send_log(self: Arc<Self>) {
        let session = self.sessions.current();
        let abandoned = self.signals.abandoned.clone();
        let position = LogPosition::default();
        let mut sender = Sender { vfs: self, session, position, batch: VecDeque::new(), is_sent: false, replay: None };
        abandoned.unless_cancelled(Box::pin(sender.run())).await;
        sender.rescue_everything().await;
    }

    /// Wakes those who wait for the log, and fails them if there is an error.
    pub(super) fn report_progress(&self, error: Option<Error>) {
        let local = self.local.lock();
        self.signals.progress.send_modify(|progress| {
            progress.completed = local.log.completed();
            progress.failures += u64::from(error.is_some());
            progress.error = error.or(progress.error);
        });
    }
}

impl Sender {
    async fn run(&mut self) {
        loop {
            if self.batch.is_empty() {
                self.is_sent = false;
                self.batch = self.next_batch().await;
            }
            let requester = self.batch.front().and_then(|first| first.record.requester.clone());
            // A server names its requesters in the request.
            match Requester::scope_of(requester.filter(|_| !self.vfs.is_smb_server()), Box::pin(self.send())).await {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::Unavailable && error.code() != ErrorCode::LogFenced => {
                    tracing::warn!(%error, "cannot commit changes; retrying");
                    self.vfs.report_progress(Some(Errno::IO.into()));
                    self.vfs.clock.sleep(RETRY_DELAY).await;
                }
                Err(error) => Box::pin(self.reintegrate(error)).await,
            }
        }
    }

    async fn next_batch(&self) -> VecDeque<Outgoing> {
        let vfs = &self.vfs;
        // A server's clients pause for each round trip, and their `close` sends the log anyway.
        let quiet_time = if vfs.is_smb_server() { DELAY_MAX } else { QUIET_TIME };
        loop {
            let due = {
                let log = &mut vfs.local.lock().log;
                let due = log.age().map(|age| (age.last + quiet_time).min(age.first + DELAY_MAX));
                if due.is_some_and(|due| log.is_urgent() || due <= vfs.clock.now()) {
                    let records = if vfs.is_smb_server() { log.take_mixed_batch() } else { log.take_batch() };
                    return Outgoing::all(log, records);
                }
                due
            };
            match due {
                Some(due) => tokio::select! {
                    () = vfs.clock.sleep_until(due) => {}
                    () = vfs.signals.has_work.notified() => {}
                },
                None => vfs.signals.has_work.notified().await,
            }
        }
    }

    /// Sends one request, which commits a prefix of the batch.
    async fn send(&mut self) -> Result<(), ClientError> {
        #[cfg(debug_assertions)]
        super::gate::pass().await;
        let staged = stage(&self.session, &mut self.batch, usize::MAX).await;
        let changes: Vec<_> = self.batch.iter().map_while(|next| Some((next.record.time, next.change()?))).collect();
        // The records before a write that cannot be staged go first. They may create its file or directory.
        if changes.is_empty() {
            return staged;
        }
        self.is_sent = true;
        let mut rejection = None;
        let mut outcomes = Vec::new();
        let requesters = if self.vfs.is_smb_server() { self.requesters(changes.len()) } else { Vec::new() };
        for result in self.session.apply_logged(requesters, self.position, changes).await? {
            match result {
                Ok(outcome) => outcomes.push(outcome),
                Err(failure) => rejection = Some(failure),
            }
        }
        self.complete(outcomes);
        self.session.report_published().await;
        if let Some(failure) = rejection { self.repair(failure).await } else { Ok(()) }
    }

    /// Returns the requesters of the first `count` records.
    fn requesters(&self, count: usize) -> Vec<v1::LogRequester> {
        let each: Vec<_> = self.batch.iter().take(count).map(|next| next.record.requester.as_ref()).collect();
        let runs = each.chunk_by(|one, next| one == next);
        runs.map(|run| v1::LogRequester::new(run.first().copied().flatten(), run.len())).collect()
    }

    /// Removes the committed records from the batch.
    fn complete(&mut self, outcomes: Vec<Outcome>) {
        let vfs = &self.vfs;
        let mut local = vfs.local.lock();
        for outcome in outcomes {
            let Some(Outgoing { record, staged, report }) = self.batch.pop_front() else { break };
            self.position.index += 1;
            local.log.complete(&record);
            // A read that was sent while the record was pending may have missed it.
            record.affected.iter().for_each(|lin| vfs.attributes.invalidate(*lin));
            if let Some(staged) = staged.as_ref().filter(|_| report.is_none()) {
                vfs.learn_logged_write(&mut local, staged, &outcome);
            }
            match (&record.body, report) {
                (Body::Change(change), _) => {
                    local.locks.learn(change, record.requester.as_ref());
                    local.learn_outcome(record.sequence, change, &outcome, vfs.attributes.advance())
                }
                (Body::Write(_), None) => {}
                (Body::Write(_), Some(report)) => {
                    if let Some(Ok(published)) = staged.map(|staged| staged.published(outcome)) {
                        // The batch stops waiting during an outage.
                        let _ = report.send(published);
                    }
                }
            }
        }
        let completed = local.log.completed();
        vfs.signals.progress.send_modify(|progress| progress.completed = completed);
    }

    /// Prepares to send the first record again, or returns its rejection if that is final.
    async fn repair(&mut self, failure: Failure) -> Result<(), ClientError> {
        let is_repaired = match self.batch.front_mut() {
            _ if failure.code == ErrorCode::LogFenced => false,
            Some(Outgoing { staged: Some(staged), .. }) => self.session.repair(staged, &failure).await?,
            Some(Outgoing { record: Record { body: Body::Change(change), affected, .. }, .. })
                if affected.is_empty() =>
            {
                // For example, the handle of a file that another client has deleted. The position must stay occupied, or a
                // delayed copy of the request could pass for the next record.
                tracing::debug!(%failure, "skipping a rejected record");
                let rejected = std::mem::replace(change, NO_CHANGE);
                self.vfs.local.lock().learn_rejection(&rejected);
                !matches!(rejected, Change::ReleaseLeases { .. })
            }
            _ => false,
        };
        if is_repaired || self.skip_rejected_batch(&failure) {
            return Ok(());
        }
        Err(ClientError::Rejected { action: ACTION, failure })
    }

    /// Leaves the rejection of the first record to the batch that waits for it, if any, and returns whether it did. No other
    /// change builds on such a write, so the log continues.
    fn skip_rejected_batch(&mut self, failure: &Failure) -> bool {
        let Some(Outgoing { record, report: Some(report), .. }) = self.batch.front_mut() else { return false };
        let Body::Write(update) = &record.body else { return false };
        let error = ClientError::Rejected { action: ACTION, failure: failure.clone() };
        let is_final = error.kind() != ErrorKind::Unavailable && failure.code != ErrorCode::LogFenced;
        let is_skipped = is_final && self.vfs.fail_logged_batch(update.lin, report, error.into());
        if is_skipped {
            // The blocks stay reserved until this has taken the position, which a delayed copy of the request could take first.
            record.body = Body::Change(NO_CHANGE);
        }
        is_skipped
    }

    /// Replays the rest of the log, and continues in a new epoch.
    async fn reintegrate(&mut self, error: ClientError) {
        tracing::warn!(%error, "the leases have ended; replaying the change log");
        self.vfs.log_leased_writes();
        self.vfs.log_probes();
        let replay = self.begin_replay();
        let replay = self.replay.insert(replay);
        replay.run(error.code()).await;
        self.session = replay.session.clone();
        self.position = replay.position;
        self.replay = None;
    }

    fn begin_replay(&mut self) -> Replay {
        let batch = std::mem::take(&mut self.batch);
        Replay::new(Arc::clone(&self.vfs), self.session.clone(), self.position, batch, self.is_sent)
    }

    /// Rescues the log instead of sending it, from now on.
    async fn rescue_everything(&mut self) {
        if let Some(mut interrupted) = self.replay.take() {
            interrupted.give_up(Cause::new(ABANDONED));
        }
        loop {
            self.begin_replay().give_up(Cause::new(ABANDONED));
            self.vfs.signals.has_work.notified().await;
        }
    }
}

/// A record that is being sent.
pub struct Outgoing {
    pub record: Record,
    /// The blocks of a write, once they are stored.
    pub staged: Option<StagedUpdate>,
    /// Set if a batch has stored those blocks, and may be waiting for the result.
    pub report: Option<oneshot::Sender<Published>>,
}

impl Outgoing {
    pub const fn new(record: Record) -> Self {
        Self { record, staged: None, report: None }
    }

    /// Prepares records that have been taken from `log`, and takes their stored blocks too.
    pub fn all(log: &mut Queue, records: VecDeque<Record>) -> VecDeque<Self> {
        let prepare = |record: Record| match log.take_stored(&record) {
            Some(stored) => Self { record, staged: Some(stored.staged), report: Some(stored.report) },
            None => Self::new(record),
        };
        records.into_iter().map(prepare).collect()
    }

    /// Returns `None` for a write that has not been staged.
    pub fn change(&self) -> Option<Change> {
        match &self.record.body {
            Body::Change(change) => Some(change.clone()),
            Body::Write(_) => self.staged.as_ref().map(StagedUpdate::change),
        }
    }
}

/// Stores the blocks of the writes among the first `count` records. If that fails, tries the first record alone, which may not
/// be the cause.
pub async fn stage(session: &Session, records: &mut VecDeque<Outgoing>, count: usize) -> Result<(), ClientError> {
    match stage_first(session, records, count).await {
        Err(error) if count > 1 && error.kind() != ErrorKind::Unavailable => stage_first(session, records, 1).await,
        result => result,
    }
}

async fn stage_first(session: &Session, records: &mut VecDeque<Outgoing>, count: usize) -> Result<(), ClientError> {
    let mut updates = Vec::new();
    let mut slots = Vec::new();
    for Outgoing { record, staged, .. } in records.iter_mut().take(count) {
        if let (Body::Write(update), None) = (&record.body, &staged) {
            updates.push(update.clone());
            slots.push(staged);
        }
    }
    if updates.is_empty() {
        return Ok(());
    }
    let staged = session.stage(updates).await?;
    slots.into_iter().zip(staged).for_each(|(slot, staged)| *slot = Some(staged));
    Ok(())
}
