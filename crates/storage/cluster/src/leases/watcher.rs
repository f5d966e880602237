//! Follows the applied state on behalf of all requests that wait for a recall, so that other commits do not wake them.

use std::time::Duration;

use control::Task;
use runtime::metrics::{Counter, Gauge};
use runtime::{Clock, Metrics};

use crate::{ClusterError, ReplicatedState};

/// The pause after each look, so that a busy cluster does not pay for one with every commit.
const PAUSE: Duration = Duration::from_millis(5);

/// The task that announces changes of the outstanding recalls, and exports the lease metrics.
pub struct RecallWatcher {
    state: ReplicatedState,
    leases: Gauge,
    exclusive: Gauge,
    outstanding: Gauge,
    recalls: Counter,
    revocations: Counter,
}

impl RecallWatcher {
    /// Creates the task and registers its metrics.
    pub fn new(state: ReplicatedState, metrics: &Metrics) -> Self {
        Self {
            state,
            leases: metrics.gauge("namespace_leases", "Directory leases of all clients"),
            exclusive: metrics.gauge("namespace_exclusive_leases", "Exclusive directory leases of all clients"),
            outstanding: metrics
                .gauge("namespace_outstanding_recalls", "Lease recalls and flush requests that await their holder"),
            recalls: metrics.counter("namespace_lease_recalls", "Lease recalls and flush requests in the cluster"),
            revocations: metrics
                .counter("namespace_lease_revocations", "Times that a client lost its leases for ignoring a recall"),
        }
    }
}

impl Task for RecallWatcher {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        loop {
            let view = self.state.view()?;
            let counts = view.lease_counts();
            let next_index = view.applied_index() + 1;
            drop(view);
            self.leases.set(counts.held.all.cast_signed());
            self.exclusive.set(counts.held.exclusive.cast_signed());
            self.outstanding.set(counts.outstanding.cast_signed());
            self.recalls.inc_by(counts.issued.saturating_sub(self.recalls.get()));
            self.revocations.inc_by(counts.revocations.saturating_sub(self.revocations.get()));
            self.state.lease_counts.send_if_modified(|known| {
                let before = std::mem::replace(known, counts);
                before.issued != counts.issued || before.outstanding != counts.outstanding
            });
            clock.sleep(PAUSE).await;
            // This also times out in an idle cluster.
            if self.state.consensus.wait_applied(next_index).await.is_err() {
                return Ok(PAUSE);
            }
        }
    }
}
