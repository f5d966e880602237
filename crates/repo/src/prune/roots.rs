//! Blocks that a prune must keep although no backup may use them: those that a cluster has tiered (rule P41).

use serde::{Deserialize, Serialize};

use super::Input;
use super::mark::Reference;
use crate::repository::backup::{Access, RunSet};
use crate::rows::{BlockRow, KeyedDigest, Location};
use crate::sort::{Sortable, Sorted, Sorter, SpillDir};
use crate::{CoalesceContext, RepoError};

/// Memory limit of the sort, in bytes.
const MEMORY: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Root {
    digest: KeyedDigest,
    known: Option<Location>,
}

impl Sortable for Root {}

/// The blocks to keep besides those of retained backups. They spill to disk.
pub struct Roots(Sorter<Root>);

impl Roots {
    /// Creates an empty set, which spills next to the directory of `context`.
    ///
    /// # Errors
    /// That directory is unusable.
    pub async fn new(context: CoalesceContext<'_>) -> Result<Self, RepoError> {
        let dir = SpillDir::cleared(context.files, &context.dir.with_extension("roots")).await?;
        Ok(Self(Sorter::new(&dir, MEMORY)))
    }

    /// Keeps the copy of a block at `known` or, if there is none, all its copies.
    ///
    /// # Errors
    /// The spill directory is unusable.
    pub async fn add(&mut self, digest: KeyedDigest, known: Option<Location>) -> Result<(), RepoError> {
        Ok(self.0.push(Root { digest, known }).await?)
    }

    /// Adds a reference for each root. Fails if the table `blocks` is damaged, since a root might then be missed.
    pub(super) async fn mark(self, input: &Input<'_>, references: &mut Sorter<Reference>) -> Result<(), RepoError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let sorted: Sorted<Root> = self.0.finish();
        let runs = RunSet::new(input.manifest.runs.clone(), None);
        let mut rows = runs.merge::<BlockRow>(&input.repository.shared, &[], Access::Scan).await?;
        let (mut roots, mut row) = (sorted.read().await?, rows.next().await?);
        while let Some(digest) = roots.peek().map(|root| root.digest) {
            let mut copies = Vec::new();
            while let Some(block) = row.filter(|block| block.digest <= digest) {
                copies.extend((block.digest == digest).then_some(block.location));
                row = rows.next().await?;
            }
            while let Some(Root { known, .. }) = roots.next_if(|root| root.digest == digest).await? {
                let kept = known.filter(|known| copies.contains(known)).map_or_else(|| copies.clone(), |one| vec![one]);
                for location in kept {
                    references.push(Reference { location, digest, is_superseded: true, extent: None }).await?;
                }
            }
        }
        Ok(())
    }
}
