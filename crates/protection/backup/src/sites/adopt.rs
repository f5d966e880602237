//! Makes this cluster the owner of a repository (docs/protocols/protection-repository.md#repository-owner).
//!
//! The durable steps, in order: an owner object of a new generation fences the old owner, Raft records the generation
//! and the head, and a commit of that generation fixes the head. A failed adoption can be repeated.

use std::collections::BTreeSet;
use std::sync::Arc;

use control::StateError;
use namespace::{StoreError, View};
use repo::{BackupInfo, Bootstrap, CommitKind, NewCommit, Opened, RepoError, Repository, WriterKeys};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use site::Credentials;
use types::problem::{Problem, Remedy, Span};
use types::{
    Action, ClusterId, CommitReference, Condition, Epoch, ErrorKind, Generation, JobOperation, MaintenanceStep,
    Operation, Record, RecordUpdate, Site, SiteId, Timestamp, text,
};
use wire::Failure;

use super::admin::{Result, check_limit, site_failure};
use super::revert::ProbedStore;
use super::{DivergentBackups, SiteAdmin, SiteHistory, promotion, revert};
use crate::{Maintainer, MaintenanceError, Sites};

/// A site that does not know yet that this cluster has been promoted. Earlier promotions there do not make the cluster
/// read-only, and its adoption is recorded as a promotion. The record's name is the site ID.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PendingPromotion {
    /// This cluster's generation at the site before the adoption.
    pub(super) generation: Generation,
    /// The recovery point with which a standby was promoted. The cluster lacks what later backups have added.
    recovery_point: Option<Timestamp>,
}

impl Record for PendingPromotion {
    const KIND: &'static str = "pending promotion";
}

impl PendingPromotion {
    /// Adds the record of a site to `update`.
    pub fn mark(update: RecordUpdate, site: &Site, recovery_point: Option<Timestamp>) -> RecordUpdate {
        update.put(&site.id.to_string(), &Self { generation: site.generation, recovery_point }, Condition::Any)
    }

    /// Reads the record of a site. Performs blocking I/O.
    pub fn of(view: &View, site: SiteId) -> Result<Option<Self>, StoreError> {
        Ok(view.record(&site.to_string())?.map(|stored| stored.value))
    }
}

impl Maintainer {
    /// Ends the [`PendingPromotion`] of a site that this cluster owns. If that led to an adoption, or the adoption `is_new`,
    /// first fixes the head with a commit of the new generation.
    pub(super) async fn commit_adoption(&self, id: SiteId, is_new: bool) -> Result<(), MaintenanceError> {
        let state = &self.context.state;
        let read = move |view: View| Ok::<_, StateError>((view.site(id)?, PendingPromotion::of(&view, id)?));
        let (site, pending) = state.read(read).await?;
        let promotion = pending.filter(|pending| pending.generation < site.generation).map(|_| site.generation);
        if site.state.head.is_some() && (is_new || promotion.is_some()) {
            let record = |commit: &mut NewCommit<'_>, _: &[types::PolicyTarget]| {
                commit.manifest.promotion = commit.manifest.promotion.max(promotion);
                Ok(())
            };
            Box::pin(self.commit_with(id, CommitKind::Adopt, &record)).await?;
        }
        if pending.is_some() {
            state.propose(RecordUpdate::default().delete::<PendingPromotion>(&id.to_string(), Condition::Any)).await?;
        }
        Ok(())
    }

    /// After a promotion, holds the backups that are newer than this cluster's recovery point, or whose journals are: the next ones
    /// lack their changes, and must not displace them. If it has changed a policy's retention too, holds all of that policy.
    async fn hold_unseen(&self, site: &Site, repository: &Repository) -> Result<(), MaintenanceError> {
        let id = site.id;
        let read = move |view: View| Ok::<_, StateError>((PendingPromotion::of(&view, id)?, view.policies()?));
        let (Some(pending), policies) = self.context.state.read(read).await? else { return Ok(()) };
        let known = site.state.head.as_ref().map(|head| head.number);
        let mut tails = Box::pin(repository.journals()).await?.tails();
        tails.retain(|tail| tail.journal.generation > site.generation && Some(tail.time) > pending.recovery_point);
        let is_unseen = |backup: &BackupInfo| {
            (Some(backup.number) > known && Some(backup.snapshot_time) > pending.recovery_point)
                || tails.iter().any(|tail| tail.journal.anchor == backup.epoch)
        };
        let Some(newest) = repository.backups().iter().find(|backup| is_unseen(backup)) else { return Ok(()) };
        let json = if let Some(state) = newest.state { repository.read_state(state).await.ok() } else { None };
        let saved: Value = json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        let rules = |spec: &Value| ["name", "retention", "keep_within"].map(|field| spec.get(field).cloned());
        let saved = saved.get("policies").and_then(Value::as_array);
        let saved = Vec::from_iter(saved.into_iter().flatten().filter_map(|policy| policy.get("spec")).map(rules));
        let unseen = repository.backups().iter().filter(|backup| is_unseen(backup));
        let mut held = BTreeSet::from_iter(unseen.map(|backup| backup.epoch));
        for types::Policy { spec, .. } in policies {
            let has_changed = !saved.contains(&rules(&json!(spec)));
            let backups = repository.backups().iter().filter(|backup| has_changed && backup.policy == spec.name);
            held.extend(backups.map(|backup| backup.epoch));
        }
        Ok(SiteHistory::request_holds(&self.context, id, &held).await?)
    }
}

