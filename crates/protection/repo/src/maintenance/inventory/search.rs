//! Finds blocks by their digests in the backups of a repository, and then in its journals.
//!
//! The blocks of a journal are in no committed table, so it must be replayed first. That costs two requests for each of its
//! intervals, so it is done only for blocks that the backups lack, newest journal first, and once for each search.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::Inventory;
use crate::journal::Overlay;
use crate::names::Interval;
use crate::repository::backup::RunSet;
use crate::{BlockRow, Journals, KeyedDigest, RebuildOptions, RepoError, Result, WriterKeys};

/// A search that keeps the journals which it has replayed.
pub struct BlockSearch {
    backups: Arc<Inventory>,
    replayed: Vec<Arc<Inventory>>,
    /// `None` until a block has been missing from the backups.
    remaining: Option<Remaining>,
    options: RebuildOptions,
}

/// The journals that have not been replayed.
struct Remaining {
    journals: Journals,
    /// The last interval of each, oldest first.
    tails: Vec<Interval>,
}

/// A block that the backups or a journal list.
pub struct FoundBlock {
    source: Arc<Inventory>,
    /// Its copies, oldest first.
    pub copies: Vec<BlockRow>,
}

impl FoundBlock {
    /// Like [`Inventory::read_block`].
    pub async fn read(&self) -> Result<Option<Bytes>> {
        self.source.read_block(&self.copies).await
    }
}

impl BlockSearch {
    /// Prepares a search. It replays journals into directories whose names begin with `options.dir`, and removes them on drop.
    pub fn new(backups: Inventory, options: RebuildOptions) -> Self {
        Self { backups: Arc::new(backups), replayed: Vec::new(), remaining: None, options }
    }

    /// Returns the writer keys, which make the digests that the repository uses.
    pub fn keys(&self) -> &WriterKeys {
        self.backups.keys()
    }

    /// Adds those of the `wanted` blocks to `found` that the repository lists. A call that fails or is dropped keeps what it has found.
    ///
    /// # Errors
    /// A site request has failed, or the scratch directory is unusable. Damage only hides blocks.
    pub async fn find(
        &mut self,
        mut wanted: BTreeSet<KeyedDigest>,
        found: &mut BTreeMap<KeyedDigest, FoundBlock>,
    ) -> Result<()> {
        let mut source = Some(Arc::clone(&self.backups));
        let mut journals = 0;
        while let Some(inventory) = source {
            for (digest, copies) in Box::pin(inventory.find_blocks(&wanted)).await? {
                wanted.remove(&digest);
                found.insert(digest, FoundBlock { source: Arc::clone(&inventory), copies });
            }
            source = if wanted.is_empty() { None } else { Box::pin(self.journal(journals)).await? };
            journals += 1;
        }
        Ok(())
    }

    /// Returns the readable journal with this index, counted from the newest.
    async fn journal(&mut self, index: usize) -> Result<Option<Arc<Inventory>>> {
        let Inventory { shared, head: Some(head), .. } = &*self.backups else { return Ok(None) };
        let Remaining { journals, tails } = match &mut self.remaining {
            Some(remaining) => remaining,
            unlisted @ None => {
                let journals = Journals::list(Arc::clone(shared), &head.manifest).await?;
                unlisted.insert(Remaining { tails: journals.tails(), journals })
            }
        };
        while let Some(&tail) = tails.last().filter(|_| index >= self.replayed.len()) {
            let dir = self.options.dir.with_added_extension(self.options.seed.uuid().to_string());
            let overlay =
                Box::pin(replay_intact(journals, tail, &RebuildOptions { dir, ..self.options.clone() })).await?;
            let inventory = |overlay| Inventory {
                shared: Arc::clone(shared),
                head: None,
                runs: RunSet::of_overlay(shared, overlay),
            };
            self.replayed.extend(overlay.map(inventory).map(Arc::new));
            tails.pop();
        }
        Ok(self.replayed.get(index).cloned())
    }
}

/// Replays a journal up to `last`, or else up to its first gap. Returns `None` if nothing of it can be read now.
async fn replay_intact(journals: &Journals, mut last: Interval, options: &RebuildOptions) -> Result<Option<Overlay>> {
    loop {
        let replay = async { journals.overlay(last, &journals.read(last).await?, &[], options).await };
        let gap = match Box::pin(replay).await {
            Err(RepoError::JournalGap { number, .. }) => number.min(last.number),
            Err(error) if error.archived_object().is_some() => return Ok(None),
            other => return other.map(Some),
        };
        let is_earlier = |interval: &&Interval| interval.journal == last.journal && interval.number < gap;
        let Some(earlier) = journals.intervals().iter().rfind(is_earlier) else { return Ok(None) };
        last = *earlier;
    }
}
