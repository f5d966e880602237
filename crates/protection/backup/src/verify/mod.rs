//! Verifies repositories, and heals them from the cluster's own data.
//!
//! A verification needs no private key and no lock. Its durable steps, in order:
//!
//! 1. Damaged copies of metadata are rewritten from their mirrors, and a lost head from the cluster's copy.
//! 2. Missing and corrupt data objects ([`scan`]) are recorded in Raft, so that no worker deduplicates against them.
//! 3. Their blocks are uploaded again from local replicas, and the new locations are committed.
//! 4. The tiered blocks are compared with the tables and the granted keys, and their addresses are updated.
//! 5. The result is recorded in Raft ([`Verification`]), with the files that remain damaged.
//!
//! A crash after step 2 leaves the record marked as suspect, and the [`VerificationTask`] repeats the verification.
//!
//! [`blocks`] serves the opposite direction, and [`protection`] reports on single paths.

mod blocks;
mod job;
mod protection;
mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::job::Progress;
use control::{StateError, Task, TaskRunner};
use namespace::{StoreError, View};
use repo::mirror::Damage;
use repo::names::Name;
use repo::{CommitKind, Corrupt, DamagedFiles, Interval, Inventory, ObjectNumber};
use runtime::{Clock, Metrics};
use types::{Generation, Site, SiteId, TargetId};
use wire::{Failure, v1};

pub use self::blocks::{SiteBlocks, encode_block, find_lost_blocks};
pub use self::job::Verify;
pub(crate) use self::job::job_error;
pub use self::protection::describe_path;
use self::scan::{Findings, Scan};
use crate::continuous::Journal;
use crate::metrics::{Definition, Gauges};
pub use crate::plan::resolve;
use crate::sites::maintenance::session::ClaimedSite;
use crate::sites::maintenance::{Result, tiered};
use crate::sites::verification::{Checkpoint, RETRY_DELAY};
pub use crate::sites::verification::{Drill, ReadData, Verification};
use crate::sites::{OpenRepository, SiteHead};
use crate::{Maintainer, MaintenanceError};

/// Damaged files and metadata objects that the record names.
const NAMED_MAX: usize = 100;
/// Lost objects that the record lists, in about 2 MiB. Workers notice any other missing object by themselves.
const LOST_MAX: usize = 100_000;

/// A site's state at one moment.
struct Target {
    site: Site,
    record: Verification,
    checkpoint: Checkpoint,
    /// The last confirmed interval of each policy's current journal.
    tails: Vec<(TargetId, Interval)>,
    /// The [`Journal::checksums`] of all policies.
    checksums: BTreeMap<u64, u64>,
}

impl Maintainer {
    /// Verifies and heals a site's repository, and records the result.
    ///
    /// # Errors
    /// The verification could not be completed, which is recorded as well.
    pub async fn verify(&self, id: SiteId, read: ReadData, progress: &Progress) -> Result<v1::VerifyReport> {
        let target = self.target(id).await?;
        let site = target.site.clone();
        let result = Box::pin(self.verify_and_heal(target, read, progress)).await;
        if let Err(error) = &result {
            let failure = (self.context.now(), error.explain());
            Verification::update(&self.context, &site, |record| record.failure = Some(failure.clone())).await?;
        }
        result
    }

