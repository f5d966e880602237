//! The handles that the file services use.

use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use cluster::data::{Acknowledgements, BlockReader, BlockWriter, Uploads};
use cluster::maintenance::MetadataSpace;
use cluster::net::{Peers, Survey};
use cluster::{ClusterError, ReplicatedState};
use gateway::Gateway;
use runtime::{Clock, Tasks};
use tokio::sync::OnceCell;
use types::problem::Remedy;
use types::{Auditor, ErrorKind};
use wire::{ErrorCode, Failure};

use crate::{AuditContext, IoHistory, Result, SessionCharges};

/// How long a request waits for the first pool once all expected nodes have joined. The leader creates it in the background,
/// so a script's next command can arrive earlier.
const FORMING_WAIT: Duration = Duration::from_secs(5);
const FORMING_POLL: Duration = Duration::from_millis(50);

/// What a node needs to serve file system clients. A node creates one when it becomes a member of a cluster.
pub struct FileContext {
    /// The replicated namespace.
    pub state: ReplicatedState,
    /// The source of time.
    pub clock: Clock,
    /// The other nodes, and whether they are online.
    pub peers: Peers,
    /// Collects the free space of all nodes.
    pub survey: Survey,
    /// The free space on this node's metadata disk. Changes that grow the metadata are refused when it is low.
    pub metadata_space: MetadataSpace,
    /// This node's block volumes.
    pub volumes: Arc<Volumes>,
    /// Protects the blocks on the volumes that are newer than the metadata.
    pub revert_guard: cluster::gc::RevertGuard,
    /// Reads a block from any replica or storage tier.
    pub reader: BlockReader,
    /// Writes blocks to a quorum of their replicas.
    pub writer: BlockWriter,
    /// Learns which files clients read, in order to prefetch tiered blocks and to keep those files from being tiered.
    pub reads: Arc<tiering::Reads>,
    /// The blocks that this node has verified and replicated. A client's claims about them are checked against this.
    pub acknowledgements: Acknowledgements,
    /// Limits the bytes that a client has uploaded without making them part of a file.
    pub uploads: Uploads,
    /// The statistics of recent client I/O.
    pub io_history: IoHistory,
    /// The node's own file system client, through which the `Files` service works.
    pub gateway: Arc<Gateway>,
    /// Receives denied requests for the audit log.
    pub auditor: Arc<dyn Auditor>,
    /// The sessions that count against their users' limits on this node.
    pub sessions: SessionCharges,
    /// How long a session lasts without being renewed.
    pub session_lease: Duration,
    /// The cluster's ID.
    pub cluster: types::ClusterId,
    /// The seed of the cluster's FastCDC gear table. All clients use it, so that equal data gives equal blocks.
    pub gear_seed: u64,
    /// The number of nodes that must join before the cluster accepts data.
    pub bootstrap_expect: u16,
    /// Caches the success of [`Self::require_formed`], which lasts because pools are never deleted. Initially empty.
    pub is_formed: OnceCell<()>,
    /// The task group of the TLS listener, for work that must finish even if its request is cancelled.
    pub network: Tasks,
    /// The task group of background work.
    pub background: Tasks,
}

impl FileContext {
    pub(crate) fn audit(&self) -> AuditContext<'_> {
        AuditContext { auditor: &*self.auditor, state: Some(&self.state) }
    }

    /// Fails until the first pool exists, without which blocks cannot be placed. The first success also ensures that no
    /// new session gets the ID of blocks that are already on the volumes.
    pub async fn require_formed(&self) -> Result<()> {
        if self.is_formed.initialized() {
            return Ok(());
        }
        let expected = self.bootstrap_expect;
        let deadline = self.clock.now() + FORMING_WAIT;
        let nodes = loop {
            let (pools, nodes) =
                self.state.read(|view| Ok::<_, ClusterError>((view.pools()?.len(), view.nodes()?.len()))).await?;
            if pools > 0 {
                Box::pin(self.is_formed.get_or_try_init(|| self.revert_guard.check())).await?;
                return Ok(());
            }
            if nodes < expected.into() || self.clock.now() >= deadline {
                break nodes;
            }
            self.clock.sleep(FORMING_POLL).await;
        };
        let message = format!("the cluster is forming: {nodes} of {expected} expected nodes have joined");
        let remedy = if nodes < expected.into() { Remedy::join_node() } else { Remedy::show_nodes() };
        let failure = Failure::new(ErrorKind::Conflict, ErrorCode::ClusterForming, message).remedy(remedy);
        Err(failure.with("joined", nodes).with("bootstrap_expect", expected).into())
    }
}
