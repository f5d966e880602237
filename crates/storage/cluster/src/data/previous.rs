//! Finds the blocks of a lost cluster on the previous volumes of all nodes, by digest
//! (docs/protocols/storage-cluster.md#returning-volumes).
//!
//! The repository has these blocks too, so a node that does not answer counts as having none.

use std::sync::Arc;
use std::time::Duration;

use block::erasure::{self, Shard};
use blockstore::volumes::Volumes;
use bytes::Bytes;
use futures::future::join_all;
use runtime::blocking;
use types::{BlockId, Digest, ErrorKind, NodeId};
use wire::peer::{
    FindPreviousRequest, FindPreviousResponse, ReadPreviousRequest, ReadPreviousResponse, RemovePreviousRequest,
    RemovePreviousResponse,
};
use wire::{ErrorCode, Failure, InvalidMessage};

use super::{StoredBlock, to_message};
use crate::Result;
use crate::net::{Peers, Traffic};

/// Exceeds the time that a node waits for a read from a hung disk.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Digests per request.
const DIGESTS_MAX: usize = 512;

/// A block that matches the digest that was asked for.
pub struct ReusedBlock {
    /// The content.
    pub plain: Bytes,
    /// The content in the block store's encoding.
    pub stored: Bytes,
}

/// The previous volumes of the cluster, as seen from one node.
#[derive(Clone)]
pub struct PreviousBlocks {
    /// This node.
    pub node: NodeId,
    /// The other nodes.
    pub peers: Peers,
    /// This node's volumes.
    pub volumes: Arc<Volumes>,
}

impl PreviousBlocks {
    /// Returns for each digest the nodes that have the block or a shard of it, nearest first.
    ///
    /// # Errors
    /// A node is still indexing its previous volumes.
    pub async fn locate(&self, digests: &[Digest]) -> Result<Vec<Vec<NodeId>>> {
        let nodes = self.online_nodes();
        let mut holders = Vec::new();
        for page in digests.chunks(DIGESTS_MAX) {
            let responses = self.find(&nodes, page).await?;
            let mut found = vec![Vec::new(); page.len()];
            for (&node, response) in nodes.iter().zip(responses) {
                for (holders, has_block) in found.iter_mut().zip(response.found) {
                    holders.extend(has_block.then_some(node));
                }
            }
            holders.extend(found);
        }
        Ok(holders)
    }

    /// Returns a verified block, from a copy on one of `holders` or from their shards.
    pub async fn read(&self, digest: Digest, holders: &[NodeId]) -> Option<ReusedBlock> {
        let mut shards = Vec::new();
        for &node in holders {
            let copies = self.read_on(node, digest).await.unwrap_or_default();
            let assemble = move || {
                let found = copies.into_iter().find_map(|copy| add_copy(digest, copy, &mut shards));
                (found, shards)
            };
            match blocking(assemble).await {
                (Some(found), _) => return Some(found),
                (None, collected) => shards = collected,
            }
        }
        None
    }

    /// Deletes blocks that the cluster has stored again. A node that misses the request keeps them until its previous
    /// volumes are deleted.
    pub async fn remove(&self, digests: &[Digest]) {
        let nodes = self.online_nodes();
        for page in digests.chunks(DIGESTS_MAX) {
            join_all(nodes.iter().map(|node| self.remove_on(*node, page))).await;
        }
    }

    /// Returns the bytes on the previous volumes of the online nodes, which a recovery frees as it proceeds.
    ///
    /// # Errors
    /// A node is still indexing its previous volumes, and cannot count them yet.
    pub async fn stored_bytes(&self) -> Result<u64> {
        Ok(self.find(&self.online_nodes(), &[]).await?.iter().map(|response| response.stored_bytes).sum())
    }

