//! Expires backups and reclaims their space (docs/protocols/protection-repository.md#mark-and-sweep). Healing is the
//! same repacking.
//!
//! Each operation first [repacks without the lock](prepare). It then takes the site's maintenance lock, marks again, and ends in one
//! commit. After an interruption, the supervisor completes a commit that was already prepared, and releases the lock. A prune's job
//! then runs again, with the objects that it has repacked.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

mod full_site;
mod job;
mod prepare;

use std::collections::BTreeSet;
use std::time::Duration;

use control::StateError;
use control::job::Progress;
use namespace::View;
use repo::{
    Amount, CommitKind, Head, Manifest, NewCommit, ObjectNumber, PruneOptions, PruneReport, SoftDelete, SweepOptions,
    SweepReport,
};
use runtime::host::fault_point;
use site::{Operation, SiteError};
use types::{Epoch, PolicyId, PolicySpec, PolicyTarget, Site, SiteId, Timestamp};

pub use self::job::Prune;
use self::prepare::{Prepared, Repacker};
use crate::Options;
use crate::retention::{self, Decision, Reason, Suspension};
use crate::sites::history::{Change, apply_soft_delete};
use crate::sites::maintenance::session::{ClaimedSite, Lock, ManifestChange};
use crate::sites::maintenance::{Maintainer, MaintenanceError, Result, tiered};
use crate::sites::upkeep::{MarkSummary, SavedReplacement, SiteUpkeep};
use crate::sites::{GrantedKey, SiteHead, SiteHistory, SiteSpace, unfinished};

/// An automatic prune rewrites the tables only to free at least this percentage of the live data, or of the objects.
const AUTOMATIC_GAIN_PERCENT_MIN: u64 = 5;

/// A change to one backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Exempts it from expiry and deletion, and undeletes it if necessary.
    Hold,
    /// Ends that exemption.
    Release,
    /// Deletes it. The first prune after the soft-delete period reclaims its space.
    Delete,
    /// Reverses a deletion or an expiry within that period.
    Undelete,
}

/// Why the tables are rewritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    ManualPrune,
    AutomaticPrune,
    Healing,
    /// A full site has no space for the commit that deletes this backup.
    Deletion(Epoch),
}

impl Purpose {
    /// Purges and deletes backups in a manifest, and returns the decisions of retention if that applies.
    fn expire(
        self,
        manifest: &mut Manifest,
        policies: &[PolicyTarget],
        site: &Site,
        view: &View,
    ) -> Result<Vec<Decision>> {
        match self {
            Self::ManualPrune | Self::AutomaticPrune => {
                let now = apply_soft_delete(manifest, view, site.id)?;
                Ok(retention::apply(manifest, policies, &Suspension::of(view)?, now))
            }
            Self::Deletion(epoch) => {
                let now = apply_soft_delete(manifest, view, site.id)?;
                // An earlier attempt may have committed the deletion.
                if manifest.backups.iter().any(|backup| backup.epoch == epoch) {
                    delete(manifest, policies, epoch, now)?;
                }
                Ok(Vec::new())
            }
            Self::Healing => Ok(Vec::new()),
        }
    }
}

/// The result of [`Maintainer::prune`].
#[derive(Clone, Debug)]
pub struct Pruned {
    /// Whether each backup is kept and why, oldest first.
    pub decisions: Vec<Decision>,
    /// What happened to the upload objects.
    pub objects: PruneReport,
    /// What was deleted.
    pub sweep: SweepReport,
    /// What is deleted but keeps its space.
    pub soft_delete: SoftDelete,
}

impl Maintainer {
    /// Applies retention, repacks, and deletes what has been unused for `grace`. Gives way to backups.
    ///
    /// Dropping the future is safe at any point.
    pub async fn prune(&self, site: SiteId, grace: Duration) -> Result<Pruned> {
        Pruner::new(self, Purpose::ManualPrune, &Progress::default()).prune(site, grace).await
    }

