//! Access to one site, its maintenance lock, and commits under that lock.
//!
//! Commits are two-phase like those of backups (docs/protocols/protection-repository.md#commit-protocol): recorded in
//! Raft, uploaded, then confirmed.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use control::hold::Hold;
use control::{State, StateError};
use namespace::View;
use repo::{CoalesceContext, CommitKind, Head, NewCommit, Opened, Repository, Writer, WriterKeys};
use site::{Operation, Site, Veto};
use types::{
    Epoch, ErrorKind, Fence, Job, JobOperation, Maintenance, MaintenanceStep, Outcome, PolicyTarget, SiteId, SiteState,
};

use super::{Maintainer, MaintenanceError, Result, open_jobs_at};
use crate::BackupContext;
use crate::sites::history::{Change, apply_soft_delete};
use crate::sites::{OpenRepository, SiteHead, SiteHistory, SiteSpace, revert, unfinished};

/// How long to wait for another operation. It covers the release of a crashed node's lock, but not a large prune.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// Object rows deleted per operation.
const ROWS_PER_STEP: u32 = 1000;
/// Sequence numbers reserved for the objects and runs of one prune.
const NAMES_MAX: u64 = 1 << 24;

/// Changes the manifest of a new commit, given the site's policies.
pub type ManifestChange<'a> = dyn Fn(&mut NewCommit<'_>, &[PolicyTarget]) -> Result<()> + Sync + 'a;

/// Marks the lock of a site as in use by this process. A lock that this node holds without a claim has been abandoned.
pub struct Claim {
    maintainer: Maintainer,
    site: SiteId,
}

/// A site that one operation has opened.
pub struct ClaimedSite {
    pub maintainer: Maintainer,
    pub record: types::Site,
    pub site: Site,
    pub keys: WriterKeys,
    dir: PathBuf,
}

/// The site's maintenance lock. If it is dropped without [`Lock::release`], the supervisor releases it.
pub struct Lock<'a> {
    pub session: &'a ClaimedSite,
    fence: Fence,
    epoch: Epoch,
    _claim: Claim,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.maintainer.active.lock().remove(&self.site);
    }
}

impl Maintainer {
    pub(crate) fn claim(&self, site: SiteId) -> Option<Claim> {
        let is_free = self.active.lock().insert(site);
        is_free.then(|| Claim { maintainer: self.clone(), site })
    }

    /// Proposes a step, with retries, and returns the site's state afterwards.
    pub(crate) async fn step(&self, site: SiteId, step: MaintenanceStep) -> Result<SiteState, StateError> {
        let propose = || self.context.state.propose(JobOperation::Maintain { site, step: step.clone() });
        let retry = self.options.retry(&self.context.clock);
        match retry.run("propose a maintenance step", StateError::kind, propose).await? {
            Outcome::Site(site) => Ok(site.state),
            _ => Ok(SiteState::default()),
        }
    }

    /// Uploads and confirms the lock's prepared commit, if it has one.
    pub(crate) async fn complete_commit(&self, record: &types::Site, lock: &Maintenance) -> Result<()> {
        let Some(ticket) = &lock.ticket else { return Ok(()) };
        let repositories = self.context.repositories(&self.options.without_retries());
        let upload = || async {
            let site = repositories.open_site(record).await?;
            repo::mirror::put(&site, &ticket.commit.name, ticket.bytes.clone()).await?;
            // A node without the keys may have taken over the lock.
            let Ok(keys) = repositories.keys(record).await else { return Ok(()) };
            SiteHead::new(&*self.context.state, record, &site, &keys).save::<MaintenanceError>(ticket).await
        };
        let retry = self.options.commit_retry(&self.context.clock);
        Box::pin(retry.run("upload the commit", MaintenanceError::kind, upload)).await?;
        self.step(record.id, MaintenanceStep::Confirm { fence: lock.fence }).await?;
        Ok(())
    }

    /// Writes a commit that leaves the backups as they are.
    pub(crate) async fn commit_unchanged(&self, site: SiteId, kind: CommitKind) -> Result<()> {
        self.commit_with(site, kind, &|_, _| Ok(())).await
    }

