//! Gives up blocks that cannot be repaired (docs/protocols/storage-data.md#lost-blocks).
//!
//! The replicated state only nominates them. Every node that may have a stray replica is then asked, and one atomic
//! relocation gives up those that no repair could bring back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blockstore::volumes::Volumes;
use namespace::{Losses, View};
use placement::{Disposition, Topology};
use types::problem::{Remedy, Span};
use types::{
    BlockId, BlockLocation, ErasureScheme, ErrorKind, Lin, NewLocation, Node, Operation, Principal, Relocation,
    VolumeId, text,
};
use wire::{ErrorCode, Failure, peer, v1};

use super::repairer::Uncopied;
use crate::balance::read_topology;
use crate::net::{Peers, Traffic, node_id, working_volumes};
use crate::{ClusterError, ReplicatedState, Result};

/// Blocks per operation. With all their shards, they fit into an ordinary request.
const BATCH: usize = 256;
const FIND_TIMEOUT: Duration = Duration::from_secs(20);

/// Prepares the search for the lost blocks of a view. Blocks.
pub fn losses(view: &View) -> Result<Losses> {
    losses_in(view, &read_topology(view)?)
}

/// Prepares the search for the blocks that cannot be read from the working disks of `nodes`. Performs blocking I/O.
pub fn unreadable(view: &View, nodes: &[v1::NodeStatus]) -> Result<Losses> {
    let of_node = |node| {
        let id = node_id(node);
        working_volumes(node).into_iter().map(move |volume| (volume, id))
    };
    Ok(view.losses(&nodes.iter().flat_map(of_node).collect(), &BTreeMap::new())?)
}

/// Like [`losses`], given the topology of the view.
pub(crate) fn losses_in(view: &View, topology: &Topology) -> Result<Losses> {
    losses_on(view, topology.volumes.values().filter(|volume| volume.disposition != Disposition::Abandoned))
}

/// Like [`losses`], but also does without the volumes that are `offline`, and those that have failed or been away for the
/// down timeout. Such a volume may return, but until then its blocks cannot be read. Performs blocking I/O.
pub fn losses_without(view: &View, offline: &BTreeSet<VolumeId>) -> Result<Losses> {
    let is_usable = |volume: &&placement::Volume| {
        !offline.contains(&volume.id) && !matches!(volume.disposition, Disposition::Lost | Disposition::Abandoned)
    };
    let topology = read_topology(view)?;
    losses_on(view, topology.volumes.values().filter(is_usable))
}

fn losses_on<'a>(view: &View, kept: impl Iterator<Item = &'a placement::Volume>) -> Result<Losses> {
    let records = view.records::<Uncopied>()?.into_iter();
    let uncopied = records.filter_map(|stored| Some((stored.name.parse().ok()?, stored.value.blocks))).collect();
    Ok(view.losses(&kept.map(|volume| (volume.id, volume.node)).collect(), &uncopied)?)
}

/// Returns those of the requested blocks that a volume of this node has.
///
/// # Errors
/// A volume that has not been given up does not answer.
pub async fn find_blocks(volumes: &Volumes, request: peer::FindRequest) -> Result<peer::FindResponse> {
    let ids: Vec<BlockId> = request.ids.into_iter().map(BlockId::from).collect();
    let mut absent = ids.clone();
    for volume in volumes.ids() {
        match volumes.absent_from(volume, absent.clone()).await {
            Ok(still_absent) => absent = still_absent,
            Err(_) if request.abandoned_volumes.contains(&volume.to_string()) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let absent = BTreeSet::from_iter(absent);
    Ok(peer::FindResponse { ids: ids.into_iter().filter(|id| !absent.contains(id)).map(Into::into).collect() })
}

/// Gives up lost blocks on behalf of an administrator.
pub struct LossAcceptor<'a> {
    /// The state to change.
    pub state: &'a ReplicatedState,
    /// Reaches the other nodes.
    pub peers: &'a Peers,
    /// This node's volumes.
    pub volumes: &'a Volumes,
    /// The administrator, for the audit log.
    pub principal: Principal,
}

/// The result of [`LossAcceptor::accept`].
#[derive(Clone, Copy, Debug)]
pub struct AcceptedLoss {
    /// The blocks that were given up.
    pub given_up: u64,
    /// The blocks of a finished page that repair can bring back.
    pub kept: u64,
    /// Where to continue, unless all files are done.
    pub next: Option<Lin>,
}

/// The lost blocks of a page of files, and who may have them after all.
struct Page {
    candidates: Vec<Candidate>,
    next: Option<Lin>,
    /// The nodes with a volume that has not been given up.
    nodes: Vec<Node>,
    abandoned: Vec<VolumeId>,
}

struct Candidate {
    block: BlockId,
    location: BlockLocation,
    /// The ID of its replicas.
    id: BlockId,
    scheme: Option<ErasureScheme>,
}

impl LossAcceptor<'_> {
    /// Gives up one batch of the lost blocks of the files after `after`. A request may propose only one audited operation.
    ///
    /// # Errors
    /// `Conflict` if a node or volume that may have the blocks does not answer.
    pub async fn accept(&self, after: Lin) -> Result<AcceptedLoss> {
        let page = self.state.read(move |view| Page::read(&view, after)).await?;
        for batch in page.candidates.chunks(BATCH) {
            let found = self.find(&page, batch).await?;
            let moves = Candidate::give_up(batch, &found);
            if !moves.is_empty() {
                let given_up = moves.len() as u64;
                self.state.propose_for(self.principal.clone(), Operation::Relocate(moves)).await?;
                return Ok(AcceptedLoss { given_up, kept: 0, next: Some(after) });
            }
        }
        Ok(AcceptedLoss { given_up: 0, kept: page.candidates.len() as u64, next: page.next })
    }

    /// Returns the replicas and shards of a batch that some node has.
    async fn find(&self, page: &Page, batch: &[Candidate]) -> Result<BTreeSet<BlockId>> {
        let request = peer::FindRequest {
            ids: batch.iter().flat_map(Candidate::stored_ids).map(Into::into).collect(),
            abandoned_volumes: page.abandoned.iter().map(ToString::to_string).collect(),
        };
        let mut found = BTreeSet::new();
        for node in &page.nodes {
            let response = Box::pin(self.ask(node, request.clone())).await;
            found.extend(response.map_err(|error| unanswered(node, &error))?.ids.into_iter().map(BlockId::from));
        }
        Ok(found)
    }

    async fn ask(&self, node: &Node, request: peer::FindRequest) -> Result<peer::FindResponse> {
        if node.id == self.state.node {
            return find_blocks(self.volumes, request).await;
        }
        let mut client = self.peers.channel(node, Traffic::Log)?.replicas();
        Ok(self.peers.call(node.id, FIND_TIMEOUT, client.find(request)).await?)
    }
}

