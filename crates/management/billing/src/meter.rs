//! The task that takes samples while this node is the leader and billing is enabled.

use std::time::Duration;

use cluster::ClusterError;
use control::Task;
use namespace::View;
use runtime::{Clock, blocking};
use tokio::time::Instant;

use crate::Billing;
use crate::sample::{Inputs, LentNode, Usage, UsageScan, lent_nodes};
use crate::settings::Settings;

/// How soon a change of the nodes or of the settings is noticed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The next scan waits at least this many times as long as the last one took.
const PAUSE_FACTOR: u32 = 10;
/// The extra samples after a change of the nodes. A node that joins is registered before it can report its size.
const EXTRA_SAMPLES: u32 = 15;

/// Samples the usage at the configured interval, and the nodes also whenever their ranks or volumes change.
pub struct MeterTask {
    billing: Billing,
    /// When the last scan ended, and how long it took.
    last_scan: Option<(Instant, Duration)>,
    /// The result of that scan.
    measured: Option<(Inputs, Usage)>,
    /// The nodes as last seen, without sizes.
    nodes: Vec<LentNode>,
    extra_samples: u32,
}

impl MeterTask {
    /// Creates the task.
    pub const fn new(billing: Billing) -> Self {
        Self { billing, last_scan: None, measured: None, nodes: Vec::new(), extra_samples: 0 }
    }

    /// Measures the usage unless it cannot have changed. Pauses after each step for as long as it took.
    async fn scan(&mut self, clock: &Clock) -> Result<Usage, ClusterError> {
        let start = |view: View| Ok::<_, ClusterError>((Inputs::of(&view)?, UsageScan::start(view)?));
        let (inputs, mut scan) = self.billing.state.read(start).await?;
        if let Some((before, usage)) = &self.measured
            && *before == inputs
        {
            return Ok(usage.clone());
        }
        while !scan.is_finished() {
            let started = clock.now();
            scan = blocking(move || scan.step()).await?;
            clock.sleep(clock.now() - started).await;
        }
        Ok(self.measured.insert((inputs, scan.finish())).1.clone())
    }
}

impl Task for MeterTask {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        let read = |view: View| -> Result<_, ClusterError> {
            let Some(settings) = Settings::if_enabled(&view)? else { return Ok(None) };
            Ok(Some((Duration::from_secs(settings.interval_seconds), lent_nodes(&view)?)))
        };
        let state = &self.billing.state;
        let wanted = if state.is_leader() { state.read_local(read).await? } else { None };
        let Some((interval, nodes)) = wanted else {
            self.last_scan = None;
            return Ok(POLL_INTERVAL);
        };
        if nodes != self.nodes {
            (self.nodes, self.extra_samples) = (nodes, EXTRA_SAMPLES);
        }
        let started = clock.now();
        let mut usage = None;
        if self.last_scan.is_none_or(|(ended, took)| started - ended >= interval.max(took * PAUSE_FACTOR)) {
            usage = Some(self.scan(clock).await?);
            // Also if the sample cannot be stored, so that failures do not cause continuous scans.
            self.last_scan = Some((clock.now(), clock.now() - started));
        }
        if usage.is_some() || self.extra_samples > 0 {
            let is_complete = Box::pin(self.billing.store_sample(usage)).await?;
            self.extra_samples = if is_complete { 0 } else { self.extra_samples.saturating_sub(1) };
        }
        Ok(POLL_INTERVAL.min(interval))
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::info!(%error, "failed to store a billing sample; retrying");
        POLL_INTERVAL
    }
}