/// A site that the former members of a forced cluster can still write to
/// (docs/protocols/storage-cluster.md#forced-new-cluster).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct UnfencedSite {
    site: SiteId,
    /// The generation that they write with.
    generation: Generation,
}

impl Record for UnfencedSite {
    const KIND: &'static str = "unfenced site";
}

impl UnfencedSite {
    /// Returns the operation that stores the record for a site.
    pub fn mark(site: &Site) -> Operation {
        let record = Self { site: site.id, generation: site.generation };
        RecordUpdate::default().put(&site.id.to_string(), &record, Condition::Any).into()
    }

    /// Writes the next generation's owner object, unless there is one. This takes no leader, so a node can do it before it
    /// serves anything. [`SiteAdmin::fence_former_members`] then adopts the repository under that generation.
    pub async fn fence(self, view: View, sites: Arc<dyn Sites>, cluster: ClusterId) -> Result<()> {
        if self.generation == Generation::READ_ONLY {
            return Ok(());
        }
        let open = move || {
            let record = view.site(self.site).map_err(|error| site_failure(error.kind(), error.to_string()))?;
            let site = sites.open(&record).map_err(|error| failed(error.into()))?;
            Ok::<_, Failure>((site, record.repository))
        };
        let (site, repository) = runtime::blocking(open).await?;
        Bootstrap::new(repository).confirm(&site).await.map_err(failed)?;
        match repo::check_owner(&site, repository, self.generation).await {
            Ok(()) => repo::adopt(&site, repository, cluster, self.generation).await.map(drop).map_err(failed),
            Err(RepoError::Fenced { .. }) => Ok(()),
            Err(error) => Err(failed(error)),
        }
    }
}

impl SiteAdmin {
    /// Adopts this cluster's own repository under a new generation, and then deletes the record. Can be repeated.
    pub async fn fence_former_members(&self, unfenced: UnfencedSite) -> Result<()> {
        let state = &self.context().state;
        let sites = state.read(|view| view.sites()).await?;
        let is_written = |site: &&Site| site.id == unfenced.site && unfenced.generation != Generation::READ_ONLY;
        if let Some(record) = sites.iter().find(is_written) {
            Box::pin(self.supersede(record, unfenced.generation)).await?;
        }
        let done = RecordUpdate::default().delete::<UnfencedSite>(&unfenced.site.to_string(), Condition::Any);
        state.submit(None, done.into()).await?;
        Ok(())
    }