    /// Takes the site's lock for one commit.
    pub(crate) async fn commit_with(&self, site: SiteId, kind: CommitKind, change: &ManifestChange<'_>) -> Result<()> {
        let session = Box::pin(ClaimedSite::open(self, site)).await?;
        let lock = session.lock().await?;
        let result = Box::pin(lock.commit(kind, change)).await;
        lock.release(false).await?;
        result
    }

    pub(crate) async fn pause(&self) {
        self.context.clock.sleep(self.options.poll).await;
    }
}

impl ClaimedSite {
    /// Opens a site. Its scratch directory is for the holder of the lock.
    pub async fn open(maintainer: &Maintainer, id: SiteId) -> Result<Self> {
        let Maintainer { context, options, .. } = maintainer;
        let record = context.state.read(move |view| view.site(id)).await?;
        let OpenRepository { site, keys, .. } = context.repositories(options).open(&record).await?;
        Ok(Self::over(maintainer, record, site, keys))
    }

    /// Like [`Self::open`], with a connection that the caller has made.
    pub fn over(maintainer: &Maintainer, record: types::Site, site: Site, keys: WriterKeys) -> Self {
        let dir = maintainer.context.dir.join(format!("site-{}.prune", record.id));
        Self { maintainer: maintainer.clone(), record, site, keys, dir }
    }

    /// Switches to a scratch directory for work without the lock. One operation at a time may use each `name`.
    pub fn with_scratch(self, name: &str) -> Self {
        Self { dir: self.dir.with_file_name(format!("site-{}-{name}.prune", self.record.id)), ..self }
    }

    /// Makes these requests fail from the moment at which the cluster has a hold (docs/protocols/storage-deletion.md#holds).
    pub fn stopping_at_hold(self, operations: &'static [Operation]) -> Self {
        let state = Arc::clone(&self.maintainer.context.state);
        let veto = move || match state.peek(|view| Hold::widest(&view)) {
            Ok(hold) => hold.map(|hold| Veto { kind: ErrorKind::Conflict, reason: hold.cause.pauses("prunes") }),
            Err(error) => Some(Veto { kind: ErrorKind::Unavailable, reason: error.to_string().into() }),
        };
        let site = self.site.guarded(move |operation| if operations.contains(&operation) { veto() } else { None });
        Self { site, ..self }
    }

    pub fn state(&self) -> &dyn State {
        &*self.maintainer.context.state
    }

    pub async fn view(&self) -> Result<View, StateError> {
        self.state().latest().await
    }

    pub fn repository(&self) -> Repository<Opened> {
        Repository::with_keys(&self.site, self.record.repository, &self.keys)
    }

