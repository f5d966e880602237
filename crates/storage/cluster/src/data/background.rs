//! The writes of background work, which ask for room first (docs/protocols/storage-data.md#room).
//!
//! Each member that counts for the write quorum is asked whether its part fits, and nothing is written unless all parts
//! do. The answer reserves nothing: the volume checks again when it writes. What a failed attempt has written is
//! released with its session.

use std::collections::BTreeSet;
use std::time::Duration;

use block::Encoded;
use futures::future::{join_all, try_join_all};
use types::{BlockId, ErrorKind, OperationError, PlacementGroup, Replica, ReplicaSet, VolumeId, WritePriority};
use wire::{ErrorCode, Failure, peer};

use super::{BlockWriter, Put, StoredBlock, invalid_block};
use crate::net::{Traffic, timed_out};
use crate::{ClusterError, Result};

/// A member that takes longer to answer decides when it receives the blocks.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// A block that has been split.
pub(super) struct CodedBlock {
    /// The ID from which the IDs of the shards are derived.
    pub id: BlockId,
    pub shards: Vec<Encoded>,
}

impl BlockWriter {
    /// Stores blocks in their group, as shards if it is coded, and returns the members that acknowledged. The sequence
    /// numbers of coded blocks must be multiples of [`BlockId::CODED_STRIDE`].
    ///
    /// # Errors
    /// `NoSpace` if a member lacks room for `priority`. Otherwise as for [`BlockWriter::replicate`]; a coded group needs all
    /// members that count.
    pub async fn store(&self, put: Put, priority: WritePriority) -> Result<ReplicaSet> {
        let Some(scheme) = put.group.scheme else { return self.store_replicas(put, priority).await };
        let Put { group, blocks } = put;
        let split = move |StoredBlock { id, digest, stored }: StoredBlock| {
            let shards = block::erasure::split(&stored, digest, scheme).map_err(|error| invalid_block(id, &error))?;
            Ok::<_, Failure>(CodedBlock { id, shards })
        };
        let blocks = runtime::blocking(move || blocks.into_iter().map(split).collect::<Result<Vec<_>, _>>()).await?;
        self.store_shards(&group, &blocks, priority, &BTreeSet::new()).await
    }

    async fn store_replicas(&self, put: Put, priority: WritePriority) -> Result<ReplicaSet> {
        let excluded = self.check_rule(&put.group).await?.1;
        let mut asks = Vec::new();
        for member in &put.group.replicas {
            // A quorum suffices without the nodes that are offline.
            if !excluded.contains(&member.node) && self.peers.is_online(member.node) {
                asks.push(self.ask_for_room(&put, member, priority));
            }
        }
        try_join_all(asks).await?;
        self.replicate_with(put, priority).await
    }

    /// Writes to each member of a coded group its shard of every block, and returns those that acknowledged. The volumes in
    /// `replaced` have replicas of all the blocks, which the shards will replace.
    ///
    /// # Errors
    /// A member that counts lacks room, did not acknowledge, or is excluded by the pool's placement rule.
    pub(super) async fn store_shards(
        &self,
        group: &PlacementGroup,
        blocks: &[CodedBlock],
        priority: WritePriority,
        replaced: &BTreeSet<VolumeId>,
    ) -> Result<ReplicaSet> {
        let excluded = self.check_rule(group).await?.1;
        let mut shares = Vec::new();
        for member in &group.replicas {
            if member.state.counts_towards_quorum() && !self.peers.is_online(member.node) {
                return Err(timed_out(member.node).into());
            }
            let priority = if replaced.contains(&member.volume) { WritePriority::Replacement } else { priority };
            let put = Put { group: group.clone(), blocks: shards_at(blocks, member.shard) };
            shares.push((put, member, priority));
        }
        let mut asks = Vec::new();
        let mut writes = Vec::new();
        for &(ref put, member, priority) in &shares {
            let is_refused = put.blocks.is_empty() || excluded.contains(&member.node);
            asks.push(self.ask_for_room(put, member, priority));
            writes.push(async move {
                if is_refused {
                    return Err(ClusterError::from(OperationError::NoReplica { pg: group.id, node: member.node }));
                }
                self.write_replica(put, member, priority).await
            });
        }
        try_join_all(asks).await?;
        let responses = join_all(writes).await;
        let mut acknowledged = ReplicaSet::default();
        for (index, (member, response)) in group.replicas.iter().zip(responses).enumerate() {
            match response {
                Ok(()) => acknowledged = acknowledged.with(index),
                Err(error) if member.state.counts_towards_quorum() => return Err(error),
                Err(error) => tracing::info!(node = %member.node, %error, "shard write failed"),
            }
        }
        Ok(acknowledged)
    }

    /// Fails only if a member that counts answers that the blocks do not fit.
    async fn ask_for_room(&self, put: &Put, member: &Replica, priority: WritePriority) -> Result<()> {
        if priority == WritePriority::Client || !member.state.counts_towards_quorum() {
            return Ok(());
        }
        match self.state.clock.timeout(ASK_TIMEOUT, Box::pin(self.probe(put, member, priority))).await {
            Ok(Err(error)) if error.kind() == ErrorKind::NoSpace => {
                let node =
                    self.peers.registry.node(member.node).map_or_else(|| member.node.to_string(), |node| node.name);
                let text = format!("node {node} has too little free space: {error}");
                Err(Failure::new(ErrorKind::NoSpace, ErrorCode::NoSpace, text).into())
            }
            _ => Ok(()),
        }
    }

    async fn probe(&self, put: &Put, member: &Replica, priority: WritePriority) -> Result<()> {
        let probe_bytes = put.bytes();
        if member.node == self.state.node {
            return Ok(self.volumes.check_room(member.volume, probe_bytes, priority).await?);
        }
        let connection = self.peers.connect(member.node, Traffic::Bulk)?;
        connection.call(peer::PutRequest { probe_bytes, ..empty_request(&put.group, priority) }).await?;
        Ok(())
    }
}

/// Returns each block's shard with this index, as a volume stores it.
fn shards_at(blocks: &[CodedBlock], index: u8) -> Vec<StoredBlock> {
    let shard = |block: &CodedBlock| {
        let shard = block.shards.get(usize::from(index))?;
        Some(StoredBlock { id: block.id.shard(index), digest: shard.digest, stored: shard.stored.clone() })
    };
    blocks.iter().filter_map(shard).collect()
}

/// Returns a request without blocks.
pub(super) fn empty_request(group: &PlacementGroup, priority: WritePriority) -> peer::PutRequest {
    let priority = match priority {
        WritePriority::Background => peer::WritePriority::Background,
        WritePriority::Repair => peer::WritePriority::Repair,
        WritePriority::Client => peer::WritePriority::Unspecified,
        WritePriority::Replacement => peer::WritePriority::Replacement,
    };
    peer::PutRequest { pg: group.id.0, pg_version: group.version.0, priority: priority.into(), ..Default::default() }
}

/// Returns the priority of a peer's write.
pub fn priority_of(request: &peer::PutRequest) -> WritePriority {
    match request.priority() {
        peer::WritePriority::Background => WritePriority::Background,
        peer::WritePriority::Repair => WritePriority::Repair,
        peer::WritePriority::Unspecified => WritePriority::Client,
        peer::WritePriority::Replacement => WritePriority::Replacement,
    }
}