    async fn supersede(&self, record: &Site, former: Generation) -> Result<()> {
        let site = self.open(record).await?;
        match repo::check_owner(&site, record.repository, record.generation).await {
            // Another cluster has recovered from the repository, which has fenced the former members too.
            Err(RepoError::Fenced { cluster, .. }) if cluster != self.context().cluster => return Ok(()),
            Ok(()) | Err(RepoError::Fenced { .. }) => {}
            Err(error) => return Err(failed(error)),
        }
        if record.generation == former {
            let keys = self.repositories().keys(record).await;
            let keys = keys.map_err(|error| site_failure(error.kind(), error.explain()))?;
            let step = Box::pin(self.readopt(record, &site, &keys)).await?;
            let audit = RecordUpdate::default().audited(Action::AdoptSite, record.name.clone());
            self.context().state.submit(Some(self.principal.clone()), audit.into()).await?;
            return self.record_adoption(record, step).await;
        }
        Ok(self.maintainer.commit_adoption(record.id, true).await?)
    }

    /// Gives the nodes the keys of a site that the cluster owns, if this one lacks them, as after an import without the kit. The
    /// caller has compared them with the site's fingerprint.
    pub async fn restore_keys(&self, record: &Site, keys: &WriterKeys) -> Result<()> {
        if !record.awaits_adoption() && self.repositories().keys(record).await.is_err() {
            self.distribute(record, keys, &Credentials::default()).await?;
        }
        Ok(())
    }

    /// Adopts the repository of a site that a recovery has registered, that another cluster has adopted since, or that is
    /// newer than this cluster. The caller has recorded that in the audit log. For a site that awaits adoption, `record` may
    /// have another URL and other settings than the saved ones.
    pub async fn adopt(&self, record: Site, keys: &WriterKeys, credentials: Credentials) -> Result<Site> {
        if record.awaits_adoption() {
            let step = Box::pin(self.take_first(&record, keys, credentials)).await?;
            self.record_adoption(&record, step).await?;
        } else if let Some(step) = Box::pin(self.take_back(&record, keys)).await? {
            self.record_adoption(&record, step).await?;
        } else {
            self.maintainer.commit_adoption(record.id, false).await?;
        }
        Ok(self.record(record.id).await?)
    }

    async fn record_adoption(&self, record: &Site, step: MaintenanceStep) -> Result<()> {
        // The step chooses the new set IDs before it raises the revision, so the repository may have them already.
        let renewal =
            matches!(step, MaintenanceStep::Readopt { last_set: Some(_), .. }).then_some(MaintenanceStep::DropBases);
        let maintain = |step| Operation::from(JobOperation::Maintain { site: record.id, step });
        let operations: Vec<_> = std::iter::once(step).chain(renewal).map(maintain).collect();
        for result in self.context().state.submit_all(operations).await? {
            result?;
        }
        Ok(self.maintainer.commit_adoption(record.id, true).await?)
    }

    /// Makes the cluster read-only if one of its sites shows that a standby has been promoted. It must precede the adoption of
    /// `target`, which would fence that standby. Returns the cluster that has begun to take over `target`, and so may be such a
    /// standby, unless this one has been promoted too.
    ///
    /// # Errors
    /// The owner of `target` cannot be determined.
    pub async fn check_owners(&self, target: SiteId) -> Result<Option<ClusterId>> {
        let options = &self.maintainer.options.impatient();
        let state = &self.context().state;
        let sites = state.read(|view| view.sites()).await?;
        let check = |id| async move {
            let owner = Box::pin(promotion::find_owner(self.context(), options, id)).await;
            (id == target).then_some(owner)
        };
        let checks: Vec<_> = sites.iter().filter(|site| !site.is_read_only()).map(|site| check(site.id)).collect();
        let owner = futures::future::join_all(checks).await.into_iter().flatten().next().transpose()?;
        let Some(promotion::Owner::Adopting(rival)) = owner else { return Ok(None) };
        Ok(state.read(move |view| PendingPromotion::of(&view, target)).await?.is_none().then_some(rival))
    }