    /// Returns what [`Maintainer::prune`] would do, without changing anything.
    pub(crate) async fn prune_dry_run(&self, site: SiteId, grace: Duration) -> Result<Pruned> {
        let session = Box::pin(ClaimedSite::open(self, site)).await?.with_scratch("dry-run");
        let mut options = PruneOptions::default();
        let (head, policies) = session.head_for_prune(&mut options).await?;
        let mut manifest = head.map(|head| head.manifest).unwrap_or_default();
        let decisions =
            Purpose::ManualPrune.expire(&mut manifest, &policies, &session.record, &session.view().await?)?;
        let roots = Box::pin(tiered::roots(&session, session.view().await?)).await?;
        let objects =
            Box::pin(repo::Prune::plan(session.resources(), &manifest, roots, options)).await?.report().clone();
        let sweep = Box::pin(sweep(&session, grace, true)).await?;
        Ok(Pruned { decisions, objects, sweep, soft_delete: manifest.soft_delete })
    }

    /// Returns what retention would decide for the backups of `spec.name` at the site `id`, oldest first, if the policy
    /// had these settings. Someone is waiting for it, so it neither retries nor waits for a prune.
    pub async fn preview_retention(&self, spec: PolicySpec, id: SiteId) -> Result<Vec<Decision>> {
        let read = move |view: View| Ok::<_, StateError>((view.site(id)?, view.policies_at(id)?));
        let (record, policies) = self.context.state.read(read).await?;
        let Some(head) = &record.state.head else { return Ok(Vec::new()) };
        let open = self.context.repositories(&self.options.without_retries()).open(&record).await?;
        let site_head = SiteHead::new(&*self.context.state, &record, &open.site, &open.keys);
        let Some(head) = Box::pin(site_head.read::<MaintenanceError>(Some(head))).await? else { return Ok(Vec::new()) };
        let stored = policies.iter().find(|policy| policy.spec.name == spec.name);
        let target = stored.map(|policy| policy.target.clone()).unwrap_or_default();
        let backups: Vec<_> = head.manifest.retained().filter(|backup| backup.policy == spec.name).cloned().collect();
        let protected_after = stored.and_then(|policy| policy.protected_after);
        let policy = PolicyTarget { id: PolicyId::default(), spec, target, minimum: None, protected_after };
        Ok(runtime::blocking(move || retention::decide(&backups, &[policy])).await)
    }

    /// Uploads the blocks of lost or corrupt objects again, so that all retained backups use the new copies. Its commit
    /// interrupts running backups. Expires and deletes nothing.
    pub async fn evacuate(&self, site: SiteId, damaged: BTreeSet<ObjectNumber>) -> Result<()> {
        let options = PruneOptions { damaged, unused_percent_max: None, ..PruneOptions::default() };
        let pruner = Pruner { maintainer: self, purpose: Purpose::Healing, progress: &Progress::default() };
        let prepared = Box::pin(pruner.prepare(site, options.clone())).await?;
        let session = Box::pin(ClaimedSite::open(self, site)).await?;
        let mut result = Ok(());
        if prepared.as_ref().is_none_or(|prepared| prepared.needs_rewrite) {
            let lock = session.lock().await?;
            result = Box::pin(pruner.rewrite(&lock, options, prepared.as_ref())).await.map(drop);
            lock.release(false).await?;
        }
        Box::pin(tiered::update_addresses(&session)).await;
        result
    }

    /// Changes a backup. Does not wait for running backups, except to delete from a full site.
    ///
    /// # Errors
    /// There is no such backup, it may not be deleted, or as for [`Maintainer::prune`].
    pub async fn edit(&self, site: SiteId, backup: Epoch, edit: Edit) -> Result<()> {
        let session = Box::pin(ClaimedSite::open(self, site)).await?.stopping_at_hold(&[Operation::Delete]);
        if edit == Edit::Delete {
            Box::pin(self.check_minimum_retention(&session, backup)).await?;
        }
        let lock = session.lock().await?;
        let name = &session.record.name;
        let change: &ManifestChange<'_> = &|commit, policies| edit.apply(commit, policies, name, backup);
        let mut result = Box::pin(lock.commit(CommitKind::Catalog, change)).await;
        if edit == Edit::Delete && result.as_ref().is_err_and(MaintenanceError::is_site_full) {
            result = Box::pin(self.delete_from_full_site(&lock, backup)).await;
        }
        Box::pin(self.forget_deleted(&lock)).await;
        lock.release(false).await?;
        result?;
        if matches!(edit, Edit::Hold | Edit::Undelete) {
            SiteHistory::note_undeleted(&self.context, site, backup).await?;
        }
        Ok(())
    }

