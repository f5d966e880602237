//! Verifies what an untrusted client claims about the digests, lengths and replicas of the blocks that it publishes
//! (docs/protocols/storage-data.md#untrusted-blocks). A replica counts only if it has the block with the claimed digest
//! and length.
//!
//! A node remembers the acknowledgements that it has passed on. For other blocks, for example after the client has failed
//! over, it asks the replicas. It does not reject a false claim but corrects it: the state machine then either finds too few
//! replicas or, if the request is a retry, returns the first result.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use futures::stream::{self, StreamExt as _};
use parking_lot::Mutex;
use types::{Extent, NewExtent, PgId, PgVersion, ReplicaSet};

use super::{BlockReader, VerifiedBlock};
use crate::Result;

/// The number of unpublished blocks to remember, at about 128 bytes each.
const BLOCKS_MAX: usize = 65_536;
const PROBES_IN_FLIGHT: usize = 16;

/// A block, and the version of the placement group that replica indices refer to.
type Placement = (VerifiedBlock, PgId, PgVersion);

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

    /// Removes from each extent's claim the replicas that are not known to have its block.
    pub async fn verify(&self, extents: Vec<&mut NewExtent>, reader: &BlockReader) -> Result<()> {
        let placement = |new: &NewExtent| {
            let Extent { block: id, digest, block_length: length, pg, .. } = new.extent;
            (VerifiedBlock { id, digest, length }, pg, new.pg_version)
        };
        let mut found: BTreeMap<Placement, Option<ReplicaSet>> =
            extents.iter().map(|new| (placement(new), None)).collect();
        found.iter_mut().for_each(|(placement, replicas)| *replicas = self.0.lock().remove(placement));
        let unknown: Vec<_> = found.iter().filter(|(_, replicas)| replicas.is_none()).map(|(key, _)| *key).collect();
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
