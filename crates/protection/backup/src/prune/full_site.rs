//! Pruning a site that has no space for the prune's own objects (docs/protocols/protection-repository.md#full-sites).
//!
//! The usual order is reversed: objects are deleted first, and the commit follows. The durable steps:
//!
//! 1. Raft records that no later job may use the objects: failed jobs and repacked objects are forgotten, and unused objects count as lost.
//!    It also records the backups that are being removed.
//! 2. The lock is confirmed. Every job that can start from now on sees step 1, even if this node then loses the lock.
//! 3. The objects are deleted.
//! 4. The prune commits.
//!
//! A crash before step 4 leaves tables that list missing objects, and the backups that were being removed, which may need
//! them. No other backup does. The next prune removes only those that retention expires, so an alert asks for their deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::job::Progress;
use repo::{Amount, Head, Manifest, ObjectNumber, PruneOptions, SweepOptions, Writer};
use types::{Epoch, JobPhase};

use super::{Pruned, Pruner, Purpose, sweep};
use crate::sites::maintenance::session::{ClaimedSite, Lock};
use crate::sites::maintenance::{Maintainer, MaintenanceError, Result, tiered};
use crate::sites::upkeep::SavedReplacement;
use crate::sites::{SiteSpace, Verification, space};

/// Unused objects that are deleted ahead of the commit. Raft lists them in about 200 KiB.
const DISCARDED_MAX: usize = 10_000;

impl Pruner<'_> {
    /// Like [`Self::rewrite`], but first makes room, and adds what it deletes to `deleted`. Repacks only as much as
    /// is likely to fit, and nothing if that fails too. The caller must have waited for running jobs.
    pub async fn rewrite_full_site(&self, lock: &Lock<'_>, grace: Duration, deleted: &mut Amount) -> Result<Pruned> {
        let Self { maintainer, purpose, progress } = *self;
        let record = &lock.session.record;
        let mut discarded = BTreeSet::new();
        let mut repacks = !matches!(purpose, Purpose::Deletion(_));
        loop {
            progress.begin("making room");
            *deleted += Box::pin(maintainer.make_room(lock, purpose, grace, &mut discarded)).await?;
            let room = space::measure(&maintainer.context, record).await.map_or(deleted.bytes, |space| space.free);
            // The other half is for the tables.
            let options =
                PruneOptions { repack_bytes_max: if repacks { room / 2 } else { 0 }, ..PruneOptions::default() };
            let rewrite = async {
                lock.complete_commit().await?;
                self.rewrite(lock, options, None).await
            };
            match Box::pin(rewrite).await {
                Ok(rewritten) => {
                    let forget = |known: &mut Verification| known.lost.retain(|object| !discarded.contains(object));
                    Verification::update(&maintainer.context, record, forget).await?;
                    return Ok(rewritten);
                }
                Err(error) if error.is_site_full() && repacks => repacks = false,
                Err(error) => {
                    SiteSpace::note_refusal(&maintainer.context, record.id, error.refusal()).await;
                    return Err(Box::pin(explain_held_space(lock.session, purpose, error)).await);
                }
            }
        }
    }
}

impl Maintainer {
    /// Makes room for the deletion of a backup. Without soft delete, that includes the data that no other backup needs.
    pub(super) async fn delete_from_full_site(&self, lock: &Lock<'_>, backup: Epoch) -> Result<()> {
        match lock.wait_for_jobs().await {
            Err(MaintenanceError::CommitDoesNotFit { .. }) => {}
            result => result?,
        }
        let pruner = Pruner { maintainer: self, purpose: Purpose::Deletion(backup), progress: &Progress::default() };
        Box::pin(pruner.rewrite_full_site(lock, self.options.prune_grace, &mut Amount::default())).await.map(drop)
    }

    /// Forgets the half-deleted backups that are no longer listed. A failure only leaves their alert in force.
    pub(super) async fn forget_deleted(&self, lock: &Lock<'_>) {
        let site = lock.session.record.id;
        let known = self.context.state.read_local(move |view| SiteSpace::of(&view, site)).await;
        if known.is_ok_and(|known| !known.half_deleted.is_empty())
            && let Ok((head, _)) = lock.session.head().await
        {
            let listed = head.map(|head| epochs(&head.manifest)).unwrap_or_default();
            let forget = |space: &mut SiteSpace| space.half_deleted.retain(|epoch| listed.contains(epoch));
            SiteSpace::update(&self.context, site, forget).await;
        }
    }