    async fn verify_and_heal(&self, target: Target, read: ReadData, progress: &Progress) -> Result<v1::VerifyReport> {
        let lost_head = Box::pin(self.heal_head(&target.site)).await?;
        let reported_head = target.record.lost_head.clone().filter(|_| lost_head.is_none());
        let target = if lost_head.is_some() { self.target(target.site.id).await? } else { target };
        let (target, mut found) = Box::pin(self.scan_head(target, read, progress)).await?;
        found.metadata.extend(lost_head);
        // Before healing, which may fail. From now on, the locks of the former versions are not extended.
        if found.overwritten > 0 && target.record.locks.accepted().is_some() {
            let note = |record: &mut Verification| {
                record.overwritten_objects = found.overwritten.max(record.overwritten_objects)
            };
            Verification::update(&self.context, &target.site, note).await?;
        }
        progress.begin("healing");
        self.restart_journals(&target, &mut found).await?;
        let DamagedFiles { files, total, current, objects: mut lost } = Box::pin(self.heal(&target, &found)).await?;
        found.tiered = Box::pin(self.verify_tiered(target.site.id)).await?;
        // No backup need use a tiered block, so its object may be missing from `lost`.
        let view = self.context.state.latest().await?;
        let suspects = found.lost.keys().copied().collect();
        let (objects, lost_tiered_bytes) = tiered::tiered_in(view, target.site.id, &suspects).await?;
        lost.extend(objects);
        let unrepaired = found.metadata.iter().filter(|damage| !damage.is_repaired).take(NAMED_MAX);
        let unrepaired: Vec<_> = unrepaired.map(ToString::to_string).collect();
        let record = Verification::update(&self.context, &target.site, |record| {
            // Keep what a concurrent verification has found.
            record.lost.retain(|object| !target.record.lost.contains(object) && !found.lost.contains_key(object));
            record.lost.extend(lost.iter().take(LOST_MAX));
            (record.suspected, record.failure, record.failed_read) = (None, None, None);
            (record.damaged_files, record.damaged_files_total) = (files.clone(), total);
            record.lost_tiered_bytes = lost_tiered_bytes;
            record.missing_tiered_blocks = found.tiered.missing;
            record.keyless_tiered_blocks = found.tiered.keyless;
            record.watermark = found.watermark;
            record.unread_rewrites = found.unread_rewrites;
            record.damaged_inodes.clone_from(&current);
            record.damaged_metadata.clone_from(&unrepaired);
            // The alert outlasts the verification that raised it, since the loss may have been an attack.
            record.lost_head.take_if(|lost| reported_head.as_ref() == Some(lost));
            record.verified = Some(target.checkpoint.clone());
            record.metadata_cursor.clone_from(&found.metadata_cursor);
            record.object_bytes = found.counts.bytes;
            record.archived_objects = found.archived;
            record.pass.clone_from(&found.pass);
            record.data_read = found.completed.clone().or(record.data_read.take());
        });
        let status = record.await?.status(&target.site);
        Ok(v1::VerifyReport { status: Some(status), ..found.report(&lost) })
    }

    /// Finds the tiered blocks that the nodes cannot read, and updates the addresses of those that have only moved.
    async fn verify_tiered(&self, id: SiteId) -> Result<tiered::Survey> {
        if !self.context.state.read(|view| view.tiered_usage()).await?.contains_key(&id) {
            return Ok(tiered::Survey::default());
        }
        let session = Box::pin(ClaimedSite::open(self, id)).await?;
        let view = session.view().await?;
        let head = view.site(id)?.state.head;
        let mut survey = Box::pin(tiered::survey(&session, view)).await;
        let view = session.view().await?;
        // A prune may have deleted the tables meanwhile.
        if !survey.as_ref().is_ok_and(|found| found.keyless + found.missing == 0) && view.site(id)?.state.head != head {
            survey = Box::pin(tiered::survey(&session, view)).await;
        }
        let survey = survey?;
        // Until the sweep, a block without a key is still readable at its old address.
        if survey.moved > 0 && survey.keyless == 0 {
            Box::pin(tiered::update_addresses(&session)).await;
        }
        Ok(survey)
    }

    /// Rewrites the newest commit if the site has lost it, or supersedes it if its corrupt copies cannot be deleted.
    async fn heal_head(&self, record: &Site) -> Result<Option<Damage>> {
        let Some(commit) = &record.state.head else { return Ok(None) };
        let OpenRepository { site, keys, .. } = self.context.repositories(&self.options).open(record).await?;
        let head = SiteHead::new(&*self.context.state, record, &site, &keys);
        if head.is_intact(commit).await? {
            return Ok(None);
        }
        let Some((_, true)) = head.recover::<MaintenanceError>(commit, Corrupt::Replace).await? else {
            return Ok(None);
        };
        if !head.is_intact(commit).await? {
            self.commit_unchanged(record.id, CommitKind::Catalog).await?;
        }
        let reason = "no intact copy of it or of its manifest".to_owned();
        Ok(Some(Damage { name: commit.name.clone(), reason, has_intact_copy: false, is_repaired: true }))
    }

