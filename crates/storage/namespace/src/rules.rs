//! Placement rules: which pool stores a file (docs/protocols/storage-data.md#pool-assignment).
//!
//! The rule of the nearest directory above a file governs it. Above a file with several links are the directories of
//! all of them, and above a deleted file are those in which the snapshots last saw it.
//!
//! Apply keeps blocks in the pool that their file's rule assigns.
//!
//! A client's new blocks are rejected if they are in another pool. An operation that may bring existing blocks under
//! another rule leaves a [`PlacementCheck`] record, which the leader processes. With a single pool there is nothing to
//! enforce, and no operation pays for more than finding that out.

use std::collections::BTreeSet;

use types::{
    Change, Content, Lin, NewExtent, OperationError, PgId, PlacementCheck, PlacementRule, PoolId, Record as _,
};

use crate::error::{Failure, Result};
use crate::fs::bookkeeping;
use crate::record;
use crate::schema::keys::{KeyRange, LinkKey, RecordKey};
use crate::schema::tables::{Links, Pgs, Pools, Records, Versioned as _};
use crate::storage::{Read as _, ReadPoint, Rows, Transaction, decode_key, split_history_key, tree};

/// Bounds the search for a rule: twice the depth at which a directory can be created.
const ANCESTORS_MAX: usize = 8192;
/// The links of one inode that the search follows.
pub const LINKS_MAX: usize = 64;

/// A rule and the directory that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InheritedRule {
    /// The directory.
    pub directory: Lin,
    /// The pool that it assigns.
    pub pool: PoolId,
    /// See [`PlacementRule::best_effort`].
    pub best_effort: bool,
    /// See [`PlacementRule::is_suspended`].
    pub is_suspended: bool,
}

impl InheritedRule {
    /// Pairs a rule with its directory.
    pub const fn new(directory: Lin, PlacementRule { pool, best_effort, is_suspended }: PlacementRule) -> Self {
        Self { directory, pool, best_effort, is_suspended }
    }
}

/// Returns the pool that a rule assigns, or the default pool.
pub fn pool_of(rule: Option<InheritedRule>) -> PoolId {
    rule.map_or(PoolId::DEFAULT, |rule| rule.pool)
}

/// Returns the pool in which new blocks are stored under a rule.
pub fn pool_for_new_blocks(rule: Option<InheritedRule>) -> PoolId {
    pool_of(rule.filter(|rule| !rule.is_suspended))
}

