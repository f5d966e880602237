//! Sessions, which make changes exactly-once: a retried change returns its original result.
//!
//! Each change has a sequence number, and the cluster caches the results of a sliding window of them. A session also
//! allocates block IDs, and renews its lease in the background while it is open.

pub(crate) mod batch;
pub(crate) mod block_ids;
pub(crate) mod directory_leases;
pub(crate) mod lease;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use placement::SmallFileStripes;
use runtime::{Clock, OnError, Shutdown};
use tokio::sync::{Notify, Semaphore};
use tracing::{debug, warn};
use types::{Attributes, Change, ClusterId, ErrorKind, Outcome, RequestKey, SessionId};
use wire::{ErrorCode, Failure, v1};

use crate::error::{check_count, checked};
use crate::file::full_tails::FullTails;
use crate::session::batch::{Batch, batches};
use crate::session::block_ids::{BlockIds, ReportMark};
use crate::session::lease::Lease;
use crate::{Client, ClientError, Result};

/// The maximum number of changes per request; a fraction of the result window, so that requests can overlap.
pub const CHANGES_MAX: usize = 256;
/// The leader commits concurrent requests together, so this bounds how many single changes share a commit.
const REQUESTS_IN_FLIGHT: usize = 16;
/// The number of results that the cluster caches per session, which bounds the span of sequence numbers in flight.
const WINDOW: u64 = 1024;

/// After a failed write, how often the block mark is reported if it has advanced.
const RELEASE_INTERVAL: Duration = Duration::from_millis(500);

const EXECUTE: &str = "apply changes";

/// The result of one change.
pub type ChangeResult = Result<Outcome, Failure>;

/// A client session; clones share it. Call [`Session::close`] so that unpublished blocks can be garbage collected
/// promptly.
#[derive(Clone)]
pub struct Session {
    shared: Arc<Shared>,
}

struct Shared {
    client: Client,
    id: SessionId,
    cluster: Option<ClusterId>,
    gear_seed: u64,
    discarded_before: SessionId,
    numbers: Mutex<Sequences>,
    completed: Notify,
    blocks: Arc<BlockIds>,
    small_files: SmallFileStripes,
    requests: Semaphore,
    lease: Arc<Lease>,
    full_tails: Mutex<FullTails>,
    /// Stops the keepalive task.
    ended: Shutdown,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

/// Allocates sequence numbers and tracks the batches in flight.
#[derive(Debug)]
struct Sequences {
    next: u64,
    in_flight: BTreeSet<u64>,
}

impl Sequences {
    /// Allocates `count` numbers and returns the first, or `None` if they would exceed the window.
    fn take(&mut self, count: u64) -> Option<u64> {
        let first = self.next;
        if first + count > self.low_water() + WINDOW {
            return None;
        }
        self.next += count;
        self.in_flight.insert(first);
        Some(first)
    }

    /// Returns the number below which every result has been received or abandoned.
    fn low_water(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.next)
    }
}

/// A batch of sequence numbers in flight, released on drop.
struct InFlight<'a> {
    shared: &'a Shared,
    first: u64,
    low_water: u64,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.shared.numbers.lock().in_flight.remove(&self.first);
        self.shared.completed.notify_waiters();
    }
}

impl Shared {
    /// Allocates sequence numbers, waiting for space in the window.
    async fn begin(&self, count: usize) -> InFlight<'_> {
        loop {
            // Register before checking, so that a wakeup between the check and the wait is not lost.
            let completed = self.completed.notified();
            if let Some(taken) = self.try_begin(count) {
                return taken;
            }
            completed.await;
        }
    }

    /// Reports a block mark, which also renews the lease.
    async fn report_block_mark(&self, mark: u64) -> Result<()> {
        let request = v1::RaiseBlockMarkRequest { session: self.id.0, mark };
        let sent = self.lease.now();
        call!(self.client, "renew the session", namespace.raise_block_mark(request)).await?;
        self.blocks.reported(mark);
        self.lease.renew(sent);
        Ok(())
    }

    fn try_begin(&self, count: usize) -> Option<InFlight<'_>> {
        let mut numbers = self.numbers.lock();
        let first = numbers.take(count as u64)?;
        Some(InFlight { shared: self, first, low_water: numbers.low_water() })
    }
}

