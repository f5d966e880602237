//! Checks the blocks that an untrusted client uploads, before they are stored
//! (docs/protocols/storage-data.md#untrusted-blocks).

use std::collections::HashMap;
use std::sync::Arc;

use namespace::View;
use parking_lot::Mutex;
use runtime::limits::Charge;
use types::{BlockId, Digest, ErrorKind};
use wire::{ErrorCode, Failure};

use super::StoredBlock;
use crate::{ClusterError, Result};

/// The uncompressed bytes per request. A few KiB can decompress to a whole block, so the message size does not bound them.
const PLAIN_BYTES_MAX: u64 = 256 << 20;
/// This many uncompressed bytes are verified sooner than another thread could be woken.
const INLINE_BYTES_MAX: u64 = 64 << 10;
/// The least that a block counts towards the limit, in bytes, which bounds the number of blocks too.
const BLOCK_CHARGE_MIN: u64 = 256 << 10;
/// A list of fewer blocks is not searched for published ones, unless the limit is reached.
const PRUNED_LENGTH_MIN: usize = 1024;

/// A block whose content has this digest and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VerifiedBlock {
    pub(super) id: BlockId,
    pub(super) digest: Digest,
    /// Uncompressed bytes.
    pub(super) length: u32,
}

/// Decompresses and hashes blocks, one at a time. `charge` is first given the most bytes by which one of them grows.
///
/// # Errors
/// A block is malformed or has another digest, or the blocks are too long together, or `charge` fails.
pub async fn verify_blocks(
    blocks: &[StoredBlock],
    charge: impl FnOnce(usize) -> Result<Option<Charge>, Failure>,
) -> Result<Vec<VerifiedBlock>> {
    let mut claims = Vec::with_capacity(blocks.len());
    let mut growth = 0_usize;
    for &StoredBlock { id, digest, ref stored } in blocks {
        let length = block::plain_length(stored).map_err(|error| bad_block(id, &error))?;
        growth = growth.max((length as usize).saturating_sub(stored.len()));
        claims.push(VerifiedBlock { id, digest, length });
    }
    let total: u64 = claims.iter().map(|claim| u64::from(claim.length)).sum();
    if total > PLAIN_BYTES_MAX {
        return Err(wire::InvalidMessage::Range { field: "uncompressed length of the blocks", value: total }.into());
    }
    let charge = charge(growth)?;
    let blocks = blocks.to_vec();
    let verify = move || {
        // The thread continues if the caller cancels the request.
        let _charge = charge;
        blocks.iter().try_for_each(|StoredBlock { id, digest, stored }| {
            block::decode_shared(stored, digest).map(drop).map_err(|error| bad_block(*id, &error))
        })
    };
    runtime::blocking_unless(total <= INLINE_BYTES_MAX, verify).await?;
    Ok(claims)
}

fn bad_block(id: BlockId, error: &block::BlockError) -> ClusterError {
    let text = format!("block {id} is rejected: {error}");
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::BadBlock, text).with("block", id).into()
}

/// Limits the blocks that each user has uploaded through this node and may still publish. No quota counts them yet, and
/// garbage collection must keep them. Clones share the state.
#[derive(Clone)]
pub struct Uploads {
    bytes_max: u64,
    users: Arc<Mutex<HashMap<String, Arc<Mutex<Unpublished>>>>>,
}

/// The uploads of one user, some of which may have been published or abandoned since.
#[derive(Default)]
struct Unpublished {
    /// With their charges in bytes. A block that is sent twice counts twice, since it may go to other volumes.
    blocks: Vec<(BlockId, u64)>,
    bytes: u64,
    /// The number of blocks that the last pruning kept.
    kept: usize,
}

impl Uploads {
    /// Allows each user `bytes_max` stored bytes.
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, users: Arc::default() }
    }

    /// Counts blocks, given with their stored lengths. Blocks.
    ///
    /// # Errors
    /// The user has reached the limit. That ends when it publishes or abandons blocks.
    pub fn reserve(&self, view: &View, user: &str, blocks: &[(BlockId, usize)]) -> Result<()> {
        let unpublished = Arc::clone(self.users.lock().entry(user.to_owned()).or_default());
        let mut unpublished = unpublished.lock();
        let is_long = unpublished.blocks.len() >= PRUNED_LENGTH_MIN.max(2 * unpublished.kept);
        if is_long || unpublished.bytes >= self.bytes_max {
            unpublished.prune(view)?;
        }
        if unpublished.bytes >= self.bytes_max {
            let text = format!(
                "client {user:?} has too many blocks that are not part of a file yet: write fewer files at once, or raise \
                 `sessions.unpublished_mib` on the nodes"
            );
            return Err(Failure::new(ErrorKind::Unavailable, ErrorCode::SessionFull, text).into());
        }
        for &(id, length) in blocks {
            let charge = BLOCK_CHARGE_MIN.max(length as u64);
            unpublished.blocks.push((id, charge));
            unpublished.bytes += charge;
        }
        Ok(())
    }
}

impl Unpublished {
    /// Forgets the blocks that are published or abandoned.
    fn prune(&mut self, view: &View) -> Result<()> {
        self.blocks.sort();
        let mut kept = Vec::new();
        for blocks in self.blocks.chunk_by(|(block, _), (next, _)| block.session == next.session) {
            let Some((first, _)) = blocks.first() else { continue };
            let may_be_published = view.publishable_in(first.session)?;
            kept.extend(blocks.iter().filter(|(block, _)| may_be_published(block.sequence)).copied());
        }
        *self = Self { bytes: kept.iter().map(|(_, charge)| charge).sum(), kept: kept.len(), blocks: kept };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn decompression_is_charged_before_it_starts() {
        let block::Encoded { stored, .. } = block::encode(&vec![7; 1 << 20]).unwrap();
        let growth = (1 << 20) - stored.len();
        let blocks = [StoredBlock { id: BlockId::from_bytes([1; 16]), digest: Digest([0; 32]), stored }];
        let refuse = |bytes: usize| {
            assert_eq!(bytes, growth);
            Err(Failure::new(ErrorKind::Unavailable, ErrorCode::OverLimit, "no memory"))
        };
        let error = verify_blocks(&blocks, refuse).await.unwrap_err();
        assert!(matches!(error, ClusterError::Rpc(failure) if failure.code == ErrorCode::OverLimit));
    }
}
