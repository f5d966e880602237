//! Queries for placement rules, and the search for blocks that violate them.

use types::{BlockId, BlockLocation, Digest, FileKind, Lin, PgId, PoolId};

use super::View;
use crate::blocks::mappings::{Use, decoded};
use crate::error::Result;
use crate::rules::{Ancestry, InheritedRule, last_parent, parents, pool_for_new_blocks, pool_of};
use crate::schema::family::Family;
use crate::schema::keys::{KeyRange, next_key};
use crate::schema::rows::{BlockExtentRow, EntryRow, Stamped};
use crate::schema::tables::{Pgs, Pools, References};
use crate::storage::{Pair, Read as _, Rows as _, decode_row};

/// The rows that one step of a walk reads, roughly.
const STEP_ROWS: usize = 4096;
/// The rows read from one inode at a time.
const PAGE_ROWS: usize = 256;
/// The files considered among those that share a block.
const SHARERS_MAX: usize = 64;

const FILE: [Family; 2] = [Family::ExtentHistory, Family::Extent];
const DIRECTORY: [Family; 2] = [Family::DentryHistory, Family::Dentry];

/// A block in the wrong pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MisplacedBlock {
    /// A file that uses it.
    pub lin: Lin,
    /// Roughly where in that file, in bytes.
    pub offset: u64,
    /// The block.
    pub block: BlockId,
    /// Its digest.
    pub digest: Digest,
    /// Its uncompressed length, in bytes.
    pub length: u32,
    /// The pool in which it belongs.
    pub pool: PoolId,
}

/// The position of a depth-first walk over a tree, including what only snapshots retain. It is valid across views.
#[derive(Clone, Debug)]
pub struct PlacementWalk {
    root: Lin,
    /// Whether it looks for tiered blocks instead of those in another pool.
    finds_tiered: bool,
    pending: Vec<PendingRows>,
}

/// The rows of one inode in one family that have not been read yet.
#[derive(Clone, Debug)]
struct PendingRows {
    lin: Lin,
    family: Family,
    range: KeyRange,
}

impl PlacementWalk {
    /// Starts at a file or directory, which need not exist any more.
    pub fn new(root: Lin) -> Self {
        let mut walk = Self { root, finds_tiered: false, pending: Vec::new() };
        walk.push(root, FILE);
        walk.push(root, DIRECTORY);
        walk
    }

    /// Starts a walk for which only the tiered blocks count as misplaced.
    pub fn for_tiered_blocks(root: Lin) -> Self {
        Self { finds_tiered: true, ..Self::new(root) }
    }

    /// Returns whether the whole tree has been visited.
    pub const fn is_finished(&self) -> bool {
        self.pending.is_empty()
    }

    fn push(&mut self, lin: Lin, families: [Family; 2]) {
        self.pending.extend(families.map(|family| PendingRows { lin, family, range: KeyRange::of(lin) }));
    }
}

/// Rules are always read at the head.
impl View {
    /// Returns the rule that governs a file or directory, if any.
    pub fn rule_for(&self, lin: Lin) -> Result<Option<InheritedRule>> {
        Ancestry::of(&*self.rows, lin)?.rule(&*self.rows)
    }

    /// Returns the pool for the new blocks of a file, or of the new files of a directory.
    pub fn pool_for(&self, lin: Lin) -> Result<PoolId> {
        self.rule_for(lin).map(pool_for_new_blocks)
    }

    /// Returns the pool for new replicas of a block of a file, which may share it with clones under other rules.
    pub fn pool_for_block(&self, lin: Lin, block: BlockId) -> Result<PoolId> {
        self.rule_of_sharers(block)?.map_or_else(|| self.pool_for(lin), |rule| Ok(pool_for_new_blocks(Some(rule))))
    }

    /// Returns whether an inode has a name, now or in a snapshot.
    pub fn is_named(&self, lin: Lin) -> Result<bool> {
        Ok(lin == Lin::ROOT || !parents(&*self.rows, lin)?.is_empty() || last_parent(&*self.rows, lin)?.is_some())
    }