    /// Fails if a backup is within the minimum retention of its policy, even of one that no longer uses the site.
    async fn check_minimum_retention(&self, session: &ClaimedSite, epoch: Epoch) -> Result<()> {
        let backups = session.head().await?.0.map(|head| head.manifest.backups).unwrap_or_default();
        let Some(backup) = backups.into_iter().find(|backup| backup.epoch == epoch) else {
            return Err(MaintenanceError::NoBackup { site: session.record.name.clone(), epoch });
        };
        let protected_after = self.context.state.read(move |view| view.protected_after(&backup.policy)).await?;
        if protected_after.is_some_and(|time| backup.snapshot_time > time) {
            return Err(MaintenanceError::Protected { epoch, reason: Reason::Minimum });
        }
        Ok(())
    }
}

impl ClaimedSite {
    /// Like [`Self::head`], and adds to `options` what the cluster knows about the site.
    async fn head_for_prune(&self, options: &mut PruneOptions) -> Result<(Option<Head>, Vec<PolicyTarget>)> {
        let (head, policies) = self.head().await?;
        let site = self.record.id;
        let pruned = head.as_ref().and_then(Head::last_prune).map(|prune| prune.writer);
        options.replacements = self.state().read(move |view| SavedReplacement::usable(&view, site, pruned)).await?;
        options.second = tiered::second_recipient(self).await?;
        options.objects = self.maintainer.object_options(&policies);
        Ok((head, policies))
    }

    /// Returns whether the object that an earlier prune was not allowed to delete is known to be gone.
    async fn is_undeleted_object_gone(&self) -> Result<bool> {
        let site = self.record.id;
        let Some(object) = self.state().read(move |view| SiteUpkeep::of(&view, site)).await?.undeleted else {
            return Ok(false);
        };
        Ok(matches!(self.site.size(&object.name).await, Err(SiteError::NotFound { .. })))
    }
}

/// One operation that rewrites the tables.
#[derive(derive_more::Constructor)]
struct Pruner<'a> {
    maintainer: &'a Maintainer,
    purpose: Purpose,
    progress: &'a Progress,
}

