//! `holdfast node maintenance --wait`: waits until a node can be stopped without interruption or loss of redundancy.

use std::time::Duration;

use client::Client;
use runtime::Clock;
use wire::{ErrorCode, v1};

use crate::error::CliError;
use crate::ui::output::{Output, notify};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Fewer nodes never have a quorum without one of them, so waiting would not help.
const NODES_MIN: usize = 3;

/// Puts a node into maintenance as soon as the others have a quorum without it. Then waits until they have repaired
/// the replicas that they were missing, typically because one of them has just been restarted.
pub async fn enter(client: &Client, request: v1::SetNodeModeRequest, output: &Output) -> Result<(), CliError> {
    let mut reported = String::new();
    let mut pause = async |reason: String| {
        if reason != reported {
            notify(output.format(), &format!("waiting: {reason}"));
            reported = reason;
        }
        Clock::real().sleep(POLL_INTERVAL).await;
    };
    let can_have_quorum = client.status().await?.nodes.len() >= NODES_MIN;
    let mut entered = None;
    // A node can fail while it catches up, so every wait is followed by another check of the quorum.
    loop {
        while let Err(error) = client.set_node_mode(request).await {
            if error.code() != ErrorCode::Quorum || !can_have_quorum {
                return Err(error.into());
            }
            pause("the other nodes have no quorum without this one; see `holdfast node list`".to_owned()).await;
        }
        let mut status = client.status().await?;
        let since = *entered.get_or_insert(status.state_time.unwrap_or_default());
        if catching_up(&status, request.node, since).is_none() {
            return Ok(());
        }
        while let Some(name) = catching_up(&status, request.node, since) {
            pause(format!("node {name} is missing replicas")).await;
            status = client.status().await?;
        }
    }
}

/// Returns the name of another online node that has been missing replicas since `time` or earlier. Under load, every
/// node briefly misses newer ones, because a write waits only for a quorum.
fn catching_up(status: &v1::ClusterStatus, except: u64, time: v1::Timestamp) -> Option<String> {
    let is_earlier = |since: v1::Timestamp| (since.seconds, since.nanos) <= (time.seconds, time.nanos);
    let behind = status.nodes.iter().filter(|node| node.reachable && node.missing_since.is_some_and(is_earlier));
    behind.filter_map(|status| status.node.as_ref()).find(|node| node.id != except).map(|node| node.name.clone())
}
