//! Verification that a backup job runs before it builds on a repository.
//!
//! Bootstrap, keys, owners, the head commit and its manifests are read in full. Of the upload objects, runs and commits only a
//! bounded number is checked, which in a small repository is all of them, and in a large one still reveals a mass deletion. The
//! rest is left to verification.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use types::SetId;

use super::verify::Verifier;
use super::{Opened, Repository, Shared};
use crate::error::unless_damaged;
use crate::mirror::{self, Damage};
use crate::names::{COMMITS_PREFIX, Name};
use crate::requests::try_all;
use crate::{Commit, Head, Inventory, Manifest, ManifestReference, ObjectNumber, Result, RunReference, Table};

/// Maximum size of the sample of runs. Large runs that one listing covers count as one.
const SAMPLE_RUNS: usize = 32;
/// Runs of up to this many bytes are hashed. Of larger ones, only the size is checked.
const HASHED_LENGTH_MAX: u64 = 64 << 10;
/// The number of newest commits whose copies are compared.
const COMMITS: usize = 16;

/// The findings of the verification before a backup.
pub struct Preflight {
    /// Damaged metadata. Missing copies have been rewritten where the other copy is intact.
    pub damage: Vec<Damage>,
    /// Runs that a restore of the new backup would need and that have no intact copy.
    pub lost_runs: Vec<String>,
    /// The missing or truncated upload objects of the sample, of any set.
    pub lost_objects: BTreeSet<ObjectNumber>,
    /// The contents of the repository as of the head.
    pub inventory: Inventory,
}

impl Preflight {
    /// Verifies the objects that a new backup of `set` would depend on. `head` is the newest confirmed commit.
    pub async fn run(repository: Repository<Opened>, head: Option<Head>, set: SetId) -> Result<Self> {
        let shared = &repository.shared;
        let history = async {
            let Some(head) = head else { return Ok(Self::new(Inventory::new(Arc::clone(shared), None))) };
            Self::history(shared, head, set).await
        };
        let ((), found) = futures::try_join!(Box::pin(Verifier::repairing(shared).headers()), Box::pin(history))?;
        Ok(Self { damage: repository.take_damage(), ..found })
    }

    const fn new(inventory: Inventory) -> Self {
        Self { damage: Vec::new(), lost_runs: Vec::new(), lost_objects: BTreeSet::new(), inventory }
    }

    async fn history(shared: &Arc<Shared>, head: Head, set: SetId) -> Result<Self> {
        let verifier = Verifier::repairing(shared);
        let head = Arc::new(head);
        let inventory = Inventory::new(Arc::clone(shared), Some(Arc::clone(&head)));
        // The next commit needs neither the head nor its manifests to be intact at the site.
        let commit = Box::pin(async { unless_damaged(verifier.commit(head.commit.name().to_string()).await) });
        let verify = |manifest: ManifestReference| async move {
            unless_damaged(verifier.hashed(manifest.name().to_string(), manifest.hash).await)
        };
        let manifests = head.manifests().into_iter().map(verify).collect();
        let runs = sample(&head.manifest, set).into_iter().map(|runs| lost_runs(shared, runs)).collect();
        // Other commits may alternate with backups, so plain commit numbers would skip some turns for ever.
        let turn = head.commit.number + head.commit.number.isqrt();
        let objects = Box::pin(inventory.sample_objects(turn));
        let recent = Box::pin(recent_commits(shared, &head));
        let (_, _, (), runs, objects) = futures::try_join!(commit, try_all(manifests), recent, try_all(runs), objects)?;
        let lost_objects = objects.into_iter().collect();
        Ok(Self { lost_runs: runs.into_iter().flatten().collect(), lost_objects, ..Self::new(inventory) })
    }
}

/// Reports stray names that could hide the newest backup, and rewrites missing copies of the newest commits, except those
/// before the last prune, which a sweep may be deleting.
async fn recent_commits(shared: &Shared, head: &Head) -> Result<()> {
    let verifier = Verifier::repairing(shared);
    for (name, [primary, mirror]) in mirror::list_first(&shared.site, COMMITS_PREFIX, COMMITS).await?.0 {
        let Ok(Name::Commit { number, .. }) = name.parse() else { continue };
        if number > head.commit.number {
            // Reading records it if it does not authenticate. Its mirror may still be in flight, and nothing depends on
            // it, so one intact copy suffices and errors are ignored.
            let _ = Commit::read(shared, &name).await;
        } else if primary != mirror && Some(number) >= head.manifest.pruned {
            unless_damaged(verifier.commit(name).await)?;
        }
    }
    Ok(())
}

/// Returns the names of the runs that a restore would need and that have no intact copy, given a small run or the large ones
/// that one writer has made for a table.
async fn lost_runs(shared: &Shared, runs: Vec<RunReference>) -> Result<Vec<String>> {
    let sizes = match runs.first().filter(|run| run.size > HASHED_LENGTH_MAX) {
        Some(run) => mirror::list(&shared.site, &sample_key(run)).await?,
        None => BTreeMap::new(),
    };
    let mut lost = Vec::new();
    for run in runs {
        let name = run.name().to_string();
        if sizes.get(&name) != Some(&[Some(run.size); 2]) {
            let intact = unless_damaged(Verifier::repairing(shared).hashed(name.clone(), run.hash).await)?;
            // Restores find blocks through the extents.
            lost.extend((intact.is_none() && run.table != Table::Blocks).then_some(name));
        }
    }
    Ok(lost)
}

/// Returns a run's name; for a large run, without the sequence number at its end.
fn sample_key(run: &RunReference) -> String {
    let name = run.name().to_string();
    if run.size > HASHED_LENGTH_MAX { name.trim_end_matches(|digit| digit != '-').to_owned() } else { name }
}

/// Picks a pseudorandom sample of a set's runs. It changes only when the set gains a run, so a retry finds the same
/// damage as the job that failed.
fn sample(manifest: &Manifest, set: SetId) -> Vec<Vec<RunReference>> {
    let epochs: BTreeSet<_> =
        manifest.backups.iter().filter(|backup| backup.set == set).map(|backup| backup.epoch).collect();
    let is_in_set = |run: &RunReference| match run.table {
        Table::Blocks | Table::Objects if run.level == 0 => epochs.contains(&run.writer.epoch),
        Table::Blocks | Table::Objects => epochs.first().is_some_and(|first| run.epochs.1 >= *first),
        _ => !epochs.is_empty() && run.may_contain(&[set.0]),
    };
    let mut runs: Vec<_> = manifest.runs.iter().copied().filter(is_in_set).collect();
    let key = runs.iter().max_by_key(|run| run.writer).map(|newest| newest.hash).unwrap_or_default();
    runs.sort_by_cached_key(|run| *blake3::keyed_hash(&key, &run.hash).as_bytes());
    let mut sample = BTreeMap::<String, Vec<RunReference>>::new();
    for run in runs {
        let key = sample_key(&run);
        if sample.len() < SAMPLE_RUNS || sample.contains_key(&key) {
            sample.entry(key).or_default().push(run);
        }
    }
    sample.into_values().collect()
}