impl Client {
    /// Opens a session. The label identifies the client to administrators.
    ///
    /// # Errors
    /// Fails if no node responds or the cluster is still bootstrapping.
    #[runtime::boxed]
    pub async fn open_session(&self, label: &str) -> Result<Session> {
        let request = v1::OpenSessionRequest { label: label.to_owned(), format_level: types::encoding::FORMAT_LEVEL };
        let opened = call!(self, "open a session", namespace.open_session(request)).await?;
        let lease = opened.lease.and_then(|lease| Duration::try_from(lease).ok()).unwrap_or_default();
        let shared = Arc::new(Shared {
            client: self.clone(),
            id: SessionId(opened.session),
            cluster: opened.cluster.parse().ok(),
            gear_seed: opened.gear_seed,
            discarded_before: SessionId(opened.discarded_before),
            numbers: Mutex::new(Sequences { next: 1, in_flight: BTreeSet::new() }),
            completed: Notify::new(),
            full_tails: Mutex::default(),
            blocks: BlockIds::new(SessionId(opened.session)),
            small_files: SmallFileStripes::new(SessionId(opened.session)),
            requests: Semaphore::new(REQUESTS_IN_FLIGHT),
            lease: Arc::new(Lease::new(self.shared.clock.clone(), lease)),
            ended: self.shared.tasks.shutdown().child(),
        });
        let keep_alive = keep_alive(Arc::downgrade(&shared), shared.ended.clone());
        self.shared.tasks.spawn("session", OnError::Log, keep_alive);
        Ok(Session { shared })
    }

    /// Closes a session, which releases its leases, locks and handles. One that has ended counts as closed.
    ///
    /// # Errors
    /// `Denied` if the session is another user's, unless the client is an admin.
    pub async fn close_session(&self, session: SessionId) -> Result<()> {
        let request = v1::CloseSessionRequest { session: session.0 };
        call!(self, "close the session", namespace.close_session(request)).await.map(drop)
    }

    /// Applies one change in a session whose sequence numbers the caller allocates. Only an admin may use another's session.
    ///
    /// # Errors
    /// As for [`Session::execute_one`].
    pub async fn execute_keyed(&self, key: RequestKey, change: Change) -> Result<Outcome> {
        let action = EXECUTE;
        let change = Some(checked(action, v1::Change::try_from(change))?);
        let changes = vec![v1::NumberedChange { sequence: key.sequence, change }];
        let request =
            v1::ExecuteRequest { session: key.session.0, low_water: key.low_water, changes, put_nodes: Vec::new() };
        let send = send_data!(request);
        let result = self.router().call(action, send).await?.results.pop();
        let result = result.ok_or(ClientError::missing(action, "results"))?;
        checked(action, ChangeResult::try_from(result))?.map_err(|failure| ClientError::Rejected { action, failure })
    }
}

impl Session {
    /// Returns whether an earlier session has ended with the test of a standby, which discarded its changes.
    pub fn has_discarded(&self, earlier: SessionId) -> bool {
        earlier < self.shared.discarded_before
    }

    /// Returns the session ID.
    pub fn id(&self) -> SessionId {
        self.shared.id
    }

