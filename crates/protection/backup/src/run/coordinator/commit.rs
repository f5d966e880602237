//! Commits a backup to the repository.
//!
//! The commit is two-phase (docs/protocols/protection-repository.md#commit-protocol). [`Coordinator::prepare_commit`]
//! records its name and exact bytes in Raft. [`Coordinator::commit`] then uploads those bytes and their mirror, reads
//! them back, and confirms in Raft. The backup exists once the commit object does. A prepared commit is never abandoned
//! or rebuilt, because it may already be at the site: every successor repeats the same upload.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use control::StateError;
use control::hold::Hold;
use repo::{BackupInfo, CoalesceContext, Coalesced, Commit, CommitKind, NewCommit, RepoError, RootRecord, RunOptions};
use site::Site;
use tracing::info;
use types::{CommitTicket, ErrorKind, Job, JobOperation, JobPhase, JobTotals, ObjectReport, SiteState};

use super::{Coordinator, CoordinatorError, Result, unreadable_files};
use crate::Configuration;
use crate::plan::resolve_roots;
use crate::retention::{self, Suspension};
use crate::run::resumable;
use crate::sites::history::{Change, apply_soft_delete};
use crate::sites::{OpenError, SiteHead, SiteHistory, SiteSpace, revert};

/// Sequence numbers reserved for the sorted runs of one merge.
const RUNS_MAX: u64 = 1 << 20;

impl Coordinator {
    /// Verifies that the site's newest commit is the one recorded in Raft
    /// (docs/protocols/protection-repository.md#repository-owner), or this job's prepared commit, which an earlier
    /// coordinator may have uploaded. A head that the site has lost passes if the cluster has a usable copy
    /// (docs/protocols/protection-repository.md#lost-head).
    pub(super) async fn check_head(&self, job: &Job, site: &Site) -> Result<()> {
        let before = self.site_record().await?;
        let found = repo::newest_commit(site, self.record.repository, &self.keys).await?;
        let record = self.site_record().await?;
        if revert::is_ahead(found.as_deref(), &record.state) {
            return Err(RepoError::Ahead { site: record.name }.into());
        }
        let name = |record: &types::Site| record.state.head.as_ref().map(|head| head.name.clone());
        let known = name(&record);
        // Another job's commit may be uploaded but unconfirmed, or confirmed between the two reads.
        let is_other_job = has_other_commit(&record, job);
        if found == known || found == name(&before) || is_other_job || is_own(job, found.as_deref()) {
            return Ok(());
        }
        let site_head = self.head(site);
        match site_head.read(record.state.head.as_ref()).await {
            Ok(Some(head)) if site_head.explains(&head, found.as_deref()).await? => return Ok(()),
            Ok(_) | Err(CoordinatorError::Repository(RepoError::Missing { .. })) => {}
            Err(CoordinatorError::Repository(source)) if source.is_damage() => {
                return Err(CoordinatorError::CorruptHead { site: record.name, source });
            }
            Err(error) => return Err(error),
        }
        let text = |name: Option<String>| name.unwrap_or_else(|| "none".to_owned());
        Err(CoordinatorError::UnexpectedHead { site: record.name, found: text(found), known: text(known) })
    }