/// Returns whether some rule assigns a pool.
pub fn names_pool(rows: &dyn Rows, pool: PoolId) -> Result<bool> {
    for row in rows.rows::<Records>(RecordKey::range(PlacementRule::KIND, "")) {
        if serde_json::from_slice::<PlacementRule>(&row?.1.value).is_ok_and(|rule| rule.pool == pool) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// An inode and the directories above it, nearest first.
pub struct Ancestry(Vec<Lin>);

impl Ancestry {
    pub fn of(rows: &dyn Rows, lin: Lin) -> Result<Self> {
        let mut found = vec![lin];
        let mut seen = BTreeSet::from([lin]);
        let mut next = 0;
        while let Some(&below) = found.get(next).filter(|_| found.len() < ANCESTORS_MAX) {
            let mut parents = parents(rows, below)?;
            if parents.is_empty() && below != Lin::ROOT {
                parents.extend(last_parent(rows, below)?);
            }
            found.extend(parents.into_iter().filter(|parent| seen.insert(*parent)));
            next += 1;
        }
        Ok(Self(found))
    }

    /// Returns the nearest rule.
    pub fn rule(&self, rows: &dyn Rows) -> Result<Option<InheritedRule>> {
        for &directory in &self.0 {
            let row = rows.row::<Records>(&RecordKey::of::<PlacementRule>(directory.to_string()))?;
            if let Some(rule) = row.and_then(|row| serde_json::from_slice(&row.value).ok()) {
                return Ok(Some(InheritedRule::new(directory, rule)));
            }
        }
        Ok(None)
    }
}

/// Returns the directories that link to an inode now.
pub fn parents(rows: &dyn Rows, lin: Lin) -> Result<Vec<Lin>> {
    tree::links(rows, ReadPoint::Head, lin).take(LINKS_MAX).map(|link| link.map(|(parent, _)| parent)).collect()
}

/// Returns the directory of an inode's newest link among those that only snapshots see.
pub fn last_parent(rows: &dyn Rows, lin: Lin) -> Result<Option<Lin>> {
    let mut newest = None;
    for pair in rows.scan(Links::HISTORY, KeyRange::of(lin)).take(LINKS_MAX) {
        let (key, _) = pair?;
        let (link, birth) = split_history_key::<Links>(&key)?;
        newest = newest.max(Some((birth, decode_key::<LinkKey>(Links::HISTORY, link)?.parent)));
    }
    Ok(newest.map(|(_, parent)| parent))
}

impl Transaction<'_> {
    /// Rejects a change, after it has been applied, if it published a block in the wrong pool.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn check_pools(&mut self, change: &Change) -> Result<(), Failure> {
        let (lin, extents) = match change {
            Change::Create(create) => (create.parent, extents_of(&create.inode.content)),
            Change::Write { lin, content, .. } => (*lin, extents_of(content)),
            Change::Append(append) => (append.lin, extents_of(&append.content)),
            Change::Rewrite(rewrite) => (rewrite.lin, rewrite.extents.as_slice()),
            // These publish no new block.
            Change::Link { .. }
            | Change::Remove { .. }
            | Change::Rename(_)
            | Change::SetAttributes { .. }
            | Change::SetXattr { .. }
            | Change::RemoveXattr { .. }
            | Change::WriteInline { .. }
            | Change::Patch { .. }
            | Change::ClearRange { .. }
            | Change::Clone(_)
            | Change::MarkRead { .. }
            | bookkeeping!() => return Ok(()),
        };
        match self.group_in_wrong_pool(lin, extents)? {
            // An open file without a name may go on using the pool that it had.
            Some(pg) if self.inode(lin)?.row.nlink > 0 => Err(OperationError::WrongPool { lin, pg }.into()),
            _ => Ok(()),
        }
    }

    /// Requests a check of a file that has been imported with blocks in the wrong pool.
    pub fn check_placement_of_imported(&mut self, lin: Lin, content: &Content) -> Result<()> {
        self.group_in_wrong_pool(lin, extents_of(content))?.map_or(Ok(()), |_| self.check_placement_later(lin))
    }

    /// Requests a check of a renamed inode if its pool changes, or if it might escape a check that is walking the tree.
    pub fn check_placement_of_moved(&mut self, lin: Lin, from: Lin, to: Lin) -> Result<()> {
        if !self.has_several_pools()? {
            return Ok(());
        }
        let (before, ancestry) = self.allowed_pools(from)?;
        let mut is_needed = from != to && before != self.allowed_pools(to)?.0;
        for &above in &ancestry.0 {
            is_needed =
                is_needed || self.row::<Records>(&RecordKey::of::<PlacementCheck>(above.to_string()))?.is_some();
        }
        if is_needed { self.check_placement_later(lin) } else { Ok(()) }
    }

    /// Requests a check of an inode, or restarts the pending one.
    pub fn check_placement_later(&mut self, lin: Lin) -> Result<()> {
        if self.has_several_pools()? {
            record::request::<PlacementCheck>(self, lin.to_string());
        }
        Ok(())
    }

    fn group_in_wrong_pool(&mut self, lin: Lin, extents: &[NewExtent]) -> Result<Option<PgId>> {
        if extents.is_empty() || !self.has_several_pools()? {
            return Ok(None);
        }
        let (pools, _) = self.allowed_pools(lin)?;
        let groups: BTreeSet<PgId> = extents.iter().map(|new| new.extent.pg).collect();
        for pg in groups {
            if self.row::<Pgs>(&pg)?.is_some_and(|group| !pools.contains(&group.pool)) {
                return Ok(Some(pg));
            }
        }
        Ok(None)
    }

    fn has_several_pools(&mut self) -> Result<bool> {
        if let Some(known) = self.several_pools {
            return Ok(known);
        }
        let other = self
            .rows::<Pools>(KeyRange::all().after(&PoolId::DEFAULT))
            .find(|row| !matches!(row, Ok((_, pool)) if pool.shards.is_some()));
        Ok(*self.several_pools.insert(other.transpose()?.is_some()))
    }

    /// Returns the pool that an inode's rule assigns, and the one for its new blocks. They differ while it is suspended.
    fn allowed_pools(&mut self, lin: Lin) -> Result<([PoolId; 2], Ancestry)> {
        let ancestry = Ancestry::of(&*self, lin)?;
        self.budget.charge(ancestry.0.len());
        let rule = ancestry.rule(&*self)?;
        Ok(([pool_of(rule), pool_for_new_blocks(rule)], ancestry))
    }
}

fn extents_of(content: &Content) -> &[NewExtent] {
    match content {
        Content::Extents(extents) => extents,
        _ => &[],
    }
}
