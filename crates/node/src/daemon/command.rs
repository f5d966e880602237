//! The commands with which the admin API makes this node a cluster member.

use auth::Credentials;
use tokio::sync::oneshot;
use types::{ClusterId, Labels, NodeId, Principal};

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