    pub(super) fn head(&self, site: &Site) -> SiteHead<'_> {
        SiteHead::new(&*self.context.state, &self.record, site, &self.keys)
    }

    /// Verifies that the site still holds the expected repository.
    pub(super) async fn check_site(&self) -> Result<()> {
        let retry = self.options.retry(&self.context.clock);
        let repositories = self.repositories();
        let check = || repositories.check(&self.record, &self.bare);
        Ok(retry.run("check the site", OpenError::kind, check).await?)
    }

    /// Merges the footers of the epoch's `own` objects, and of the resumed ones that they reference, into sorted runs. Fails
    /// if one is missing at the site or no longer resumable (docs/protocols/protection-repository.md#resumed-backups).
    pub(super) async fn merge(&self, job: &Job, own: &[ObjectReport]) -> Result<Coalesced> {
        let dir = self.scratch_dir(job);
        Ok(Box::pin(self.resumed(job).await?.coalesce(self.resources(&dir), self.reserve_names(job), own)).await?)
    }

    /// Returns the objects of earlier epochs that the job may reference.
    pub(super) async fn resumed(&self, job: &Job) -> Result<repo::Resumable> {
        let objects = resumable(&self.context, job, Some(job.epoch), &self.site, &self.keys);
        Box::pin(objects).await.map(Option::unwrap_or_default)
    }

    pub(super) fn scratch_dir(&self, job: &Job) -> PathBuf {
        self.context.dir.join(format!("job-{}.merge", job.id))
    }

    pub(super) fn resources<'a>(&'a self, dir: &'a Path) -> CoalesceContext<'a> {
        let Self { context, record, site, keys, .. } = self;
        CoalesceContext { site, repository: record.repository, keys, seed: &context.seed, files: &context.files, dir }
    }

    /// Returns the first of [`RUNS_MAX`] unused names.
    fn reserve_names(&self, job: &Job) -> repo::Writer {
        self.writer(job).with_sequence(self.sequence.fetch_add(RUNS_MAX, Ordering::Relaxed))
    }

    /// Builds the commit on the site's head and prepares it in Raft.
    ///
    /// Waits while another job's commit is pending, and rebuilds if the head moves or a hold begins. If the commit is
    /// already prepared, because a response was lost, returns the job unchanged.
    pub(super) async fn prepare_commit(&self, job: &Job, coalesced: Coalesced) -> Result<Job> {
        loop {
            let record = self.site_record().await?;
            let now = self.now(job.id).await?;
            if now.phase != job.phase || now.fence != job.fence {
                return Ok(now);
            }
            if has_other_commit(&record, job) {
                self.context.clock.sleep(self.options.poll).await;
                continue;
            }
            let was_held = self.is_held().await?;
            let (owner, head, ticket) = futures::join!(
                Box::pin(repo::check_owner(&self.site, self.record.repository, self.record.generation)),
                Box::pin(self.check_head(job, &self.site)),
                Box::pin(self.build_commit(job, &coalesced, &record.state))
            );
            let ticket = owner.map_err(Into::into).and(head).and(ticket)?;
            // Everything that the commit references must have gone to the same repository as the commit will.
            self.check_site().await?;
            if !was_held && self.is_held().await? {
                continue;
            }
            let parent = record.state.head.map(|parent| parent.number);
            let operation = JobOperation::PrepareCommit { job: job.id, fence: job.fence, parent, ticket };
            match self.propose(job, operation).await {
                Err(error) if is_conflict(&error) && self.head_moved(parent).await? => {}
                other => return other,
            }
        }
    }

    /// Uploads the prepared commit and confirms it in Raft. On failure, another node takes over.
    pub(super) async fn commit(&self, job: &Job, ticket: &CommitTicket) -> Result<Job> {
        let put = || self.put_commit(job, ticket);
        self.options.commit_retry(&self.context.clock).run("upload the commit", CoordinatorError::kind, put).await?;
        info!(job = %job.id, commit = %ticket.commit.name, "committed");
        SiteSpace::clear_refusal(&self.context, job.site).await;
        self.propose(job, JobOperation::Confirm { job: job.id, fence: job.fence }).await
    }

    /// Uploads the commit, reads it back and saves a copy, after checking the repository's identity, owner and head.
    async fn put_commit(&self, job: &Job, ticket: &CommitTicket) -> Result<()> {
        let name = ticket.commit.name.as_str();
        let repositories = self.context.repositories(&self.options.without_retries());
        let site = repositories.with_retries(&self.bare);
        let (identity, owner, head) = futures::join!(
            repositories.check(&self.record, &site),
            Box::pin(repo::check_owner(&site, self.record.repository, self.record.generation)),
            Box::pin(self.check_head(job, &site))
        );
        // Report a wrong site first, since it would explain an unexpected head.
        identity?;
        owner?;
        head?;
        site.put_same(name, ticket.bytes.clone()).await?;
        let [_, mirror] = repo::mirror::names(name);
        let (read, _) = futures::try_join!(site.get(name), site.put_same(&mirror, ticket.bytes.clone()))?;
        Commit::open(name, self.record.repository, &self.keys, &read)?;
        self.head(&site).save(ticket).await
    }

    /// Adds the backup to the head's manifest, applies the policy's retention, and compacts the earlier runs
    /// (docs/protocols/protection-repository.md#read-cost).
    async fn build_commit(&self, job: &Job, coalesced: &Coalesced, site: &SiteState) -> Result<CommitTicket> {
        let repository = self.record.repository;
        let dir = self.scratch_dir(job);
        let read_head = async { self.head(&self.site).read::<CoordinatorError>(site.head.as_ref()).await };
        let describe = async { Ok((self.outline(job).await?, self.put_configuration(job).await?)) };
        let (head, (outline, state)) = futures::try_join!(Box::pin(read_head), Box::pin(describe))?;
        let view = self.context.state.latest().await?;
        let mut policy = view.policy_target(job.target())?;
        policy.target.base = Some(job.epoch);
        policy.target.base_snapshot = Some(job.snapshot);
        let mut commit =
            NewCommit::after(head.as_ref(), repository, self.writer(job), CommitKind::Backup, view.state_time());
        let now = apply_soft_delete(&mut commit.manifest, &view, self.record.id)?;
        commit.add_backup(BackupInfo { totals: coalesced.totals, state: Some(state), ..outline });
        crate::ransomware::hold_in_manifest(&view, self.context.cluster, job.site, &mut commit.manifest)
            .map_err(StateError::from)?;
        let suspension = Suspension::of(&view)?;
        drop(view);
        let expiring = std::slice::from_ref(&policy);
        let decisions = retention::apply(&mut commit.manifest, expiring, &suspension, now);
        let before = head.as_ref().map(|head| &head.manifest);
        SiteHistory::note(&self.context, &self.record, Change { before, after: &commit.manifest, expiring }).await?;
        let runs = std::mem::take(&mut commit.manifest.runs);
        let compact = repo::compact(self.resources(&dir), self.reserve_names(job), runs, RunOptions::default());
        commit.manifest.runs = Box::pin(compact).await?;
        commit.manifest.runs.extend(&coalesced.runs);
        let ticket = commit.prepare(&self.site, &self.keys, &self.context.seed).await?;
        let expired = decisions.iter().filter(|decision| !decision.is_kept()).map(|decision| decision.epoch);
        Ok(CommitTicket { expired: expired.take(JobTotals::EXPIRED_MAX).collect(), ..ticket })
    }

    /// Returns what is known of the job's backup before its objects are merged.
    pub(super) async fn outline(&self, job: &Job) -> Result<BackupInfo> {
        let view = self.context.state.latest().await?;
        let created = view.snapshot(job.snapshot)?.created;
        let (snapshot_time, mut circumstances) =
            view.snapshot_date(job.snapshot)?.unwrap_or((created, Default::default()));
        // Its date cannot be compared with those of the journals before it.
        circumstances.is_time_uncertain |=
            self.policy.target.last_snapshot().is_some_and(|base| view.is_rewound_since(base));
        drop(view);
        Ok(BackupInfo {
            set: job.set,
            policy: self.policy.spec.name.clone(),
            definition_hash: repo::definition_hash(&job.definition),
            roots: self.roots(job).await?,
            unreadable: unreadable_files(&job.totals),
            snapshot_time,
            circumstances,
            base: job.base,
            origin: Some(repo::Origin::new(self.context.cluster, job.snapshot)),
            epoch: job.epoch,
            ..BackupInfo::default()
        })
    }

    /// Resolves the set's root paths in the job's snapshot.
    async fn roots(&self, job: &Job) -> Result<Vec<RootRecord>> {
        let view = self.context.state.latest().await?;
        let job = job.clone();
        Ok(runtime::blocking(move || resolve_roots(&view.at(job.snapshot)?, &job.definition.paths)).await?)
    }

    async fn put_configuration(&self, job: &Job) -> Result<repo::StateReference> {
        let configuration =
            Configuration::collect(&self.context, job.clone(), self.record.repository, &self.keys).await?;
        let plain = serde_json::to_vec(&configuration).expect("the configuration serializes to JSON");
        let repository = repo::Repository::with_keys(&self.site, self.record.repository, &self.keys);
        Ok(repository.write_state(self.writer(job), &self.context.seed, &plain).await?)
    }

    /// Reads the site's record from the replicated state.
    pub(super) async fn site_record(&self) -> Result<types::Site> {
        let view = self.context.state.latest().await?;
        let id = self.record.id;
        runtime::blocking(move || Ok(view.site(id)?)).await
    }

    async fn is_held(&self) -> Result<bool, StateError> {
        Ok(self.context.state.read(|view| Hold::widest(&view)).await?.is_some())
    }

    async fn head_moved(&self, parent: Option<u64>) -> Result<bool> {
        let state = self.site_record().await?.state;
        Ok(state.has_pending_commit() || state.head.map(|head| head.number) != parent)
    }
}

/// Returns whether another job or a prune has a pending commit.
fn has_other_commit(site: &types::Site, job: &Job) -> bool {
    site.state.has_pending_commit() && site.state.pending != Some(job.id)
}

/// Returns whether `found` is the commit that the job has prepared.
fn is_own(job: &Job, found: Option<&str>) -> bool {
    matches!(&job.phase, JobPhase::Committing(ticket) if found == Some(ticket.commit.name.as_str()))
}

fn is_conflict(error: &CoordinatorError) -> bool {
    matches!(error, CoordinatorError::State(StateError::Rejected(rejected)) if rejected.kind() == ErrorKind::Conflict)
}