    /// Fences the old owner, distributes the site's secrets, and returns the step that records both.
    async fn take_first(&self, record: &Site, keys: &WriterKeys, credentials: Credentials) -> Result<MaintenanceStep> {
        let saved = self.record(record.id).await?;
        let writable = Site { generation: Generation(1), ..record.clone() };
        let site = self.open_unless_occupied(&writable, credentials.clone()).await?;
        let repository = Repository::with_keys(&site, record.repository, keys);
        if saved.is_at(&record.url, &record.settings) {
            Box::pin(self.check_not_empty(record, &site)).await?;
        } else {
            Box::pin(self.admit_copy(record, &repository)).await?;
        }
        // No generation before the arrival may write to the site, even if that has lost its owner objects.
        let above = Generation(record.state.arrival.0.saturating_sub(1));
        let taken = take_over(repository.clone(), self.context().cluster, above).await;
        let (generation, epoch, head) = taken.map_err(|error| not_adopted(record, error))?;
        self.maintainer.hold_unseen(record, &repository.list().await.map_err(failed)?).await?;
        let credentials = self.distribute(record, keys, &credentials).await?;
        let place = (*record != saved).then(|| Box::new(record.clone()));
        Ok(MaintenanceStep::Adopt { generation, credentials, epoch, head, place })
    }

    /// Fails unless a place other than the saved one has the repository, in a state that is not older than the saved site. The
    /// recovery kit may be from before a move, and the place that a site has left need not have a pointer.
    async fn admit_copy(&self, record: &Site, repository: &Repository<Opened>) -> Result<()> {
        check_limit(&record.settings)?;
        let refuse = |what: &'static str| {
            let problem = text!("{} {}", Span::address(&record.url), what);
            Err(site_failure(ErrorKind::Conflict, problem.remedy(Remedy::adopt_with_newest_kit(&record.name))))
        };
        match Bootstrap::new(record.repository).confirm(repository.site()).await {
            Err(RepoError::Missing { .. }) => return refuse("holds no repository"),
            confirmed => confirmed.map_err(failed)?,
        }
        repository.check_not_moved().await.map_err(|error| not_adopted(record, error))?;
        let listed = repository.clone().list().await.map_err(failed)?;
        if listed.head().map_or(Generation(1), |head| head.writer.generation) < record.state.arrival {
            return refuse("has a copy that is older than the site's last move or adoption");
        }
        let probed = repository.site().probe(&self.context().seed.uuid().to_string()).await;
        let probed = probed.map_err(|error| failed(error.into()))?;
        Ok(ProbedStore::note(self.context(), record, probed.conditional_create).await?)
    }

    /// Fails if a site has lost its repository. Only warns if there is another site, because a rebuild needs the adoption.
    async fn check_not_empty(&self, record: &Site, site: &site::Site) -> Result<()> {
        let confirmed = Bootstrap::new(record.repository).confirm(site).await;
        if !matches!(confirmed, Err(RepoError::Missing { .. })) {
            return confirmed.map_err(failed);
        }
        let Site { name, url, .. } = record;
        if self.context().state.read(|view| view.sites()).await?.len() > 1 {
            wire::warning::add(
                text!("{} holds no repository, so backups to it fail until it is rebuilt", Span::address(url))
                    .remedy(Remedy::rebuild_site(name)),
            );
            return Ok(());
        }
        let message = Problem::from(text!("{} holds no repository", Span::address(url))).with_remedies([
            Remedy::add_other_site(),
            Remedy::move_policies(),
            Remedy::remove_site(name),
        ]);
        Err(site_failure(ErrorKind::Conflict, message))
    }

    /// If another cluster has adopted a site's repository, or a later image of this one has written to it, fences that writer,
    /// and returns the step that records it.
    async fn take_back(&self, record: &Site, keys: &WriterKeys) -> Result<Option<MaintenanceStep>> {
        let site = self.open(record).await?;
        match repo::check_owner(&site, record.repository, record.generation).await {
            Err(RepoError::Fenced { .. }) => {}
            Err(error) => return Err(failed(error)),
            Ok(()) => {
                let newest = Box::pin(repo::newest_commit(&site, record.repository, keys)).await.map_err(failed)?;
                if !revert::is_ahead(newest.as_deref(), &self.record(record.id).await?.state) {
                    return Ok(None);
                }
            }
        }
        self.readopt(record, &site, keys).await.map(Some)
    }

    /// Takes a generation above the site's current one, and returns the step that records it.
    async fn readopt(&self, record: &Site, site: &site::Site, keys: &WriterKeys) -> Result<MaintenanceStep> {
        let repository = Repository::with_keys(site, record.repository, keys);
        let taken = take_over(repository.clone(), self.context().cluster, record.generation).await;
        let (generation, epoch, head) = taken.map_err(|error| not_adopted(record, error))?;
        let repository = repository.list().await.map_err(failed)?;
        let policies = self.context().state.read(|view| view.policies()).await?;
        let manifest = repository.manifest();
        let known = record.state.head.as_ref().map(|head| head.number);
        let mut bases = policies.iter().filter_map(|policy| policy.target(record.id)?.base);
        let is_unchanged = manifest.last_backup.max(manifest.pruned) <= known
            && bases.all(|base| manifest.retained().any(|backup| backup.epoch == base));
        self.maintainer.hold_unseen(record, &repository).await?;
        DivergentBackups::note(self.context(), record, manifest).await?;
        let last_set = revert::unused_set(manifest);
        Ok(MaintenanceStep::Readopt { generation, epoch, head, last_set: (!is_unchanged).then_some(last_set) })
    }
}