    /// Deletes what it can without a commit. Adds the objects that the head's tables still list to `discarded`.
    async fn make_room(
        &self,
        lock: &Lock<'_>,
        purpose: Purpose,
        grace: Duration,
        discarded: &mut BTreeSet<ObjectNumber>,
    ) -> Result<Amount> {
        let record = &lock.session.record;
        let (head, policies) = lock.session.head().await?;
        let (state, jobs) = lock.state().await?;
        let own_ticket = state.maintenance.and_then(|lock| lock.ticket);
        // The sweep would take a commit of which one copy is stored for the head, and delete the confirmed one.
        let mut deleted = match own_ticket {
            Some(_) => Amount::default(),
            None => Box::pin(sweep(lock.session, grace, false)).await?.deleted,
        };
        let is_current = state.head.map(|head| head.number) == head.as_ref().map(|head| head.commit.number);
        let job_ticket = match Vec::from_iter(jobs.iter().map(|job| &job.phase))[..] {
            [] if is_current => None,
            [JobPhase::Committing(ticket)] if is_current => Some(ticket),
            // A job whose commit is not prepared may yet reference anything.
            _ => return Ok(deleted),
        };
        let mut manifest = head.as_ref().map(|head| head.manifest.clone()).unwrap_or_default();
        let retained: BTreeSet<_> = manifest.retained().map(|backup| backup.epoch).collect();
        purpose.expire(&mut manifest, &policies, record, &lock.session.view().await?)?;
        let removed = &retained - &epochs(&manifest);
        let mut heads = Vec::from_iter(head);
        if let Some(ticket) = job_ticket.or(own_ticket.as_ref()) {
            let prepared = Box::pin(Head::prepared(&lock.session.repository(), ticket)).await?;
            if job_ticket.is_some() {
                // Its runs have all rows of the head's. The backups that it expires are needed until it is stored.
                manifest.runs.clone_from(&prepared.manifest.runs);
                manifest.backups.extend(prepared.manifest.backups.last().cloned());
            }
            heads.push(prepared);
        }
        let is_immediate =
            matches!(purpose, Purpose::Deletion(_)) || (purpose == Purpose::ManualPrune && grace.is_zero());
        let unused = if is_immediate { self.unused(lock.session, &manifest).await? } else { BTreeMap::new() };
        discarded.extend(unused.values());
        Verification::update(&self.context, record, |known| known.lost.extend(unused.values())).await?;
        if !unused.is_empty() {
            SiteSpace::update(&self.context, record.id, |space| space.half_deleted.extend(&removed)).await;
        }
        lock.forget_failed_jobs().await?;
        SavedReplacement::discard(lock.session.state(), record.id, lock.writer()).await?;
        // An import of a copy that lacked these records, or the removal of a tiered file, could refer to the objects.
        lock.session.view().await?;
        self.context.state.until_copied().await;
        lock.session.check_owner().await?;
        lock.state().await?;
        let unused = unused.into_keys().collect();
        let options =
            SweepOptions { grace, now: lock.session.view().await?.time_excluding_jumps(grace), dry_run: false };
        deleted +=
            Box::pin(lock.session.repository().sweep_without_commit(&heads, lock.writer(), &unused, options)).await?;
        Ok(deleted)
    }

    /// Returns objects that neither the backups of `manifest` nor tiered blocks use.
    async fn unused(&self, session: &ClaimedSite, manifest: &Manifest) -> Result<BTreeMap<Writer, ObjectNumber>> {
        let roots = Box::pin(tiered::roots(session, session.view().await?)).await?;
        let prune = Box::pin(repo::Prune::plan(session.resources(), manifest, roots, PruneOptions::default())).await?;
        // The journal that an adopted backup came from may still be retained.
        let unused = prune.unused().iter().filter(|(writer, _)| !writer.is_journal());
        Ok(unused.take(DISCARDED_MAX).map(|(writer, number)| (*writer, *number)).collect())
    }
}

/// Adds to the error of a full site when its deleted backups release their space, if it has any.
async fn explain_held_space(session: &ClaimedSite, purpose: Purpose, error: MaintenanceError) -> MaintenanceError {
    if error.is_site_full()
        && let Ok((Some(Head { mut manifest, .. }), policies)) = session.head().await
        && let Ok(view) = session.view().await
        && purpose.expire(&mut manifest, &policies, &session.record, &view).is_ok()
        && let Some(next_purge) = manifest.soft_delete.next_purge_time()
    {
        return MaintenanceError::SpaceHeld { source: Box::new(error), next_purge };
    }
    error
}

fn epochs(manifest: &Manifest) -> BTreeSet<Epoch> {
    manifest.backups.iter().map(|backup| backup.epoch).collect()
}
