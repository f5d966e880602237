//! The change log: changes that were made locally under exclusive leases, and are committed in the background.
//!
//! The cluster applies the log in order and stops at the first rejection, so after a crash it has a prefix of the changes.
//! Leases, LIN reservations and open handles travel in the log too, which orders them with the changes that rely on them.
//!
//! Everything that bypasses the log waits for it first: a synchronous change for all of it, and a read for the records that
//! affect its inode.
//!
//! If a change is rejected or the leases are revoked, the rest of the log is [replayed](replay). What the cluster will not
//! apply is rescued, and the mount stops unless a user's block is the cause; see [`crate::fail_stop`].

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

#[cfg(debug_assertions)]
mod gate;
pub mod queue;
mod replay;
mod sender;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};

use runtime::Shutdown;
use rustix::io::Errno;
use tokio::sync::{Notify, watch};
use types::{Change, Lin};
use wire::Requester;

use self::queue::{Body, Record};
use crate::lease::Local;
use crate::{Error, Job, Result, Vfs};

/// A record that only takes up a position.
pub const NO_CHANGE: Change = Change::ReleaseLeases { recalls: Vec::new() };
/// Why changes are rescued when the client gives up on the cluster.
pub const ABANDONED: &str = "the mount ended before the cluster had confirmed the change";
/// How many inodes, and how many users, are remembered to have lost changes.
const LOSSES_MAX: usize = 65_536;

/// Connects the sender with those who append to the log or wait for it.
#[derive(Default)]
pub struct Signals {
    has_work: Notify,
    progress: watch::Sender<Progress>,
    /// Makes the sender rescue the log instead of sending it.
    pub abandoned: Shutdown,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// All records up to this one have been committed or rescued.
    completed: u64,
    /// How often the sender has timed out or been refused, and the latest error.
    failures: u64,
    error: Option<Error>,
}

/// The errors that rescued or failed changes leave behind, for as long as the client has not stopped.
#[derive(Default)]
pub struct Losses {
    /// The first error, which the exit status reports.
    pub first: Option<Error>,
    /// For each user who has lost a change, the error that the user's next `fsync` of any file reports.
    unreported: HashMap<Option<u32>, Error>,
    inodes: HashMap<Lin, Loss>,
    /// The files whose next `fsync` fails, because what was written under their names is in conflict copies.
    diverted: HashSet<Lin>,
    /// The number of all losses.
    pub count: u64,
    /// Each user's latest error, with the value that `count` had before it.
    latest: HashMap<Option<u32>, (u64, Error)>,
}

struct Loss {
    error: Error,
    is_reported: bool,
    /// See [`Losses::is_unfinished`].
    is_unfinished: bool,
}

impl Losses {
    pub fn record(&mut self, lost: &Record, error: Error) {
        self.record_for_user(lost.user(), error);
        self.first.get_or_insert(error);
        if self.unreported.len() >= LOSSES_MAX {
            self.unreported.clear();
        }
        self.unreported.insert(lost.user(), error);
        if self.inodes.len() >= LOSSES_MAX {
            self.inodes.clear();
        }
        self.inodes
            .extend(lost.affected.first().map(|lin| (*lin, Loss { error, is_reported: false, is_unfinished: false })));
    }

    /// Fails a user's waiting `fsync` calls, or else the next, because a change has not been applied as it was made.
    pub fn record_conflict(&mut self, user: Option<u32>) {
        self.record_for_user(user, Errno::IO.into());
        self.unreported.entry(user).or_insert(Errno::IO.into());
    }

    /// Records a loss that only [`Self::of_user_since`] reports.
    pub fn record_for_user(&mut self, user: Option<u32>, error: Error) {
        if self.latest.len() >= LOSSES_MAX {
            self.latest.clear();
        }
        self.latest.insert(user, (self.count, error));
        self.count += 1;
    }

    /// Returns the error of a user's latest loss, unless that is among the first `count`.
    pub fn of_user_since(&self, user: Option<u32>, count: u64) -> Option<Error> {
        self.latest.get(&user).filter(|(before, _)| *before >= count).map(|(_, error)| *error)
    }

    /// Returns the error for a user's `fsync` of an inode. A loss is reported once to its user, and once for its inode.
    fn report(&mut self, lin: Lin, user: Option<u32>) -> Option<Error> {
        if self.diverted.remove(&lin) && self.inodes.get(&lin).is_none_or(|loss| loss.is_reported) {
            return self.unreported.remove(&user).or(Some(Errno::IO.into()));
        }
        // A program that syncs again after an error has had the chance to write its data again.
        let unreported = self.inodes.remove(&lin).filter(|loss| !loss.is_reported);
        let own = unreported.map(|loss| loss.error);
        self.inodes.extend(own.map(|error| (lin, Loss { error, is_reported: true, is_unfinished: false })));
        own.or(self.unreported.remove(&user))
    }

    /// Returns the error that cost an inode some of its changes.
    pub fn of(&self, lin: Lin) -> Option<Error> {
        self.inodes.get(&lin).map(|loss| loss.error)
    }

    /// Keeps a file from replacing another, because some of its writes are in a conflict copy instead.
    pub fn mark_incomplete(&mut self, lin: Lin, is_unfinished: bool) {
        self.inodes.entry(lin).or_insert(Loss { error: Errno::IO.into(), is_reported: true, is_unfinished });
        self.mark_diverted(lin);
    }

