//! The copies that a running member writes, and the requests to sync them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{OnError, Shutdown, blocking};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;
use types::{NodeId, VolumeId};

use super::writer::{CopyOptions, OpenCopy, Source};
use crate::error::stopped;
use crate::log::WeakLog;
use crate::member::LocalMember;
use crate::net::message::{Message, Response, decode_response, encode_message};
use crate::{Handle, MessageKind, Result};

/// How long a request waits for a copy to be synced.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyStatus {
    /// It has yet to catch up for the first time since it was started.
    Starting,
    /// It has every entry that the member had applied this long ago.
    Following(Duration),
    /// It has stopped for this reason, and no longer keeps the log from being purged.
    Failed(String),
}

impl CopyStatus {
    /// Returns the lag of a copy that follows the log.
    pub const fn lag(&self) -> Option<Duration> {
        if let Self::Following(lag) = self { Some(*lag) } else { None }
    }
}

/// The copies of a member, by volume.
pub(crate) struct Copies {
    log: WeakLog,
    running: Mutex<BTreeMap<VolumeId, Arc<Running>>>,
    /// Each admits one [`OpenCopy`] at a time.
    permits: Mutex<BTreeMap<VolumeId, Arc<Semaphore>>>,
}

/// What the task that writes a copy shares with the member.
pub(super) struct Running {
    progress: watch::Sender<Progress>,
    wanted: Notify,
    stop: Shutdown,
}

#[derive(Default)]
struct Progress {
    /// The first entry that the copy needs from the member's log.
    next: u64,
    /// The index after the last synced entry, and a time at which the member had applied no later one.
    synced: Option<(u64, Instant)>,
    failure: Option<String>,
}

impl Running {
    pub fn keep_log_from(&self, index: u64) {
        self.progress.send_modify(|progress| progress.next = index);
    }

    pub fn record_sync(&self, end: u64, current_at: Instant) {
        self.progress.send_modify(|progress| (progress.next, progress.synced) = (end, Some((end, current_at))));
    }

    pub async fn sync_requested(&self) {
        self.wanted.notified().await;
    }

    /// Returns whether the entry at `index` gets synced, which the member must have applied.
    async fn sync(&self, index: u64) -> bool {
        let has_entry = |progress: &Progress| progress.synced.is_some_and(|(end, _)| end > index);
        let mut updates = self.progress.subscribe();
        if !has_entry(&updates.borrow()) {
            self.wanted.notify_one();
        }
        let ended = updates.wait_for(|progress| has_entry(progress) || progress.failure.is_some()).await;
        ended.is_ok_and(|progress| has_entry(&progress))
    }
}

impl Copies {
    pub fn new(log: WeakLog) -> Self {
        Self { log, running: Mutex::default(), permits: Mutex::default() }
    }

    /// Returns the last entry that the member's log may lose, if any copy limits that.
    pub fn purge_limit(&self) -> Option<u64> {
        let limit = |copy: &Arc<Running>| {
            let progress = copy.progress.borrow();
            progress.failure.is_none().then(|| progress.next.saturating_sub(1))
        };
        self.running.lock().values().filter_map(limit).min()
    }

    fn get(&self, volume: VolumeId) -> Option<Arc<Running>> {
        self.running.lock().get(&volume).cloned()
    }
}

impl LocalMember {
    /// Returns whether this member's copy on `volume` has synced the entry at `index` within [`SYNC_TIMEOUT`].
    pub(crate) async fn sync_copy(&self, volume: VolumeId, index: u64) -> bool {
        let Some(copy) = self.copies.get(volume) else { return false };
        let synced = async { self.wait_applied(index).await.is_ok() && copy.sync(index).await };
        self.clock.timeout(SYNC_TIMEOUT, synced).await.unwrap_or(false)
    }
}

