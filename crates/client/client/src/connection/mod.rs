//! The connection to a cluster: endpoint failover, retries, the cached placement map and background requests.

mod neighbours;
pub(crate) mod placement;
pub(crate) mod router;
pub(crate) mod uploads;
mod watchdog;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use runtime::{Clock, OnError, Seed, Tasks};
use tokio::sync::oneshot;
use types::problem::Problem;
use wire::{Endpoint, ErrorCode, Requester, v1};

use crate::connection::placement::PlacementTable;
use crate::connection::router::{Limits, Router};
use crate::{Attachment, ClientError, Result};

/// The configuration of a [`Client`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The nodes to connect to, in failover order.
    pub endpoints: Vec<Endpoint>,
    /// How long to retry an RPC. It should outlast a leader election and a node restart.
    pub retry_timeout: Duration,
    /// Shortens `retry_timeout` once a node has reported that the quorum is lost, for callers that a person waits for.
    pub no_quorum_timeout: Option<Duration>,
    /// The memory for data that is written but not committed, in bytes. A caller that caches data may use as much again for that.
    pub buffer_bytes: usize,
    /// The time source.
    pub clock: Clock,
    /// The source of randomness for backoff jitter and request IDs.
    pub seed: Seed,
    /// The owner of background tasks.
    pub tasks: Tasks,
}

impl Options {
    /// The default of [`Self::buffer_bytes`], with which a mount that copies large files stays under 512 MiB.
    pub const BUFFER_BYTES: usize = 96 << 20;

    /// Returns defaults for interactive use, with a retry timeout of 30 seconds.
    pub fn new(endpoints: Vec<Endpoint>, tasks: Tasks) -> Self {
        let retry_timeout = Duration::from_secs(30);
        Self {
            endpoints,
            retry_timeout,
            no_quorum_timeout: None,
            buffer_bytes: Self::BUFFER_BYTES,
            clock: Clock::real(),
            seed: Seed::from_os(),
            tasks,
        }
    }
}

/// A connection to the cluster; clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("Client {{ .. }}")]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
}

pub struct Shared {
    pub router: Router,
    pub placement: PlacementTable,
    pub attachment: OnceLock<Attachment>,
    pub local_socket: OnceLock<std::path::PathBuf>,
    pub buffer_bytes: usize,
    pub clock: Clock,
    pub tasks: Tasks,
}

impl Client {
    /// Connects to the nearest reachable endpoint.
    ///
    /// # Errors
    /// Returns the last endpoint's [`ClientError::Connect`] if none is reachable.
    #[runtime::boxed]
    pub async fn connect(options: Options) -> Result<Self> {
        let Options { endpoints, retry_timeout, no_quorum_timeout, buffer_bytes, clock, seed, tasks } = options;
        let no_quorum_timeout = no_quorum_timeout.unwrap_or(retry_timeout);
        let limits = Limits { no_quorum_timeout, ..Limits::with_retry_timeout(retry_timeout) };
        let router = Router::new(endpoints, limits, clock.clone(), seed);
        router.connect_nearest().await?;
        let placement = PlacementTable::default();
        let shared = Shared {
            router,
            placement,
            attachment: OnceLock::new(),
            local_socket: OnceLock::new(),
            buffer_bytes,
            clock,
            tasks,
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Lets the client fail over to these nodes too, given as `host:port`. Has no effect on a client of a Unix socket.
    pub fn add_addresses(&self, addresses: &[String]) {
        self.router().add_addresses(addresses);
    }

    /// Sets the function that gets the warnings which nodes attach to their responses. By default they are ignored.
    pub fn on_warning(&self, handle: impl Fn(&Problem) + Send + Sync + 'static) {
        self.router().on_warning.get_or_init(|| Box::new(handle));
    }

    /// Names the admin socket of a node on this machine. A request that the nodes refuse from remote callers, because it names one
    /// of their directories or loopback addresses, is repeated there.
    pub fn set_local_socket(&self, socket: std::path::PathBuf) {
        self.shared.local_socket.get_or_init(|| socket);
    }

    /// Returns a client of the local socket if `result` is such a refusal, and the socket leads to the same cluster.
    pub(crate) async fn local_fallback<T>(&self, result: &Result<T>) -> Option<Self> {
        if !matches!(result, Err(ClientError::Rejected { failure, .. }) if failure.code == ErrorCode::Confined) {
            return None;
        }
        let endpoints = vec![Endpoint::Unix(self.shared.local_socket.get()?.clone())];
        let local = Self::connect(Options::new(endpoints, self.shared.tasks.clone())).await.ok()?;
        (local.status().await.ok()?.cluster == self.status().await.ok()?.cluster).then_some(local)
    }

    /// Returns the identity with which the client connects, unless it uses a Unix socket.
    pub fn identity(&self) -> Option<wire::Identity> {
        self.router().identity()
    }

    /// Sends later requests over new connections, which present the current certificate of the [`Self::identity`].
    /// Requests in flight finish on the old ones.
    pub fn reconnect(&self) {
        self.router().reconnect();
    }

    /// Returns the addresses of all nodes. Needs no quorum.
    pub async fn node_addresses(&self) -> Result<v1::ListAddressesResponse> {
        call!(self, "list the addresses of the nodes", cluster.list_addresses(v1::ListAddressesRequest {})).await
    }

    pub(crate) fn router(&self) -> &Router {
        &self.shared.router
    }
}

/// A handle to the result of a background task.
pub struct Pending<T>(oneshot::Receiver<T>);

impl<T: Send + 'static> Pending<T> {
    /// Spawns the task, which works for the current [`Requester`].
    pub fn start(tasks: &Tasks, name: &str, work: impl Future<Output = T> + Send + 'static) -> Self {
        let (sender, receiver) = oneshot::channel();
        let work = Requester::propagate(work);
        tasks.spawn(name, OnError::Log, async move {
            // The receiver is gone if the caller no longer needs the result.
            let _ = sender.send(work.await);
        });
        Self(receiver)
    }

    /// Waits for the result.
    ///
    /// # Errors
    /// [`ClientError::Interrupted`] if the task was cancelled.
    pub async fn finish(self) -> Result<T> {
        self.0.await.map_err(|_| ClientError::Interrupted)
    }
}
