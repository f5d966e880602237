//! One client, and the cluster session that has its opens and locks (docs/protocols/access.md#nfs-state).
//!
//! The session is opened for the first handle, or resumed by the first reclaim. Its label is all that another node needs to find
//! it. If the session is lost, so is the whole client, whose own recovery then tells programs which locks are gone.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gateway::{Access, AddressLease, ClientSession, Gateway, RequestSlot, SessionError};
use parking_lot::Mutex;
use runtime::limits::{Account, Charge};
use tokio::time::Instant;
use types::{Change, HeldLock, LOCK_LEASE, Lin, Lock, LockRange, SessionId};
use vfs::{Node, View};

use super::files::{FileState, Files, Kind};
use super::handles::{Due, Handles};
use super::liveness::Liveness;
use super::status::{Result, Status};
use super::xdr::StateId;

/// How the label of every client's session starts.
pub const LABEL_PREFIX: &str = "NFS client ";
/// Most of [`LOCK_LEASE`] is left for the client to reach another node.
const RENEWAL_WITH_LOCKS: Duration = Duration::from_secs(4);
const RENEWAL_WITHOUT_LOCKS: Duration = Duration::from_secs(30);
/// Twice the number of calls that a session can have in progress.
const FILE_LOCKS: usize = 64;

pub struct Client {
    pub id: u64,
    pub files: Mutex<Files>,
    pub handles: Mutex<Handles>,
    pub liveness: Liveness,
    /// Each serializes the opens and closes of some files, and is taken before `session`.
    file_locks: Vec<tokio::sync::Mutex<()>>,
    /// Locked while [`Self::maintain_handles`] runs.
    maintaining_handles: tokio::sync::Mutex<()>,
    gateway: Arc<Gateway>,
    /// That of the floating address which the client has connected to, if any.
    address_lease: Option<AddressLease>,
    /// For state IDs and reclaimed ranges.
    account: Account,
    /// The label without the port, which may differ between nodes.
    identity: String,
    label: String,
    /// Serializes changes to `files`.
    session: tokio::sync::Mutex<Option<ClientSession>>,
    /// The session's ID, and when the last request that it committed was sent.
    renewed: Mutex<Option<(SessionId, Instant)>>,
    /// The IDs of the exports in which it has opened files, each with the address that it came from.
    exports: Mutex<HashMap<u64, SocketAddr>>,
    /// When [`Self::maintain`] last succeeded. It is locked while that runs.
    maintained: tokio::sync::Mutex<Instant>,
    /// The ranges that each lock owner has reclaimed in a file, until `RECLAIM_COMPLETE`.
    reclaimed: Mutex<HashMap<(Lin, u64), Vec<ReclaimedRange>>>,
    has_reclaimed: AtomicBool,
    is_lost: AtomicBool,
}

struct ReclaimedRange {
    range: LockRange,
    _charge: Charge,
}

/// The exclusive right to change a client's state.
pub struct ClientGuard<'a> {
    pub client: &'a Client,
    session: tokio::sync::MutexGuard<'a, Option<ClientSession>>,
}

impl Client {
    /// Creates a client that has connected to `local`. `instance` is a hash of its owner and boot verifier.
    pub fn new(gateway: Arc<Gateway>, account: Account, peer: IpAddr, local: SocketAddr, instance: u64) -> Self {
        let identity = format!("{LABEL_PREFIX}{peer} ({instance:016x}) of {} ", local.ip().to_canonical());
        Self {
            id: gateway.client_options().seed.u64(),
            files: Mutex::default(),
            handles: Mutex::default(),
            liveness: Liveness::new(),
            file_locks: std::iter::repeat_with(tokio::sync::Mutex::default).take(FILE_LOCKS).collect(),
            maintaining_handles: tokio::sync::Mutex::default(),
            maintained: tokio::sync::Mutex::new(gateway.client_options().clock.now()),
            reclaimed: Mutex::default(),
            gateway,
            address_lease: AddressLease::current(),
            account,
            label: format!("{identity}port {}", local.port()),
            identity,
            session: tokio::sync::Mutex::default(),
            renewed: Mutex::default(),
            exports: Mutex::default(),
            has_reclaimed: AtomicBool::new(false),
            is_lost: AtomicBool::new(false),
        }
    }

    pub fn session_id(&self) -> Option<SessionId> {
        self.renewed.lock().map(|(id, _)| id)
    }

