//! Makes this cluster the owner of a repository (docs/protocols/protection-repository.md#repository-owner).
//!
//! The durable steps, in order: an owner object of a new generation fences the old owner, Raft records the generation
//! and the head, and a commit of that generation fixes the head. A failed adoption can be repeated.

use std::sync::Arc;

use namespace::View;
use repo::{Bootstrap, CommitKind, RepoError, Repository, WriterKeys};
use serde::{Deserialize, Serialize};
use site::Credentials;
use types::{
    Action, ClusterId, CommitReference, Condition, Epoch, Generation, JobOperation, MaintenanceStep, Operation, Record,
    RecordUpdate, SiteId,
};
use wire::{ErrorCode, Failure};

use super::{DivergentBackups, SiteAdmin, revert};
use crate::Sites;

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
    pub fn mark(site: &types::Site) -> Operation {
        let record = Self { site: site.id, generation: site.generation };
        RecordUpdate::default().put(&site.id.to_string(), &record, Condition::Any).into()
    }

    /// Writes the next generation's owner object, unless there is one. This takes no leader, so a node can do it before it
    /// serves anything. [`SiteAdmin::fence_former_members`] then adopts the repository under that generation.
    pub async fn fence(self, view: View, sites: Arc<dyn Sites>, cluster: ClusterId) -> Result<(), Failure> {
        if self.generation == Generation::READ_ONLY {
            return Ok(());
        }
        let open = move || {
            let record =
                view.site(self.site).map_err(|error| Failure::new(error.kind(), ErrorCode::Site, error.to_string()))?;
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
    pub async fn fence_former_members(&self, unfenced: UnfencedSite) -> Result<(), Failure> {
        let state = &self.context().state;
        let sites = state.read(|view| view.sites()).await?;
        let is_written = |site: &&types::Site| site.id == unfenced.site && unfenced.generation != Generation::READ_ONLY;
        if let Some(record) = sites.iter().find(is_written) {
            Box::pin(self.supersede(record, unfenced.generation)).await?;
        }
        let done = RecordUpdate::default().delete::<UnfencedSite>(&unfenced.site.to_string(), Condition::Any);
        state.submit(None, done.into()).await?;
        Ok(())
    }

    async fn supersede(&self, record: &types::Site, former: Generation) -> Result<(), Failure> {
        let site = self.open(record).await?;
        match repo::check_owner(&site, record.repository, record.generation).await {
            // Another cluster has recovered from the repository, which has fenced the former members too.
            Err(RepoError::Fenced { cluster, .. }) if cluster != self.context().cluster => return Ok(()),
            Ok(()) | Err(RepoError::Fenced { .. }) => {}
            Err(error) => return Err(failed(error)),
        }
        if record.generation == former {
            let keys = self.repositories().keys(record).await;
            let keys = keys.map_err(|error| Failure::new(error.kind(), ErrorCode::Site, error.to_string()))?;
            let step = Box::pin(self.readopt(record, &site, &keys)).await?;
            let audit = RecordUpdate::default().audited(Action::AdoptSite, record.name.clone());
            self.context().state.submit(Some(self.principal.clone()), audit.into()).await?;
            return self.record_adoption(record, step).await;
        }
        self.commit_adoption(record.id).await
    }

    /// Adopts the repository of a site that a recovery has registered, that another cluster has adopted since, or that is
    /// newer than this cluster. The caller has recorded that in the audit log.
    pub async fn adopt(
        &self,
        record: types::Site,
        keys: &WriterKeys,
        credentials: Credentials,
    ) -> Result<types::Site, Failure> {
        let step = if record.awaits_adoption() {
            Box::pin(self.take_first(&record, keys, credentials)).await?
        } else if let Some(step) = Box::pin(self.take_back(&record, keys)).await? {
            step
        } else {
            return Ok(self.record(record.id).await?);
        };
        self.record_adoption(&record, step).await?;
        Ok(self.record(record.id).await?)
    }

    async fn record_adoption(&self, record: &types::Site, step: MaintenanceStep) -> Result<(), Failure> {
        let needs_commit = !matches!(step, MaintenanceStep::Adopt { head: None, .. });
        // The step chooses the new set IDs before it raises the revision, so the repository may have them already.
        let renewal =
            matches!(step, MaintenanceStep::Readopt { last_set: Some(_), .. }).then_some(MaintenanceStep::DropBases);
        let maintain = |step| Operation::from(JobOperation::Maintain { site: record.id, step });
        let operations: Vec<_> = std::iter::once(step).chain(renewal).map(maintain).collect();
        for result in self.context().state.submit_all(operations).await? {
            result?;
        }
        if needs_commit { self.commit_adoption(record.id).await } else { Ok(()) }
    }

    /// Fixes the head of a repository that this cluster has just adopted, with a commit of the new generation.
    async fn commit_adoption(&self, site: SiteId) -> Result<(), Failure> {
        let committed = Box::pin(self.maintainer.commit_unchanged(site, CommitKind::Adopt)).await;
        committed.map_err(|error| Failure::new(error.kind(), ErrorCode::Site, error.to_string()))
    }

    /// Fences the old owner, distributes the site's secrets, and returns the step that records both.
    async fn take_first(
        &self,
        record: &types::Site,
        keys: &WriterKeys,
        credentials: Credentials,
    ) -> Result<MaintenanceStep, Failure> {
        let writable = types::Site { generation: Generation(1), ..record.clone() };
        let site = self.open_unless_occupied(&writable, credentials.clone()).await?;
        let repository = Repository::with_keys(&site, record.repository, keys);
        let (generation, epoch, head) =
            take_over(repository, self.context().cluster, Generation(0)).await.map_err(failed)?;
        let credentials = self.distribute(record, keys, &credentials).await?;
        Ok(MaintenanceStep::Adopt { generation, credentials, epoch, head })
    }

    /// If another cluster has adopted a site's repository, or a later image of this one has written to it, fences that writer,
    /// and returns the step that records it.
    async fn take_back(&self, record: &types::Site, keys: &WriterKeys) -> Result<Option<MaintenanceStep>, Failure> {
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
    async fn readopt(
        &self,
        record: &types::Site,
        site: &site::Site,
        keys: &WriterKeys,
    ) -> Result<MaintenanceStep, Failure> {
        let repository = Repository::with_keys(site, record.repository, keys);
        let (generation, epoch, head) =
            take_over(repository.clone(), self.context().cluster, record.generation).await.map_err(failed)?;
        let repository = repository.list().await.map_err(failed)?;
        let policies = self.context().state.read(|view| view.policies()).await?;
        let manifest = repository.manifest();
        let known = record.state.head.as_ref().map(|head| head.number);
        let mut bases = policies.iter().filter_map(|policy| policy.target(record.id)?.base);
        let is_unchanged = manifest.last_backup.max(manifest.pruned) <= known
            && bases.all(|base| manifest.retained().any(|backup| backup.epoch == base));
        DivergentBackups::note(self.context(), record, manifest).await?;
        let last_set = revert::unused_set(manifest);
        Ok(MaintenanceStep::Readopt { generation, epoch, head, last_set: (!is_unchanged).then_some(last_set) })
    }
}

/// Fences a repository's old owner (docs/protocols/protection-repository.md#repository-owner). Returns the new
/// generation, and then the largest epoch and the head.
async fn take_over(
    repository: Repository,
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

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failed(error: RepoError) -> Failure {
    Failure::new(error.kind(), ErrorCode::Site, error.to_string())
}
