//! File access inside a node, for protocols whose clients cannot store blocks themselves: NFS and the `Files` service.
//!
//! A [`Gateway`] is one [`Vfs`] that all such clients share. It reads names and attributes from the node's state, and passes
//! blocks and changes to the node's handlers. Other requests use the admin socket. It opens its session on first use.
//! It adds four things to the `Vfs`:
//!
//! - **Authorization** of every operation for its caller; see [`Access`].
//! - **Attribution** of every change to its caller, and reads and denials for the file audit.
//! - **Stateless I/O.** Clients neither open nor close files, so attributes are always revalidated, and a write verifier
//!   tells them when buffered writes may have been lost.
//! - **Fencing.** When a floating address leaves the node (see [`AddressLease`]), the node is marked down, or one of its clients
//!   is evicted with locks, the `Vfs` is replaced and its buffered writes are lost.
//!
//! A client that does open and lock files keeps that state in a [`ClientSession`] of its own. Its I/O is stateless too.

mod access;
mod client_session;
mod fence;
mod managed_gids;
mod open_files;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientError, Options};
use cluster::{ClusterError, ReplicatedState};
use control::CancelOnDrop;
use parking_lot::Mutex;
use runtime::{Clock, OnError, Tasks};
use rustix::io::Errno;
use types::{Actor, Credentials, Export, FileAuditor, HeldLock, Lin, Origin, Protocol};
use vfs::{Error, FrontEnd, Result, Vfs};
use wire::{Failure, Requester};

pub use self::access::Access;
use self::access::Caller;
pub use self::client_session::{ClientSession, RequestSlot, SessionError};
pub use self::fence::{
    AddressConnection, AddressLease, address_session_label, is_session_label, is_unusable, session_label, sessions_of,
};
use self::managed_gids::ManagedGids;
use self::open_files::OpenFiles;

/// How long a request to the replicated state is retried. It outlasts a leader election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A node's file gateway. Its operations fail with `EAGAIN` while the cluster is unavailable.
///
/// Operations are not cancel-safe, because any of them may be committing other clients' writes. Run them in
/// [`Gateway::tasks`].
pub struct Gateway {
    state: ReplicatedState,
    options: Options,
    files: tokio::sync::Mutex<Option<Arc<OpenFiles>>>,
    leases: Mutex<HashMap<IpAddr, AddressLease>>,
    managed_gids: Option<ManagedGids>,
    auditor: Arc<dyn FileAuditor>,
}

impl Gateway {
    /// Creates a gateway that will connect with `options`. With `manage_gids`, this host's NSS supplies the supplementary
    /// groups of NFS callers.
    pub fn new(state: ReplicatedState, options: Options, manage_gids: bool, auditor: Arc<dyn FileAuditor>) -> Self {
        let managed_gids = manage_gids.then(|| ManagedGids::new(options.clock.clone()));
        Self { state, options, files: tokio::sync::Mutex::default(), leases: Mutex::default(), managed_gids, auditor }
    }

    /// Returns the receiver of this node's reads and denials.
    pub const fn auditor(&self) -> &Arc<dyn FileAuditor> {
        &self.auditor
    }

    /// Returns the gateway's task group.
    pub const fn tasks(&self) -> &Tasks {
        &self.options.tasks
    }

    /// Returns all exports.
    ///
    /// # Errors
    /// `EAGAIN` or `EIO`.
    pub async fn exports(&self) -> Result<Vec<Export>> {
        self.catch_up().await?;
        let exports = self.state.read_local(|view| view.records::<Export>()).await.map_err(errno)?;
        Ok(exports.into_iter().map(|stored| stored.value).collect())
    }

    /// Returns the export of this name.
    ///
    /// # Errors
    /// `EAGAIN` or `EIO`.
    pub async fn export(&self, name: String) -> Result<Option<Export>> {
        self.catch_up().await?;
        Ok(self.state.peek(|view| view.cached_record::<Export>(&name)).map_err(errno)?.map(|stored| stored.value))
    }

