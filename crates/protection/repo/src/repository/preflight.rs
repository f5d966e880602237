//! Verification that a backup job runs before it builds on a repository.
//!
//! Bootstrap, keys, owners, the head commit and its manifests are read in full. All upload objects are listed, at one request
//! per thousand. Of the runs and commits only a bounded number is checked, which in a small repository is all of them, and in a
//! large one still reveals a mass deletion. The rest is left to verification.

use std::collections::BTreeSet;
use std::sync::Arc;

use types::SetId;

use super::verify::Verifier;
use super::{Repository, Shared};
use crate::error::unless_damaged;
use crate::mirror::{self, Damage};
use crate::names::{COMMITS_PREFIX, Name};
use crate::requests::try_all;
use crate::{Commit, Head, Inventory, Manifest, ManifestReference, ObjectNumber, RepoError, RunReference, Table};

/// Maximum number of runs in the sample.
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
    /// Missing or truncated upload objects, of any set.
    pub lost_objects: BTreeSet<ObjectNumber>,
    /// The contents of the repository as of the head.
    pub inventory: Inventory,
}

impl Preflight {
    /// Verifies the objects that a new backup of `set` would depend on. `head` is the newest confirmed commit.
    pub async fn run(repository: Repository, head: Option<Head>, set: SetId) -> Result<Self, RepoError> {
        let shared = &repository.shared;
        let history = async {
            match head {
                Some(head) => Self::history(shared, head, set).await,
                None => Ok(Self::new(Inventory::new(Arc::clone(shared), None))),
            }
        };
        let ((), found) = futures::try_join!(Box::pin(Verifier::repairing(shared).headers()), Box::pin(history))?;
        Ok(Self { damage: repository.take_damage(), ..found })
    }

    const fn new(inventory: Inventory) -> Self {
        Self { damage: Vec::new(), lost_runs: Vec::new(), lost_objects: BTreeSet::new(), inventory }
    }

    async fn history(shared: &Arc<Shared>, head: Head, set: SetId) -> Result<Self, RepoError> {
        let verifier = Verifier::repairing(shared);
        let head = Arc::new(head);
        let inventory = Inventory::new(Arc::clone(shared), Some(Arc::clone(&head)));
        // The next commit needs neither the head nor its manifests to be intact at the site.
        let commit = async { unless_damaged(verifier.commit(head.commit.name().to_string()).await) };
        let verify = |manifest: ManifestReference| async move {
            unless_damaged(verifier.hashed(manifest.name().to_string(), manifest.hash).await)
        };
        let manifests = head.manifests().into_iter().map(verify).collect();
        let runs = sample(&head.manifest, set).into_iter().map(|run| lost_run(shared, run)).collect();
        let objects = async { unless_damaged(inventory.list_objects().await) };
        let (_, _, (), runs, objects) = futures::try_join!(
            Box::pin(commit),
            try_all(manifests),
            Box::pin(recent_commits(shared, &head)),
            try_all(runs),
            Box::pin(objects)
        )?;
        let lost_objects = objects.into_iter().flat_map(|listing| listing.lost.into_keys()).collect();
        Ok(Self { lost_runs: runs.into_iter().flatten().collect(), lost_objects, ..Self::new(inventory) })
    }
}

/// Reports stray names that could hide the newest backup, and rewrites missing copies of the newest commits, except those
/// before the last prune, which a sweep may be deleting.
async fn recent_commits(shared: &Shared, head: &Head) -> Result<(), RepoError> {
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

/// Returns the name of a run if a restore would need it and it has no intact copy.
async fn lost_run(shared: &Shared, run: RunReference) -> Result<Option<String>, RepoError> {
    let name = run.name().to_string();
    if run.size > HASHED_LENGTH_MAX {
        let [primary, mirror] = mirror::names(&name);
        let (primary, mirror) = futures::join!(shared.site.size(&primary), shared.site.size(&mirror));
        if [primary.ok(), mirror.ok()] == [Some(run.size); 2] {
            return Ok(None);
        }
    }
    let intact = unless_damaged(Verifier::repairing(shared).hashed(name.clone(), run.hash).await)?;
    // Restores find blocks through the extents.
    Ok((intact.is_none() && run.table != Table::Blocks).then_some(name))
}

/// Picks a pseudorandom sample of a set's runs. It changes only when the set gains a run, so a retry finds the same
/// damage as the job that failed.
fn sample(manifest: &Manifest, set: SetId) -> Vec<RunReference> {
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
    runs.truncate(SAMPLE_RUNS);
    runs
}