    /// Returns whether it has sent `RECLAIM_COMPLETE`.
    pub fn has_reclaimed(&self) -> bool {
        self.has_reclaimed.load(Ordering::SeqCst)
    }

    pub fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::SeqCst)
    }

    /// Fails with `DELAY` if the client is lost. Its next request then starts its recovery.
    pub async fn lock(&self) -> Result<ClientGuard<'_>> {
        let session = self.session.lock().await;
        if self.is_lost() { Err(Status::DELAY) } else { Ok(ClientGuard { client: self, session }) }
    }

    /// Keeps other calls from opening, downgrading or closing a file.
    #[expect(clippy::indexing_slicing, reason = "the index is reduced modulo the length")]
    pub async fn lock_file(&self, node: Node) -> tokio::sync::MutexGuard<'_, ()> {
        self.file_locks[node.lin.get() as usize % FILE_LOCKS].lock().await
    }

    /// Runs a request that opens a handle, without holding up the client's other calls. Returns its result, and its sequence
    /// number for [`ClientGuard::adopt_handle`].
    pub async fn open_concurrently<T, F>(&self, open: impl FnOnce(RequestSlot) -> F) -> Result<(T, u64)>
    where
        F: Future<Output = Result<T, SessionError>>,
    {
        let slot = self.lock().await?.slot().await?;
        let sequence = slot.sequence();
        match Box::pin(open(slot)).await {
            Ok(opened) => Ok((opened, sequence)),
            Err(error) => Err(self.lock().await?.fail(error)),
        }
    }

    /// Commits the deferred closes that are due, unless that is in progress.
    pub async fn maintain_handles(&self) {
        let Ok(_running) = self.maintaining_handles.try_lock() else { return };
        self.commit_closes(Due::At(self.now())).await;
    }

    /// Commits deferred closes, unless the client is still reclaiming, and so may come back for any handle.
    pub async fn commit_closes(&self, due: Due) {
        if let Ok(mut guard) = self.lock().await
            && self.has_reclaimed()
        {
            let closed = self.handles.lock().take_closes(due);
            guard.release(closed.into_iter().map(|lin| Change::CloseHandle { lin }).collect()).await;
        }
    }

    /// Returns whether this node has lost the floating address that the client uses, for now or for good.
    pub fn is_cut_off(&self) -> bool {
        self.address_lease.as_ref().is_some_and(|lease| lease.remaining().is_zero())
    }

    pub fn is_maintenance_due(&self) -> bool {
        let interval = if self.files.lock().may_have_locks() { RENEWAL_WITH_LOCKS } else { RENEWAL_WITHOUT_LOCKS };
        let is_due = self.maintained.try_lock().is_ok_and(|maintained| *maintained + interval <= self.now());
        is_due && self.session_id().is_some()
    }

    /// Records that the client opens a file in an export.
    pub fn use_export(&self, export_id: u64, peer: SocketAddr) {
        self.exports.lock().insert(export_id, peer);
    }

    /// Renews the session. A failure is retried in the next round.
    ///
    /// A client cannot unlock files in an export that no longer admits it. It is therefore made to reclaim its state, and loses
    /// what it cannot.
    pub async fn maintain(&self) {
        let Ok(mut maintained) = self.maintained.try_lock() else { return };
        // A request that holds the lock may commit nothing, so this has to wait for its turn.
        let Ok(mut guard) = self.lock().await else { return };
        let started = self.now();
        if guard.renew().await.is_ok() {
            *maintained = started;
        }
        let Ok(exports) = self.gateway.exports().await else { return };
        let admits = |id, peer| exports.iter().any(|export| export.id == id && export.check_nfs(peer).is_ok());
        if !self.exports.lock().iter().all(|(id, peer)| admits(*id, *peer)) {
            guard.abandon();
        }
    }

    /// Makes sure that the locks are still held. Call it after getting the [`Access`], so that a later eviction fences that.
    pub async fn confirm_locks(&self) -> Result<()> {
        let is_in_doubt =
            |(id, renewed): (SessionId, Instant)| renewed + LOCK_LEASE / 2 <= self.now() || self.gateway.has_ended(id);
        let may_have_expired = self.files.lock().may_have_locks() && self.renewed.lock().is_some_and(is_in_doubt);
        if may_have_expired { self.lock().await?.renew().await } else { Ok(()) }
    }

    /// Marks the client as lost if it has had state on another node since it was last here.
    pub async fn detect_return(&self) -> Result<()> {
        let Ok(mut guard) = self.lock().await else { return Ok(()) };
        let found = self.gateway.find_sessions(self.label.clone()).await?;
        let newest = found.iter().rfind(|session| session.label == self.label).map(|session| session.id);
        if newest.is_some_and(|newest| Some(newest) > self.session_id()) {
            self.is_lost.store(true, Ordering::SeqCst);
        }
        guard.renew().await.or_else(|status| if self.is_lost() { Ok(()) } else { Err(status) })
    }

    /// Releases everything that the client holds. If the cluster is unavailable, the session expires instead.
    pub async fn end(&self) {
        self.is_lost.store(true, Ordering::SeqCst);
        let Some(session) = self.session.lock().await.take() else { return };
        // No write may land after the locks have ended.
        if self.files.lock().may_have_locks() {
            self.gateway.flush().await;
        }
        let result = session.close().await;
        tracing::debug!(client = self.label, ?result, "closed the session of an NFS client");
    }

    pub fn now(&self) -> Instant {
        self.gateway.client_options().clock.now()
    }
}