    /// Returns the revision at which this cluster last ended a test as a standby, or zero. An export has just been read.
    pub fn last_test_end(&self) -> Result<types::Revision> {
        let read = |view: namespace::View| view.cached_record::<types::EndedTest>(types::ClusterRole::NAME);
        Ok(self.state.peek(read).map_err(errno)?.map(|ended| ended.modified).unwrap_or_default())
    }

    /// Starts an NFS request with `AUTH_SYS` credentials, through an export that has just been read. The caller has checked
    /// that the client at `address` may use it. If the user is blocked, see [`Access::ensure_unblocked`].
    ///
    /// # Errors
    /// `EAGAIN` if the user's groups cannot be looked up; `EACCES` if they are too many.
    pub async fn access(&self, export: &Export, mut credentials: Credentials, address: IpAddr) -> Result<Access> {
        let uid = export.subject(credentials.clone()).credentials.uid;
        if let Some(managed_gids) = &self.managed_gids {
            // A squashed root must not get the groups of root.
            credentials.groups = managed_gids.of(uid).await?;
        }
        let address = Some(address.to_canonical());
        let origin = Origin { protocol: Protocol::Nfs, uid: Some(uid), address, is_verified: false };
        self.export_access(export, credentials, Actor { principal: None, origin }).await
    }

    /// Like [`Self::access`], for any protocol, and without replacing the groups. Unless the actor uses NFS, it must be able to
    /// search the whole path to a file.
    pub async fn export_access(&self, export: &Export, credentials: Credentials, actor: Actor) -> Result<Access> {
        let subject = export.subject(credentials.clone());
        let uses_handles = actor.origin.protocol == Protocol::Nfs;
        let complete = |view: namespace::View| {
            let is_retired = self.state.directory(&view)?.retired_uids().contains(&subject.credentials.uid);
            let is_blocked = is_retired || cluster::accounts::blocklist(&view)?.find(actor.origin.uid, None).is_some();
            Ok::<_, ClusterError>((self.state.complete_subject(&view, subject, uses_handles)?, is_blocked))
        };
        let (subject, is_blocked) = self.state.peek(complete).map_err(errno)?;
        let requester = Some(Requester::relaying(&actor, Some((export.name.clone(), credentials))));
        let audits_reads = export.audit_reads;
        self.access_as(Caller { subject: Some(subject), requester, actor: Some(actor), audits_reads, is_blocked }).await
    }

    /// Starts a request that may do anything in the whole file system: an administrator's, or one that the caller authorizes
    /// itself. The caller has just made a linearizable read.
    pub async fn admin_access(&self, actor: Actor) -> Result<Access> {
        let requester = Some(Requester::relaying(&actor, None));
        self.access_as(Caller { requester, actor: Some(actor), ..Caller::default() }).await
    }

    /// Like [`Self::admin_access`], for the node itself.
    pub async fn unrestricted_access(&self) -> Result<Access> {
        self.catch_up().await?;
        self.access_as(Caller::default()).await
    }

    async fn access_as(&self, caller: Caller) -> Result<Access> {
        // Boxed to keep the futures of all requests small.
        let caller = Box::new(caller);
        let files = self.files().await?;
        // In this order: the session is then one that a move of the caller's address fences.
        AddressLease::confirm_current().await?;
        Ok(Access { state: self.state.clone(), files, auditor: Arc::clone(&self.auditor), caller })
    }

    /// Returns the files of the current session. A new session has a new write verifier, so clients repeat the writes that the
    /// former one had buffered.
    async fn files(&self) -> Result<Arc<OpenFiles>> {
        let mut current = self.files.lock().await;
        if let Some(files) = current.as_ref() {
            if self.state.peek(|view| files.is_usable(&view)).map_err(errno)? {
                return Ok(Arc::clone(files));
            }
            let session = files.vfs.session_id();
            tracing::info!(%session, "the gateway's session has ended or been fenced; opening another");
            *current = None;
        }
        let files = Box::pin(self.connect()).await.map_err(|error| {
            tracing::warn!(%error, "cannot open the gateway's session");
            Errno::AGAIN
        })?;
        Ok(Arc::clone(current.insert(files)))
    }

