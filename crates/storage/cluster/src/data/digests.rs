//! Finds the digest that a block must have, and verifies copies against it (docs/protocols/storage-data.md#block-integrity).

use namespace::View;
use runtime::blocking;
use tokio::sync::oneshot;
use types::{BlockId, Digest};

use super::StoredBlock;
use super::shards::invalid_block;
use crate::ClusterError;

/// Runs [`View::search_digests`] on a blocking thread. Dropping the future cancels the search.
pub async fn search_digests(view: View, blocks: Vec<BlockId>) -> Result<(), ClusterError> {
    let (caller, _waiting) = oneshot::channel::<()>();
    Ok(blocking(move || view.search_digests(blocks, || caller.is_closed())).await?)
}

impl StoredBlock {
    /// Checks that the block both claims and has this digest.
    pub(crate) async fn verify(&self, expected: Digest) -> Result<(), ClusterError> {
        let Self { id, digest: found, stored } = self.clone();
        let verified = if found == expected {
            blocking(move || block::decode_shared(&stored, &expected).map(drop)).await
        } else {
            Err(block::BlockError::WrongDigest { expected, found })
        };
        Ok(verified.map_err(|error| invalid_block(id, &error))?)
    }
}
