//! Placement rules: which pool stores a file (docs/protocols/storage-data.md#pool-assignment).
//!
//! The rule of the nearest directory above a file governs it. Above a file with several links are the directories of
//! all of them, and above a deleted file are those in which the snapshots last saw it.

pub mod enforcement;

use std::collections::BTreeSet;

use types::{Lin, PlacementRule, PoolId, Record};

use crate::error::StoreError;
use crate::schema::keys::{Key as _, KeyRange, LinkKey, RecordKey};
use crate::schema::tables::{Links, Records, Versioned as _};
use crate::storage::database::Rows;
use crate::storage::history::{ReadPoint, split_history_key};
use crate::storage::read::{Read as _, decode_key};
use crate::storage::tree;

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
pub fn names_pool(rows: &dyn Rows, pool: PoolId) -> Result<bool, StoreError> {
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
    pub fn of(rows: &dyn Rows, lin: Lin) -> Result<Self, StoreError> {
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
    pub fn rule(&self, rows: &dyn Rows) -> Result<Option<InheritedRule>, StoreError> {
        for &directory in &self.0 {
            let row = rows.row::<Records>(&record_key::<PlacementRule>(directory))?;
            if let Some(rule) = row.and_then(|row| serde_json::from_slice(&row.value).ok()) {
                return Ok(Some(InheritedRule::new(directory, rule)));
            }
        }
        Ok(None)
    }
}

/// Returns the directories that link to an inode now.
pub fn parents(rows: &dyn Rows, lin: Lin) -> Result<Vec<Lin>, StoreError> {
    tree::links(rows, ReadPoint::Head, lin).take(LINKS_MAX).map(|link| link.map(|(parent, _)| parent)).collect()
}

/// Returns the directory of an inode's newest link among those that only snapshots see.
pub fn last_parent(rows: &dyn Rows, lin: Lin) -> Result<Option<Lin>, StoreError> {
    let mut newest = None;
    for pair in rows.scan(Links::HISTORY, KeyRange::prefix(lin.encode())).take(LINKS_MAX) {
        let (key, _) = pair?;
        let (link, birth) = split_history_key::<Links>(&key)?;
        newest = newest.max(Some((birth, decode_key::<LinkKey>(Links::HISTORY, link)?.parent)));
    }
    Ok(newest.map(|(_, parent)| parent))
}

fn record_key<R: Record>(lin: Lin) -> RecordKey {
    RecordKey { kind: R::KIND.to_owned(), name: lin.to_string() }
}