    /// Returns the ID of the session's cluster, if the node has told it.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.shared.cluster
    }

    /// Returns the client that opened the session.
    pub fn client(&self) -> &Client {
        &self.shared.client
    }

    /// Returns the secret seed of the cluster's FastCDC gear table.
    pub(crate) fn gear_seed(&self) -> u64 {
        self.shared.gear_seed
    }

    pub(crate) fn small_files(&self) -> &SmallFileStripes {
        &self.shared.small_files
    }

    pub(crate) fn full_tails(&self) -> &Mutex<FullTails> {
        &self.shared.full_tails
    }

    pub(crate) fn block_ids(&self) -> &Arc<BlockIds> {
        &self.shared.blocks
    }

    /// Reports the block mark if it is due. A failure only delays garbage collection, so it is just logged.
    pub(crate) async fn raise_block_mark(&self, when: ReportMark) {
        let Some(mark) = self.shared.blocks.mark_to_report(when) else { return };
        if let Err(error) = self.shared.report_block_mark(mark).await {
            debug!(%error, mark, "failed to raise the block mark");
        }
    }

    /// After a failed write, lets the cluster delete its blocks as soon as their holders have dropped them.
    pub(crate) fn release_abandoned(&self) {
        let shared = &self.shared;
        if shared.blocks.begin_release() {
            let release = release(Arc::downgrade(shared), shared.client.shared.clock.clone(), shared.ended.clone());
            shared.client.shared.tasks.spawn("release blocks", OnError::Log, release);
        }
    }

    /// Applies changes in order. Each has its own result, and a rejection does not stop later changes. A change too
    /// large for a log entry is rejected locally.
    ///
    /// Up to [`CHANGES_MAX`] small changes share a request and are normally applied back to back. Under load, other
    /// clients' operations may be interleaved before an expensive change, which is anything but a create, link,
    /// attribute change or empty append.
    ///
    /// # Errors
    /// Fails if no node responds within the retry timeout, in which case the outcome is unknown.
    #[runtime::boxed]
    pub async fn execute(&self, changes: Vec<Change>) -> Result<Vec<ChangeResult>> {
        let mut results = Vec::with_capacity(changes.len());
        for batch in checked(EXECUTE, batches(changes))? {
            match batch {
                Batch::Request(changes) => results.extend(self.execute_batch(changes).await?),
                Batch::TooLarge(failure) => results.push(Err(failure)),
            }
        }
        Ok(results)
    }

    /// Applies one change.
    ///
    /// # Errors
    /// As for [`Session::execute`], and if the change is rejected.
    pub async fn execute_one(&self, action: &'static str, change: Change) -> Result<Outcome> {
        self.execute_all(action, vec![change]).await
    }

    /// Like [`Session::execute_one`], for a change that returns the attributes of an inode.
    pub async fn execute_on_inode(&self, action: &'static str, change: Change) -> Result<Attributes> {
        attributes_of(action, self.execute_one(action, change).await?)
    }

    /// Like [`Session::execute`], but fails if any change is rejected. Returns the outcome of the first.
    pub async fn execute_all(&self, action: &'static str, changes: Vec<Change>) -> Result<Outcome> {
        let outcomes: Result<Vec<_>, _> = self.execute(changes).await?.into_iter().collect();
        let outcomes = outcomes.map_err(|failure| ClientError::Rejected { action, failure })?;
        outcomes.into_iter().next().ok_or(ClientError::missing(action, "results"))
    }

    async fn execute_batch(&self, changes: Vec<v1::Change>) -> Result<Vec<ChangeResult>> {
        let action = EXECUTE;
        let shared = &*self.shared;
        let count = changes.len();
        // The semaphore is never closed.
        let _permit = shared.requests.acquire().await.map_err(|_| ClientError::Interrupted)?;
        let numbers = shared.begin(count).await;
        let number = |(sequence, change)| v1::NumberedChange { sequence, change: Some(change) };
        let changes = (numbers.first..).zip(changes).map(number).collect();
        let put_nodes = shared.blocks.put_nodes();
        let request = v1::ExecuteRequest { session: shared.id.0, low_water: numbers.low_water, changes, put_nodes };
        let send = send_data!(request);
        let sent = shared.lease.now();
        let response = shared.client.router().call(action, send).await?;
        check_count(action, response.results.len(), count)?;
        let results: Vec<_> = checked(action, response.results.into_iter().map(ChangeResult::try_from).collect())?;
        // The first change renews the lease, so either all changes see an expired session or none does.
        let expired = |result: &ChangeResult| matches!(result, Err(failure) if failure.code == ErrorCode::NoSession);
        if results.iter().any(expired) {
            return Err(ClientError::SessionExpired { action, session: shared.id });
        }
        shared.lease.renew(sent);
        let is_full = |failure: &Failure| matches!(failure.kind, ErrorKind::NoSpace | ErrorKind::OverQuota);
        if results.iter().any(|result| result.as_ref().is_err_and(is_full)) {
            self.release_abandoned();
        }
        Ok(results)
    }

    /// Closes the session.
    pub async fn close(self) -> Result<()> {
        self.shared.ended.cancel();
        self.client().close_session(self.id()).await
    }
}

