//! Executes everything that writes the identity file, one change at a time: the administrator's commands, and the
//! consequences of the cluster's decisions to remove a volume or this node.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::{bootstrap, import_disks, join, removal, volumes};
use crate::Result;
use crate::daemon::{Command, Daemon};

const INTERVAL: Duration = Duration::from_millis(250);

/// Executes commands until shutdown.
pub async fn serve(daemon: Arc<Daemon>, mut commands: mpsc::Receiver<Command>) {
    let shutdown = daemon.platform.tasks.shutdown();
    let clock = &daemon.platform.clock;
    while let Some(received) = shutdown.unless_cancelled(clock.timeout(INTERVAL, commands.recv())).await {
        let Ok(received) = received else {
            if let Some(Err(error)) = shutdown.unless_cancelled(Box::pin(follow_cluster(&daemon))).await {
                tracing::warn!(%error, "failed to update the identity file");
            }
            continue;
        };
        let Some(command) = received else { return };
        // The command takes effect even if the client has disconnected.
        match command {
            Command::Bootstrap { principal, bootstrap_expect, admin, labels, reply } => {
                let founding = bootstrap::bootstrap(&daemon, principal, bootstrap_expect, &admin, &labels);
                drop(reply.send(Box::pin(founding).await));
            }
            Command::Join { token, labels, reply } => {
                drop(reply.send(Box::pin(join::join(&daemon, &token, labels)).await))
            }
            Command::Import { request, reply } => {
                drop(reply.send(Box::pin(import_disks::Offer::accept(&daemon, request)).await))
            }
            Command::AddVolume { volume, reply } => drop(reply.send(Box::pin(volumes::add(&daemon, volume)).await)),
        }
    }
}

async fn follow_cluster(daemon: &Arc<Daemon>) -> Result<()> {
    let Ok(member) = daemon.member() else { return Ok(()) };
    let registry = &member.peers.registry;
    if registry.is_removed(member.node()) {
        return removal::leave(daemon, member.identity.clone()).await;
    }
    match registry.node(member.node()) {
        Some(node) if member.volumes.ids().iter().any(|volume| !node.volumes.contains(volume)) => {
            volumes::close_retired(daemon, member, None).await
        }
        _ => Ok(()),
    }
}
