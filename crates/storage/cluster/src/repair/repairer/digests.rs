//! Provides repair with the digests of the blocks in its queue.
//!
//! From format level 3 they are in the rows of the blocks. The rest of this module serves the older rows, until they are converted.
//!
//! The digest of a block that was published with a missing replica is cached. Others take a search of the extents, so one
//! search serves the whole queue. A queue that is refilled in small steps would cause a search for each, so searches are
//! spaced, and repair skips the blocks whose digests are unknown meanwhile.

use std::collections::BTreeMap;

use namespace::{Repair, StoreError, View};
use runtime::Clock;
use tokio::time::Instant;
use types::{BlockId, Digest};

use crate::data::search_digests;
use crate::{ReplicatedState, Result};

/// Queue entries per search: as many as backfills and loss reports queue.
const SEARCH_ENTRIES: usize = 100_000;
/// The pause after a search, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 4;

/// The schedule of the searches for digests.
#[derive(Debug, Default)]
pub struct DigestSearch {
    /// The earliest start of the next search.
    due: Option<Instant>,
}

impl DigestSearch {
    /// Returns the known digests of `repairs`, which are the entries of this node's queue that follow `after`.
    pub async fn digests(
        &mut self,
        state: &ReplicatedState,
        repairs: &[Repair],
        after: Option<Repair>,
        clock: &Clock,
    ) -> Result<BTreeMap<BlockId, Digest>> {
        let view = state.view()?;
        let digests = known_digests(view.clone(), repairs.to_vec()).await?;
        let started = clock.now();
        // Once all rows have a digest, a block without one has been freed.
        if digests.len() < repairs.len() && !view.has_all_digests() && self.due.is_none_or(|due| started >= due) {
            let node = state.node;
            let queue = view.clone();
            let read = move || {
                // The front of the queue has the most endangered blocks, which the cursor may have passed during the pause.
                let mut queued = queue.repairs(node, None, SEARCH_ENTRIES)?;
                if after.is_some() {
                    queued.extend(queue.repairs(node, after, SEARCH_ENTRIES)?);
                }
                Ok::<_, StoreError>(queued)
            };
            let queued = runtime::blocking(read).await?;
            search_digests(view.clone(), queued.into_iter().map(|repair| repair.block).collect()).await?;
            let ended = clock.now();
            self.due = Some(ended + (ended - started) * PAUSE_FACTOR);
            return Ok(known_digests(view, repairs.to_vec()).await?);
        }
        Ok(digests)
    }
}

async fn known_digests(view: View, repairs: Vec<Repair>) -> Result<BTreeMap<BlockId, Digest>, StoreError> {
    let known = move |Repair { block, .. }| Some(view.block_digest(block).transpose()?.map(|digest| (block, digest)));
    runtime::blocking(move || repairs.into_iter().filter_map(known).collect()).await
}