/// Returns the attributes in the outcome of a change that creates or modifies an inode.
pub fn attributes_of(action: &'static str, outcome: Outcome) -> Result<Attributes> {
    let (Outcome::Inode(attributes) | Outcome::Written { attributes, .. }) = outcome else {
        return Err(ClientError::missing(action, "inode"));
    };
    Ok(attributes)
}

/// Renews an idle session's lease until the session is closed, dropped or expired. Also reports the block mark of a busy one, whose
/// abandoned blocks would otherwise keep a retired volume open until it has written thousands more.
async fn keep_alive(session: Weak<Shared>, ended: Shutdown) {
    loop {
        // Do not keep the session alive while sleeping.
        let Some(lease) = session.upgrade().map(|shared| Arc::clone(&shared.lease)) else { return };
        if ended.unless_cancelled(lease.pause()).await.is_none() {
            return;
        }
        let is_due =
            |shared: &Arc<Shared>| shared.lease.is_due() || shared.blocks.mark_to_report(ReportMark::Now).is_some();
        let Some(shared) = session.upgrade().filter(is_due) else { continue };
        match ended.unless_cancelled(shared.report_block_mark(shared.blocks.mark())).await {
            None => return,
            Some(Ok(())) => {}
            Some(Err(error)) if error.code() == ErrorCode::NoSession => {
                warn!(session = %shared.id, "session expired: the client was out of contact for too long");
                return;
            }
            Some(Err(error)) => debug!(%error, "failed to renew the session"),
        }
    }
}

/// Reports the block mark until it has passed the blocks of the failed writes.
async fn release(session: Weak<Shared>, clock: Clock, ended: Shutdown) {
    while ended.unless_cancelled(clock.sleep(RELEASE_INTERVAL)).await.is_some() {
        let Some(shared) = session.upgrade() else { return };
        if let Some(mark) = shared.blocks.mark_to_report(ReportMark::Now)
            && let Some(Err(error)) = ended.unless_cancelled(shared.report_block_mark(mark)).await
        {
            debug!(%error, mark, "failed to raise the block mark");
            if error.code() == ErrorCode::NoSession {
                return;
            }
        }
        if shared.blocks.end_release() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_water_stays_below_batches_in_flight() {
        let mut numbers = Sequences { next: 1, in_flight: BTreeSet::new() };
        assert_eq!((numbers.take(10), numbers.low_water()), (Some(1), 1));
        assert_eq!((numbers.take(5), numbers.low_water()), (Some(11), 1));
        numbers.in_flight.remove(&1);
        assert_eq!(numbers.low_water(), 11);
        numbers.in_flight.remove(&11);
        assert_eq!(numbers.low_water(), 16);
    }

    #[test]
    fn sequence_numbers_stay_within_window() {
        let mut numbers = Sequences { next: 1, in_flight: BTreeSet::new() };
        let batches: Vec<_> = std::iter::from_fn(|| numbers.take(256)).collect();
        assert_eq!(batches, [1, 257, 513, 769]);
        numbers.in_flight.remove(&257);
        assert_eq!(numbers.take(1), None, "the first batch is still in flight");
        numbers.in_flight.remove(&1);
        assert_eq!(numbers.take(512), Some(1025));
    }
}
