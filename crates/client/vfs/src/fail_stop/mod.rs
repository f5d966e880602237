//! What a mount does with accepted changes that the cluster will not apply: it rescues them, and stops.
//!
//! The changes go to a local [rescue] directory, and stay in memory until that has been written. The mount's log and an alert
//! name their paths, and those of conflict copies.
//!
//! Programs such as `mv` and `cp` do not call `fsync`. They build on changes that they believe to be done, for example by
//! removing the original of a copy. So after a rescue every change fails with `EROFS` and every sync with the rescue's error, until
//! the file system is mounted again, like ext4's `errors=remount-ro`. Reads and locks keep working, and the writes that other
//! files have buffered are committed.
//!
//! The refusal of one open file, or of a blocked user, does not stop the mount. Only that file and that user see errors.
//!
//! A gateway serves many clients and cannot be mounted again, so it neither rescues nor stops. It has no change log, and reports
//! a failed write-back through the file concerned; see [`crate::log::Losses`]. Nor does a [file server](crate::server) rescue.

mod lost_names;
mod paths;
mod rescue;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::ClientError;
use parking_lot::Mutex;
use runtime::{OnError, blocking};
use rustix::io::Errno;
use tokio::sync::watch;
use types::{Change, ErrorKind, Lin, Timestamp};
use wire::{Requester, v1};

pub use self::lost_names::LostNames;
use self::paths::Resolver;
pub use self::paths::{Location, Names};
use self::rescue::Entry;
pub use self::rescue::check_rescue_directory;
use crate::lease::Local;
use crate::lease::tree::LeasedTree;
use crate::log::queue::{Body, Link, Record};
use crate::{Error, Result, Vfs};

/// The most paths of each kind in a report.
const REPORTED_PATHS_MAX: usize = 64;
/// How often a mount asks whether its alert has been dismissed.
const DISMISSAL_INTERVAL: Duration = Duration::from_secs(10);
/// Follows the path of a file whose lock has been lost.
pub const LOST_LOCK: &str = " (lost lock)";
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long the end of a mount waits for its rescues to be reported.
pub const FINAL_REPORT_WAIT: Duration = Duration::from_secs(15);

/// Why a change cannot be committed.
#[derive(Clone, Debug)]
pub struct Cause {
    /// What `fsync` reports.
    pub error: Error,
    pub text: String,
}

impl Cause {
    /// Returns a cause that programs see as `EIO`.
    pub fn new(text: &str) -> Self {
        Self { error: Errno::IO.into(), text: text.to_owned() }
    }
}

impl From<ClientError> for Cause {
    fn from(error: ClientError) -> Self {
        let text = error.to_string();
        // `ENOENT` or `ESTALE` from `fsync` would seem to concern the caller's own file.
        let error = if error.kind() == ErrorKind::NotFound { Errno::IO.into() } else { Error::from(error) };
        Self { error, text }
    }
}

/// A change that is to be rescued.
pub struct Unapplied {
    pub record: Record,
    pub cause: Cause,
}

/// The state of a client that rescues changes.
pub struct FailStop {
    /// Identifies the mount to administrators.
    mount: String,
    directory: PathBuf,
    names: Mutex<Names>,
    state: watch::Sender<State>,
}

/// What has happened at a path.
enum Incident {
    /// A change to rescue, with the user who gets it.
    Rescue { owner: u32, change: Box<Unapplied> },
    /// A conflict to report, with the words that follow its path.
    Conflict(&'static str),
}

#[derive(Default)]
struct State {
    /// The error of the first rescue that has stopped the mount.
    error: Option<Error>,
    /// The mount stops if these cannot be saved, so the size of the log and of the write buffers bounds them.
    incidents: Vec<(Location, Incident)>,
    is_saving: bool,
    /// Why the rescue directory cannot be written, for as long as that lasts.
    obstacle: Option<String>,
    report: v1::ReportLossRequest,
    /// How often the report has changed, and which of these versions the cluster has.
    version: u64,
    reported: u64,
}

/// Formats a time for a file name, in UTC.
pub fn utc_label(time: Timestamp) -> String {
    jiff::Timestamp::from_second(time.seconds).unwrap_or_default().strftime("%Y%m%dT%H%M%SZ").to_string()
}

impl Vfs {
    /// Makes the client write the accepted changes that it cannot commit to `rescue_directory`, and refuse all further ones.
    /// It reports that, and conflicts, to the cluster under the name `mount`. The directory is created when it is needed.
    pub fn stop_after_loss(&self, mount: String, rescue_directory: PathBuf) {
        let state = watch::Sender::default();
        self.fail_stop.get_or_init(|| FailStop { mount, directory: rescue_directory, names: Mutex::default(), state });
        let vfs = self.shared();
        self.tasks.spawn("rescue", OnError::Log, async move {
            if let Some(stop) = vfs.fail_stop.get() {
                let work = futures::future::join(Box::pin(vfs.save_incidents(stop)), Box::pin(vfs.report_losses(stop)));
                vfs.tasks.shutdown().unless_cancelled(work).await;
            }
        });
    }

