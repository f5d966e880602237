//! The commands with which the admin API changes this node's identity.

use tokio::sync::oneshot;
use types::{Labels, Principal};
use wire::{ErrorCode, Failure, v1};

use crate::NodeError;

/// The capacity of the command queue.
pub const COMMAND_QUEUE: usize = 4;

/// A request to the lifecycle task.
pub enum Command {
    /// Creates a cluster that expects `bootstrap_expect` nodes, and a certificate for the administrator `admin`.
    Bootstrap {
        principal: Principal,
        bootstrap_expect: u32,
        admin: String,
        labels: Labels,
        reply: oneshot::Sender<Result<v1::InitializeResponse, NodeError>>,
    },
    /// Joins the cluster that issued `token`.
    Join { token: String, labels: Labels, reply: oneshot::Sender<Result<v1::JoinClusterResponse, NodeError>> },
    /// Makes the empty directory `dir` a volume of this node.
    AddVolume {
        principal: Principal,
        dir: std::path::PathBuf,
        reply: oneshot::Sender<Result<types::VolumeId, NodeError>>,
    },
}

impl super::Daemon {
    /// Submits a command and waits for its result.
    pub async fn submit<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, NodeError>>) -> Command,
    ) -> Result<T, Failure> {
        let stopping = || Failure::new(types::ErrorKind::Unavailable, ErrorCode::Stopping, "node is shutting down");
        let (reply, result) = oneshot::channel();
        self.commands.send(request(reply)).await.map_err(|_| stopping())?;
        Ok(result.await.map_err(|_| stopping())??)
    }
}
