//! Finds blocks in another repository, which has other keys and other objects.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Backup, BlockRow, Inventory, KeyedDigest, Listed, RepoError, Repository, WriterKeys};

/// A repository that may have the blocks which another has lost.
#[derive(Clone, Debug)]
pub struct Fallback {
    repository: Repository<Listed>,
    /// Any of its backups; each can read all its objects.
    pub reader: Backup,
}

impl Fallback {
    /// Returns `None` if the repository has no backups.
    pub fn new(repository: &Repository<Listed>) -> Option<Self> {
        let newest = repository.backups().first()?;
        Some(Self { reader: repository.at(newest.set, newest.epoch).ok()?, repository: repository.clone() })
    }

    /// Returns this repository's newest copy of each block that it has. `digests`, and the keys of the result, are keyed
    /// with `keys`. Takes one pass over the `blocks` table.
    ///
    /// # Errors
    /// Same as [`Inventory::scan`].
    pub async fn locate(
        &self,
        keys: &WriterKeys,
        digests: &BTreeSet<KeyedDigest>,
    ) -> Result<BTreeMap<KeyedDigest, BlockRow>, RepoError> {
        let own = self.repository.keys();
        let wanted = digests.iter().map(|digest| own.keyed(&keys.unkeyed(digest))).collect();
        let found = Box::pin(Inventory::of(&self.repository).find_blocks(&wanted)).await?;
        let newest =
            found.into_values().filter_map(|mut rows| rows.pop()).filter(|row| row.location.is_within_limits());
        Ok(newest.map(|row| (keys.keyed(&own.unkeyed(&row.digest)), row)).collect())
    }
}
