//! Verifies the repository before a job builds on it.

use repo::mirror::Damage;
use repo::{Preflight, Repository};
use types::problem::{Problem, Remedy, Span};
use types::{Job, JobPhase, TargetId, text};
use wire::ErrorCode;

use super::{Coordinator, CoordinatorError, Result};
use crate::sites::{SiteHistory, Verification, is_in_cluster};

/// A manifest lists every retained backup, in about 400 bytes each, and holds at most 64 MiB.
const BACKUPS_WARNING: usize = 100_000;

impl Coordinator {
    /// Refuses a site whose storage system holds the original, or the copy of an earlier job of this run
    /// (docs/protocols/protection-backups.md#independent-copies).
    pub(super) async fn check_independence(&self, job: &Job) -> Result<()> {
        let view = self.context.state.latest().await?;
        let own = job.clone();
        let record = self.record.clone();
        let read = runtime::blocking(move || {
            let mut holders = Vec::new();
            for to in view.destinations(own.policy)?.all.into_iter().filter(|to| to.site.id != own.site) {
                let is_earlier = |other: &Job| other.run() == own.run() && other.id < own.id;
                let earlier = view.last_job(TargetId { site: to.site.id, ..own.target() }, is_earlier)?;
                if earlier.is_some_and(|job| !matches!(job.phase, JobPhase::Failed(_) | JobPhase::Cancelled)) {
                    holders.push(to.site);
                }
            }
            Ok::<_, CoordinatorError>((is_in_cluster(&view, &record), holders))
        });
        let (holds_original, holders) = read.await?;
        let refuse = |holds| Err(CoordinatorError::SameStorage { site: self.record.name.clone(), holds });
        if holds_original {
            return refuse("the original: it is on a mount of this cluster".to_owned());
        }
        for other in holders {
            if self.repositories().shares_storage(&self.record, &other).await {
                let uuid = repo::Origin::new(self.context.cluster, job.snapshot).uuid;
                return refuse(format!("a copy of {uuid}: it is the same as that of site {:?}", other.name));
            }
        }
        Ok(())
    }

    /// Fails if the new backup could not be restored. Otherwise returns warnings, the most serious first.
    pub(super) async fn preflight(&self, job: &Job) -> Result<Vec<Problem>> {
        // First, because the verification rewrites missing copies.
        repo::check_owner(&self.site, self.record.repository, self.record.generation).await?;
        let head = self.site_record().await?.state.head;
        let repository = Repository::with_keys(&self.site, self.record.repository, &self.keys);
        let policy = &self.policy.spec.name;
        let preflight = Box::pin(async {
            let head = self.head(&self.site).read::<CoordinatorError>(head.as_ref()).await?;
            Ok::<_, CoordinatorError>(Preflight::run(repository, head, job.set).await?)
        });
        let (checked, found) = futures::join!(self.check_head(job, &self.site), preflight);
        checked?;
        let mut found = found?;
        if let Some(run) = found.lost_runs.pop() {
            return Err(CoordinatorError::LostRun { run, policy: policy.clone() });
        }
        // A full backup starts a new set, and needs no earlier object.
        let is_incremental = job.set == self.policy.target.set;
        let lost = if is_incremental { Box::pin(self.check_lost_objects(job, &found)).await? } else { None };
        found.damage.sort_by_key(|damage| (damage.has_intact_copy, damage.is_repaired));
        let backups = found.inventory.backups().len();
        let size = (backups >= BACKUPS_WARNING).then(|| {
            ErrorCode::Warning.problem(text!(
                "the site holds {} backups and fails at about 150,000: give its policies retention rules",
                backups
            ))
        });
        Ok(lost
            .into_iter()
            .chain(size)
            .chain(found.damage.iter().map(|damage| warning(damage, &self.record.name)))
            .collect())
    }

    /// Fails if the base needs lost objects that a verification may yet heal, and has one scheduled
    /// (docs/protocols/protection-repository.md#deduplication). Other losses are a warning, because failing would only
    /// keep new data from being backed up.
    async fn check_lost_objects(&self, job: &Job, found: &Preflight) -> Result<Option<Problem>> {
        let record = Verification::read(&*self.context.state, &self.record).await?;
        let lost = match record.suspected {
            Some(_) => &found.lost_objects | &record.lost,
            None => &found.lost_objects - &record.lost,
        };
        let site = self.record.name.clone();
        let policy = self.policy.spec.name.clone();
        if lost.is_empty() {
            let is_damaged = record.damaged_inodes.iter().any(|(set, _)| *set == job.set);
            let warning = "some unchanged files are lost from the repository and cannot be healed";
            return Ok(is_damaged.then(|| ErrorCode::Damaged.problem(warning).remedy(Remedy::show_status())));
        }
        let now = self.context.now();
        Verification::update(&self.context, &self.record, |record| record.suspected = record.suspected.or(Some(now)))
            .await?;
        let damaged = found.inventory.damaged_files(&lost, Some(job.set), 0).await?;
        match damaged.objects.first() {
            Some(object) if !damaged.current.is_empty() => {
                Err(CoordinatorError::LostObjects { epoch: object.epoch(), site, policy })
            }
            _ => Ok(Some(
                ErrorCode::Damaged.problem("data objects of other backups are lost").remedy(Remedy::verify_site(site)),
            )),
        }
    }

    /// Records whether the site has Object Lock, which the leader then extends. Returns a warning on failure: a backup is still
    /// worth having.
    pub(super) async fn detect_object_lock(&self) -> Option<Problem> {
        match self.site.default_lock().await.map(|default| default.is_some()) {
            Ok(has_object_lock) => {
                SiteHistory::note_object_lock(&self.context, self.record.id, has_object_lock).await;
                None
            }
            Err(error) => {
                Some(error.explain().context("cannot tell whether the site has Object Lock").or_code(ErrorCode::Site))
            }
        }
    }
}

fn warning(damage: &Damage, site: &str) -> Problem {
    let is_repairable = damage.has_intact_copy && !damage.is_repaired;
    ErrorCode::Damaged
        .problem(text!("repository damage: {}", Span::detail(damage)))
        .with_remedies(is_repairable.then(|| Remedy::verify_site(site)))
}
