//! Blocks that a prune must keep although no backup may use them: those that a cluster has tiered
//! (docs/protocols/storage-data.md#block-locations).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Input;
use super::mark::Reference;
use crate::error::unless_damaged;
use crate::repository::backup::RunSet;
use crate::sort::{Sortable, Sorted, Sorter, SpillDir};
use crate::tables::rows::{BlockRow, KeyedDigest, Location, Table};
use crate::{CoalesceContext, RepoError, Result};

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
    pub async fn new(context: CoalesceContext<'_>) -> Result<Self> {
        let dir = SpillDir::cleared(context.files, &context.dir.with_extension("roots")).await?;
        Ok(Self(Sorter::new(&dir, MEMORY)))
    }

    /// Keeps the copies of a block, if the repository has any. `known` is where the cluster last saw it in this one.
    pub async fn add(&mut self, digest: KeyedDigest, known: Option<Location>) -> Result<()> {
        Ok(self.0.push(Root { digest, known }).await?)
    }

    /// Adds a reference to each copy of each root, except damaged copies that have an alternative.
    ///
    /// If a run of `blocks` is damaged, a root's known location stands in for it. Fails if that is outdated.
    pub(super) async fn mark(self, input: &Input<'_>, references: &mut Sorter<Reference>) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let sorted: Sorted<Root> = self.0.finish();
        let (runs, damage) = intact_block_runs(input).await?;
        let mut rows = runs.scan::<BlockRow>().await?;
        let mut roots = sorted.read().await?;
        let mut row = rows.next().await?;
        while let Some(digest) = roots.peek().map(|root| root.digest) {
            let mut copies = BTreeSet::new();
            let mut is_needed = false;
            while let Some(block) = row.filter(|block| block.digest <= digest) {
                copies.extend((block.digest == digest).then_some(block.location));
                row = rows.next().await?;
            }
            while let Some(Root { known, .. }) = roots.next_if(|root| root.digest == digest).await? {
                let Some(known) = known.filter(|_| damage.is_some()) else { continue };
                is_needed = true;
                copies.extend(input.runs.object(known.object).await?.map(|_| known));
            }
            if let Some(name) = damage.as_ref().filter(|_| is_needed && copies.is_empty()) {
                return Err(RepoError::damaged(name, "has no intact copy, and may list tiered blocks"));
            }
            let is_intact = |location: &Location| !input.options.damaged.contains(&location.object);
            if copies.iter().any(is_intact) {
                copies.retain(is_intact);
            }
            for location in copies {
                references.push(Reference { location, digest, is_superseded: true, extent: None }).await?;
            }
        }
        Ok(())
    }
}

/// Returns the readable runs of `blocks`, and the name of one that is not, if any.
async fn intact_block_runs(input: &Input<'_>) -> Result<(RunSet, Option<String>)> {
    let all = RunSet::new(&input.runs.shared, input.manifest.runs.clone());
    let mut intact = Vec::new();
    let mut damage = None;
    for run in input.manifest.runs.iter().filter(|run| run.table == Table::Blocks) {
        match unless_damaged(all.reader(run).await)? {
            Some(_) => intact.push(*run),
            None => damage = Some(run.name().to_string()),
        }
    }
    Ok((RunSet::new(&input.runs.shared, intact), damage))
}
