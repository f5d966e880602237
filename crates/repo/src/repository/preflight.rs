//! Verification that a backup job runs before it builds on a repository.
//!
//! Bootstrap, keys, owners and the head commit are read in full. Runs, states, older commits and upload objects are
//! compared with listings, which finds missing and truncated objects at one request per thousand. A bounded random
//! sample of the runs is hashed as well. Finding flipped bits in everything else is left to [`Repository::check`].

use std::collections::BTreeMap;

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
use crate::{RepoError, RunReference, Table, WriterKeys, requests};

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
        let (commit, commits, tables, states, stored) = futures::try_join!(
            verifier.commit(head.to_owned()),
            list(COMMITS_PREFIX),
            list(TABLES_PREFIX),
            list(STATE_PREFIX),
            stored_bytes(site)
        )?;
        let catalog: BTreeMap<_, _> = commit.catalog().into_iter().map(|entry| (entry.epoch, entry)).collect();
        for (name, [primary, mirror]) in commits.into_iter().chain(states) {
            match name.parse() {
                Ok(Name::Commit { writer, .. }) if !catalog.contains_key(&writer.epoch) => {
                    verifier.unconfirmed_commit(&name).await
                }
                _ if primary == mirror => {}
                Ok(Name::Commit { .. }) => drop(unless_damaged(verifier.commit(name).await)?),
                Ok(Name::State(writer)) if catalog.contains_key(&writer.epoch) => {
                    unless_damaged(verifier.state(writer).await)?;
                }
                _ => {}
            }
        }

        let is_in_set = |run: &RunReference| catalog.get(&run.writer.epoch).is_none_or(|entry| entry.set == set);
        let is_listed = |run: &RunReference| tables.get(&run.name().to_string()) == Some(&[Some(run.size); 2]);
        let (listed, suspect): (Vec<_>, Vec<_>) = commit.runs.iter().copied().filter(is_in_set).partition(is_listed);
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

        let mut incomplete = Vec::new();
        for entry in catalog.values().filter(|entry| entry.set == set) {
            let bytes = stored.get(&entry.epoch).copied().unwrap_or(0);
            // After a failover a backup has unreferenced objects, whose size could hide a loss.
            if bytes != entry.bytes_uploaded
                && unless_damaged(has_objects(shared, &commit.runs, entry.epoch).await)? != Some(true)
            {
                incomplete.push(entry.epoch);
            }
        }
        Ok(Self {
            damage: Vec::new(),
            lost_runs: lost.into_iter().flatten().collect(),
            incomplete,
            backups: catalog.len(),
        })
    }
}

/// Returns the total size of each backup's upload objects at the site.
async fn stored_bytes(site: &Site) -> Result<BTreeMap<Epoch, u64>, RepoError> {
    let mut totals = BTreeMap::new();
    let mut objects = requests::list_all(site, OBJECTS_PREFIX.into(), site.page_max());
    while let Some(object) = objects.try_next().await? {
        if let Ok(Name::Object(writer)) = object.name.parse() {
            *totals.entry(writer.epoch).or_default() += object.size;
        }
    }
    Ok(totals)
}

/// Returns whether every object in a backup's `objects` table exists with the recorded size.
async fn has_objects(shared: &Shared, runs: &[RunReference], epoch: Epoch) -> Result<bool, RepoError> {
    let runs: Vec<_> = runs.iter().filter(|run| run.writer.epoch == epoch).copied().collect();
    let Some(run) = runs.first() else { return Ok(true) };
    let prefix = format!("{OBJECTS_PREFIX}{:016x}-{:016x}-", run.writer.generation.0, epoch.0);
    let objects = requests::list_all(&shared.site, prefix, shared.site.page_max());
    let sizes: BTreeMap<_, _> = objects.map_ok(|object| (object.name, object.size)).try_collect().await?;
    let mut rows = RunSet::new(runs, None).merge_filtered::<ObjectRow>(shared, &[], Access::Scan, |_| true).await?;
    while let Some(row) = rows.next().await? {
        if sizes.get(&Name::Object(row.writer).to_string()) != Some(&row.size) {
            return Ok(false);
        }
    }
    Ok(true)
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
