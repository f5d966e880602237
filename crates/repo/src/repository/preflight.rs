//! Verification that a backup job runs before it builds on a repository.
//!
//! Bootstrap, keys, owners and the head commit are read in full. Runs, states, older commits and upload objects are
//! compared with listings, which finds missing and truncated objects at one request per thousand. A bounded random
//! sample of the runs is hashed as well. Finding flipped bits in everything else is left to [`Repository::check`].

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use site::Site;
use types::{Epoch, RepositoryId, SetId};

use super::backup::{Access, RunSet};
use super::verify::Verifier;
use super::{Repository, Shared};
use crate::error::unless_damaged;
use crate::mirror::{self, Damage};
use crate::names::{COMMITS_PREFIX, Name, OBJECTS_PREFIX, STATE_PREFIX, TABLES_PREFIX};
use crate::requests::try_all;
use crate::rows::ObjectRow;
use crate::{Head, RepoError, RunReference, Table, WriterKeys, requests};

/// Maximum number of runs in the sample.
const SAMPLE_RUNS: usize = 32;
/// Maximum total size of the sample in bytes. The first run is always included.
const SAMPLE_LENGTH: u64 = 8 << 20;

/// The findings of the verification before a backup.
#[derive(Debug, Default)]
pub struct Preflight {
    /// Damaged metadata. Missing copies have been rewritten where the other copy is intact.
    pub damage: Vec<Damage>,
    /// Runs that a restore of the new backup would need and that have no intact copy.
    pub lost_runs: Vec<String>,
    /// Earlier backups of the set with missing or truncated upload objects.
    pub incomplete: Vec<Epoch>,
    /// The number of backups in the repository, of all sets.
    pub backups: usize,
}

impl Preflight {
    /// Verifies the objects that a new backup of `set` would depend on. `head` names the newest confirmed commit.
    ///
    /// # Errors
    /// Both copies of the head are damaged, or a site request failed.
    pub async fn run(
        site: &Site,
        id: RepositoryId,
        keys: &WriterKeys,
        head: Option<&str>,
        set: SetId,
    ) -> Result<Self, RepoError> {
        let repository = Repository::new(site, id, keys.clone(), None);
        let verifier = Verifier::repairing(&repository.shared);
        let history = async {
            match head {
                Some(head) => Self::history(&repository.shared, verifier, head, set).await,
                None => Ok(Self::default()),
            }
        };
        let ((), found) = futures::try_join!(Box::pin(verifier.headers()), Box::pin(history))?;
        Ok(Self { damage: repository.take_damage(), ..found })
    }

    async fn history(shared: &Shared, verifier: Verifier<'_>, head: &str, set: SetId) -> Result<Self, RepoError> {
        let site = &shared.site;
        let list = |prefix| async move { Ok(mirror::list(site, prefix).await?) };
        let ((commit, reference), commits, tables, states, stored) = futures::try_join!(
            verifier.commit(head.to_owned()),
            list(COMMITS_PREFIX),
            list(TABLES_PREFIX),
            list(STATE_PREFIX),
            stored_sizes(site)
        )?;
        let head = Head::of_commit(site, commit, reference, &shared.keys, &shared.damage).await?;
        for manifest in head.manifests() {
            verifier.hashed(manifest.name().to_string(), manifest.hash).await?;
        }
        let (manifest, oldest) = (&head.manifest, head.manifest.pruned.unwrap_or(0));
        let catalog: BTreeMap<_, _> = manifest.backups.iter().map(|backup| (backup.epoch, backup)).collect();
        for (name, [primary, mirror]) in commits.into_iter().chain(states) {
            match name.parse() {
                // A sweep may be deleting it.
                Ok(Name::Commit { number, .. }) if number < oldest => {}
                Ok(Name::Commit { number, .. }) if number > head.commit.number => {
                    verifier.unconfirmed_commit(&name).await;
                }
                _ if primary == mirror => {}
                Ok(Name::Commit { .. }) => drop(unless_damaged(verifier.commit(name).await)?),
                Ok(Name::State(writer)) if catalog.contains_key(&writer.epoch) => {
                    unless_damaged(verifier.state(writer).await)?;
                }
                _ => {}
            }
        }

        let first = catalog.values().find(|backup| backup.set == set).map(|backup| backup.epoch);
        let is_in_set = |run: &RunReference| match run.table {
            Table::Blocks | Table::Objects if run.level == 0 => {
                catalog.get(&run.writer.epoch).is_some_and(|backup| backup.set == set)
            }
            Table::Blocks | Table::Objects => first.is_some_and(|first| run.epochs.1 >= first),
            _ => first.is_some() && run.may_contain(&[set.0]),
        };
        let is_listed = |run: &RunReference| tables.get(&run.name().to_string()) == Some(&[Some(run.size); 2]);
        let (listed, suspect): (Vec<_>, Vec<_>) = manifest.runs.iter().copied().filter(is_in_set).partition(is_listed);
        let verify = |run: RunReference| async move {
            let intact = unless_damaged(verifier.hashed(run.name().to_string(), run.hash).await)?;
            // Restores find blocks through the extents.
            Ok::<_, RepoError>((intact.is_none() && run.table != Table::Blocks).then(|| run.name().to_string()))
        };
        let mut lost = try_all(sample(listed).into_iter().map(verify).collect()).await?;
        // One at a time, because nothing bounds their total size.
        for run in suspect {
            lost.push(verify(run).await?);
        }

        let incomplete = unless_damaged(incomplete_epochs(shared, &manifest.runs, &stored).await)?.unwrap_or_default();
        let is_in_set = |epoch: &Epoch| catalog.get(epoch).is_some_and(|backup| backup.set == set);
        Ok(Self {
            damage: Vec::new(),
            lost_runs: lost.into_iter().flatten().collect(),
            incomplete: incomplete.into_iter().filter(is_in_set).collect(),
            backups: catalog.len(),
        })
    }
}

/// Returns the size of each upload object at the site.
async fn stored_sizes(site: &Site) -> Result<BTreeMap<String, u64>, RepoError> {
    let objects = requests::list_all(site, OBJECTS_PREFIX.into(), site.page_max());
    Ok(objects.map_ok(|object| (object.name, object.size)).try_collect().await?)
}

/// Returns the epochs with an object that does not exist with the recorded size.
async fn incomplete_epochs(
    shared: &Shared,
    runs: &[RunReference],
    stored: &BTreeMap<String, u64>,
) -> Result<BTreeSet<Epoch>, RepoError> {
    let mut epochs = BTreeSet::new();
    let mut rows = RunSet::new(runs.to_vec(), None).merge::<ObjectRow>(shared, &[], Access::Scan).await?;
    while let Some(row) = rows.next().await? {
        if stored.get(&Name::Object(row.writer).to_string()) != Some(&row.size) {
            epochs.insert(row.number.epoch());
        }
    }
    Ok(epochs)
}

/// Picks a pseudorandom sample. It changes only when the set gains a run, so a retry finds the same damage as the job
/// that failed.
fn sample(mut runs: Vec<RunReference>) -> Vec<RunReference> {
    let key = runs.iter().max_by_key(|run| run.writer).map(|newest| newest.hash).unwrap_or_default();
    runs.sort_by_cached_key(|run| *blake3::keyed_hash(&key, &run.hash).as_bytes());
    let mut length = 0;
    runs.retain(|run| {
        let fits = length == 0 || length + run.size <= SAMPLE_LENGTH;
        length += if fits { run.size } else { 0 };
        fits
    });
    runs.truncate(SAMPLE_RUNS);
    runs
}