/// Fences a repository's old owner (docs/protocols/protection-repository.md#repository-owner). Returns the new
/// generation, and then the largest epoch and the head.
async fn take_over(
    repository: Repository<Opened>,
    cluster: ClusterId,
    above: Generation,
) -> Result<(Generation, Epoch, Option<CommitReference>), RepoError> {
    repository.check_not_moved().await?;
    let newest = repository.clone().list().await?.head().map_or(Generation(0), |head| head.writer.generation);
    let generation = repo::adopt(repository.site(), repository.id(), cluster, newest.max(above)).await?;
    let repository = repository.list().await?;
    if let Some(lost) = repository.lost().first() {
        return Err(lost.error());
    }
    let of_runs = repository.manifest().runs.iter().map(|run| run.epochs.1);
    let of_backups = repository.manifest().backups.iter().map(|backup| backup.epoch);
    let epoch = of_runs.chain(of_backups).chain(repository.head().map(|head| head.writer.epoch)).max();
    let head = repository.head().map(|head| CommitReference { number: head.number, name: head.name().to_string() });
    Ok((generation, epoch.unwrap_or_default(), head))
}

/// Converts the error of an adoption. The usual remedies for a move are options of a restore, which an adoption lacks.
fn not_adopted(record: &Site, error: RepoError) -> Failure {
    let RepoError::Moved { to, .. } = &error else { return failed(error) };
    let first = if record.awaits_adoption() {
        Remedy::adopt_moved_site(&record.name, to)
    } else {
        Remedy::check_other_cluster()
    };
    let remedies = vec![first, Remedy::add_other_site(), Remedy::move_policies()];
    site_failure(error.kind(), Problem { remedies, ..error.explain() })
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failed(error: RepoError) -> Failure {
    site_failure(error.kind(), error.explain())
}
