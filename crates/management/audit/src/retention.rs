//! Publishes the retention period of this node's configuration, which the state machine then enforces.

use std::time::Duration;

use cluster::{ClusterError, ReplicatedState};
use control::Task;
use namespace::AuditRetention;
use runtime::Clock;
use types::{Condition, RecordUpdate};

use crate::Result;

/// The local state may have been outdated, or replaced since.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The task that keeps this node's [`AuditRetention`] record equal to its configuration.
pub struct RetentionPublisher {
    /// Where to publish it.
    pub state: ReplicatedState,
    /// The configured period.
    pub retention: AuditRetention,
}

impl Task for RetentionPublisher {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let name = self.state.node.to_string();
        let published = self.state.peek(|view| view.record::<AuditRetention>(&name))?;
        if published.map(|stored| stored.value) != Some(self.retention) {
            self.state.propose(RecordUpdate::default().put(&name, &self.retention, Condition::Any)).await?;
        }
        Ok(CHECK_INTERVAL)
    }
}