    /// Scans the repository. What seems lost may have been pruned meanwhile, so new damage is confirmed against the newest
    /// commit.
    async fn scan_head(&self, target: Target, read: ReadData, progress: &Progress) -> Result<(Target, Findings)> {
        let found = self.scan(&target, read, progress).await;
        if !found.as_ref().is_ok_and(|found| found.is_known(&target.record)) {
            let newest = self.target(target.site.id).await?;
            if newest.site.state.head != target.site.state.head {
                let found = self.scan(&newest, read, progress).await?;
                return Ok((newest, found));
            }
        }
        Ok((target, found?))
    }

    async fn scan(&self, target: &Target, read: ReadData, progress: &Progress) -> Result<Findings> {
        let inventory = Box::pin(self.inventory(&target.site)).await?;
        Ok(Box::pin(Scan { context: &self.context, inventory: &inventory, target, progress }.run(read)).await?)
    }

    /// Replaces each current journal that has a gap, or has lost its end, with a new one from the same backup.
    async fn restart_journals(&self, target: &Target, found: &mut Findings) -> Result<(), StateError> {
        for &(policy, last) in &target.tails {
            let is_listed =
                found.journals.tails.iter().any(|tail| tail.journal == last.journal && tail.number >= last.number);
            if !is_listed {
                let name = Name::Journal(last).to_string();
                let reason = "missing; started a new journal".to_owned();
                found.metadata.push(Damage { name, reason, has_intact_copy: false, is_repaired: false });
            }
            if !is_listed || found.journals.broken.contains(&last.journal) {
                let restart = |record: &mut Journal| {
                    if record.position.as_ref().is_some_and(|position| position.journal == last.journal) {
                        (record.position, record.prepared) = (None, None);
                    }
                };
                Journal::update(&self.context, policy, restart).await?;
            }
        }
        Ok(())
    }

    /// Uploads the blocks of lost objects again. Returns what remains damaged.
    async fn heal(&self, target: &Target, found: &Findings) -> Result<DamagedFiles> {
        let lost: BTreeSet<_> = found.lost.keys().copied().collect();
        if lost.is_empty() {
            return Ok(DamagedFiles::default());
        }
        let Target { site, record, .. } = target;
        if record.suspected.is_none() && lost.is_subset(&record.lost) {
            // Healing rewrites all tables, and has already failed to find this data. Only current files can have returned.
            let damaged = Box::pin(self.damaged_files(site.id, &lost)).await?;
            if damaged.objects == lost && damaged.current.is_empty() {
                return Ok(damaged);
            }
        }
        tracing::warn!(site = %site.name, objects = lost.len(), "healing lost data objects");
        let now = self.context.now();
        let suspect = |record: &mut Verification| {
            record.lost.extend(lost.iter().take(LOST_MAX));
            record.suspected = Some(now);
        };
        Verification::update(&self.context, site, suspect).await?;
        Box::pin(self.evacuate(site.id, lost.clone())).await.map_err(|cause| MaintenanceError::Heal(cause.into()))?;
        Box::pin(self.damaged_files(site.id, &lost)).await
    }

    async fn damaged_files(&self, id: SiteId, lost: &BTreeSet<ObjectNumber>) -> Result<DamagedFiles> {
        let inventory = Box::pin(self.inventory(&self.target(id).await?.site)).await?;
        Ok(Box::pin(inventory.damaged_files(lost, None, NAMED_MAX)).await?)
    }

    async fn target(&self, id: SiteId) -> Result<Target, StateError> {
        let time = self.context.now();
        let read = move |view: View| {
            let site = view.site(id)?;
            let policies = view.policies_at(id)?;
            let mut tails = Vec::new();
            let mut checksums = BTreeMap::new();
            for policy in &policies {
                let journal = Journal::of(&view, policy.target_id())?;
                checksums.extend(journal.checksums.clone());
                let last = journal.resumable(&view, policy).and_then(|position| position.last);
                tails.extend(last.map(|(interval, _)| (policy.target_id(), interval)));
            }
            let backups =
                policies.into_iter().filter_map(|policy| Some((policy.spec.name, policy.target.base?))).collect();
            let record = Verification::of(&view, &site)?;
            Ok::<_, StateError>(Target { record, site, checkpoint: Checkpoint { time, backups }, tails, checksums })
        };
        self.context.state.read(read).await
    }

