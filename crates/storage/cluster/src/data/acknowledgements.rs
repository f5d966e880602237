//! Verifies what an untrusted client claims about the digests, lengths and replicas of the blocks that it publishes
//! (docs/protocols/storage-data.md#untrusted-blocks). A replica counts only if it has the block with the claimed digest
//! and length.
//!
//! A node remembers the acknowledgements that it has passed on. About other blocks it asks the nodes that the client says have
//! taken its puts, once for each request. It believes only their answers. If they do not know a block, for example after a restart,
//! it asks the replicas. It does not reject a false claim but corrects it: the state machine then either finds too few
//! replicas or, if the request is a retry, returns the first result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use types::{Digest, Extent, NewExtent, NodeId, PgId, PgVersion, ReplicaSet};
use wire::peer;

use super::{BlockReader, VerifiedBlock};
use crate::Result;
use crate::net::Traffic;

/// The number of unpublished blocks to remember, at about 128 bytes each.
const BLOCKS_MAX: usize = 65_536;
const PROBES_IN_FLIGHT: usize = 16;
/// The most blocks in one question to another node, which keeps it within the limit on a request.
const ASKED_BLOCKS_MAX: usize = 4096;
/// A node answers from memory. If it takes longer, the replicas are asked instead.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// A block, and the version of the placement group that replica indices refer to.
type Placement = (VerifiedBlock, PgId, PgVersion);

/// The replicas that have each block of a request, if they are known yet.
type Findings = BTreeMap<Placement, Option<ReplicaSet>>;

/// The replicas that are known to have each block. Clones share the cache.
#[derive(Clone, Default)]
pub struct Acknowledgements(Arc<Mutex<BTreeMap<Placement, ReplicaSet>>>);

impl Acknowledgements {
    /// Remembers the result of a quorum write.
    pub fn record(&self, blocks: &[VerifiedBlock], pg: PgId, version: PgVersion, replicas: ReplicaSet) {
        let mut known = self.0.lock();
        known.extend(blocks.iter().map(|block| ((*block, pg, version), replicas)));
        while known.len() > BLOCKS_MAX {
            known.pop_first();
        }
    }

    /// Answers the question of another node, which is about to publish the blocks, and forgets them.
    pub fn take(&self, request: peer::TakeAcknowledgementsRequest) -> peer::TakeAcknowledgementsResponse {
        let mut known = self.0.lock();
        let take = |block: peer::PlacedBlock| {
            let replicas = from_message(&block).and_then(|placement| known.remove(&placement));
            u32::from(replicas.unwrap_or_default().0)
        };
        peer::TakeAcknowledgementsResponse { acknowledged: request.blocks.into_iter().map(take).collect() }
    }

    /// Removes from each extent's claim the replicas that are not known to have its block. `put_nodes` are the nodes that the
    /// client claims to have sent the blocks to.
    pub async fn verify(&self, extents: Vec<&mut NewExtent>, put_nodes: &[NodeId], reader: &BlockReader) -> Result<()> {
        let placement = |new: &NewExtent| {
            let Extent { block: id, digest, block_length: length, pg, .. } = new.extent;
            (VerifiedBlock { id, digest, length }, pg, new.pg_version)
        };
        let mut found: Findings = extents.iter().map(|new| (placement(new), None)).collect();
        found.iter_mut().for_each(|(placement, replicas)| *replicas = self.0.lock().remove(placement));
        ask_nodes(&mut found, put_nodes, reader).await;
        let unknown: Vec<_> = unknown_blocks(&found).collect();
        if !unknown.is_empty() {
            let groups = &reader.state.read(|view| view.placement_groups()).await?;
            let probe = |placement: Placement| async move {
                let (block, pg, version) = placement;
                let group = groups.iter().find(|group| (group.id, group.version) == (pg, version));
                let nodes: Vec<_> =
                    group.iter().flat_map(|group| &group.replicas).map(|replica| replica.node).collect();
                let present = join_all(nodes.into_iter().map(|node| reader.is_stored_on(node, block))).await;
                let indices = present.into_iter().enumerate().filter_map(|(index, has_it)| has_it.then_some(index));
                (placement, Some(indices.fold(ReplicaSet::default(), ReplicaSet::with)))
            };
            found.extend(stream::iter(unknown).map(probe).buffer_unordered(PROBES_IN_FLIGHT).collect::<Vec<_>>().await);
        }
        for new in extents {
            new.acknowledged.0 &= found.get(&placement(new)).copied().flatten().unwrap_or_default().0;
        }
        Ok(())
    }
}

fn unknown_blocks(found: &Findings) -> impl Iterator<Item = Placement> {
    found.iter().filter(|(_, replicas)| replicas.is_none()).map(|(placement, _)| *placement)
}

/// Asks each of `nodes` that is an online peer about the unknown blocks, until all blocks are known or all nodes have answered.
async fn ask_nodes(found: &mut Findings, nodes: &[NodeId], reader: &BlockReader) {
    let asked: Vec<_> = unknown_blocks(found).take(ASKED_BLOCKS_MAX).collect();
    if asked.is_empty() {
        return;
    }
    let peers = &reader.peers;
    let request = &peer::TakeAcknowledgementsRequest { blocks: asked.iter().map(to_message).collect() };
    let ask = |node: NodeId| async move {
        let mut client = peers.connect(node, Traffic::Log).ok()?.replicas();
        peers.call(node, ASK_TIMEOUT, client.take_acknowledgements(request.clone())).await.ok()
    };
    let mut answers = FuturesUnordered::new();
    for node in peers.online_others() {
        if nodes.contains(&node) {
            answers.push(ask(node));
        }
    }
    let mut open = asked.len();
    while open > 0
        && let Some(answer) = answers.next().await
    {
        for (placement, bitmap) in asked.iter().zip(answer.unwrap_or_default().acknowledged) {
            let replicas = u16::try_from(bitmap).ok().filter(|bitmap| *bitmap != 0).map(ReplicaSet);
            if replicas.is_some() && found.insert(*placement, replicas).flatten().is_none() {
                open -= 1;
            }
        }
    }
}

fn to_message(&(block, pg, version): &Placement) -> peer::PlacedBlock {
    let digest = Bytes::copy_from_slice(&block.digest.0);
    peer::PlacedBlock { id: Some(block.id.into()), digest, length: block.length, pg: pg.0, pg_version: version.0 }
}

fn from_message(block: &peer::PlacedBlock) -> Option<Placement> {
    let digest = Digest(block.digest.as_ref().try_into().ok()?);
    let verified = VerifiedBlock { id: block.id?.into(), digest, length: block.length };
    Some((verified, PgId(block.pg), PgVersion(block.pg_version)))
}
