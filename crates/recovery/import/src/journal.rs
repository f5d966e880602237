//! Extends the sources of a recovery to the ends of their journals
//! (docs/protocols/protection-backups.md#continuous-backup).
//!
//! A recovery that adopts the repository *promotes* each end to a new backup, so that the later stages and the next
//! backup treat it like any other. Otherwise each node replays the journal for itself. A journal with a gap is used up
//! to the gap, and the job fails once it has restored that much.

use std::cmp::Reverse;
use std::path::Path;

use backup::Configuration;
use repo::{BackupInfo, Chain, Interval, JournalEntry, Journals, RebuildOptions, RepoError, Repository, RunReference};
use restore::sites::age_warning;
use types::{Epoch, Lin, Policy, SiteId, Target};

use crate::ImportContext;
use crate::job::{Job, PathFailure, Source};
use crate::prepare::{has_last_backup, writer};

/// The backups that the adoption commit must add, and their runs.
#[derive(Default)]
pub struct Promoted {
    pub backups: Vec<BackupInfo>,
    pub runs: Vec<RunReference>,
}

struct Extension<'a> {
    context: &'a ImportContext,
    scratch: &'a Path,
    repository: &'a Repository,
    journals: Journals,
    job: &'a mut Job,
    configuration: &'a mut Configuration,
    promoted: Promoted,
}

/// Replaces each source with the newest interval after it, and updates `configuration` to match.
pub async fn extend_sources(
    context: &ImportContext,
    scratch: &Path,
    repository: &Repository,
    job: &mut Job,
    configuration: &mut Configuration,
) -> Result<Promoted, RepoError> {
    let journals = repository.journals().await?;
    let sources = job.sources.clone();
    let promoted = Promoted::default();
    let mut extension = Extension { context, scratch, repository, journals, job, configuration, promoted };
    let mut extended = Vec::new();
    for source in sources {
        let backup = repository.at(source.set, source.epoch)?.info().clone();
        let source = Box::pin(extension.newest(&backup)).await?.unwrap_or(source);
        let time = source.time.unwrap_or(backup.snapshot_time);
        if let Some(warning) = age_warning(repository, &backup, time, control::wall_time(&context.clock)).await {
            extension.job.warn(warning);
        }
        extended.push((Reverse(time), source));
    }
    if extended.iter().any(|(_, source)| source.time.is_some()) {
        extended.sort_by_key(|(time, _)| *time);
    }
    extension.job.sources = extended.into_iter().map(|(_, source)| source).collect();
    Ok(extension.promoted)
}

/// Returns the options for a replay in a new directory below `scratch`.
pub fn options(context: &ImportContext, scratch: &Path) -> RebuildOptions {
    let dir = scratch.join(context.seed.uuid().to_string());
    RebuildOptions { files: context.files.clone(), seed: context.seed.clone(), dir }
}

impl Extension<'_> {
    /// Returns the newest usable interval after a backup, and reports the gaps that hide newer ones.
    async fn newest(&mut self, backup: &BackupInfo) -> Result<Option<Source>, RepoError> {
        let mut until = self.job.scope.until();
        loop {
            let result = match self.journals.newest(backup, until) {
                Ok(Some(interval)) => Box::pin(self.open(interval)).await.map(Some),
                Ok(None) => Ok(None),
                Err(error) => Err(error),
            };
            let Err(RepoError::JournalGap { name, reason, intact, .. }) = result else { return result };
            let failure = PathFailure::Damaged(format!("gap at {name}: {reason}; later changes are lost"));
            self.job.report.fail(&format!("the journal of policy {:?}", backup.policy), failure);
            until = Some(intact);
        }
    }

    /// Promotes an interval, or else verifies that it can be replayed.
    async fn open(&mut self, interval: Interval) -> Result<Source, RepoError> {
        let repository = self.repository;
        let options = options(self.context, self.scratch);
        let anchor = self.journals.anchor(interval.journal).cloned().unwrap_or_default();
        let saved_site = self.configuration.sites.iter().find(|site| site.repository == repository.id());
        let saved_site = saved_site.map(|site| site.id).unwrap_or_default();
        let is_base = |target: &Target| target.set == anchor.set && target.base == Some(anchor.epoch);
        let saved = self.configuration.policies.iter().position(|own| own.target(saved_site).is_some_and(is_base));
        let (source, Chain { last, .. }) = match saved.filter(|_| self.may_promote()) {
            Some(index) => {
                let context = options.context(repository, &options.dir);
                self.job.site.state.epoch = self.job.site.state.epoch.next();
                let writer = writer(self.context, &self.job.site);
                let (backup, runs, chain) = Box::pin(self.journals.promote(context, writer, interval)).await?;
                if let Some(policy) = self.configuration.policies.get_mut(index) {
                    rebase(policy, saved_site, backup.epoch, &chain.last);
                }
                let source = Source::of(&backup);
                self.promoted.backups.push(backup);
                self.promoted.runs.extend(runs);
                (source, chain)
            }
            None => {
                let (_, chain) = Box::pin(self.journals.replay(repository, interval, &options)).await?;
                (Source { interval: Some(interval), ..Source::of(&anchor) }, chain)
            }
        };
        self.configuration.revision = self.configuration.revision.max(last.revision);
        // The ID of a snapshot is the revision that took it.
        let anchor_lin = Some(anchor.origin.map_or(Lin::ROOT, |origin| Lin(origin.snapshot.0)));
        Ok(Source { definition: Some(last.definition), time: Some(interval.time), anchor_lin, ..source })
    }

    /// Promoting an earlier interval would hide the later ones.
    fn may_promote(&self) -> bool {
        !self.job.site.is_read_only() && self.job.scope.until().is_none() && has_last_backup(self.repository, self.job)
    }
}

/// Makes a promoted interval the base of its policy, and applies the settings that changed after the last backup.
fn rebase(policy: &mut Policy, site: SiteId, epoch: Epoch, entry: &JournalEntry) {
    let Some(target) = policy.target_mut(site) else { return };
    let former = target.base_definition.replace(entry.definition.clone());
    target.base = Some(epoch);
    target.base_lins = entry.lins;
    target.base_unreadable.clone_from(&entry.unreadable);
    if former.as_ref() == Some(&policy.spec.definition) {
        policy.spec.definition = entry.definition.clone();
    }
    policy.spec.continuous.get_or_insert(entry.period);
}