    /// Returns the bytes that [`Self::remove`] would free on all online nodes.
    ///
    /// # Errors
    /// A node is still indexing its previous volumes.
    pub async fn removable_bytes(&self, digests: &[Digest]) -> Result<u64> {
        let nodes = self.online_nodes();
        let mut bytes = 0;
        for page in digests.chunks(DIGESTS_MAX) {
            bytes += self.find(&nodes, page).await?.iter().map(|response| response.found_bytes).sum::<u64>();
        }
        Ok(bytes)
    }

    fn online_nodes(&self) -> Vec<NodeId> {
        self.peers.by_nearness(self.peers.online_others().into_iter().chain([self.node]))
    }

    /// Returns the response of each node.
    async fn find(&self, nodes: &[NodeId], page: &[Digest]) -> Result<Vec<FindPreviousResponse>> {
        check_indexed(nodes, join_all(nodes.iter().map(|node| self.find_on(*node, page))).await)
    }

    async fn find_on(&self, node: NodeId, digests: &[Digest]) -> Option<FindPreviousResponse> {
        let request = FindPreviousRequest { digests: digests.iter().map(to_bytes).collect() };
        if node == self.node {
            return self.serve_find(request).await.ok();
        }
        let mut client = self.peers.connect(node, Traffic::Bulk).ok()?.replicas();
        self.peers.call(node, TIMEOUT, Box::pin(client.find_previous(request))).await.ok()
    }

    async fn read_on(&self, node: NodeId, digest: Digest) -> Option<Vec<StoredBlock>> {
        let request = ReadPreviousRequest { digest: to_bytes(&digest) };
        let response = if node == self.node {
            self.serve_read(request).await.ok()?
        } else {
            let mut client = self.peers.connect(node, Traffic::Bulk).ok()?.replicas();
            self.peers.call(node, TIMEOUT, Box::pin(client.read_previous(request))).await.ok()?
        };
        Some(response.blocks.into_iter().filter_map(|block| StoredBlock::try_from(block).ok()).collect())
    }

    async fn remove_on(&self, node: NodeId, digests: &[Digest]) -> Option<RemovePreviousResponse> {
        let request = RemovePreviousRequest { digests: digests.iter().map(to_bytes).collect() };
        if node == self.node {
            return self.serve_remove(request).await.ok();
        }
        let mut client = self.peers.connect(node, Traffic::Bulk).ok()?.replicas();
        self.peers.call(node, TIMEOUT, Box::pin(client.remove_previous(request))).await.ok()
    }

    /// Answers a lookup from this node's previous volumes.
    ///
    /// # Errors
    /// A digest is malformed.
    pub async fn serve_find(&self, request: FindPreviousRequest) -> Result<FindPreviousResponse, InvalidMessage> {
        let lengths = self.volumes.find_previous(&parse_all(&request.digests)?).await;
        let stored_bytes = self.volumes.previous_bytes().await;
        Ok(FindPreviousResponse {
            indexing: lengths.is_none(),
            found: lengths.iter().flatten().map(|bytes| *bytes > 0).collect(),
            stored_bytes,
            found_bytes: lengths.iter().flatten().sum(),
        })
    }

    /// Answers a read from this node's previous volumes.
    ///
    /// # Errors
    /// The digest is malformed.
    pub async fn serve_read(&self, request: ReadPreviousRequest) -> Result<ReadPreviousResponse, InvalidMessage> {
        let copies = self.volumes.read_previous(parse(&request.digest)?).await;
        let blocks = copies.into_iter().map(|copy| to_message(BlockId::default(), copy)).collect();
        Ok(ReadPreviousResponse { blocks })
    }

    /// Removes blocks from this node's previous volumes.
    ///
    /// # Errors
    /// A digest is malformed.
    pub async fn serve_remove(&self, request: RemovePreviousRequest) -> Result<RemovePreviousResponse, InvalidMessage> {
        self.volumes.remove_previous(&parse_all(&request.digests)?).await;
        Ok(RemovePreviousResponse {})
    }
}

