//! Detects a node that has stopped serving without closing its connections: one that lost power, is paused, or is cut
//! off from the client or from the leader.
//!
//! A timeout cannot tell such a node from a slow link or a busy cluster unless it is long. So while a request is
//! overdue, the client compares its node with the others, using a linearizable read on separate connections. It gives
//! up on the node only once another has answered several times and it has not answered at all.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use runtime::Clock;
use tokio::sync::Mutex;
use tokio::time::Instant;
use wire::{Connection, Endpoint, Failure, v1};

/// How long a request may take before its node is probed, and the interval between probes.
const OVERDUE: Duration = Duration::from_secs(1);
/// How long the node has to answer before the others are probed too.
const HEAD_START: Duration = Duration::from_millis(750);
/// The number of probes that another node must answer first, which makes the margin grow with latency and load.
const ANSWERS: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A node that serves while the watched one does not.
#[derive(Clone)]
pub struct Alternative {
    /// Its index among the endpoints.
    pub endpoint: usize,
    pub connection: Connection,
    found: Instant,
}

/// The lock lets one request probe on behalf of all.
type LatestAlternative = Arc<Mutex<Option<Alternative>>>;

/// Watches the nodes of one client.
pub struct Watchdog {
    /// By the index of the watched endpoint.
    alternatives: parking_lot::Mutex<BTreeMap<usize, LatestAlternative>>,
    clock: Clock,
}

impl Watchdog {
    pub fn new(clock: Clock) -> Self {
        Self { alternatives: parking_lot::Mutex::default(), clock }
    }

    /// Completes only if the node at index `watched` stops serving while another one serves.
    #[runtime::boxed]
    pub async fn watch(&self, endpoints: &[Endpoint], watched: usize) -> Alternative {
        let started = self.clock.now();
        if endpoints.len() < 2 {
            return pending().await;
        }
        self.clock.sleep(OVERDUE).await;
        let latest = Arc::clone(self.alternatives.lock().entry(watched).or_default());
        let mut latest = latest.lock().await;
        if let Some(alternative) = latest.clone().filter(|alternative| alternative.found >= started) {
            return alternative;
        }
        // Boxed to keep the futures of all requests small.
        let alternative = Box::pin(self.find_alternative(endpoints, watched)).await;
        *latest = Some(alternative.clone());
        alternative
    }

    async fn find_alternative(&self, endpoints: &[Endpoint], watched: usize) -> Alternative {
        let connections: Vec<_> = endpoints.iter().map(|endpoint| endpoint.connect_lazily().ok()).collect();
        let Some(Some(own)) = connections.get(watched) else { return pending().await };
        loop {
            tokio::select! {
                biased;
                () = self.answer(own) => {}
                alternative = self.first_other(&connections, watched) => return alternative,
            }
            self.clock.sleep(OVERDUE).await;
        }
    }

    async fn first_other(&self, connections: &[Option<Connection>], watched: usize) -> Alternative {
        self.clock.sleep(HEAD_START).await;
        let mut probes = FuturesUnordered::new();
        for (endpoint, connection) in connections.iter().enumerate() {
            if let Some(connection) = connection.clone().filter(|_| endpoint != watched) {
                probes.push(async move {
                    for _ in 0..ANSWERS {
                        self.answer(&connection).await;
                    }
                    Alternative { endpoint, connection, found: self.clock.now() }
                });
            }
        }
        let Some(alternative) = probes.next().await else { return pending().await };
        alternative
    }

    /// Waits until a node answers a read. A permanent rejection, such as for the caller's role, is an answer too.
    async fn answer(&self, connection: &Connection) {
        loop {
            let response = connection.namespace().placement_groups(v1::PlacementGroupsRequest {}).await;
            if !response.is_err_and(|status| Failure::from(status).is_transient()) {
                return;
            }
            self.clock.sleep(RETRY_DELAY).await;
        }
    }
}
