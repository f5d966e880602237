//! Once the faults are healed, the cluster becomes healthy, the nodes' states agree and pass `fsck`, and space is reclaimed.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use client::Client;
use runtime::Clock;
use types::Timestamp;
use wire::v1;

use crate::{Failure, Run};

const CHECKER: &str = "consistent";
/// The virtual time within which the cluster must recover, or reclaim space.
const BOUND: Duration = Duration::from_secs(600);
const STATUS_LIMIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Advances the world until every node reports that the cluster is healthy.
///
/// # Errors
/// That has not happened within ten minutes. The message has the alerts.
pub fn converge(run: &Run) -> Result<(), Failure> {
    eventually(run, || {
        (0..run.nodes.count()).try_for_each(|node| run.ask(CHECKER, node, STATUS_LIMIT, require_healthy))
    })
}

/// Checks that the cluster is healthy, and that the states of all nodes are equal and valid.
///
/// # Errors
/// They are not.
pub fn check(run: &Run) -> Result<(), Failure> {
    converge(run)?;
    let count = run.nodes.count();
    run.ask(CHECKER, 0, BOUND, move |client| async move {
        // A node that has just started has no sample yet.
        while count > 1 && compare_states(&client.status().await?.nodes)? < count {
            Clock::real().sleep(POLL_INTERVAL).await;
        }
        Ok(())
    })?;
    (0..count).try_for_each(|node| {
        run.ask(CHECKER, node, BOUND, |client| async move {
            let report = client.fsck().await?;
            ensure!(report.complete && report.total == 0, "fsck has found {:?}", report.inconsistencies);
            Ok(())
        })
    })
}

/// Advances the world until all volumes are empty. All files and snapshots must have been removed.
///
/// # Errors
/// A block remains after ten minutes.
pub fn check_no_block_remains(run: &Run) -> Result<(), Failure> {
    eventually(run, || {
        run.ask(CHECKER, 0, STATUS_LIMIT, |client| async move {
            for node in client.status().await?.nodes {
                ensure!(node.reachable, "{} is unreachable", name(&node));
                ensure!(node.block_bytes == 0, "{} keeps {} bytes of removed files", name(&node), node.block_bytes);
            }
            Ok(())
        })
    })
}

fn eventually(run: &Run, mut attempt: impl FnMut() -> Result<(), Failure>) -> Result<(), Failure> {
    let deadline = run.world.now() + BOUND;
    loop {
        run.supervise()?;
        match attempt() {
            Ok(()) => return Ok(()),
            Err(last) if run.world.now() >= deadline => {
                return Err(Failure::new(CHECKER, format!("after {BOUND:?}, {}", last.message)));
            }
            Err(_) => run.world.advance(POLL_INTERVAL),
        }
    }
}

/// Follows the runbook for a wrong clock if necessary. No other fault of a random run needs an administrator.
async fn require_healthy(client: Client) -> Result<()> {
    let status = client.status().await?;
    if status.ready && status.health() == v1::ClusterHealth::Healthy {
        return Ok(());
    }
    let alerts = client.alerts().await?;
    if alerts.iter().any(|alert| alert.code == "cluster_time_ahead") {
        let now = Clock::real().wall();
        client.rewind_time(Timestamp { seconds: now.seconds, nanoseconds: now.nanoseconds }).await?;
    }
    let alerts: Vec<_> = alerts.iter().map(|alert| format!("{}: {}", alert.code, alert.summary)).collect();
    bail!("the cluster is {:?}, with the alerts {alerts:?}", status.health())
}

/// Returns the most nodes that have hashed their rows at one log entry, and so were compared in full.
fn compare_states(nodes: &[v1::NodeStatus]) -> Result<usize> {
    let mut first_seen = BTreeMap::new();
    let mut compared = BTreeMap::<u64, usize>::new();
    for node in nodes {
        ensure!(!node.diverged, "{} has diverged", name(node));
        for sample in &node.state_samples {
            let first = *first_seen.entry(sample.index).or_insert(sample);
            let has_equal_rows = first.rows == sample.rows || first.rows.is_empty() || sample.rows.is_empty();
            ensure!(
                first.written == sample.written && has_equal_rows,
                "{} differs at entry {}",
                name(node),
                sample.index
            );
            *compared.entry(sample.index).or_default() += usize::from(!sample.rows.is_empty());
        }
    }
    Ok(compared.into_values().max().unwrap_or(0))
}

fn name(status: &v1::NodeStatus) -> &str {
    status.node.as_ref().map_or("a node", |node| node.name.as_str())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn node(index: u64, rows: &'static str) -> v1::NodeStatus {
        let sample = v1::StateSample { index, written: Bytes::new(), rows: rows.into() };
        v1::NodeStatus { state_samples: vec![sample], ..v1::NodeStatus::default() }
    }

    #[test]
    fn only_readable_samples_of_one_entry_count_as_compared() {
        assert_eq!(compare_states(&[node(1, "a"), node(1, "a")]).unwrap(), 2);
        assert_eq!(compare_states(&[node(1, "a"), node(2, "b"), node(1, "")]).unwrap(), 1);
        compare_states(&[node(1, "a"), node(1, "b")]).unwrap_err();
    }
}