/// Fails if a node is still indexing. A node that has not responded gets an empty response.
fn check_indexed(nodes: &[NodeId], responses: Vec<Option<FindPreviousResponse>>) -> Result<Vec<FindPreviousResponse>> {
    let responses: Vec<_> = responses.into_iter().map(Option::unwrap_or_default).collect();
    let Some((node, _)) = nodes.iter().zip(&responses).find(|(_, found)| found.indexing) else { return Ok(responses) };
    let text = format!("node {node} is still indexing the blocks on its previous volumes");
    Err(Failure::new(ErrorKind::Unavailable, ErrorCode::VolumeNotOpen, text).into())
}

/// Returns the block if `copy` is a whole copy of it, or the last missing shard. Any other intact shard is added to
/// `shards`.
fn add_copy(digest: Digest, copy: StoredBlock, shards: &mut Vec<Shard>) -> Option<ReusedBlock> {
    let plain = block::decode_shared(&copy.stored, &copy.digest).ok()?;
    if copy.digest == digest {
        return Some(ReusedBlock { plain, stored: copy.stored });
    }
    let shard = Shard::recognize(&plain)?;
    let stripe = shard.stripe;
    shards.push(shard);
    // The same content may have been coded with several schemes.
    let matching: Vec<Shard> = shards.iter().filter(|other| other.stripe == stripe).cloned().collect();
    let (stored, _) = erasure::join(&matching).ok()?;
    Some(ReusedBlock { plain: block::decode_shared(&stored, &digest).ok()?, stored })
}

fn to_bytes(digest: &Digest) -> Bytes {
    Bytes::copy_from_slice(&digest.0)
}

fn parse(bytes: &[u8]) -> Result<Digest, InvalidMessage> {
    let invalid = InvalidMessage::Length { field: "digest", found: bytes.len(), expected: 32 };
    <[u8; 32]>::try_from(bytes).ok().map(Digest).ok_or(invalid)
}

fn parse_all(digests: &[Bytes]) -> Result<Vec<Digest>, InvalidMessage> {
    digests.iter().map(|digest| parse(digest)).collect()
}

#[cfg(test)]
mod tests {
    use block::Encoded;

    use super::*;

    fn copy(encoded: &Encoded) -> StoredBlock {
        StoredBlock { id: BlockId::default(), digest: encoded.digest, stored: encoded.stored.clone() }
    }

    #[test]
    fn stored_bytes_are_unknown_while_a_node_is_indexing() {
        let response = |indexing| Some(FindPreviousResponse { indexing, stored_bytes: 7, ..Default::default() });
        let nodes = [1, 2, 3].map(NodeId);
        let responses = check_indexed(&nodes, vec![response(false), None, response(false)]).unwrap();
        assert_eq!(responses.iter().map(|response| response.stored_bytes).collect::<Vec<_>>(), [7, 0, 7]);
        let error = check_indexed(&nodes, vec![response(false), None, response(true)]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }

    #[test]
    fn block_is_verified_or_assembled_from_shards() {
        let [wanted, other] = [1, 2].map(|byte| block::encode(&[byte; 5000]).unwrap());
        let split = |scheme: &str| erasure::split(&wanted.stored, wanted.digest, scheme.parse().unwrap()).unwrap();
        let mut shards = Vec::new();
        let mut add = |copy| add_copy(wanted.digest, copy, &mut shards).map(|found| found.plain.to_vec());
        assert_eq!(add(StoredBlock { digest: wanted.digest, ..copy(&other) }), None, "it only claims the digest");
        assert_eq!(add(copy(&split("2+1")[2])), None);
        assert_eq!(add(copy(&split("3+1")[1])), None, "another scheme");
        assert_eq!(add(copy(&split("2+1")[0])), Some(vec![1; 5000]));
        assert_eq!(add(copy(&wanted)), Some(vec![1; 5000]));
    }
}
