//! Endpoint failover, timeouts and retries.
//!
//! A hung node may keep answering pings, so each attempt has its own timeout, after which the next node is tried; the
//! [`Watchdog`] usually ends such an attempt much sooner. All attempts share a request ID, by which the cluster
//! deduplicates administrative requests. Requests to initialize or join a cluster cannot be deduplicated: they are sent
//! once, and a lost response is reported as an unknown outcome.

use std::any::Any;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, TryFutureExt as _, select_ok};
use parking_lot::Mutex;
use runtime::host::fault_point;
use runtime::{Clock, Seed};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Response, Status};
use tracing::debug;
use types::problem::Problem;
use wire::{ConnectError, Connection, Endpoint, ErrorCode, Failure, RequestId, Requester};

use crate::connection::neighbours::{Neighbour, Neighbours};
use crate::connection::uploads::Uploads;
use crate::connection::watchdog::Watchdog;
use crate::{ClientError, Result};

/// The initial backoff. It doubles up to the duration of a leader election.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Several times as long as a handshake on a LAN.
const HEAD_START: Duration = Duration::from_millis(20);

/// Longer than a node waits for a leader, so that the node's own error arrives first.
const CALL_MAX: Duration = Duration::from_secs(20);
/// Allows a few MiB of blocks to cross a slow link.
const TRANSFER_MAX: Duration = Duration::from_secs(60);
/// Allows a node to probe a site and have all other nodes do the same.
const LONG_MAX: Duration = Duration::from_secs(180);

/// How often a request is repeated while another client's lease is recalled. A node waits 13 seconds each time, which is
/// enough unless the leader changes.
const LEASE_WAITS_MAX: u32 = 10;

type AnyMessage = Box<dyn Any + Send>;
type WarningHandler = Box<dyn Fn(&Problem) + Send + Sync>;

/// The timeout class of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutClass {
    /// An ordinary RPC.
    Call,
    /// A block transfer.
    Transfer,
    /// An RPC that accesses a site.
    Long,
}

/// The timeouts of a router.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The total time to keep retrying.
    pub retry_timeout: Duration,
    /// The time to keep retrying after a node has reported that the quorum is lost.
    pub no_quorum_timeout: Duration,
    /// [`TimeoutClass::Call`].
    pub call: Duration,
    /// [`TimeoutClass::Transfer`].
    pub transfer: Duration,
    /// [`TimeoutClass::Long`].
    pub long: Duration,
}

impl Limits {
    /// Returns the default per-attempt timeouts with the given retry timeout.
    pub const fn with_retry_timeout(retry_timeout: Duration) -> Self {
        Self { retry_timeout, no_quorum_timeout: retry_timeout, call: CALL_MAX, transfer: TRANSFER_MAX, long: LONG_MAX }
    }

    const fn of(&self, class: TimeoutClass) -> Duration {
        match class {
            TimeoutClass::Call => self.call,
            TimeoutClass::Transfer => self.transfer,
            TimeoutClass::Long => self.long,
        }
    }
}

/// Maintains a connection to one endpoint, and fails over to the next.
pub struct Router {
    /// Only ever appended to, so that indexes stay valid.
    endpoints: Mutex<Arc<Vec<Endpoint>>>,
    pub limits: Limits,
    clock: Clock,
    seed: Seed,
    current: Mutex<Current>,
    pub neighbours: Neighbours,
    watchdog: Watchdog,
    pub uploads: Uploads,
    /// Applies to requests that are made outside any [`Requester::scope`].
    pub requester: OnceLock<Requester>,
    /// The session whose leases the reads do not recall.
    pub reading_session: Mutex<Option<types::SessionId>>,
    /// Gets the warnings that accompany responses.
    pub on_warning: OnceLock<WarningHandler>,
}

/// Counts failovers, so that concurrent failures of one endpoint cause only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Failovers(u64);

struct Current {
    failovers: Failovers,
    endpoint: usize,
    connection: Option<Connection>,
}

