//! Detects directory cycles.
//!
//! Closing a cycle takes a new entry, so it suffices to walk up from each entry in the first backup that contains it.
//! All walks advance in lockstep, sorted by their current directory, which takes one pass per level of the tree. A walk
//! ends at the root or at a directory without a parent. Cycles are detected with Brent's algorithm: each walk compares
//! its position with a checkpoint that moves after 1, 2, 4, … steps (R. P. Brent, "An improved Monte Carlo
//! factorization algorithm", 1980).

use serde::{Deserialize, Serialize};
use types::Lin;

use super::findings::Findings;
use super::inconsistency::Inconsistency;
use crate::Result;
use crate::sort::{Sortable, Sorted, Sorter, Workspace};
use crate::tables::history::{InodeKey, Span};
use crate::tables::rows::Table;

/// An edge from a directory to its parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ParentEdge {
    pub inode_key: InodeKey,
    pub parent: Lin,
    pub span: Span,
}

/// A walk from `start` towards the root, in the first backup of `span`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Walk {
    at: InodeKey,
    start: Lin,
    span: Span,
    checkpoint: Lin,
}

impl Sortable for ParentEdge {}
impl Sortable for Walk {}

/// Reports the directories whose ancestors form a cycle.
pub(super) async fn find(edges: &Sorted<ParentEdge>, space: &Workspace, findings: &mut Findings) -> Result<()> {
    let mut walks = space.sorter();
    let mut rows = edges.read().await?;
    while let Some(ParentEdge { inode_key: (set, start), parent, span }) = rows.next().await? {
        if parent != Lin::ROOT {
            walks.push(Walk { at: (set, parent), start, span, checkpoint: start }).await?;
        }
    }
    drop(rows);
    for steps in 1_u64.. {
        if walks.is_empty() {
            break;
        }
        let pass = Pass { steps, next: space.sorter(), findings: &mut *findings };
        walks = pass.run(&walks.finish(), edges).await?;
    }
    Ok(())
}

/// Advances all walks by one step.
struct Pass<'a> {
    /// Number of steps taken, including this one.
    steps: u64,
    next: Sorter<Walk>,
    findings: &'a mut Findings,
}

impl Pass<'_> {
    async fn run(mut self, walks: &Sorted<Walk>, edges: &Sorted<ParentEdge>) -> Result<Sorter<Walk>> {
        let mut walks = walks.read().await?;
        let mut edges = edges.read().await?;
        while let Some(at) = walks.peek().map(|walk| walk.at) {
            while edges.next_if(|edge| edge.inode_key < at).await?.is_some() {}
            let mut parents = Vec::new();
            while let Some(edge) = edges.next_if(|edge| edge.inode_key == at).await? {
                parents.push(edge);
            }
            while let Some(walk) = walks.next_if(|walk| walk.at == at).await? {
                if let Some(edge) = parents.iter().find(|edge| edge.span.contains(walk.span.start)) {
                    self.step(walk, edge).await?;
                }
            }
        }
        Ok(self.next)
    }

    async fn step(&mut self, walk: Walk, edge: &ParentEdge) -> Result<()> {
        let (set, before) = walk.at;
        let checkpoint = if self.steps.is_power_of_two() { before } else { walk.checkpoint };
        let walk = Walk { at: (set, edge.parent), checkpoint, ..walk };
        if edge.parent == checkpoint {
            self.findings.inode(set, walk.span, Table::Entries, walk.start, Inconsistency::Cycle);
        } else if edge.parent != Lin::ROOT {
            self.next.push(walk).await?;
        }
        Ok(())
    }
}