impl Page {
    fn read(view: &View, after: Lin) -> Result<Self> {
        let topology = read_topology(view)?;
        let page = losses_in(view, &topology)?.files(Some(after))?;
        let mut candidates = BTreeMap::new();
        for &block in page.files.iter().flat_map(|file| file.blocks.keys()) {
            if let Some(location @ BlockLocation::Replicas { pg, id }) = view.block_location(block)? {
                candidates.insert(block, Candidate { block, location, id, scheme: view.placement_group(pg)?.scheme });
            }
        }
        let abandoned = topology.volumes.values().filter(|volume| volume.disposition == Disposition::Abandoned);
        let abandoned: Vec<VolumeId> = abandoned.map(|volume| volume.id).collect();
        let mut nodes = view.nodes()?;
        nodes.retain(|node| node.volumes.iter().any(|volume| !abandoned.contains(volume)));
        Ok(Self { candidates: candidates.into_values().collect(), next: page.next, nodes, abandoned })
    }
}

impl Candidate {
    fn stored_ids(&self) -> Vec<BlockId> {
        let shards = |scheme: ErasureScheme| (0..scheme.shards()).map(|index| self.id.shard(index)).collect();
        self.scheme.map_or_else(|| vec![self.id], shards)
    }

    /// Returns the relocations that give up the blocks which cannot be rebuilt from what was `found`.
    fn give_up(batch: &[Self], found: &BTreeSet<BlockId>) -> Vec<Relocation> {
        let is_lost = |candidate: &&Self| {
            let needed = candidate.scheme.map_or(1, |scheme| usize::from(scheme.data));
            candidate.stored_ids().iter().filter(|id| found.contains(*id)).count() < needed
        };
        let relocation =
            |lost: &Self| Relocation { block: lost.block, from: lost.location.clone(), to: NewLocation::Lost };
        batch.iter().filter(is_lost).map(relocation).collect()
    }
}

fn unanswered(node: &Node, error: &ClusterError) -> Failure {
    let name = &node.name;
    let message = text!(
        "node {} may have the lost blocks, but cannot be searched ({}): bring it back, or \
             give up its data",
        Span::node(name),
        Span::detail(error)
    );
    let remedies =
        [Remedy::start_node(name), Remedy::remove_node_accepting_loss(name), Remedy::remove_disk_accepting_loss(name)];
    Failure::new(ErrorKind::Conflict, ErrorCode::LastReplicas, message).with_remedies(remedies)
}

#[cfg(test)]
mod tests {
    use blockstore::volumes::fixture::id;
    use types::PgId;

    use super::*;

    #[test]
    fn block_is_kept_while_its_strays_suffice_for_a_repair() {
        let candidate = |sequence, scheme: Option<&str>| Candidate {
            block: id(sequence),
            location: BlockLocation::Replicas { pg: PgId(1), id: id(sequence) },
            id: id(sequence),
            scheme: scheme.map(|scheme| scheme.parse().unwrap()),
        };
        let batch = [candidate(1, None), candidate(2, None), candidate(16, Some("2+1")), candidate(32, Some("2+1"))];
        let found = BTreeSet::from([id(1), id(16).shard(0), id(16).shard(2), id(32).shard(1)]);
        let given_up: Vec<_> = Candidate::give_up(&batch, &found).iter().map(|relocation| relocation.block).collect();
        assert_eq!(given_up, [id(2), id(32)]);
    }
}