    /// Fails the next `fsync` of a file, through any descriptor.
    pub fn mark_diverted(&mut self, lin: Lin) {
        self.diverted.insert(lin);
    }

    /// Returns whether a file has only the first part of a program's writes, rather than another client's version. It must not be
    /// published under any name.
    pub fn is_unfinished(&self, lin: Lin) -> bool {
        self.inodes.get(&lin).is_some_and(|loss| loss.is_unfinished)
    }

    /// Forgets the files whose losses need no further report, because the alert about them has been dismissed.
    pub fn forget_reported(&mut self) {
        self.inodes.retain(|_, loss| !loss.is_reported);
        self.diverted.clear();
    }

    /// Forgets the loss of a file's changes, because a program has emptied it.
    pub fn forget(&mut self, lin: Lin) {
        self.inodes.remove(&lin);
        self.diverted.remove(&lin);
    }
}

impl Vfs {
    /// Appends a record whose change has been applied to the leased tree, ignoring its sequence number.
    pub(crate) fn append_record(&self, local: &mut Local, record: Record) {
        record.affected.iter().for_each(|lin| self.attributes.invalidate(*lin));
        if let Some(link) = record.added_link() {
            let created = matches!(record.body, Body::Change(Change::Create(_))).then(|| record.lin());
            local.lost_names.regain(link.parent, &link.name, created);
        }
        local.log.set_window(self.client.upload_window());
        let was_idle = local.log.age().is_none();
        let time = record.time;
        let last = local.log.push(record, self.clock.now());
        // A create that absorbs a later change happens at the time of that change.
        if let Some(Record { body: Body::Change(Change::Create(create)), .. }) = last {
            local.tree.touch(create.parent, time);
        }
        if was_idle || local.log.is_urgent() {
            self.signals.has_work.notify_one();
        }
    }

    /// Appends a change that affects no inode, and returns its sequence number.
    pub(crate) fn append_control(&self, local: &mut Local, change: Change) -> u64 {
        self.append_record(local, Record::new(Body::Change(change), self.now(), Requester::current(), Vec::new()));
        local.log.appended()
    }

    /// Has the log sent up to a record without the usual delay.
    pub(crate) fn expedite(&self, local: &mut Local, sequence: u64) {
        local.log.expedite(sequence);
        self.signals.has_work.notify_one();
    }

    /// Waits until the log has been committed up to the record that `choose` returns, if any. Cancel-safe.
    ///
    /// # Errors
    /// `EIO` if the cluster is unreachable, or the error with which it refuses this client.
    pub(crate) async fn wait_for_log(&self, choose: impl FnOnce(&mut Local) -> Option<u64>) -> Result<()> {
        let (sequence, mut progress, failures) = {
            let mut local = self.local.lock();
            let Some(sequence) = choose(&mut local).filter(|sequence| *sequence > local.log.completed()) else {
                return Ok(());
            };
            self.expedite(&mut local, sequence);
            let progress = self.signals.progress.subscribe();
            let failures = progress.borrow().failures;
            (sequence, progress, failures)
        };
        let has_ended = |now: &Progress| now.completed >= sequence || now.failures > failures;
        let now = *progress.wait_for(has_ended).await.map_err(|_| Errno::IO)?;
        now.error.filter(|_| now.failures > failures).map_or(Ok(()), Err)
    }

    /// Waits until the whole log has been committed.
    pub(crate) async fn drain_log(&self) -> Result<()> {
        self.wait_for_log(|local| Some(local.log.appended())).await
    }

    /// Waits until the whole log has been committed, before a change that may build on it.
    ///
    /// # Errors
    /// Also `EROFS` if the mount has stopped, now or earlier.
    pub(crate) async fn drain_log_before_change(&self) -> Result<()> {
        self.ensure_writable()?;
        let drained = self.drain_log().await;
        self.ensure_writable().and(drained)
    }

    /// Waits until the cluster has all logged changes to any inode.
    pub(crate) async fn drain_changes(&self) -> Result<()> {
        self.wait_for_log(|local| (!local.log.is_clean()).then(|| local.log.appended())).await
    }

    /// Waits until the cluster has all logged changes to an inode.
    pub(crate) async fn drain_changes_to(&self, lin: Lin) -> Result<()> {
        self.wait_for_log(|local| local.log.pending(lin)).await
    }

    /// Waits until the log has room for another change.
    pub(crate) async fn wait_for_room(&self) -> Result<()> {
        self.wait_for_log(|local| local.log.is_full().then(|| local.log.completed() + 1)).await
    }

    /// Makes all logged changes durable, for an `fsync` of an inode. A sync covers all earlier changes of its user, and none
    /// succeeds once the mount has stopped.
    pub(crate) async fn sync_log(&self, lin: Lin) -> Result<()> {
        let before = self.local.lock().losses.count;
        let drained = self.drain_changes().await;
        let is_diverted = self.local.lock().losses.diverted.contains(&lin);
        if is_diverted && drained.is_ok() {
            Box::pin(self.forget_dismissed()).await;
        }
        let user = Requester::current().as_ref().and_then(Requester::user);
        let unreported = self.local.lock().losses.report(lin, user);
        // Several programs may have waited for the same replay.
        let meanwhile = self.local.lock().losses.of_user_since(user, before);
        let fence = self.local.lock().lost_names.lift_fences(Job::current()).then(|| Errno::IO.into());
        self.stopped_by().or(unreported).or(meanwhile).or(fence).map_or(drained, Err)
    }
}
