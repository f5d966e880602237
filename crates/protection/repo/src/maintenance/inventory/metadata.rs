//! Verifies both copies of the metadata, and replaces a damaged copy with the intact one.

use std::collections::BTreeSet;

use super::{Inventory, UploadDates};
use crate::error::unless_damaged;
use crate::mirror::{self, Damage, Sizes};
use crate::names::{COMMITS_PREFIX, Name, STATE_PREFIX, TABLES_PREFIX};
use crate::repository::verify::Verifier;
use crate::requests::try_all;
use crate::{Head, Result};

/// What a request counts against the budget, in bytes.
const REQUEST_COST: u64 = 64 << 10;
/// Objects up to this many bytes are read concurrently.
const CONCURRENT_LENGTH_MAX: u64 = 1 << 20;

/// A commit, run or state.
struct Item {
    name: String,
    size: u64,
    /// `None` for a commit, which authenticates itself.
    hash: Option<[u8; 32]>,
}

/// The result of [`Inventory::repair_metadata`].
#[derive(Debug)]
pub struct MetadataRepair {
    /// The damage that was found.
    pub damage: Vec<Damage>,
    /// Where the next repair continues.
    pub cursor: String,
    /// The number of copies of runs and states that remain damaged, and that the store dates after their commit.
    pub overwritten: usize,
}

impl Inventory {
    /// Repairs the metadata.
    ///
    /// Bootstrap, keys, owners and manifests are always read. Commits, runs and states are read if a listing shows that a
    /// copy is missing, truncated or rewritten, and otherwise in rotation: about `budget` bytes, starting after `cursor`.
    pub async fn repair_metadata(&self, cursor: &str, mut budget: u64, dates: &UploadDates) -> Result<MetadataRepair> {
        let verifier = Verifier::replacing(&self.shared);
        let mut cursor = cursor.to_owned();
        Box::pin(verifier.headers()).await?;
        let Some(head) = &self.head else {
            return Ok(MetadataRepair { damage: self.shared.damage.take(), cursor, overwritten: 0 });
        };
        for manifest in head.manifests() {
            unless_damaged(verifier.hashed(manifest.name().to_string(), manifest.hash).await)?;
        }
        let mut sizes = Sizes::new();
        let mut rewritten = BTreeSet::new();
        let mut rewritten_copies = BTreeSet::new();
        for prefix in [COMMITS_PREFIX, STATE_PREFIX, TABLES_PREFIX] {
            let copies = mirror::list_copies(&self.shared.site, prefix, None).await?;
            for copy in &copies {
                if let Some(name) = name_if_rewritten(copy, dates) {
                    rewritten.insert(name);
                    rewritten_copies.insert(copy.name.clone());
                }
            }
            sizes.extend(mirror::sizes(copies.into_iter()));
        }
        let mut items = items(head, &sizes);
        items.sort_by_cached_key(|item| (item.name <= cursor, item.name.clone()));
        items.retain(|item| {
            if budget == 0 {
                return sizes.get(&item.name) != Some(&[Some(item.size); 2]) || rewritten.contains(&item.name);
            }
            budget = budget.saturating_sub(2 * (item.size + REQUEST_COST));
            cursor.clone_from(&item.name);
            true
        });
        let verify = |Item { name, hash, .. }| async move {
            unless_damaged(match hash {
                Some(hash) => verifier.hashed(name, hash).await,
                None => verifier.commit(name).await.map(drop),
            })
        };
        let (small, large): (Vec<_>, Vec<_>) = items.into_iter().partition(|item| item.size <= CONCURRENT_LENGTH_MAX);
        try_all(small.into_iter().map(verify).collect()).await?;
        for item in large {
            verify(item).await?;
        }
        let damage = self.shared.damage.take();
        let overwritten =
            damage.iter().filter(|damage| !damage.is_repaired && rewritten_copies.contains(&damage.name)).count();
        Ok(MetadataRepair { damage, cursor, overwritten })
    }
}

fn name_if_rewritten(copy: &site::Listed, dates: &UploadDates) -> Option<String> {
    let name = Name::of_copy(&copy.name)?;
    let (Name::Run { writer, .. } | Name::State(writer)) = name else { return None };
    dates.is_metadata_rewritten(writer, copy.modified?).then(|| name.to_string())
}

fn items(head: &Head, sizes: &Sizes) -> Vec<Item> {
    // A sweep may be deleting older commits, and the mirror of a newer one may be in flight.
    let chain = head.manifest.pruned.unwrap_or(0)..=head.commit.number;
    let is_in_chain = |name: &str| matches!(name.parse(), Ok(Name::Commit { number, .. }) if chain.contains(&number));
    let commits = sizes.iter().filter(|(name, _)| is_in_chain(name));
    let commits = commits.map(|(name, [size, _])| Item { name: name.clone(), size: size.unwrap_or(0), hash: None });
    let runs = head.manifest.runs.iter().map(|run| (run.name(), run.size, run.hash));
    let states = head.manifest.backups.iter().filter_map(|backup| backup.state);
    let hashed = runs.chain(states.map(|state| (Name::State(state.writer), state.size, state.hash)));
    commits.chain(hashed.map(|(name, size, hash)| Item { name: name.to_string(), size, hash: Some(hash) })).collect()
}
