//! Provides repair with the digests of the blocks in its queue.
//!
//! The digest of a block that was published with a missing replica is cached. Others take a search of the extents, so one
//! search serves the whole queue. A queue that is refilled in small steps would cause a search for each, so searches are
//! spaced, and repair skips the blocks whose digests are unknown meanwhile.

use std::collections::BTreeMap;

use namespace::{Repair, StoreError};
use runtime::Clock;
use tokio::time::Instant;
use types::{BlockId, Digest};

use crate::data::search_digests;
use crate::{ClusterError, ReplicatedState};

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
    ) -> Result<BTreeMap<BlockId, Digest>, ClusterError> {
        let view = state.view()?;
        let cached = |repair: &Repair| Some((repair.block, view.cached_digest(repair.block)?));
        let started = clock.now();
        if repairs.iter().any(|repair| cached(repair).is_none()) && self.due.is_none_or(|due| started >= due) {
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
        }
        Ok(repairs.iter().filter_map(cached).collect())
    }
}
