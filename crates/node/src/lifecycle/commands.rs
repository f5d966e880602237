//! Executes bootstrap and join commands, one at a time, because both write files in a crash-safe order.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::{bootstrap, join};
use crate::daemon::{Command, Daemon};

/// Executes commands until shutdown.
pub async fn serve(daemon: Arc<Daemon>, mut commands: mpsc::Receiver<Command>) {
    let shutdown = daemon.platform.tasks.shutdown();
    while let Some(Some(command)) = shutdown.unless_cancelled(commands.recv()).await {
        // The command takes effect even if the client has disconnected.
        match command {
            Command::Bootstrap { principal, bootstrap_expect, admin, labels, reply } => {
                let _ = reply
                    .send(Box::pin(bootstrap::bootstrap(&daemon, principal, bootstrap_expect, &admin, &labels)).await);
            }
            Command::Join { token, labels, reply } => {
                let _ = reply.send(Box::pin(join::join(&daemon, &token, labels)).await);
            }
        }
    }
}
