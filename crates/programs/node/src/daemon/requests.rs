//! Tracks the requests in flight, so that shutdown can drain them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use runtime::metrics::{Counter, Family, Gauge, Labels};
use runtime::{Clock, Metrics, Seed};
use tokio::sync::watch;
use wire::RequestId;

/// The requests in flight on all listeners.
pub struct RequestTracker {
    /// Random, to make request IDs unique across processes.
    prefix: u64,
    next_number: AtomicU64,
    state: watch::Sender<State>,
    gauges: Family<Labels, Gauge>,
    /// Only for the methods of the protocol, since anyone can send any path.
    counters: BTreeMap<&'static str, Counter>,
    /// The requests that have arrived on data connections.
    pub data_requests: Counter,
}

#[derive(Default)]
struct State {
    closed: bool,
    /// The method of each request, by number.
    in_flight: BTreeMap<u64, String>,
}

/// Counts a request as in flight until dropped.
pub struct RequestGuard {
    tracker: Arc<RequestTracker>,
    number: u64,
    gauge: Gauge,
}

impl RequestTracker {
    /// Creates a tracker that admits requests.
    pub fn new(metrics: &Metrics, seed: &Seed) -> Self {
        let gauges = metrics.gauges("grpc_requests_in_flight", "Requests being handled, by listener");
        let family = metrics.counters("grpc_requests", "Requests received, by method");
        let counter = |method: &str| family.get_or_create(&vec![("method", method.to_owned())]).clone();
        let counters = auth::RolePolicy::rules().map(|rule| (rule.method, counter(rule.method))).collect();
        Self {
            prefix: seed.u64(),
            next_number: AtomicU64::new(1),
            state: watch::Sender::default(),
            gauges,
            counters,
            data_requests: metrics.counter("data_requests", "Requests that arrived on data connections"),
        }
    }

    /// Returns the in-flight gauge of a listener.
    pub fn gauge(&self, listener: &str) -> Gauge {
        self.gauges.get_or_create(&vec![("listener", listener.to_owned())]).clone()
    }

    /// Allocates a request number.
    pub fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the ID of a request that has not brought its own.
    pub fn id_of(&self, number: u64) -> RequestId {
        RequestId::new(self.prefix, number)
    }

    /// Starts tracking a request, or returns `None` after [`Self::close`].
    pub fn admit(self: &Arc<Self>, number: u64, method: &str, gauge: &Gauge) -> Option<RequestGuard> {
        if let Some(counter) = self.counters.get(method) {
            counter.inc();
        }
        let mut admitted = false;
        // Do not notify: `drain` only waits for the set to become empty.
        self.state.send_if_modified(|state| {
            admitted = !state.closed;
            if admitted {
                state.in_flight.insert(number, method.to_owned());
            }
            false
        });
        admitted.then(|| {
            gauge.inc();
            RequestGuard { tracker: Arc::clone(self), number, gauge: gauge.clone() }
        })
    }

    /// Stops admitting requests.
    pub fn close(&self) {
        self.state.send_modify(|state| state.closed = true);
    }

    /// Waits up to `limit` for all requests to finish, and returns the methods of those that did not.
    pub async fn drain(&self, clock: &Clock, limit: Duration) -> Vec<String> {
        let mut state = self.state.subscribe();
        match clock.timeout(limit, state.wait_for(|state| state.in_flight.is_empty())).await {
            Ok(_) => Vec::new(),
            Err(_) => self.state.borrow().in_flight.values().cloned().collect(),
        }
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.gauge.dec();
        self.tracker.state.send_if_modified(|state| {
            state.in_flight.remove(&self.number);
            state.closed
        });
    }
}
