//! Errors of starting, joining and stopping a node.

use std::path::PathBuf;
use std::time::Duration;

use auth::{IdentityError, KeystoreError, PinnedError, PkiError, TokenError, TokenStoreError};
use blockstore::volumes::VolumeError;
use cluster::ClusterError;
use cluster::format_level::conversion::ConversionError;
use cluster::net::Eviction;
use consensus::ConsensusError;
use runtime::net::NetError;
use runtime::telemetry::TelemetryError;
use runtime::{CloseTimeout, FileError, LockError, TaskFailure};
use thiserror::Error;
use types::problem::{Problem, Remedy};
use types::{ErrorKind, NodeId};
use wire::{ConnectError, ErrorCode, Failure};

use crate::config::ConfigError;

pub type Result<T, E = NodeError> = std::result::Result<T, E>;

/// An error from the node's lifecycle or from enrolment.
#[derive(Debug, Error)]
pub enum NodeError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot start logging: {0}")]
    Telemetry(#[from] TelemetryError),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("cannot start the runtime: {source}")]
    Runtime { source: std::io::Error },
    #[error(transparent)]
    Net(#[from] NetError),
    #[error("{0}")]
    Console(console::StartError),
    #[error("the {server} server failed: {source}")]
    Server { server: &'static str, source: tonic::transport::Error },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    TokenStore(#[from] TokenStoreError),
    /// The cluster named by a join token could not be reached or verified.
    #[error("{source}{}", cause_of(source))]
    Pinned {
        #[from]
        source: PinnedError,
    },
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Conversion(#[from] ConversionError),
    #[error("this node is already {identity}")]
    AlreadyMember { identity: String },
    #[error("--force-new-cluster was refused and nothing has changed; start without it: {reason}")]
    CannotForce { reason: String },
    #[error(
        "--bootstrap was refused, because it could found a second cluster: {evidence}. If a disk is not mounted, mount \
         it. If this node has lost its data, run `holdfast cluster token` on another node, and start this one with \
         --join TOKEN instead, or with --import DISK if no other node is left. To found a new cluster deliberately, {remedy}"
    )]
    CannotBootstrap { evidence: String, remedy: String },
    #[error("--repair was refused and nothing has changed: {reason}; see docs/runbooks.md")]
    CannotRepair { reason: String },
    #[error("--import was refused and nothing has changed: {reason}; see docs/runbooks.md")]
    CannotImport { reason: String },
    /// Ends this run of the program, which then executes itself again.
    #[error("the metadata is damaged: start the node again to repair it")]
    RestartForRepair,
    #[error(
        "the node in {dir} runs as user {owner}, who could not open the files that root would create. Nothing has changed: \
         repeat the command with `sudo -u '#{owner}'`. To run the node as root from now on, first run `chown -R root {dir}`",
        dir = data_dir.display()
    )]
    WrongUser { data_dir: PathBuf, owner: u32 },
    /// After [`Eviction::Outdated`], the program executes itself again.
    #[error(transparent)]
    Evicted(Eviction),
    #[error(
        "this node is the only voter, and its data directory is an older copy: node {newer} has later changes. If this \
         machine is a clone, leave it stopped. Otherwise put the newest data directory back, or continue with the \
         metadata of {newer} and join this node again: see \"Virtual machines\" in docs/runbooks.md"
    )]
    OlderCopy { newer: String },
    #[error("cannot join the cluster: {reason}")]
    CannotJoin { reason: String },
    #[error(
        "all default ports of this host are in use: start the node with a configuration file instead of --data-dir"
    )]
    NoFreePorts,
    #[error("a cluster must bootstrap with 1, 3 or 5 nodes, not {bootstrap_expect}")]
    BootstrapExpect { bootstrap_expect: u32 },
    #[error("the admin name must be 1 to 64 bytes long, not {length}")]
    AdminName { length: usize },
    #[error(
        "{} contains data but the node has no identity file: move the data away or restore the file",
        path.display()
    )]
    MissingIdentity { path: PathBuf },
    #[error(
        "the keystore of node {node} lacks {what}: \
         restore it from a copy. Otherwise move the data directory aside, and join the machine as a new node, or start it with \
         --import DISK if it was the only one"
    )]
    MissingSecret { node: NodeId, what: &'static str },
    #[error("the first node was registered as node {found} instead of node {expected}")]
    FirstNodeId { found: NodeId, expected: NodeId },
    #[error("registered as node {node} but did not catch up within {limit:?}")]
    CatchUpTimeout { node: NodeId, limit: Duration },
    #[error("the volumes did not close within {limit:?}")]
    CloseTimeout { limit: Duration },
    /// An essential task failed.
    #[error(transparent)]
    Task(#[from] TaskFailure),
    /// Tasks did not stop in time.
    #[error(transparent)]
    TasksTimeout(#[from] CloseTimeout),
}

impl NodeError {
    /// Returns the error with its remedies. Those that only `holdfastd` prints give their advice in the message.
    pub fn explain(&self) -> Problem {
        let remedy = match self {
            Self::Cluster(error) => return error.explain(),
            Self::TokenStore(TokenStoreError::Unknown | TokenStoreError::Expired | TokenStoreError::Used) => {
                Some(Remedy::create_join_token())
            }
            Self::CatchUpTimeout { .. } => Some(Remedy::show_nodes()),
            _ => None,
        };
        Problem::opaque(self.to_string()).with_remedies(remedy)
    }

    /// Returns the error as `holdfastd` prints it, with its causes and its remedies.
    pub fn for_shell(&self) -> String {
        let remedies = self.explain().remedies.into_iter().map(|remedy| [" ", &remedy.for_shell()].concat());
        std::iter::once(runtime::error_chain(self)).chain(remedies).collect::<Vec<_>>().join("\n")
    }
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Self {
        let message = error.explain();
        let (kind, code) = match error {
            NodeError::Cluster(error) => return error.into(),
            NodeError::AlreadyMember { .. } => (ErrorKind::Conflict, ErrorCode::AlreadyMember),
            NodeError::MissingIdentity { .. } => (ErrorKind::Conflict, ErrorCode::UnexplainedData),
            NodeError::BootstrapExpect { .. } => (ErrorKind::InvalidRequest, ErrorCode::BootstrapExpect),
            NodeError::MissingSecret { .. } => (ErrorKind::Corrupt, ErrorCode::MissingSecret),
            NodeError::Identity(error) => (error.kind(), ErrorCode::Identity),
            NodeError::Token(error) => (error.kind(), ErrorCode::BadToken),
            NodeError::TokenStore(error) => (error.kind(), ErrorCode::TokenRejected),
            NodeError::Pinned { source } => (source.kind(), ErrorCode::ClusterNotFound),
            NodeError::Pki(error) => (error.kind(), ErrorCode::Node),
            NodeError::Config(_) | NodeError::AdminName { .. } | NodeError::CannotForce { .. } => {
                (ErrorKind::InvalidRequest, ErrorCode::Node)
            }
            NodeError::Lock(LockError::Held { .. })
            | NodeError::CannotBootstrap { .. }
            | NodeError::CannotRepair { .. }
            | NodeError::CannotImport { .. }
            | NodeError::CannotJoin { .. }
            | NodeError::Conversion(_)
            | NodeError::WrongUser { .. }
            | NodeError::Evicted(_)
            | NodeError::OlderCopy { .. }
            | NodeError::NoFreePorts => (ErrorKind::Conflict, ErrorCode::Node),
            NodeError::Net(_) | NodeError::Console(_) => (ErrorKind::Unavailable, ErrorCode::Node),
            NodeError::Telemetry(_)
            | NodeError::Lock(_)
            | NodeError::Runtime { .. }
            | NodeError::Server { .. }
            | NodeError::RestartForRepair
            | NodeError::FirstNodeId { .. }
            | NodeError::CatchUpTimeout { .. }
            | NodeError::CloseTimeout { .. }
            | NodeError::Task(_)
            | NodeError::TasksTimeout(_) => (ErrorKind::Internal, ErrorCode::Node),
        };
        Self::explained(kind, code, message)
    }
}

impl From<NodeError> for tonic::Status {
    fn from(error: NodeError) -> Self {
        Failure::from(error).into()
    }
}

/// Lets `?` convert the errors that [`ClusterError`] wraps.
macro_rules! from_cluster_error {
    ($($source:ty),+) => {$(
        impl From<$source> for NodeError {
            fn from(error: $source) -> Self {
                Self::Cluster(error.into())
            }
        }
    )+};
}
from_cluster_error!(ConnectError, ConsensusError, FileError, KeystoreError, VolumeError, tonic::Status);

/// Appends the handshake error, which is what an administrator needs to see.
fn cause_of(error: &PinnedError) -> String {
    std::error::Error::source(error).map(|source| format!(": {source}")).unwrap_or_default()
}