    /// Moves everything that has not been committed to the rescue directory, without waiting for the cluster. The client commits
    /// nothing afterwards. Returns once the directory has been written, and keeps trying if that fails.
    pub async fn rescue_uncommitted(&self) {
        let Some(stop) = self.fail_stop.get() else { return };
        self.sessions.begin_close();
        self.signals.abandoned.cancel();
        let rescued = async {
            while self.drain_log().await.is_err() {}
            self.rescue_buffers(&Cause::new(crate::log::ABANDONED));
            // A buffer may have moved to the log meanwhile.
            while self.drain_log().await.is_err() {}
            stop.wait_for(|state| state.incidents.is_empty() && !state.is_saving).await;
        };
        self.tasks.shutdown().unless_cancelled(Box::pin(rescued)).await;
    }

    fn rescue_buffers(&self, cause: &Cause) {
        let files: Vec<_> = self.open_files.lock().values().filter(|file| file.pending().is_some()).cloned().collect();
        let mut records = Vec::new();
        for file in &files {
            records.extend(self.take_uncommitted(file.lin, &mut file.writes.lock(), cause.error));
        }
        if !records.is_empty() {
            self.stop(cause);
            self.rescue_writes(records, cause);
        }
    }

    /// Returns whether the client rescues changes. A gateway does not.
    pub(crate) fn can_rescue(&self) -> bool {
        self.fail_stop.get().is_some() && !self.is_smb_server()
    }

    /// Returns the error of the rescue that has stopped the mount, if any.
    pub(crate) fn stopped_by(&self) -> Option<Error> {
        self.fail_stop.get()?.state.borrow().error
    }

    /// Fails with `EROFS` if the mount has stopped.
    pub(crate) fn ensure_writable(&self) -> Result<()> {
        self.stopped_by().map_or(Ok(()), |_| Err(Errno::ROFS.into()))
    }

    /// Stops the mount, because changes are being rescued.
    pub(crate) fn stop(&self, cause: &Cause) {
        let Some(stop) = self.fail_stop.get().filter(|_| self.can_rescue() && self.stopped_by().is_none()) else {
            return;
        };
        tracing::error!(
            mount = stop.mount,
            cause = cause.text,
            "changes cannot be committed: the mount is read-only until it is mounted again"
        );
        stop.state.send_modify(|state| state.error = state.error.or(Some(cause.error)));
    }

    /// Keeps the names and owners that a later rescue of `records`, or of writes to `files`, needs.
    pub(crate) fn remember_names(&self, tree: &LeasedTree, records: &[Record], files: &[Lin]) {
        if let Some(stop) = self.fail_stop.get() {
            stop.names.lock().learn(tree, records, files);
        }
    }

    /// Keeps the names of a directory's files that have logged changes. Its lease can be revoked until its release has been committed.
    pub(crate) fn remember_changed_entries(&self, local: &Local, directory: Lin) {
        if let Some(stop) = self.fail_stop.get().filter(|_| !local.log.is_clean()) {
            stop.names.lock().learn_entries(&local.tree, directory, |lin| local.log.pending(lin).is_some());
        }
    }

    pub(crate) fn remember_owner(&self, lin: Lin, owner: Option<u32>) {
        if let Some(stop) = self.fail_stop.get() {
            stop.names.lock().owners.extend(owner.map(|uid| (lin, uid)));
        }
    }