    /// Advances a walk by a bounded number of rows, and returns the misplaced blocks among them, possibly repeated.
    pub fn misplaced_blocks(&self, walk: &mut PlacementWalk) -> Result<Vec<MisplacedBlock>> {
        let mut misplaced = Vec::new();
        let mut spent = 0;
        while spent < STEP_ROWS
            && let Some(PendingRows { lin, family, range }) = walk.pending.pop()
        {
            let page: Vec<Pair> = self.rows.scan(family, range.clone()).take(PAGE_ROWS).collect::<Result<_, _>>()?;
            spent += 1 + page.len();
            if let Some((last, _)) = page.get(PAGE_ROWS - 1) {
                walk.pending.push(PendingRows { lin, family, range: KeyRange { start: next_key(last), ..range } });
            }
            if DIRECTORY.contains(&family) {
                page.into_iter().try_for_each(|entry| self.descend(walk, lin, family, entry))?;
            } else if !page.is_empty() {
                misplaced.extend(self.misplaced_among(walk, lin, family, page)?);
            }
        }
        Ok(misplaced)
    }

    /// Adds the target of an entry to the walk. An old entry counts only if it is the last name of a deleted inode.
    fn descend(&self, walk: &mut PlacementWalk, parent: Lin, family: Family, entry: Pair) -> Result<()> {
        let Stamped { row: EntryRow { lin, kind }, .. } = decode_row::<Stamped<EntryRow>>(family, &entry.0, &entry.1)?;
        let rows = &*self.rows;
        let is_here =
            family == Family::Dentry || (parents(rows, lin)?.is_empty() && last_parent(rows, lin)? == Some(parent));
        match kind {
            FileKind::File if is_here => walk.push(lin, FILE),
            FileKind::Directory if is_here && lin != walk.root => walk.push(lin, DIRECTORY),
            _ => {}
        }
        Ok(())
    }

    fn misplaced_among(
        &self,
        walk: &PlacementWalk,
        lin: Lin,
        family: Family,
        page: Vec<Pair>,
    ) -> Result<Vec<MisplacedBlock>> {
        let rule = self.rule_for(lin)?;
        let mut misplaced = Vec::new();
        for pair in page {
            let Some(Use { mapping, row, .. }) = decoded(family, Ok(pair))? else { continue };
            let Some(location) = self.block_location(row.block)? else { continue };
            let pool = pool_of(self.rule_of_sharers(row.block)?.or(rule));
            let is_misplaced = match location {
                BlockLocation::Cloud(_) => walk.finds_tiered,
                BlockLocation::Replicas { pg, .. } => !walk.finds_tiered && self.is_in_other_pool(pg, pool)?,
                BlockLocation::Lost => false,
            };
            if is_misplaced {
                let BlockExtentRow { block, digest, block_length: length, .. } = row;
                misplaced.push(MisplacedBlock { lin, offset: mapping.start, block, digest, length, pool });
            }
        }
        Ok(misplaced)
    }

    /// A shard pool counts as part of its parent.
    fn is_in_other_pool(&self, pg: PgId, pool: PoolId) -> Result<bool> {
        let Some(group) = self.rows.row::<Pgs>(&pg)? else { return Ok(false) };
        Ok(group.pool != pool && self.rows.row::<Pools>(&group.pool)?.is_none_or(|own| own.owner() != pool))
    }

    /// Returns the rule of the oldest directory among those that govern the clones of a block. All clones must agree on
    /// one, or the block would move back and forth.
    fn rule_of_sharers(&self, block: BlockId) -> Result<Option<InheritedRule>> {
        let mut rules = Vec::new();
        for row in self.rows.rows_of::<References>(block).take(SHARERS_MAX) {
            rules.extend(self.rule_for(row?.0.content.lin)?);
        }
        Ok(rules.into_iter().min())
    }
}