impl Router {
    pub fn new(endpoints: Vec<Endpoint>, limits: Limits, clock: Clock, seed: Seed) -> Self {
        Self {
            endpoints: Mutex::new(Arc::new(endpoints)),
            limits,
            watchdog: Watchdog::new(clock.clone()),
            uploads: Uploads::new(clock.clone()),
            neighbours: Neighbours::new(clock.clone()),
            clock,
            seed,
            current: Mutex::new(Current { failovers: Failovers(0), endpoint: 0, connection: None }),
            requester: OnceLock::new(),
            reading_session: Mutex::default(),
            on_warning: OnceLock::new(),
        }
    }

    pub fn endpoints(&self) -> Arc<Vec<Endpoint>> {
        Arc::clone(&self.endpoints.lock())
    }

    /// Returns the index of the endpoint that requests go to.
    pub fn current_endpoint(&self) -> usize {
        self.current.lock().endpoint
    }

    pub fn endpoint_count(&self) -> usize {
        self.endpoints.lock().len()
    }

    /// Adds nodes to fail over to, with the TLS settings of the first endpoint. Does nothing if that is a Unix socket.
    pub fn add_addresses(&self, addresses: &[String]) {
        let mut endpoints = self.endpoints.lock();
        let Some(Endpoint::Tcp { tls, .. }) = endpoints.first().cloned() else { return };
        for address in addresses {
            if !endpoints.iter().any(|known| known.name() == *address) {
                Arc::make_mut(&mut endpoints).push(Endpoint::Tcp { address: address.clone(), tls: tls.clone() });
            }
        }
    }

    pub fn identity(&self) -> Option<wire::Identity> {
        match self.endpoints().first()? {
            Endpoint::Tcp { tls, .. } => tls.identity.clone(),
            Endpoint::Unix(_) | Endpoint::InProcess(_) => None,
        }
    }

    pub fn reconnect(&self) {
        self.current.lock().connection = None;
        self.neighbours.forget();
    }

    /// Returns the requester that a request of the current task is made for.
    pub fn current_requester(&self) -> Option<Requester> {
        Requester::current().or_else(|| self.requester.get().cloned())
    }

    /// Connects to the nearest endpoint, by racing the handshakes as in RFC 8305. The first endpoint has a head start,
    /// and each of the others must be several times faster to win, so a nearby cluster costs one handshake.
    pub async fn connect_nearest(&self) -> Result<()> {
        let first_failed = &watch::Sender::new(false);
        let untrusted = &OnceLock::new();
        let attempt = |(index, endpoint): (usize, &Endpoint)| {
            let endpoint = endpoint.clone();
            let connecting = async move {
                if index == 0 {
                    let connected = endpoint.connect().await;
                    first_failed.send_replace(connected.is_err());
                    return connected.map(|connection| (index, connection));
                }
                self.defer_to_first(first_failed, HEAD_START).await;
                let started = self.clock.now();
                let connection = endpoint.connect().await?;
                self.defer_to_first(first_failed, (self.clock.now() - started) * 2).await;
                Ok::<_, ConnectError>((index, connection))
            };
            Box::pin(connecting.inspect_err(move |error| {
                if let ConnectError::Untrusted { address } = error {
                    untrusted.get_or_init(|| address.clone());
                }
            }))
        };
        let attempts: Vec<_> = self.endpoints().iter().enumerate().map(attempt).collect();
        if attempts.is_empty() {
            return Err(no_endpoint());
        }
        let ((endpoint, connection), _) = select_ok(attempts).await.map_err(|last| match untrusted.get().cloned() {
            Some(address) => ClientError::Untrusted { source: ConnectError::Untrusted { address } },
            None => last.into(),
        })?;
        let mut current = self.current.lock();
        (current.endpoint, current.connection) = (endpoint, Some(connection));
        Ok(())
    }

    async fn defer_to_first(&self, first_failed: &watch::Sender<bool>, limit: Duration) {
        let mut failed = first_failed.subscribe();
        let _either = self.clock.timeout(limit, async { failed.wait_for(|failed| *failed).await.is_ok() }).await;
    }