    /// Returns whether some export admits an NFS client. This needs no quorum unless the answer is no.
    pub async fn admits(&self, client: SocketAddr) -> bool {
        let admits = move |view: namespace::View| {
            Ok::<_, ClusterError>(view.records::<Export>()?.iter().any(|export| export.value.check_nfs(client).is_ok()))
        };
        self.state.read_local(admits).await.unwrap_or(false) || self.state.read_leased(admits).await.unwrap_or(false)
    }

    /// Returns for each lock that a session wants on a file whether another conflicts with it. The answer comes from this node's
    /// state, which may be stale. A file that is gone has no locks.
    ///
    /// # Errors
    /// `EAGAIN` or `EIO`.
    pub async fn have_conflicts(&self, wanted: Vec<(Lin, HeldLock)>) -> Result<Vec<bool>> {
        let read = move |view: namespace::View| {
            let has_conflict = |(lin, wanted): (Lin, HeldLock)| {
                matches!(view.conflicting_lock(lin, wanted.session, &wanted.lock), Ok(Some(_)))
            };
            Ok::<_, ClusterError>(wanted.into_iter().map(has_conflict).collect())
        };
        self.state.read_local(read).await.map_err(errno)
    }

    /// Commits all buffered writes. Those that fail are dropped, and change the write verifier.
    pub async fn flush(&self) {
        let Some(files) = self.files.lock().await.clone() else { return };
        let _ = files.vfs.flush_all().await;
    }

    /// Returns whether this node knows that a client's session has ended.
    pub fn has_ended(&self, session: types::SessionId) -> bool {
        self.state.peek(|view| is_unusable(&view, session)).unwrap_or(false)
    }

    /// Commits buffered writes and closes the session.
    pub async fn shutdown(&self) -> Result<()> {
        let Some(files) = self.files.lock().await.clone() else { return Ok(()) };
        files.vfs.shutdown().await
    }

    /// Returns the options with which a client reaches this node.
    pub const fn client_options(&self) -> &Options {
        &self.options
    }

    async fn connect(&self) -> Result<Arc<OpenFiles>, ClientError> {
        let Options { clock, seed, .. } = &self.options;
        let tasks = self.tasks().child("session");
        let stop = CancelOnDrop(tasks.shutdown());
        let client = Client::connect(Options { tasks: tasks.clone(), ..self.options.clone() }).await?;
        let label = session_label(self.state.node);
        let vfs = Vfs::new(client.clone(), label, FrontEnd::NfsServer, clock.clone(), tasks.clone()).await?;
        vfs.forbid_new_sessions();
        let files = Arc::new(OpenFiles::new(vfs, client, clock.clone(), seed.u64(), stop));
        let closing = OpenFiles::close_idle_periodically(Arc::downgrade(&files), clock.clone(), tasks.shutdown());
        tasks.spawn("idle files", OnError::Log, closing);
        Ok(files)
    }

    /// Makes the local state current, which [`Access`] relies on.
    async fn catch_up(&self) -> Result<()> {
        // The lock is held while a session opens. Without the files, `Access` merely catches up once more.
        let files = self.files.try_lock().ok().and_then(|files| files.clone());
        match files {
            Some(files) => files.catch_up(&self.state).await,
            None => retry(&self.options.clock, || self.state.latest_leased()).await.map(drop),
        }
    }
}

/// Repeats a request while the cluster is unavailable.
async fn retry<T, F: Future<Output = Result<T, ClusterError>>>(clock: &Clock, request: impl Fn() -> F) -> Result<T> {
    let deadline = clock.now() + RETRY_TIMEOUT;
    loop {
        match Box::pin(request()).await.map_err(errno) {
            Err(Error(Errno::AGAIN)) if clock.now() < deadline => {}
            result => return result,
        }
        clock.sleep(RETRY_DELAY).await;
    }
}

fn errno(error: ClusterError) -> Error {
    match Failure::from(error) {
        failure if failure.is_transient() => Errno::AGAIN.into(),
        failure => ClientError::Rejected { action: "read the namespace", failure }.into(),
    }
}