    /// Rescues buffered writes, and makes `fsync` and the exit status report that.
    pub(crate) fn rescue_writes(&self, records: Vec<Record>, cause: &Cause) {
        let mut local = self.local.lock();
        for record in &records {
            local.losses.record(record, cause.error);
        }
        self.remember_names(&local.tree, &records, &[]);
        drop(local);
        self.rescue(records.into_iter().map(|record| Unapplied { record, cause: cause.clone() }).collect());
    }

    /// Has changes written to the rescue directory in the background.
    pub(crate) fn rescue(&self, changes: Vec<Unapplied>) {
        let Some(stop) = self.fail_stop.get().filter(|_| self.can_rescue() && !changes.is_empty()) else { return };
        let names = stop.names.lock();
        let incident = |change: Unapplied| {
            let record = &change.record;
            // A new file is rescued under its latest name.
            let is_new = matches!(record.body, Body::Change(Change::Create(_)));
            let link = record.added_link().or(record.removed_link()).filter(|_| !is_new);
            let location = names.locate(Location::new(record.lin(), link, record.requester.clone()));
            let owner = names.owner_of(record.lin(), record.user());
            (location, Incident::Rescue { owner, change: Box::new(change) })
        };
        stop.state.send_modify(|state| state.incidents.extend(changes.into_iter().map(incident)));
    }

    /// Returns the name and the owner that a file had when the leases ended.
    pub(crate) fn former_link(&self, lin: Lin) -> Option<(Link, u32)> {
        let names = self.fail_stop.get()?.names.lock();
        let user = Requester::current().as_ref().and_then(Requester::user);
        Some((names.links.get(&lin)?.clone(), names.owner_of(lin, user)))
    }

    /// Adds a path to the alert, followed by `remark`. That is empty for a conflict copy, whose path only the cluster knows.
    pub(crate) fn report_conflict(&self, location: Location, remark: &'static str) {
        let Some(stop) = self.fail_stop.get() else {
            tracing::warn!(?location, "conflict with another client{remark}");
            return;
        };
        let location = if remark.is_empty() { location } else { stop.names.lock().locate(location) };
        stop.state.send_modify(|state| state.incidents.push((location, Incident::Conflict(remark))));
    }

    async fn save_incidents(&self, stop: &FailStop) {
        for round in 1_u64.. {
            stop.wait_for(|state| !state.incidents.is_empty()).await;
            let mut incidents = Vec::new();
            stop.state.send_modify(|state| {
                state.is_saving = true;
                incidents = mem::take(&mut state.incidents);
            });
            let prefix = format!("{}-{}-{round}", utc_label(self.now()), std::process::id());
            for (owner, entries) in self.announce(stop, incidents).await {
                self.save(stop, format!("{prefix}-uid{owner}"), owner, entries).await;
            }
            stop.state.send_modify(|state| state.is_saving = false);
        }
    }

    /// Logs the paths of incidents and adds them to the report. Returns the changes to rescue, by their owner.
    async fn announce(&self, stop: &FailStop, incidents: Vec<(Location, Incident)>) -> BTreeMap<u32, Vec<Entry>> {
        let mut resolver = Resolver::new(self);
        let mut report = stop.state.borrow().report.clone();
        let mut owners = BTreeMap::<u32, Vec<Entry>>::new();
        let mut rescued = BTreeSet::new();
        for (location, incident) in incidents {
            let path = resolver.path_of(location).await;
            let text = format!("/{}", path.display());
            let (owner, change) = match incident {
                Incident::Rescue { owner, change } => (owner, *change),
                Incident::Conflict(remark) => {
                    tracing::error!(path = text, "conflict with another client{remark}");
                    add_conflict(&mut report, text + remark, remark == LOST_LOCK);
                    continue;
                }
            };
            if rescued.insert(text.clone()) {
                tracing::error!(path = text, cause = change.cause.text, "rescuing changes");
                report.path_count += 1;
                report.paths.push(text);
            }
            if report.cause.is_empty() {
                report.cause.clone_from(&change.cause.text);
            }
            owners.entry(owner).or_default().push(Entry { path, change });
        }
        report.paths.truncate(REPORTED_PATHS_MAX);
        report.conflicts.truncate(REPORTED_PATHS_MAX);
        stop.state.send_modify(|state| {
            state.report = report;
            state.version += 1;
        });
        owners
    }

