//! Expires backups and reclaims their space (docs/protocols/protection-repository.md#mark-and-sweep). Healing is the
//! same repacking.
//!
//! Each operation holds the site's maintenance lock, and ends in one commit. After an interruption, the supervisor
//! completes a commit that was already prepared, and releases the lock. A prune's job then runs it again from the start.

mod full_site;
mod job;
mod local;
mod task;

use std::collections::BTreeSet;
use std::time::Duration;

use control::StateError;
use control::job::Progress;
use namespace::View;
use repo::{
    Amount, CommitKind, Manifest, NewCommit, ObjectNumber, PruneOptions, PruneReport, SoftDelete, SweepOptions,
    SweepReport,
};
use site::Operation;
use types::{Epoch, PolicyId, PolicySpec, PolicyTarget, Site, SiteId, Timestamp};

pub use self::job::Prune;
use self::local::ClusterBlocks;
use crate::retention::{self, Decision, Reason, Suspension};
use crate::sites::history::{Change, apply_soft_delete};
use crate::sites::maintenance::session::{ClaimedSite, Lock};
use crate::sites::maintenance::{Maintainer, MaintenanceError, tiered};
use crate::sites::{GrantedKey, SiteHead, SiteHistory, SiteSpace};

/// An automatic prune rewrites the tables only to free at least this percentage of the live data.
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
    ) -> Result<Vec<Decision>, MaintenanceError> {
        if self == Self::Healing {
            return Ok(Vec::new());
        }
        let now = apply_soft_delete(manifest, view, site.id)?;
        match self {
            Self::ManualPrune | Self::AutomaticPrune => {
                return Ok(retention::apply(manifest, policies, &Suspension::of(view)?, now));
            }
            // An earlier attempt may have committed the deletion.
            Self::Deletion(epoch) if manifest.backups.iter().any(|backup| backup.epoch == epoch) => {
                Edit::Delete.apply(manifest, policies, &site.name, epoch, now)?;
            }
            Self::Deletion(_) | Self::Healing => {}
        }
        Ok(Vec::new())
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
    /// Applies retention, repacks, and deletes what has been unused for `grace`. Waits for running backups first.
    ///
    /// Dropping the future is safe at any point.
    pub async fn prune(&self, site: SiteId, grace: Duration) -> Result<Pruned, MaintenanceError> {
        self.prune_for(Purpose::ManualPrune, site, grace, &Progress::default()).await
    }

    pub(crate) async fn prune_for(
        &self,
        purpose: Purpose,
        site: SiteId,
        grace: Duration,
        progress: &Progress,
    ) -> Result<Pruned, MaintenanceError> {
        let session = Box::pin(ClaimedSite::open(self, site)).await?;
        let session = session.stopping_at_hold(&[Operation::Put, Operation::Delete]);
        let lock = session.lock().await?;
        let mut deleted = Amount::default();
        let mut result = Box::pin(self.rewrite(&lock, PruneOptions::default(), purpose, progress)).await;
        if result.as_ref().is_err_and(MaintenanceError::is_site_full) {
            result = Box::pin(self.rewrite_full_site(&lock, purpose, grace, progress, &mut deleted)).await;
        }
        Box::pin(self.forget_deleted(&lock)).await;
        lock.release(result.is_ok()).await?;
        let pruned = result?;
        Box::pin(tiered::update_addresses(&session)).await;
        progress.begin("deleting");
        let mut sweep = Box::pin(sweep(&session, grace, false)).await?;
        sweep.deleted += deleted;
        if sweep.deleted.objects > 0 {
            SiteSpace::clear_refusal(&self.context, site).await;
        }
        Ok(Pruned { sweep, ..pruned })
    }

    /// Returns what [`Maintainer::prune`] would do, without changing anything.
    pub(crate) async fn prune_dry_run(&self, site: SiteId, grace: Duration) -> Result<Pruned, MaintenanceError> {
        let session = Box::pin(ClaimedSite::open(self, site)).await?;
        let (head, policies) = session.head().await?;
        let mut manifest = head.map(|head| head.manifest).unwrap_or_default();
        let decisions =
            Purpose::ManualPrune.expire(&mut manifest, &policies, &session.record, &session.view().await?)?;
        let roots = Box::pin(tiered::roots(&session)).await?;
        let objects = Box::pin(repo::Prune::plan(session.resources(), &manifest, roots, PruneOptions::default()))
            .await?
            .report()
            .clone();
        let sweep = Box::pin(sweep(&session, grace, true)).await?;
        Ok(Pruned { decisions, objects, sweep, soft_delete: manifest.soft_delete })
    }

    /// Returns what retention would decide for the backups of `spec.name` at the site `id`, oldest first, if the policy
    /// had these settings. Someone is waiting for it, so it neither retries nor waits for a prune.
    pub async fn preview_retention(&self, spec: PolicySpec, id: SiteId) -> Result<Vec<Decision>, MaintenanceError> {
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

    /// Uploads the blocks of lost or corrupt objects again, so that all retained backups use the new copies. Waits for
    /// running backups first. Expires and deletes nothing.
    pub async fn evacuate(&self, site: SiteId, damaged: BTreeSet<ObjectNumber>) -> Result<(), MaintenanceError> {
        let session = Box::pin(ClaimedSite::open(self, site)).await?;
        let lock = session.lock().await?;
        let options = PruneOptions { damaged, unused_percent_max: None, ..PruneOptions::default() };
        let result = Box::pin(self.rewrite(&lock, options, Purpose::Healing, &Progress::default())).await;
        lock.release(false).await?;
        Box::pin(tiered::update_addresses(&session)).await;
        result.map(drop)
    }

    /// Changes a backup. Does not wait for running backups, except to delete from a full site.
    ///
    /// # Errors
    /// There is no such backup, it may not be deleted, or as for [`Maintainer::prune`].
    pub async fn edit(&self, site: SiteId, backup: Epoch, edit: Edit) -> Result<(), MaintenanceError> {
        let session = Box::pin(ClaimedSite::open(self, site)).await?.stopping_at_hold(&[Operation::Delete]);
        if edit == Edit::Delete {
            Box::pin(self.check_minimum_retention(&session, backup)).await?;
        }
        let lock = session.lock().await?;
        let name = &session.record.name;
        let change = |commit: &mut NewCommit<'_>, policies: &[PolicyTarget]| {
            let now = commit.time();
            edit.apply(&mut commit.manifest, policies, name, backup, now)
        };
        let mut result = Box::pin(lock.commit(CommitKind::Catalog, &change)).await;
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
    async fn check_minimum_retention(&self, session: &ClaimedSite, epoch: Epoch) -> Result<(), MaintenanceError> {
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

    /// Marks, repacks and commits. Sweeps nothing.
    async fn rewrite(
        &self,
        lock: &Lock<'_>,
        options: PruneOptions,
        purpose: Purpose,
        progress: &Progress,
    ) -> Result<Pruned, MaintenanceError> {
        progress.begin("waiting for backups");
        if purpose == Purpose::Healing {
            lock.interrupt_jobs().await?;
        }
        lock.wait_for_jobs().await?;
        progress.begin("marking");
        let (head, policies) = lock.session.head().await?;
        let is_pruned = head.as_ref().is_some_and(|head| head.commit.kind == CommitKind::Prune);
        let record = &lock.session.record;
        let before = head.map(|head| head.manifest);
        let mut manifest = before.clone().unwrap_or_default();
        let decisions = purpose.expire(&mut manifest, &policies, record, &lock.session.view().await?)?;
        let unused_keys = Box::pin(tiered::unused_keys(lock.session)).await?;
        let roots = Box::pin(tiered::roots(lock.session)).await?;
        let options = PruneOptions { objects: self.object_options(&policies), ..options };
        let prune = Box::pin(repo::Prune::plan(lock.session.resources(), &manifest, roots, options)).await?;
        let planned = prune.report();
        let rewrites = match purpose {
            Purpose::ManualPrune => !is_pruned || planned.bytes_freed() > 0 || !decisions.iter().all(Decision::is_kept),
            Purpose::AutomaticPrune => planned.bytes_freed() > planned.bytes_live / 100 * AUTOMATIC_GAIN_PERCENT_MIN,
            Purpose::Healing => true,
            Purpose::Deletion(backup) => manifest.deletion(backup).is_none(),
        };
        let (pruned, objects) = if rewrites {
            // A prune can download a block that it does not find. For healing, any snapshot may have the last copy.
            let state = &self.context.state;
            let further =
                if purpose == Purpose::Healing { state.read(|view| view.snapshots()).await? } else { Vec::new() };
            let local = ClusterBlocks::new(self.context.clone(), lock.session.keys.clone(), &policies, &further);
            progress.begin_transfer("repacking", planned.bytes_uploaded);
            let mut second = tiered::second_recipient(lock.session).await?;
            let on_upload = |bytes| progress.set_bytes(bytes);
            let applied = Box::pin(prune.apply(lock.writer(), &local, second.as_mut(), &on_upload)).await?;
            // Before the commit, after which tiered blocks depend on them.
            let added = second.map(|second| second.added).unwrap_or_default();
            GrantedKey::store(&**state, lock.session.record.repository, &added).await?;
            applied
        } else {
            // The commit is still needed, to release superseded runs and the leftovers of failed jobs.
            (manifest.clone(), PruneReport { bytes_live: planned.bytes_live, ..PruneReport::default() })
        };
        let result =
            Pruned { decisions, objects, sweep: SweepReport::default(), soft_delete: pruned.soft_delete.clone() };
        if purpose == Purpose::Healing && pruned == manifest {
            return Ok(result);
        }
        let replace = |commit: &mut NewCommit<'_>, _: &[PolicyTarget]| {
            commit.manifest.clone_from(&pruned);
            Ok(())
        };
        progress.begin("committing");
        if purpose != Purpose::Healing
            && !crate::run::awaits_resumption(&lock.session.view().await?, record.id).map_err(StateError::from)?
        {
            lock.forget_failed_jobs().await?;
        }
        let expiring =
            if matches!(purpose, Purpose::ManualPrune | Purpose::AutomaticPrune) { &policies[..] } else { &[] };
        SiteHistory::note(&self.context, record, Change { before: before.as_ref(), after: &pruned, expiring }).await?;
        Box::pin(lock.commit(CommitKind::Prune, &replace)).await?;
        tiered::delete_keys(lock.session, &unused_keys).await;
        Ok(result)
    }
}

async fn sweep(session: &ClaimedSite, grace: Duration, dry_run: bool) -> Result<SweepReport, MaintenanceError> {
    // An adoption that is under way builds on runs that this cluster may since have released.
    session.check_owner().await?;
    let now = session.view().await?.time_excluding_jumps(grace);
    Ok(session.repository().list().await?.sweep(SweepOptions { grace, now, dry_run }).await?)
}

impl Edit {
    fn apply(
        self,
        manifest: &mut Manifest,
        policies: &[PolicyTarget],
        site: &str,
        epoch: Epoch,
        now: Timestamp,
    ) -> Result<(), MaintenanceError> {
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
            Self::Delete => {
                let retained: Vec<_> = manifest.retained().cloned().collect();
                let decision =
                    retention::decide(&retained, policies).into_iter().find(|decision| decision.epoch == epoch);
                let reasons = decision.into_iter().flat_map(|decision| decision.reasons);
                if let Some(reason) = reasons.filter(Reason::forbids_deletion).min() {
                    return Err(MaintenanceError::Protected { epoch, reason });
                }
                manifest.delete(epoch, now);
            }
        }
        Ok(())
    }
}