    /// Connects to the first reachable endpoint, trying each once.
    pub async fn connect_any(&self) -> Result<()> {
        let mut last = None;
        for _ in 0..self.endpoint_count() {
            let failovers = self.failovers();
            let endpoint = self.current.lock().endpoint;
            tokio::select! {
                biased;
                connected = self.connection() => match connected {
                    Ok(_) => return Ok(()),
                    Err(error) => last = Some(error),
                },
                () = self.leave_if_unresponsive(endpoint) => return Ok(()),
            }
            self.fail_over(failovers);
        }
        Err(last.unwrap_or_else(no_endpoint))
    }

    /// Sends a request that is safe to retry, until it succeeds, fails permanently or the retry timeout expires.
    pub async fn call<T, F, Fut>(&self, action: &'static str, send: F) -> Result<T>
    where
        T: Send + 'static,
        F: Fn(Connection) -> Fut + Send + Sync,
        Fut: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.call_within(TimeoutClass::Call, action, send).await
    }

    /// Like [`Router::call`], with a different per-attempt timeout.
    pub async fn call_within<T, F, Fut>(&self, class: TimeoutClass, action: &'static str, send: F) -> Result<T>
    where
        T: Send + 'static,
        F: Fn(Connection) -> Fut + Send + Sync,
        Fut: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let erase = |response: Response<T>| response.map(|message| Box::new(message) as AnyMessage);
        let response = self.call_erased(class, action, &|to| send(to).map_ok(erase).boxed()).await?;
        Ok(*response.downcast().expect("`send` returns this type"))
    }