    /// Writes the changes of one owner, however many attempts that takes.
    async fn save(&self, stop: &FailStop, name: String, owner: u32, entries: Vec<Entry>) {
        let path = stop.directory.join(&name);
        let entries = Arc::new(entries);
        loop {
            let base = stop.directory.clone();
            let name = name.clone();
            let entries = Arc::clone(&entries);
            let Err(error) = blocking(move || rescue::save(&base, &name, owner, &entries)).await else { break };
            tracing::error!(path = %path.display(), %error, "cannot rescue changes, which exist only in memory; retrying");
            self.stop(&Cause::new("the rescue directory cannot be written"));
            stop.set_obstacle(Some(error.to_string()));
            self.clock.sleep(RETRY_DELAY).await;
        }
        stop.set_obstacle(None);
        tracing::error!(path = %path.display(), "changes have been rescued");
    }

    /// Sends each new version of the report to the cluster, after any outage.
    async fn report_losses(&self, stop: &FailStop) {
        loop {
            let has_news = |state: &State| state.reported < state.version;
            while self.clock.timeout(DISMISSAL_INTERVAL, stop.wait_for(has_news)).await.is_err() {
                self.forget_dismissed().await;
            }
            let version = stop.state.borrow().version;
            let mut report = stop.state.borrow().report.clone();
            let obstacle = stop.state.borrow().obstacle.clone();
            if let Some(obstacle) = obstacle {
                report.cause = format!(
                    "they are still only in the mount's memory, so do not kill it, and make that directory writable: {obstacle}"
                );
            }
            report.mount.clone_from(&stop.mount);
            report.rescue_directory = stop.directory.display().to_string();
            match self.client.report_loss(report).await {
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    self.clock.sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(error) => tracing::error!(%error, "the cluster has no alert about the rescues and conflicts"),
                Ok(()) => {}
            }
            stop.state.send_modify(|state| state.reported = version);
        }
    }

    /// Forgets the reported conflicts and the lost names, if their alert has been dismissed. Returns whether it has.
    pub(crate) async fn forget_dismissed(&self) -> bool {
        let Some(stop) = self.fail_stop.get() else { return false };
        let reported = stop.state.borrow().reported;
        let is_current = |state: &State| {
            let is_saved = state.incidents.is_empty() && !state.is_saving;
            state.report.conflict_count > 0 && state.version == reported && is_saved
        };
        let may_ask = is_current(&stop.state.borrow());
        if !may_ask || !Box::pin(self.client.is_loss_dismissed(stop.mount.clone())).await.unwrap_or(false) {
            return false;
        }
        let mut local = self.local.lock();
        stop.state.send_if_modified(|state| {
            let is_dismissed = is_current(state);
            if is_dismissed {
                state.report = v1::ReportLossRequest::default();
                local.lost_names = LostNames::default();
                local.losses.forget_reported();
            }
            is_dismissed
        })
    }

    /// Like [`Self::rescue_uncommitted`], and then waits up to `limit` for the cluster to hear of all rescues and conflicts.
    #[runtime::boxed]
    pub async fn rescue_and_report(&self, limit: Duration) {
        let Some(stop) = self.fail_stop.get() else { return };
        self.rescue_uncommitted().await;
        let _ = self.clock.timeout(limit, stop.wait_for(|state| state.reported == state.version)).await;
    }
}

/// Lists a conflict once. Lost locks come first, so that a long list does not hide them.
fn add_conflict(report: &mut v1::ReportLossRequest, text: String, is_lost_lock: bool) {
    if !report.conflicts.contains(&text) {
        report.conflict_count += 1;
        report.conflicts.insert(if is_lost_lock { 0 } else { report.conflicts.len() }, text);
    }
}

impl FailStop {
    fn set_obstacle(&self, obstacle: Option<String>) {
        self.state.send_modify(|state| {
            state.version += u64::from(state.obstacle != obstacle);
            state.obstacle = obstacle;
        });
    }

    async fn wait_for(&self, condition: fn(&State) -> bool) {
        // The sender is a field, so it cannot have been dropped.
        let _ = self.state.subscribe().wait_for(condition).await;
    }
}