impl Pruner<'_> {
    async fn prune(&self, site: SiteId, grace: Duration) -> Result<Pruned> {
        let Self { maintainer, progress, .. } = *self;
        let prepared = Box::pin(self.prepare(site, PruneOptions::default())).await?;
        let session = Box::pin(ClaimedSite::open(maintainer, site)).await?;
        let session = session.stopping_at_hold(&[Operation::Put, Operation::Delete]);
        let lock = Box::pin(maintainer.lock_when_idle(&session, progress)).await?;
        let mut deleted = Amount::default();
        let mut result = Box::pin(self.rewrite(&lock, PruneOptions::default(), prepared.as_ref())).await;
        if result.as_ref().is_err_and(MaintenanceError::is_site_full) {
            result = Box::pin(self.rewrite_full_site(&lock, grace, &mut deleted)).await;
        }
        Box::pin(maintainer.forget_deleted(&lock)).await;
        let is_held_back = unfinished::has_unfinished_uploads(&session.view().await?, site)?;
        lock.release(result.is_ok() && !is_held_back).await?;
        let pruned = result?;
        Box::pin(tiered::update_addresses(&session)).await;
        progress.begin("deleting");
        let mut sweep = Box::pin(sweep(&session, grace, false)).await?;
        sweep.deleted += deleted;
        if sweep.deleted.objects > 0 {
            SiteSpace::clear_refusal(&maintainer.context, site).await;
        }
        // The prune's own commit is no reason for another mark.
        let marked = prepared
            .map(|Prepared { summary, .. }| MarkSummary { surplus_commits: summary.surplus_commits + 1, ..summary });
        let is_gone = Box::pin(session.is_undeleted_object_gone()).await?;
        let now = session.view().await?.state_time();
        let note = |record: &mut SiteUpkeep| {
            record.marked = marked;
            record.add_sweep(&sweep, is_gone, now);
        };
        SiteUpkeep::update(session.state(), site, note).await?;
        if is_held_back {
            let reason = "the site has the uploads of an unfinished backup, so this prune has released no space: run that \
                          backup to its end or delete its policy, and prune again";
            sweep.deferral.get_or_insert_with(|| reason.to_owned());
        }
        Ok(Pruned { sweep, ..pruned })
    }

    /// Marks, repacks unless that has been `prepared`, and commits. Sweeps nothing.
    async fn rewrite(&self, lock: &Lock<'_>, mut options: PruneOptions, prepared: Option<&Prepared>) -> Result<Pruned> {
        let Self { maintainer: Maintainer { context, .. }, purpose, progress } = *self;
        let session @ ClaimedSite { record, .. } = lock.session;
        progress.begin("waiting for backups");
        if purpose == Purpose::Healing {
            lock.interrupt_jobs().await?;
        }
        lock.wait_for_jobs().await?;
        progress.begin("marking");
        let (head, policies) = session.head_for_prune(&mut options).await?;
        let is_pruned = head.as_ref().is_some_and(|head| head.commit.kind == CommitKind::Prune);
        let before = head.map(|head| head.manifest);
        let mut manifest = before.clone().unwrap_or_default();
        let decisions = purpose.expire(&mut manifest, &policies, record, &session.view().await?)?;
        let unused_keys = Box::pin(tiered::unused_keys(session)).await?;
        // Without new tables the commit is still needed, to release superseded runs and the leftovers of failed jobs.
        let objects = match prepared.filter(|prepared| !prepared.needs_rewrite && options.replacements.is_empty()) {
            Some(prepared) => PruneReport { bytes_live: prepared.summary.bytes_live, ..PruneReport::default() },
            None => {
                let has_changed = !is_pruned || !decisions.iter().all(Decision::is_kept);
                let tables = TableRewrite { pruner: self, lock, prepared, policies: &policies, has_changed };
                Box::pin(tables.run(&mut manifest, options)).await?
            }
        };
        if purpose != Purpose::Healing || before.as_ref().is_some_and(|before| *before != manifest) {
            progress.begin("committing");
            if purpose != Purpose::Healing && !unfinished::awaits_resumption(&session.view().await?, record.id)? {
                lock.forget_failed_jobs().await?;
            }
            let expiring =
                if matches!(purpose, Purpose::ManualPrune | Purpose::AutomaticPrune) { &policies[..] } else { &[] };
            SiteHistory::note(context, record, Change { before: before.as_ref(), after: &manifest, expiring }).await?;
            let replace = |commit: &mut NewCommit<'_>, _: &[PolicyTarget]| {
                commit.manifest.clone_from(&manifest);
                Ok(())
            };
            Box::pin(lock.commit(CommitKind::Prune, &replace)).await?;
            tiered::delete_keys(session, &unused_keys).await;
        }
        SavedReplacement::discard(session.state(), record.id, lock.writer()).await?;
        Ok(Pruned { decisions, objects, sweep: SweepReport::default(), soft_delete: manifest.soft_delete })
    }
}

/// The mark that a commit relies on, and the tables that follow from it.
struct TableRewrite<'a> {
    pruner: &'a Pruner<'a>,
    lock: &'a Lock<'a>,
    prepared: Option<&'a Prepared>,
    policies: &'a [PolicyTarget],
    /// Whether anything has been committed or has expired since the last prune.
    has_changed: bool,
}