impl Handle {
    /// Stops any copy on the volume, and examines its directory. The member should have applied all that the group has committed, or
    /// a copy may seem to have diverged.
    ///
    /// # Errors
    /// The disk has failed, or the member has stopped.
    #[runtime::boxed]
    pub async fn open_copy(&self, options: CopyOptions) -> Result<OpenCopy> {
        let member = self.member();
        self.stop_copy(options.volume);
        let permits = &member.copies.permits;
        let permit = Arc::clone(permits.lock().entry(options.volume).or_insert_with(|| Arc::new(Semaphore::new(1))));
        let permit = permit.acquire_owned().await.map_err(stopped)?;
        let source = Source {
            options,
            member: member.options.clone(),
            files: member.files.clone(),
            clock: member.clock.clone(),
            log: member.copies.log.upgrade().ok_or_else(|| stopped("the log is closed"))?,
            store: member.store.clone(),
            applied_end: member.applied_end.clone(),
            stop: member.tasks.shutdown().child(),
            _permit: permit,
        };
        OpenCopy::open(source).await
    }

    /// Keeps a copy current until [`Self::stop_copy`]. Whatever the directory had is replaced unless the log continues it.
    pub fn start_copy(&self, copy: OpenCopy) {
        let member = self.member();
        let stop = copy.source.stop.clone();
        let running = Arc::new(Running { progress: watch::Sender::default(), wanted: Notify::new(), stop });
        member.copies.running.lock().insert(copy.source.options.volume, Arc::clone(&running));
        member.tasks.spawn("metadata copy", OnError::Exit, async move {
            if let Some(Err(error)) = running.stop.unless_cancelled(Box::pin(copy.maintain(&running))).await {
                running.progress.send_modify(|progress| progress.failure = Some(error.to_string()));
            }
        });
    }

    /// Stops writing the copy on a volume, if there is one, and leaves its files.
    pub fn stop_copy(&self, volume: VolumeId) {
        if let Some(copy) = self.member().copies.running.lock().remove(&volume) {
            copy.stop.cancel();
        }
    }

    /// Returns the progress of each copy that has been started and not stopped.
    pub fn copies(&self) -> BTreeMap<VolumeId, CopyStatus> {
        let member = self.member();
        let applied_end = *member.applied_end.borrow();
        let status = |copy: &Running| match &*copy.progress.borrow() {
            Progress { failure: Some(reason), .. } => CopyStatus::Failed(reason.clone()),
            Progress { synced: None, .. } => CopyStatus::Starting,
            Progress { synced: Some((end, _)), .. } if *end >= applied_end => CopyStatus::Following(Duration::ZERO),
            Progress { synced: Some((_, current_at)), .. } => CopyStatus::Following(member.clock.now() - *current_at),
        };
        member.copies.running.lock().iter().map(|(volume, copy)| (*volume, status(copy))).collect()
    }

    /// Asks a member to sync its copy on `volume` up to the committed entry at `index`, and returns whether it has within seconds.
    #[runtime::boxed]
    pub async fn sync_copy(&self, node: NodeId, volume: VolumeId, index: u64) -> bool {
        let member = self.member();
        if node == member.options.node {
            return member.sync_copy(volume, index).await;
        }
        let Some(holder) = member.status().members.into_iter().find(|other| other.node == node) else { return false };
        let message = encode_message(node, &Message::SyncCopy { volume, index });
        let deadline = SYNC_TIMEOUT + member.options.timing.message_deadline;
        let response = member.transport.send(node, &holder.address, MessageKind::Forward, message, deadline).await;
        response.is_ok_and(|bytes| matches!(decode_response(&bytes), Ok(Response::CopySynced(true))))
    }

    /// Syncs all that this member has applied to its own copies, as far as that takes at most seconds.
    #[runtime::boxed]
    pub(crate) async fn sync_own_copies(&self) {
        let member = self.member();
        let index = member.applied_end.borrow().saturating_sub(1);
        let following = self.copies().into_iter().filter(|(_, status)| status.lag().is_some());
        futures::future::join_all(following.map(|(volume, _)| member.sync_copy(volume, index))).await;
    }

    /// Returns the size of the state store's files, which is about that of a checkpoint in a copy.
    ///
    /// # Errors
    /// The data directory cannot be read.
    #[runtime::boxed]
    pub async fn state_bytes(&self) -> Result<u64> {
        let store = self.member().store.clone();
        Ok(blocking(move || store.bytes()).await?)
    }
}