    /// Not generic, because the code for retries and timeouts would be compiled again for each of a hundred callers.
    fn call_erased<'a, 'b: 'a>(
        &'a self,
        class: TimeoutClass,
        action: &'static str,
        send: &'a (dyn Fn(Connection) -> BoxFuture<'b, Result<Response<AnyMessage>, Status>> + Sync),
    ) -> BoxFuture<'a, Result<AnyMessage>> {
        // All attempts share one request ID, for log correlation and deduplication.
        let id = RequestId::current().unwrap_or_else(|| RequestId::new(self.seed.u64(), 1));
        let attempt = move || self.attempt_within(class, action, send);
        Box::pin(id.scope(self.retry(action, attempt)))
    }

    /// Retries `attempt` on transient errors until the retry timeout expires.
    pub async fn retry<T, Fut>(&self, action: &'static str, attempt: impl Fn() -> Fut) -> Result<T>
    where
        Fut: Future<Output = Result<T>>,
    {
        let mut retries = self.retries(action);
        loop {
            match attempt().await {
                Ok(response) => return Ok(response),
                Err(error) => retries.retry_if_transient(error).await?,
            }
        }
    }

    /// Returns the retry state for a caller that runs its own retry loop.
    pub fn retries(&self, action: &'static str) -> Retries<'_> {
        let deadline = self.clock.now() + self.limits.retry_timeout;
        let failovers = self.failovers();
        let backoff = BACKOFF_MIN;
        Retries { router: self, action, failovers, deadline, backoff, number: 0, lease_waits: 0, answer: None }
    }

    /// Sends a request at most once, to the first reachable endpoint.
    pub async fn call_once<T, F, Fut>(&self, action: &'static str, send: F) -> Result<T>
    where
        F: FnOnce(Connection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.connect_any().await?;
        let failovers = self.failovers();
        let response = self.attempt_within(TimeoutClass::Long, action, send).await.map_err(ClientError::or_unknown);
        // Do not make the next request wait for the same node.
        if matches!(response, Err(ClientError::OutcomeUnknown { .. })) {
            self.fail_over(failovers);
        }
        response
    }

    /// Makes a single attempt, without retries or failover.
    pub async fn attempt_within<T, F, Fut>(&self, class: TimeoutClass, action: &'static str, send: F) -> Result<T>
    where
        F: FnOnce(Connection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let limit = self.limits.of(class);
        let started = self.clock.now();
        let endpoint = self.current.lock().endpoint;
        let sent = async {
            let exchange = async {
                let mut response = send(self.connection().await?).await;
                if fault_point("lost-response") {
                    response = Err(Status::unavailable("the connection broke before the response arrived"));
                }
                if let (Ok(response), Some(handle)) = (&response, self.on_warning.get()) {
                    wire::warning::received(response.metadata()).iter().for_each(handle);
                }
                response.map(Response::into_inner).map_err(|status| ClientError::rejected(action, status))
            };
            tokio::select! {
                biased;
                response = exchange => Ok(response),
                waited = self.time_out(limit) => Err(waited),
                // Long requests are too expensive to repeat on suspicion, and some must not be repeated.
                () = self.leave_if_unresponsive(endpoint), if class != TimeoutClass::Long => {
                    Err(Duration::from_secs((self.clock.now() - started).as_secs()))
                }
            }
        };
        let session = *self.reading_session.lock();
        Requester::scope_of(self.current_requester(), wire::read_as(session, sent)).await.unwrap_or_else(|limit| {
            let endpoint = self.endpoints().get(endpoint).map(Endpoint::name).unwrap_or_default();
            Err(ClientError::Timeout { action, endpoint, limit })
        })
    }

    /// Waits until an attempt has timed out, and returns the time waited. On a slow link, any request may be queued
    /// behind the uploads in flight, so their expected duration is added to `limit`.
    async fn time_out(&self, limit: Duration) -> Duration {
        self.clock.sleep(limit).await;
        let grace = self.uploads.grace();
        self.clock.sleep(grace).await;
        limit + grace
    }

    /// Attempts a block transfer with another node than the current one. Returns `None` if the current node should make it
    /// instead, because the attempt has failed.
    pub async fn attempt_direct<T, F, Fut>(&self, neighbour: Neighbour, send: F) -> Option<Result<T, Failure>>
    where
        F: FnOnce(Connection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let Neighbour { endpoint, connection } = neighbour;
        let endpoints = self.endpoints();
        // The session's allowance admits the writes that were accepted before its export became read-only.
        let session = *self.reading_session.lock();
        let sent = wire::read_as(session, async { send(connection).await });
        let response = tokio::select! {
            biased;
            response = Requester::scope_of(self.current_requester(), sent) => Some(response),
            _ = self.time_out(self.limits.transfer) => None,
            _ = self.watchdog.watch(&endpoints, endpoint) => None,
        };
        let response = response.map(|response| response.map(Response::into_inner).map_err(Failure::from));
        let response = response.filter(|response| !response.as_ref().is_err_and(Failure::is_transient));
        if response.is_none() {
            self.neighbours.avoid(endpoint);
        }
        response
    }

    /// Completes only if the node at index `endpoint` stops serving, after switching to one that serves.
    async fn leave_if_unresponsive(&self, endpoint: usize) {
        let alternative = self.watchdog.watch(&self.endpoints(), endpoint).await;
        let mut current = self.current.lock();
        if current.endpoint == endpoint {
            let failovers = Failovers(current.failovers.0 + 1);
            *current = Current { failovers, endpoint: alternative.endpoint, connection: Some(alternative.connection) };
        }
    }

    async fn connection(&self) -> Result<Connection> {
        let endpoint = {
            let current = self.current.lock();
            if let Some(connection) = &current.connection {
                return Ok(connection.clone());
            }
            current.endpoint
        };
        let connection = self.endpoints().get(endpoint).ok_or_else(no_endpoint)?.connect().await?;
        let mut current = self.current.lock();
        // Another task may have connected or failed over meanwhile; this connection is still usable.
        if current.endpoint == endpoint {
            current.connection.get_or_insert_with(|| connection.clone());
        }
        Ok(connection)
    }

    /// Switches to the next endpoint, unless a concurrent failure already did. A single endpoint keeps its channel,
    /// which reconnects by itself.
    fn fail_over(&self, failed: Failovers) {
        let count = self.endpoint_count();
        let mut current = self.current.lock();
        if count > 1 && current.failovers == failed {
            current.failovers = Failovers(failed.0 + 1);
            current.endpoint = (current.endpoint + 1) % count;
            current.connection = None;
        }
    }

    fn failovers(&self) -> Failovers {
        self.current.lock().failovers
    }

    /// Returns a random delay between half of `backoff` and all of it, to spread out retries.
    fn jittered(&self, backoff: Duration) -> Duration {
        let half = backoff / 2;
        let spread = u64::try_from(half.as_micros()).unwrap_or(u64::MAX);
        half + Duration::from_micros(self.seed.below(spread))
    }
}

/// The retry state of one request.
pub struct Retries<'a> {
    router: &'a Router,
    action: &'static str,
    failovers: Failovers,
    deadline: Instant,
    backoff: Duration,
    /// The number of the attempt, starting at 0.
    pub number: u32,
    lease_waits: u32,
    /// The last transient error that a node answered with, and the number of that attempt.
    answer: Option<(u32, ClientError)>,
}

impl Retries<'_> {
    /// Fails over and backs off after a transient error, or if only another node can serve the request.
    ///
    /// # Errors
    /// Returns `error` if it is permanent or the retry timeout has expired.
    pub async fn retry_if_transient(&mut self, error: ClientError) -> Result<()> {
        // The node is healthy, so this neither fails over nor counts against the retry timeout.
        if error.code() == ErrorCode::Leased && self.lease_waits < LEASE_WAITS_MAX {
            self.lease_waits += 1;
            self.deadline = self.router.clock.now() + self.router.limits.retry_timeout;
            return Ok(());
        }
        if error.code() == ErrorCode::QuorumLost {
            let limit = self.router.clock.now().checked_add(self.router.limits.no_quorum_timeout);
            self.deadline = self.deadline.min(limit.unwrap_or(self.deadline));
        }
        let has_others = (self.number as usize + 1) < self.router.endpoint_count();
        let needs_voter = has_others && error.code() == ErrorCode::NotAuthority;
        if error.is_transient() || needs_voter { self.retry_after(error).await } else { Err(error) }
    }

    /// Fails over and backs off, whatever the error.
    ///
    /// # Errors
    /// Returns `error` if the retry timeout has expired, unless a node hung and others have not been tried yet. In place
    /// of a transport error, returns what another node answered in the last round.
    pub async fn retry_after(&mut self, error: ClientError) -> Result<()> {
        let router = self.router;
        let expired = router.clock.now() + self.backoff >= self.deadline;
        let others_left = (self.number as usize + 1) < router.endpoint_count();
        let timed_out = matches!(error, ClientError::Timeout { .. });
        if expired && !(timed_out && others_left) {
            let is_recent = |number: u32| ((self.number - number) as usize) < router.endpoint_count();
            let answer = self.answer.take().filter(|(number, _)| error.is_unanswered() && is_recent(*number));
            return Err(answer.map_or(error, |(_, answer)| answer));
        }
        debug!(action = self.action, %error, "retrying");
        if error.is_transient() && !error.is_unanswered() {
            self.answer = Some((self.number, error));
        }
        router.fail_over(self.failovers);
        router.clock.sleep(router.jittered(self.backoff)).await;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        self.failovers = router.failovers();
        self.number += 1;
        Ok(())
    }
}

fn no_endpoint() -> ClientError {
    ConnectError::Address { address: String::new() }.into()
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};
    use std::sync::atomic::{AtomicU32, Ordering};

    use runtime::net::UnixListener;
    use types::{ErrorKind, OperationError, PgId, PgVersion};

    use super::*;
    use crate::connection::uploads::UploadSize;

    const LIMITS: Limits = Limits {
        retry_timeout: Duration::from_secs(10),
        no_quorum_timeout: Duration::from_secs(10),
        call: Duration::from_millis(100),
        transfer: Duration::from_millis(100),
        long: Duration::from_millis(100),
    };

    /// Nodes that accept connections but never respond.
    struct Hung {
        dir: tempfile::TempDir,
        _listeners: Vec<UnixListener>,
    }

    impl Hung {
        fn new(names: &[&str]) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let listen = |name: &&str| runtime::net::listen_unix(&socket(dir.path(), name), 0o600).unwrap().0;
            let listeners = names.iter().map(listen).collect();
            Self { dir, _listeners: listeners }
        }

        fn router(&self, names: &[&str], retry_timeout: Duration) -> Router {
            let endpoint = |name: &&str| Endpoint::Unix(socket(self.dir.path(), name));
            let endpoints = names.iter().map(endpoint).collect();
            Router::new(endpoints, Limits { retry_timeout, ..LIMITS }, Clock::real(), Seed::fixed(1))
        }
    }

    fn socket(dir: &Path, name: &str) -> PathBuf {
        dir.join(name)
    }

    /// Counts the attempt and never responds.
    async fn never(sent: &AtomicU32) -> Result<Response<()>, Status> {
        sent.fetch_add(1, Ordering::Relaxed);
        std::future::pending().await
    }

    fn name_of(error: &ClientError) -> String {
        match error {
            ClientError::Timeout { endpoint, .. } => {
                Path::new(endpoint).file_name().unwrap().to_str().unwrap().to_owned()
            }
            other => panic!("{other}"),
        }
    }

    #[tokio::test]
    async fn call_fails_over_from_hung_node() {
        let hung = Hung::new(&["a", "b"]);
        let router = hung.router(&["a", "b"], LIMITS.retry_timeout);
        let sent = AtomicU32::new(0);
        let send = |_| async {
            match sent.fetch_add(1, Ordering::Relaxed) {
                0 => std::future::pending().await,
                _ => Ok(Response::new("response")),
            }
        };
        assert_eq!(router.call("query", send).await.unwrap(), "response");
        assert_eq!(router.current.lock().endpoint, 1, "the router failed over");
    }

    #[tokio::test]
    async fn uploads_in_flight_extend_the_timeout() {
        let hung = Hung::new(&["a"]);
        let router = hung.router(&["a"], Duration::ZERO);
        let slow = |_| async {
            Clock::real().sleep(LIMITS.call * 3).await;
            Ok::<_, Status>(Response::new(()))
        };
        let upload = router.uploads.start(UploadSize { plain: 4 << 20, sent: 4 << 20 });
        router.call("renew", slow).await.unwrap();
        drop(upload);
        let sent = AtomicU32::new(0);
        let error = router.call("renew", |_| never(&sent)).await.unwrap_err();
        assert!(matches!(error, ClientError::Timeout { limit, .. } if limit == LIMITS.call), "{error}");
    }

    #[tokio::test]
    async fn every_node_is_tried_even_after_retry_timeout() {
        let hung = Hung::new(&["a", "b", "c"]);
        let router = hung.router(&["a", "b", "c"], Duration::from_millis(1));
        let sent = AtomicU32::new(0);
        let error = router.call("query", |_| never(&sent)).await.unwrap_err();
        assert_eq!((name_of(&error).as_str(), sent.into_inner()), ("c", 3));
    }

    #[tokio::test]
    async fn call_once_reports_unknown_outcome_without_retrying() {
        let hung = Hung::new(&["a", "b"]);
        let router = hung.router(&["a", "b"], LIMITS.retry_timeout);
        let sent = AtomicU32::new(0);
        let error = router.call_once("create", |_| never(&sent)).await.unwrap_err();
        assert!(
            matches!(&error, ClientError::OutcomeUnknown { reason, .. } if reason.contains("/a within")),
            "{error}"
        );
        assert_eq!(sent.load(Ordering::Relaxed), 1);
        assert_eq!(router.current.lock().endpoint, 1, "the next request goes to another node");
        let lost = |_| async { Err::<Response<()>, _>(Status::unavailable("connection reset")) };
        let error = router.call_once("create", lost).await.unwrap_err();
        assert!(matches!(&error, ClientError::OutcomeUnknown { reason, .. } if reason.contains("reset")), "{error}");
        let rejected = |_| async {
            Err::<Response<()>, _>(Status::from(Failure::new(ErrorKind::Unavailable, ErrorCode::Node, "no")))
        };
        let error = router.call_once("create", rejected).await.unwrap_err();
        assert!(matches!(error, ClientError::Rejected { .. }), "{error}");
    }

    #[tokio::test]
    async fn retry_reuses_request_id_on_next_node() {
        let hung = Hung::new(&["a", "b"]);
        let router = hung.router(&["a", "b"], LIMITS.retry_timeout);
        let names = Mutex::new(Vec::new());
        let send = |_| async {
            let mut names = names.lock();
            names.push((router.current.lock().endpoint, RequestId::current().unwrap()));
            if names.len() > 1 { Ok(Response::new("created")) } else { Err(Status::unavailable("connection reset")) }
        };
        assert_eq!(router.call("create", send).await.unwrap(), "created");
        let names = names.into_inner();
        let [(0, first), (1, second)] = &names[..] else { panic!("{names:?}") };
        assert_eq!(first, second);
    }

    /// The cluster caches a rejection, so a retry would only return it again.
    #[tokio::test]
    async fn rejection_is_not_retried() {
        let hung = Hung::new(&["a"]);
        let router = hung.router(&["a"], LIMITS.retry_timeout);
        let sent = AtomicU32::new(0);
        let rejected = |_| async {
            sent.fetch_add(1, Ordering::Relaxed);
            let stale = OperationError::StalePlacement { pg: PgId(1), given: PgVersion(1), current: PgVersion(2) };
            Err::<Response<()>, _>(Status::from(Failure::from(stale)))
        };
        let error = router.call("replace the node", rejected).await.unwrap_err();
        assert_eq!((error.kind(), sent.into_inner()), (ErrorKind::Conflict, 1));
    }

    #[tokio::test]
    async fn answer_of_a_live_node_outranks_transport_errors() {
        let router = Hung::new(&[]).router(&["a", "b", "c"], Duration::from_secs(3600));
        let dead = || ClientError::from(ConnectError::Unreachable { address: "b".into(), reason: "refused".into() });
        // After three transport errors, the node that answered has failed too.
        for (failures, expected) in [(1, "busy"), (2, "busy"), (3, "transport")] {
            let mut retries = router.retries("query");
            let failure = Failure::new(ErrorKind::Unavailable, ErrorCode::from_name("busy"), "busy");
            retries.retry_if_transient(ClientError::Rejected { action: "query", failure }).await.unwrap();
            for _ in 1..failures {
                retries.retry_if_transient(dead()).await.unwrap();
            }
            retries.deadline = router.clock.now();
            assert_eq!(retries.retry_if_transient(dead()).await.unwrap_err().code().as_str(), expected);
        }
    }

    #[tokio::test]
    async fn recovered_cluster_is_not_retried() {
        let router = Hung::new(&[]).router(&["a"], LIMITS.retry_timeout);
        let on_reconnect = ClientError::Rejected { action: "query", failure: ConnectError::Recovered.into() };
        let on_connect = ConnectError::Recovered.into();
        for error in [on_reconnect, on_connect] {
            router.retries("query").retry_if_transient(error).await.unwrap_err();
        }
    }

    #[tokio::test]
    async fn call_once_skips_unreachable_node() {
        let hung = Hung::new(&["b"]);
        let router = hung.router(&["a", "b"], LIMITS.retry_timeout);
        let response = router.call_once("create", |_| async { Ok(Response::new("created")) }).await;
        assert_eq!(response.unwrap(), "created");
    }

    #[test]
    fn concurrent_failures_cause_one_failover() {
        let endpoints = ["a", "b", "c"].map(|path| Endpoint::Unix(path.into())).to_vec();
        let router = Router::new(endpoints, Limits::with_retry_timeout(BACKOFF_MAX), Clock::real(), Seed::from_os());
        let endpoint = || router.current.lock().endpoint;
        let failed = [router.failovers(), router.failovers(), router.failovers()];
        for failovers in failed {
            router.fail_over(failovers);
        }
        assert_eq!(endpoint(), 1, "three failures of one node must not cycle back to it");
        router.fail_over(router.failovers());
        router.fail_over(router.failovers());
        assert_eq!(endpoint(), 0);
    }
}