    pub fn resources(&self) -> CoalesceContext<'_> {
        let BackupContext { seed, files, .. } = &self.maintainer.context;
        let Self { record, site, keys, dir, .. } = self;
        CoalesceContext { site, repository: record.repository, keys, seed, files, dir }
    }

    /// Fails if another cluster has adopted the repository, or this one has not
    /// (docs/protocols/protection-repository.md#repository-owner).
    pub async fn check_owner(&self) -> Result<()> {
        Ok(Box::pin(repo::check_owner(&self.site, self.record.repository, self.record.generation)).await?)
    }

    /// Returns the head, and the site's policies as of that commit. Verifies that the site has no other head
    /// (docs/protocols/protection-repository.md#repository-owner).
    pub async fn head(&self) -> Result<(Option<Head>, Vec<PolicyTarget>)> {
        self.check_owner().await?;
        let types::Site { id, repository, .. } = self.record;
        let read = move |view: View| Ok::<_, StateError>((view.site(id)?.state, view.policies_at(id)?));
        let (state, policies) = self.state().read(read).await?;
        let known = state.head.as_ref().map(|head| head.name.as_str());
        let newest = repo::newest_commit(&self.site, repository, &self.keys).await?;
        let head = self.site_head().read::<MaintenanceError>(state.head.as_ref()).await;
        let is_recovered = match &head {
            Ok(Some(head)) if newest.as_deref() != known => self.site_head().explains(head, newest.as_deref()).await?,
            _ => false,
        };
        if newest.as_deref() != known && !is_recovered {
            let (now, _) = self.state().read(read).await?;
            if revert::is_ahead(newest.as_deref(), &now) {
                return Err(repo::RepoError::Ahead { site: self.record.name.clone() }.into());
            }
            if now.head == state.head && !now.has_pending_commit() {
                return Err(MaintenanceError::UnexpectedHead { site: self.record.name.clone() });
            }
        }
        Ok((head?, policies))
    }

    pub fn site_head(&self) -> SiteHead<'_> {
        SiteHead::new(self.state(), &self.record, &self.site, &self.keys)
    }

    /// Takes the site's lock. Jobs that start from now on wait until it is released.
    pub async fn lock(&self) -> Result<Lock<'_>> {
        let maintainer = &self.maintainer;
        let node = maintainer.context.node;
        let started = maintainer.context.clock.now();
        let claim = loop {
            match maintainer.claim(self.record.id) {
                Some(claim) => break claim,
                None if maintainer.context.clock.now() - started < LOCK_TIMEOUT => maintainer.pause().await,
                None => return Err(MaintenanceError::Busy { site: self.record.name.clone(), node }),
            }
        };
        loop {
            match maintainer.step(self.record.id, MaintenanceStep::Lock { node }).await?.maintenance {
                Some(lock) if lock.node == node && lock.ticket.is_none() => {
                    return Ok(Lock { session: self, fence: lock.fence, epoch: lock.epoch, _claim: claim });
                }
                Some(lock) if lock.node == node => maintainer.complete_commit(&self.record, &lock).await?,
                Some(lock) if maintainer.context.clock.now() - started >= LOCK_TIMEOUT => {
                    return Err(MaintenanceError::Busy { site: self.record.name.clone(), node: lock.node });
                }
                _ => maintainer.pause().await,
            }
        }
    }
}