    async fn inventory(&self, record: &Site) -> Result<Inventory> {
        let OpenRepository { site, keys, .. } = self.context.repositories(&self.options).open(record).await?;
        repo::check_owner(&site, record.repository, record.generation).await?;
        let head = record.state.head.as_ref().map(|head| head.name.as_str());
        Ok(Inventory::open(&site, record.repository, &keys, head).await?)
    }
}

/// How often the records are read.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long a verification waits for a disk that is away. Then it fails, since the disk may be lost.
const ABSENCE_MAX: Duration = Duration::from_hours(35 * 24);

/// Exported as `repository_NAME{site}`.
const GAUGES: [Definition<Verification>; 9] = [
    ("healthy", "1 unless a verification or drill failed or left damage", |of| Some(of.problems("").is_empty().into())),
    ("lost_objects", "Missing or corrupt data objects that backups reference", |of| of.lost.len().try_into().ok()),
    ("damaged_files", "Files that some backup cannot restore", |of| of.damaged_files_total.try_into().ok()),
    ("verified_timestamp_seconds", "Unix time of the last verification", |of| Some(of.verified.as_ref()?.time.seconds)),
    ("data_read_timestamp_seconds", "Unix time since which all data has been read", |of| {
        Some(of.data_read.as_ref()?.time.seconds)
    }),
    ("drill_passed", "1 if the last restore drill passed", |of| Some(of.drill.as_ref()?.failure.is_none().into())),
    ("drill_timestamp_seconds", "Unix time of the last restore drill", |of| Some(of.drill.as_ref()?.time.seconds)),
    ("drills_passed", "Restore drills that have passed", |of| of.drills_passed.try_into().ok()),
    ("drills_failed", "Restore drills that have failed", |of| of.drills_failed.try_into().ok()),
];

/// Starts the verifications that are due, on the leader, and exports their results as metrics, on every node.
struct VerificationTask {
    maintainer: Maintainer,
    gauges: Gauges<Verification>,
}

impl Task for VerificationTask {
    type Error = Failure;

    async fn step(&mut self, _: &Clock) -> Result<Duration, Failure> {
        let read = |view: View| -> Result<Vec<_>, StoreError> {
            view.sites()?.into_iter().map(|site| Verification::of(&view, &site).map(|record| (site, record))).collect()
        };
        let records = self.maintainer.context.state.read_local(read).await?;
        self.gauges.set(&records.iter().map(|(site, record)| (vec![("site", site.name.clone())], record)).collect());
        self.maintainer.start_due(records).await?;
        Ok(INTERVAL)
    }
}

impl Maintainer {
    /// Starts the background task of verification.
    pub fn schedule_verifications(self, runner: &TaskRunner, metrics: &Metrics) {
        let gauges = Gauges::new(metrics, "repository", &GAUGES);
        runner.spawn("verification", VerificationTask { maintainer: self, gauges });
    }

    async fn start_due(&self, records: Vec<(Site, Verification)>) -> Result<(), Failure> {
        for (site, record) in records {
            let now = self.context.now();
            if !self.context.state.is_leader() || site.state.head.is_none() || site.is_read_only() {
                continue;
            }
            // A later time comes from a clock that was ahead.
            let latest_due = now.plus(record.period()).plus(namespace::TIME_SLACK);
            // After a move or an adoption, the results are those of another place or another history.
            let is_outdated = record.watermark.is_some_and(|mark| Some(mark.generation) < head_generation(&site));
            if record.first_seen.is_none() {
                Verification::update(&self.context, &site, |record| record.first_seen = Some(now)).await?;
            } else if is_outdated || record.next_run().is_some_and(|due| due <= now || due > latest_due) {
                if record.next_run().is_some_and(|due| now < due.plus(ABSENCE_MAX)) && self.is_away(&site).await {
                    continue;
                }
                let job = Verify::new(&site, record.scheduled_read(now));
                self.context.jobs().start_scheduled(&job, record.period().min(RETRY_DELAY)).await?;
            }
        }
        Ok(())
    }
}

/// Returns the generation that a verification would find. That of the site is ahead of it until the move or adoption has committed.
fn head_generation(site: &Site) -> Option<Generation> {
    let Ok(Name::Commit { writer, .. }) = site.state.head.as_ref()?.name.parse::<Name>() else { return None };
    Some(writer.generation)
}
