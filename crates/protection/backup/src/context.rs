//! The services that the host node provides to backup jobs.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use control::job::Jobs;
use control::secrets::SharedSecret;
use control::{State, StateError};
use futures::future::BoxFuture;
use repo::{Writer, WriterKeys};
use runtime::{Clock, Files, Seed};
use site::{Site, SiteError};
use thiserror::Error;
use types::problem::{Problem, Span};
use types::{
    Change, Epoch, ErrorKind, Extent, Fence, Incarnation, NodeId, Operation, RepositoryId, SnapshotId, Timestamp,
};

use crate::rpc::{PeerError, Work};
use crate::{Activity, BackupMetrics, Meter, Traffic};

/// Requests to other nodes.
pub trait Peers: Send + Sync + 'static {
    /// Returns a client for the coordinator on another node, normally a [`WorkClient`](crate::WorkClient).
    fn work(&self, node: NodeId) -> Result<Box<dyn Work>, PeerError>;

    /// Returns whether a node has repository keys that match the site's fingerprint.
    fn has_keys(&self, node: NodeId, site: types::Site) -> BoxFuture<'_, Result<bool, PeerError>>;

    /// Returns why a node cannot use a site, or `None` if it can.
    fn site_problem(&self, node: NodeId, site: types::Site) -> BoxFuture<'_, Result<Option<Problem>, PeerError>>;

    /// Returns a secret from any node that has it, this one included.
    fn secret(&self, name: SharedSecret) -> BoxFuture<'_, Option<Vec<u8>>>;

    /// Returns whether a node has responded within the last few seconds.
    fn is_alive(&self, node: NodeId) -> bool;
}

/// Reads blocks from any replica.
pub trait BlockSource: Send + Sync + 'static {
    /// Reads the stored frames of an extent's block, preferring a local replica.
    fn read(&self, extent: &Extent) -> BoxFuture<'_, Result<Bytes, BlockReadError>>;

    /// Reads the first `length` bytes of an extent, if that needs no download from a site.
    fn excerpt(&self, _extent: &Extent, _length: u32) -> BoxFuture<'_, Option<BlockExcerpt>> {
        Box::pin(std::future::ready(None))
    }
}

/// A part of a block.
pub struct BlockExcerpt {
    /// The uncompressed bytes.
    pub bytes: Bytes,
    /// The compressed length of the whole block, in bytes.
    pub stored_length: usize,
}

/// No replica of a block could be read.
#[derive(Debug, Error)]
#[error("cannot read any replica of block {block}: {reason}")]
pub struct BlockReadError {
    /// The block.
    pub block: types::BlockId,
    /// The error's category.
    pub kind: ErrorKind,
    /// The errors from the replica nodes.
    pub reason: String,
}

/// Access to this node's keystore.
pub trait Keys: Send + Sync + 'static {
    /// Returns a repository's write keys. A node without them gets no work for that repository
    /// (docs/protocols/storage-cluster.md#secrets).
    fn writer_keys(&self, repository: RepositoryId) -> Option<WriterKeys>;

    /// Returns a repository's private key, if an instant recovery needs it
    /// (docs/protocols/protection-backups.md#instant-recovery).
    fn read_key(&self, repository: RepositoryId) -> Option<repo::PrivateKey>;

    /// Returns one version of a tiering key (docs/protocols/protection-backups.md#tiering-keys).
    fn tiering_key(&self, id: u64) -> Option<repo::PrivateKey>;
}

/// Opens sites with this node's credentials.
pub trait Sites: Send + Sync + 'static {
    /// Opens a site from its record.
    fn open(&self, site: &types::Site) -> Result<Site, SiteError>;

    /// Returns the counters of the node's requests. The provided method discards the counts.
    fn meter(&self) -> Meter {
        Meter::default()
    }
}

/// Everything that backup jobs need from their node.
#[derive(Clone)]
pub struct BackupContext {
    /// This cluster.
    pub cluster: types::ClusterId,
    /// This node.
    pub node: NodeId,
    /// This process's incarnation, which is part of object names.
    pub incarnation: Incarnation,
    /// The replicated state.
    pub state: Arc<dyn State>,
    /// The other nodes.
    pub peers: Arc<dyn Peers>,
    /// Block reads.
    pub blocks: Arc<dyn BlockSource>,
    /// The keystore.
    pub keys: Arc<dyn Keys>,
    /// Site access.
    pub sites: Arc<dyn Sites>,
    /// How requests to sites are counted and limited.
    pub traffic: Traffic,
    /// The time source.
    pub clock: Clock,
    /// The randomness source.
    pub seed: Seed,
    /// The local file system.
    pub files: Files,
    /// Backup metrics.
    pub metrics: BackupMetrics,
    /// Scratch directory for spools. Its contents need not survive a restart.
    pub dir: PathBuf,
}

impl BackupContext {
    /// Returns how a message names a node.
    pub(crate) fn node_subject(&self, node: NodeId) -> Span {
        let named = self.state.peek(|view| Ok::<_, StateError>(view.node_subject(node)));
        named.unwrap_or_else(|_| Span::node(node))
    }

    /// Makes the requests to sites count, and be limited, as this kind of work.
    pub(crate) fn doing(mut self, activity: Activity) -> Self {
        self.traffic.activity = activity;
        self
    }

    /// Returns the handle that starts jobs on this node.
    pub(crate) fn jobs(&self) -> Jobs {
        Jobs { node: self.node, state: Arc::clone(&self.state), clock: self.clock.clone() }
    }

    /// Returns the name of an object that this process writes to a site.
    pub(crate) const fn writer(&self, site: &types::Site, epoch: Epoch, fence: Fence, sequence: u64) -> Writer {
        Writer { generation: site.generation, epoch, fence, node: self.node, incarnation: self.incarnation, sequence }
    }

    /// Deletes a snapshot, unless it is gone already, or in use, as when an administrator is reading it.
    pub(crate) async fn delete_snapshot(&self, snapshot: SnapshotId) -> Result<(), StateError> {
        match self.state.propose(Operation::Change(Change::DeleteSnapshot { snapshot })).await {
            Ok(_) | Err(StateError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the wall clock time, which schedules use (docs/protocols/storage-cluster.md#cluster-time).
    pub(crate) fn now(&self) -> Timestamp {
        control::wall_time(&self.clock)
    }
}