impl ClientGuard<'_> {
    /// Adds a state with sequence number 0.
    pub fn add_state(&self, node: Node, owner: u64, kind: Kind) -> Result<FileState> {
        let charge = self.client.account.charge(1).map_err(|_| Status::NOSPC)?;
        let seed = &self.client.gateway.client_options().seed;
        let id = StateId { sequence: 0, other: (seed.u64() as u32, seed.u64()) };
        let state = FileState { id, node, owner, kind };
        self.client.files.lock().insert(state, charge)?;
        Ok(state)
    }

    /// Commits a change for a caller, and returns the lock that prevents it, if any.
    pub async fn execute(&mut self, caller: &Access, change: Change) -> Result<Option<HeldLock>> {
        let sent = self.client.now();
        let result = self.session().await?.execute(caller, change).await;
        self.record(result, sent)
    }

    /// Commits the handle of an open file, unless it has one. Files in snapshots need none.
    pub async fn ensure_handle(&mut self, caller: &Access, Node { lin, view }: Node) -> Result<()> {
        let handles = &self.client.handles;
        if view == View::Head && !handles.lock().is_held(lin) {
            handles.lock().close_unless_held(lin, self.client.now());
            self.execute(caller, Change::OpenHandle { lin }).await?;
            handles.lock().hold(lin);
        }
        Ok(())
    }

    /// Gives an open file the handle from [`Client::open_concurrently`], if it is certain to exist still.
    pub fn adopt_handle(&self, lin: Lin, sequence: u64) {
        if self.session.as_ref().is_some_and(|session| !session.may_have_closed(lin, sequence)) {
            self.client.handles.lock().hold(lin);
        }
    }

    async fn slot(&mut self) -> Result<RequestSlot> {
        let slot = self.session().await?.slot().await;
        slot.map_err(|error| self.fail(error))
    }

    /// Returns the session, which is opened on first use.
    async fn session(&mut self) -> Result<&mut ClientSession> {
        let sent = self.client.now();
        let session = match self.session.take() {
            Some(session) => session,
            None => self.client.gateway.open_session(&self.client.label).await?,
        };
        Ok(self.attach(session, sent))
    }

    /// Closes handles or releases locks, now or as soon as the cluster is available.
    pub async fn release(&mut self, changes: Vec<Change>) {
        let sent = self.client.now();
        if let Some(session) = self.session.as_mut().filter(|_| !changes.is_empty()) {
            let result = session.release(changes).await;
            let _ = self.record(result, sent);
        }
    }

    /// Takes over the session that the client had before it lost its server, and returns its ID.
    pub async fn resume(&mut self) -> Result<SessionId> {
        self.resume_matching(|_| true).await
    }

    /// Takes over any session that the client had at this floating address, even if it has reclaimed nothing. That fences the
    /// creates which its previous server may still be sending.
    pub async fn fence_previous_server(&mut self) -> Result<()> {
        let client = self.client;
        // Behind NAT, several nodes may have the same address of their own, and the client may be using them all.
        if client.address_lease.is_none() {
            return Ok(());
        }
        match self.resume_matching(|label| label == client.label).await {
            Ok(_) | Err(Status::NO_GRACE) => Ok(()),
            Err(status) => Err(status),
        }
    }

    async fn resume_matching(&mut self, accepts_label: impl Fn(&str) -> bool) -> Result<SessionId> {
        let client = self.client;
        if client.has_reclaimed() {
            return Err(Status::NO_GRACE);
        }
        if let Some(id) = client.session_id() {
            return Ok(id);
        }
        let sent = client.now();
        let mut found = client.gateway.find_sessions(client.identity.clone()).await?;
        found.retain(|session| accepts_label(&session.label));
        let best = found.iter().max_by_key(|session| session.label == client.label).ok_or(Status::NO_GRACE)?;
        match client.gateway.resume_session(best).await {
            Ok(session) => Ok(self.attach(session, sent).id()),
            Err(SessionError::Failed(error)) => Err(error.into()),
            Err(SessionError::Lost | SessionError::Locked(_)) => Err(Status::NO_GRACE),
        }
    }

    /// Returns the files that are open in the cluster, each with its locks.
    pub async fn files_in_cluster(&self) -> Result<Vec<(Lin, Vec<Lock>)>> {
        let Some(session) = self.session.as_ref() else { return Ok(Vec::new()) };
        Ok(session.files().await?)
    }

    /// Records that a lock owner has reclaimed a range.
    pub fn add_reclaimed(&self, lin: Lin, owner: u64, range: LockRange) -> Result<()> {
        let charge = self.client.account.charge(1).map_err(|_| Status::NOSPC)?;
        self.client.reclaimed.lock().entry((lin, owner)).or_default().push(ReclaimedRange { range, _charge: charge });
        Ok(())
    }

    /// Returns the parts of a byte-range lock that its owner has not reclaimed.
    pub fn unreclaimed(&self, lin: Lin, lock: &Lock) -> Vec<LockRange> {
        let mut reclaimed = self.client.reclaimed.lock();
        let ranges = reclaimed.entry((lin, lock.owner)).or_default();
        ranges.sort_by_key(|reclaimed| reclaimed.range.start);
        let mut gaps = Vec::new();
        let mut start = lock.range.start;
        for range in ranges.iter().map(|reclaimed| reclaimed.range).filter(|range| range.overlaps(lock.range)) {
            gaps.push(LockRange { start, end: range.start });
            start = start.max(range.end);
        }
        gaps.push(LockRange { start, end: lock.range.end });
        gaps.retain(|gap| gap.start < gap.end);
        gaps
    }

    pub fn finish_reclaim(&self) {
        *self.client.reclaimed.lock() = HashMap::new();
        self.client.has_reclaimed.store(true, Ordering::SeqCst);
    }

    async fn renew(&mut self) -> Result<()> {
        let sent = self.client.now();
        let Some(session) = self.session.as_mut() else { return Ok(()) };
        let result = session.renew().await;
        self.record(result, sent).map(drop)
    }

    /// Answers the probe that is outstanding for the session.
    pub async fn answer_probe(&mut self) -> Result<()> {
        let sent = self.client.now();
        let Some(session) = self.session.as_mut() else { return Ok(()) };
        let result = session.answer_probe().await;
        self.record(result, sent).map(drop)
    }

    /// Marks the client as lost, and leaves its session to be resumed or to expire.
    fn abandon(&mut self) {
        self.client.is_lost.store(true, Ordering::SeqCst);
        *self.session = None;
    }

    fn attach(&mut self, session: ClientSession, opened: Instant) -> &mut ClientSession {
        self.client.renewed.lock().get_or_insert((session.id(), opened));
        self.session.insert(session)
    }

    fn fail(&mut self, error: SessionError) -> Status {
        match error {
            SessionError::Failed(error) => error.into(),
            SessionError::Locked(_) => Status::DELAY,
            SessionError::Lost => {
                let client = &self.client.label;
                tracing::info!(client, "an NFS client's state has expired or moved to another node");
                self.abandon();
                Status::DELAY
            }
        }
    }

    fn record(&mut self, result: Result<(), SessionError>, sent: Instant) -> Result<Option<HeldLock>> {
        let conflict = match result {
            Ok(()) => None,
            Err(SessionError::Locked(lock)) => Some(lock),
            Err(error) => return Err(self.fail(error)),
        };
        *self.client.renewed.lock() = self.session.as_ref().map(|session| (session.id(), sent));
        Ok(conflict)
    }
}