impl TableRewrite<'_> {
    /// Gives `manifest` new tables, if they are worth writing.
    async fn run(self, manifest: &mut Manifest, mut options: PruneOptions) -> Result<PruneReport> {
        let Self { pruner: &Pruner { maintainer, purpose, progress }, lock, prepared, .. } = self;
        let session = lock.session;
        // Since the first mark, a backup, a hold or tiering may have revived any block. So everything is marked again.
        let mut marked = manifest.clone();
        let mut view = session.view().await?;
        if let Some(first) = prepared {
            options.repack_bytes_max = 0;
            marked.backups.retain(|backup| backup.number <= first.commit || !fault_point("planted-unmarked-backup"));
            view = first.stale_view.clone().unwrap_or(view);
        }
        let roots = Box::pin(tiered::roots(session, view)).await?;
        let prune = Box::pin(repo::Prune::plan(session.resources(), &marked, roots, options)).await?;
        let planned = prune.report();
        let is_needed = match purpose {
            Purpose::ManualPrune => self.has_changed || planned.unused.objects + planned.repacked.objects > 0,
            Purpose::AutomaticPrune => !prune.replacements().is_empty() || is_worthwhile(planned, &maintainer.options),
            Purpose::Healing => true,
            Purpose::Deletion(backup) => manifest.deletion(backup).is_none(),
        };
        if !is_needed {
            return Ok(PruneReport { bytes_live: planned.bytes_live, ..PruneReport::default() });
        }
        let writer = lock.writer();
        let repacker = Repacker { maintainer, session, prune: &prune, purpose, progress, writer, has_lock: true };
        let added = Box::pin(repacker.run(self.policies)).await?;
        progress.begin("writing tables");
        let rewritten = Box::pin(prune.apply(writer, added)).await?;
        // Before the commit, after which tiered blocks depend on them.
        GrantedKey::store(session.state(), session.record.repository, &rewritten.keys).await?;
        (manifest.runs, manifest.last_repacked) = (rewritten.runs, rewritten.last_repacked);
        Ok(rewritten.report)
    }
}

/// Returns whether an automatic prune would save enough bytes or objects.
fn is_worthwhile(planned: &PruneReport, options: &Options) -> bool {
    let objects_uploaded = planned.bytes_uploaded.div_ceil(options.objects.capacity as u64);
    planned.bytes_freed() > planned.bytes_live / 100 * AUTOMATIC_GAIN_PERCENT_MIN
        || planned.repacked.objects > objects_uploaded + planned.objects_live * AUTOMATIC_GAIN_PERCENT_MIN / 100
}

async fn sweep(session: &ClaimedSite, grace: Duration, dry_run: bool) -> Result<SweepReport> {
    // An adoption that is under way builds on runs that this cluster may since have released.
    session.check_owner().await?;
    let now = session.view().await?.time_excluding_jumps(grace);
    let repository = session.repository();
    let listing = repository.list().await?;
    if !dry_run {
        // An import of a copy that lacked the commits in this listing could refer to tiered blocks that they have released.
        session.view().await?;
        session.maintainer.context.state.until_copied().await;
    }
    Ok(listing.sweep(SweepOptions { grace, now, dry_run }).await?)
}

impl Edit {
    fn apply(self, commit: &mut NewCommit<'_>, policies: &[PolicyTarget], site: &str, epoch: Epoch) -> Result<()> {
        let now = commit.time();
        let manifest = &mut commit.manifest;
        let Some(backup) = manifest.backups.iter_mut().find(|backup| backup.epoch == epoch) else {
            return Err(MaintenanceError::NoBackup { site: site.to_owned(), epoch });
        };
        match self {
            Self::Hold => {
                backup.held = true;
                manifest.undelete(epoch);
            }
            Self::Release => backup.held = false,
            Self::Undelete => manifest.undelete(epoch),
            Self::Delete => delete(manifest, policies, epoch, now)?,
        }
        Ok(())
    }
}

fn delete(manifest: &mut Manifest, policies: &[PolicyTarget], epoch: Epoch, now: Timestamp) -> Result<()> {
    let retained: Vec<_> = manifest.retained().cloned().collect();
    let decision = retention::decide(&retained, policies).into_iter().find(|decision| decision.epoch == epoch);
    let reasons = decision.into_iter().flat_map(|decision| decision.reasons);
    if let Some(reason) = reasons.filter(Reason::forbids_deletion).min() {
        return Err(MaintenanceError::Protected { epoch, reason });
    }
    manifest.delete(epoch, now);
    Ok(())
}