impl Lock<'_> {
    /// Reserves names. They sort after those of all earlier calls.
    pub fn writer(&self) -> Writer {
        let Maintainer { context, sequence, .. } = &self.session.maintainer;
        let first = sequence.fetch_add(NAMES_MAX, Ordering::Relaxed);
        context.writer(&self.session.record, self.epoch, self.fence, first)
    }

    /// Gives the running jobs a moment to finish, and then makes those that are still packing wait for the lock. They keep
    /// their snapshots and their uploads.
    pub async fn interrupt_jobs(&self) -> Result<()> {
        let Maintainer { context, options, .. } = &self.session.maintainer;
        let _finished = context.clock.timeout(options.checkpoint_pause(Duration::ZERO), self.wait_for_jobs()).await;
        while let Some(job) = self.state().await?.1.into_iter().find(|job| job.phase == types::JobPhase::Packing) {
            let renew = JobOperation::Renew { job: job.id, fence: job.fence, takes_snapshot: false };
            if context.state.propose(renew).await.is_err() {
                self.session.maintainer.pause().await;
            }
        }
        Ok(())
    }

    /// Waits until the jobs that started before the lock was taken have finished.
    ///
    /// # Errors
    /// [`MaintenanceError::CommitDoesNotFit`] if one of them would never finish.
    pub async fn wait_for_jobs(&self) -> Result<()> {
        let maintainer = &self.session.maintainer;
        let clock = &maintainer.context.clock;
        let id = self.session.record.id;
        let mut since = clock.now();
        loop {
            let (state, jobs) = self.state().await?;
            if jobs.is_empty() {
                return Ok(());
            }
            let space = maintainer.context.state.read_local(move |view| SiteSpace::of(&view, id)).await?;
            match state.pending.filter(|_| space.has_refused()) {
                Some(job) if clock.now() - since >= maintainer.options.commit_patience() => {
                    return Err(MaintenanceError::CommitDoesNotFit { site: self.session.record.name.clone(), job });
                }
                Some(_) => {}
                None => since = clock.now(),
            }
            maintainer.pause().await;
        }
    }

    /// Returns the site's current state, and its open jobs that started before the lock was taken.
    ///
    /// # Errors
    /// [`MaintenanceError::LockLost`], or the state cannot be read.
    pub async fn state(&self) -> Result<(SiteState, Vec<Job>)> {
        let id = self.session.record.id;
        let read = move |view: View| Ok::<_, StateError>((view.site(id)?.state, open_jobs_at(&view, id)?));
        let (state, mut jobs) = self.session.state().read(read).await?;
        if state.maintenance.as_ref().is_none_or(|lock| lock.fence != self.fence) {
            return Err(MaintenanceError::LockLost { site: self.session.record.name.clone() });
        }
        jobs.retain(|job| job.epoch <= self.epoch);
        Ok((state, jobs))
    }

    /// Keeps later jobs from resuming those that have failed (docs/protocols/protection-repository.md#resumed-backups).
    pub async fn forget_failed_jobs(&self) -> Result<()> {
        let id = self.session.record.id;
        let jobs = self.session.state().read(move |view| view.resumable_jobs(id)).await?;
        for job in jobs.into_iter().filter(|job| job.epoch <= self.epoch) {
            let step = JobOperation::ForgetObjects { job: job.id, rows_max: ROWS_PER_STEP };
            while self.session.state().propose(step.clone()).await? != Outcome::Remaining(0) {}
        }
        Ok(())
    }

    /// Uploads and confirms the commit that an earlier attempt under this lock has prepared, if there is one.
    pub async fn complete_commit(&self) -> Result<()> {
        let Some(lock) = self.state().await?.0.maintenance else { return Ok(()) };
        self.session.maintainer.complete_commit(&self.session.record, &lock).await
    }

    /// Takes an epoch for a new backup. Later names have it.
    pub async fn next_epoch(&mut self) -> Result<Epoch> {
        let record = &self.session.record;
        let state = self.session.maintainer.step(record.id, MaintenanceStep::NextEpoch { fence: self.fence }).await?;
        if state.maintenance.is_none_or(|lock| lock.fence != self.fence) {
            return Err(MaintenanceError::LockLost { site: record.name.clone() });
        }
        self.epoch = state.epoch;
        Ok(self.epoch)
    }

    /// Commits a change to the head's manifest. Starts over if a backup commits first.
    pub async fn commit(&self, kind: CommitKind, change: &ManifestChange<'_>) -> Result<()> {
        let ClaimedSite { maintainer, record, site, keys, .. } = self.session;
        loop {
            let (head, policies) = self.session.head().await?;
            let view = self.session.view().await?;
            let time = view.state_time();
            // After a prune commit, a sweep of any release deletes the earlier uploads that no backup has.
            let keeps_uploads = kind == CommitKind::Prune && unfinished::has_unfinished_uploads(&view, record.id)?;
            let written = if keeps_uploads { CommitKind::Catalog } else { kind };
            let mut commit = NewCommit::after(head.as_ref(), record.repository, self.writer(), written, time);
            apply_soft_delete(&mut commit.manifest, &view, record.id)?;
            drop(view);
            change(&mut commit, &policies)?;
            if keeps_uploads {
                commit.manifest.pruned = Some(commit.number());
            }
            if kind == CommitKind::Catalog {
                let before = head.as_ref().map(|head| &head.manifest);
                let change = Change { before, after: &commit.manifest, expiring: &[] };
                SiteHistory::note(&maintainer.context, record, change).await?;
            }
            let ticket = commit.prepare(site, keys, &maintainer.context.seed).await?;
            self.session.check_owner().await?;
            // Everything that the commit references must have gone to the same repository as the commit will.
            maintainer.context.repositories(&maintainer.options).open_site(record).await?;
            let step = MaintenanceStep::PrepareCommit { fence: self.fence, ticket };
            match maintainer.step(record.id, step).await?.maintenance.filter(|lock| lock.fence == self.fence) {
                Some(lock) if lock.ticket.is_some() => return maintainer.complete_commit(record, &lock).await,
                Some(_) => maintainer.pause().await,
                None => return Err(MaintenanceError::LockLost { site: record.name.clone() }),
            }
        }
    }

    /// Releases the lock, unless its commit is still pending.
    pub async fn release(self, pruned: bool) -> Result<(), StateError> {
        let unlock = MaintenanceStep::Unlock { fence: self.fence, pruned };
        self.session.maintainer.step(self.session.record.id, unlock).await.map(drop)
    }
}
