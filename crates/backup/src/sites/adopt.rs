//! Makes this cluster the owner of a repository (docs/protocols.md#repository-owner).
//!
//! The durable steps, in order: an owner object of a new generation fences the old owner, Raft records the generation
//! and the head, and a commit of that generation fixes the head. A failed adoption can be repeated.

use repo::{CommitKind, RepoError, Repository, WriterKeys};
use site::Credentials;
use types::{
    Action, ClusterId, CommitReference, Epoch, Generation, JobOperation, MaintenanceStep, RecordUpdate, SiteId,
};
use wire::Failure;

use super::SiteAdmin;
use super::maintenance::session::ClaimedSite;
use super::maintenance::{Maintainer, MaintenanceError};

impl SiteAdmin {
    /// Adopts the repository of a site that a recovery has registered, or that another cluster has adopted since.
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
        let needs_commit = !matches!(step, MaintenanceStep::Adopt { head: None, .. });
        let state = &self.context().state;
        let audit = RecordUpdate::default().audited(Action::AdoptSite, record.name);
        state.submit(Some(self.principal.clone()), audit.into()).await?;
        state.propose(JobOperation::Maintain { site: record.id, step }).await?;
        if needs_commit {
            let committed = Box::pin(self.maintainer.commit_adoption(record.id)).await;
            committed.map_err(|error| Failure::new(error.kind(), "site", error.to_string()))?;
        }
        Ok(self.record(record.id).await?)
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
        let (generation, epoch, head) = take_over(repository, self.context().cluster).await.map_err(failed)?;
        let credentials = self.distribute(record, keys, &credentials).await?;
        Ok(MaintenanceStep::Adopt { generation, credentials, epoch, head })
    }

    /// If another cluster has adopted a site's repository, fences that one in turn, and returns the step that records it.
    async fn take_back(&self, record: &types::Site, keys: &WriterKeys) -> Result<Option<MaintenanceStep>, Failure> {
        let site = self.open(record).await?;
        match repo::check_owner(&site, record.repository, record.generation).await {
            Err(RepoError::Fenced { .. }) => {}
            owned => return owned.map(|()| None).map_err(failed),
        }
        let repository = Repository::with_keys(&site, record.repository, keys);
        let (generation, epoch, head) = take_over(repository.clone(), self.context().cluster).await.map_err(failed)?;
        let repository = repository.list().await.map_err(failed)?;
        let policies = self.context().state.read(|view| view.policies()).await?;
        let manifest = repository.manifest();
        let known = record.state.head.as_ref().map(|head| head.number);
        let mut bases = policies.iter().filter_map(|policy| policy.target(record.id)?.base);
        let is_unchanged = manifest.last_backup.max(manifest.pruned) <= known
            && bases.all(|base| manifest.backups.iter().any(|backup| backup.epoch == base));
        let last_set = manifest.backups.iter().map(|backup| backup.set).max().unwrap_or(types::SetId(0));
        Ok(Some(MaintenanceStep::Readopt { generation, epoch, head, last_set: (!is_unchanged).then_some(last_set) }))
    }
}

impl Maintainer {
    /// Fixes the head of a repository that this cluster has just adopted, with a commit of the new generation.
    pub async fn commit_adoption(&self, site: SiteId) -> Result<(), MaintenanceError> {
        let session = Box::pin(ClaimedSite::open(self, site)).await?;
        let lock = session.lock().await?;
        let result = Box::pin(lock.commit(CommitKind::Adopt, |_, _| Ok(()))).await;
        lock.release(false).await?;
        result
    }
}

/// Fences a repository's old owner (docs/protocols.md#repository-owner). Returns the new generation, and then the
/// largest epoch and the head.
async fn take_over(
    repository: Repository,
    cluster: ClusterId,
) -> Result<(Generation, Epoch, Option<CommitReference>), RepoError> {
    let newest = repository.clone().list().await?.head().map_or(Generation(0), |head| head.writer.generation);
    let generation = repo::adopt(repository.site(), repository.id(), cluster, newest).await?;
    let repository = repository.list().await?;
    if let Some(lost) = repository.lost().first() {
        return Err(lost.error());
    }
    let of_runs = repository.manifest().runs.iter().map(|run| run.epochs.1);
    let of_backups = repository.backups().iter().map(|backup| backup.epoch);
    let epoch = of_runs.chain(of_backups).chain(repository.head().map(|head| head.writer.epoch)).max();
    let head = repository.head().map(|head| CommitReference { number: head.number, name: head.name().to_string() });
    Ok((generation, epoch.unwrap_or_default(), head))
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failed(error: RepoError) -> Failure {
    Failure::new(error.kind(), "site", error.to_string())
}
