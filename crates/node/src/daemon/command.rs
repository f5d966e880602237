//! The commands with which the admin API changes this node's identity.

use auth::Credentials;
use tokio::sync::oneshot;
use types::{ClusterId, Labels, NodeId, Principal};
use wire::Failure;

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
        reply: oneshot::Sender<Result<Bootstrapped, NodeError>>,
    },
    /// Joins the cluster that issued `token`.
    Join { token: String, labels: Labels, reply: oneshot::Sender<Result<Joined, NodeError>> },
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
        let stopping = || Failure::new(types::ErrorKind::Unavailable, "stopping", "node is shutting down");
        let (reply, result) = oneshot::channel();
        self.commands.send(request(reply)).await.map_err(|_| stopping())?;
        Ok(result.await.map_err(|_| stopping())??)
    }
}

/// The result of [`Command::Bootstrap`].
pub struct Bootstrapped {
    pub cluster: ClusterId,
    /// This node's advertised address.
    pub address: String,
    /// The CA certificate.
    pub authority_pem: String,
    /// The first administrator's certificate and key, which the cluster does not store.
    pub admin: Credentials,
    /// One join token for each further expected node.
    pub tokens: Vec<String>,
}

/// The result of [`Command::Join`].
pub struct Joined {
    pub node: NodeId,
    pub cluster: ClusterId,
}
