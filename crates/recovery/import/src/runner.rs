//! Runs this node's share of a job.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup::sites::SiteHead;
use control::job::{self, JobError, JobKind, Progress, shared};
use futures::future::{join_all, try_join_all};
use repo::{RepoError, Repository};
use restore::archive::{self, RENEW_AFTER, RENEW_POLL};
use roles::Role;
use runtime::{Shutdown, blocking};
use types::problem::{Problem, Remedy, Span};
use types::{Action, ErrorKind, text};
use wire::{ErrorCode, Failure, JobName, v1};

use crate::copy::Transfer;
use crate::grant::Grant;
use crate::job::{Cause, End, Handover, Job, PathRestore, Queue, Report, Work, Worker};
use crate::plan::Plan;
use crate::settings::{Provenance, RestoredTree};
use crate::{
    ImportContext, ImportError, Result, configure, copy, journal, overwrite, prepare, recall, repeat, space, standby,
};

/// Units that a node copies at once: one can be downloaded while another is written.
pub const WORKERS: u8 = 3;
const POLL_IDLE: Duration = Duration::from_millis(200);
const POLL_BUSY: Duration = Duration::from_millis(25);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The pause between passes over a stage, for each archived object that they ask for.
const THAW_DELAY: Duration = Duration::from_secs(1);
/// How long the other nodes wait for the one that asks for archived objects.
const THAW_LEASE: Duration = Duration::from_hours(1);

/// What the restore jobs of one node use.
pub struct Restorer {
    pub(crate) context: ImportContext,
    /// Holds the plans.
    pub(crate) scratch: PathBuf,
}

impl Restorer {
    /// Deletes what an earlier process has left in the directory `scratch`.
    pub async fn new(context: ImportContext, scratch: PathBuf) -> Self {
        let files = context.files.clone();
        let dir = scratch.clone();
        if let Err(error) = blocking(move || files.remove_dir_all(&dir)).await {
            tracing::warn!(%error, "cannot delete the temporary files of earlier restores");
        }
        Self { context, scratch }
    }

    /// Makes `runner` work on restore jobs.
    pub fn register(self, runner: job::Runner) -> job::Runner {
        runner.register_shared::<Job>(self)
    }
}

impl JobKind for Job {
    const NAME: &'static str = JobName::RESTORE;
    const ACTION: Action = Action::StartRestore;

    type Context = Restorer;
    type Report = v1::RestoreJob;

    fn subject(&self) -> String {
        self.scope.subject()
    }

    fn is_quiet(&self) -> bool {
        self.scope.path().is_some_and(PathRestore::is_dry_run)
    }

    fn is_partial(report: &v1::RestoreJob) -> bool {
        report.failed > 0
    }

    async fn run(&self, restorer: &Restorer, _: &Progress) -> Result<v1::RestoreJob, JobError> {
        let runner = Runner { restorer, context: &restorer.context, id: self.id, plan: None, failed: Shutdown::new() };
        let job = Box::pin(runner.run()).await;
        let Some(End::Failed(Cause { reason, is_over_quota })) = job.end else { return Ok(job.into()) };
        let kind = if is_over_quota { ErrorKind::OverQuota } else { ErrorKind::Internal };
        Err(JobError::Failed(Failure::explained(kind, ErrorCode::Job, reason)))
    }
}

/// This node's part in one job.
struct Runner<'a> {
    restorer: &'a Restorer,
    context: &'a ImportContext,
    id: u64,
    /// The plan for a source, which is kept across retries.
    plan: Option<(usize, Arc<Plan>)>,
    /// Stops the other workers when one has failed. If they were dropped, their blocks would stay until their sessions expire.
    failed: Shutdown,
}

impl Runner<'_> {
    /// Returns the job once no work is left.
    async fn run(mut self) -> Job {
        loop {
            let job = match self.context.job(self.id).await {
                Ok(job) if job.has_ended() => return job,
                Ok(job) => job,
                Err(error) => {
                    tracing::debug!(job = self.id, %error, "cannot read the restore job; retrying");
                    self.context.clock.sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            let context = self.context;
            let result = tokio::select! {
                biased;
                result = Box::pin(self.run_stage(&job)) => result,
                () = overruled(context, &job), if job.never_fails() => Ok(()),
            };
            if let Err(error) = result
                && !matches!(error, ImportError::Superseded)
                && !self.yield_if_fenced(&job, &error).await
                && !self.report(&job, &error).await
            {
                self.context.clock.sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Makes a standby follow again if `error` says that another cluster has fenced its promotion. Returns whether it has.
    async fn yield_if_fenced(&self, seen: &Job, error: &ImportError) -> bool {
        let ImportError::Repository(RepoError::Fenced { cluster: owner, .. }) = error else { return false };
        let is_promoting = seen.standby().is_some() && matches!(seen.work(), Work::Promote | Work::Adopt);
        if !is_promoting || *owner == self.context.cluster {
            return false;
        }
        let give_way = |job: &mut Job| {
            // A repeated promotion may have taken a later generation meanwhile.
            if job.site.generation == seen.site.generation {
                job.yield_to(*owner);
            }
        };
        self.update(seen, give_way).await.is_ok()
    }

    /// Fails the job, or offers this node's units to the others. Returns whether the job has ended.
    async fn report(&self, seen: &Job, error: &ImportError) -> bool {
        tracing::warn!(job = self.id, %error, "restore failed on this node");
        let node = self.context.node;
        let is_permanent = error.is_permanent() && !seen.never_fails();
        let advice = Box::pin(space::advice(self.context, seen, error)).await;
        let way_out = match seen.role() {
            Some(role @ (Role::Promoting(_) | Role::Returning)) => {
                let is_promoting = role.promotion().is_some();
                let repeat = is_promoting
                    .then(|| [Remedy::give_write_credentials(), Remedy::promote_here(), Remedy::promote_anyway()]);
                repeat.into_iter().flatten().chain(roles::Refusal::of(role).explain().remedies).collect()
            }
            _ => Vec::new(),
        };
        let reason = Problem::join([error.explain()].into_iter().chain(advice), "; ").with_remedies(way_out);
        let name = self.context.state.peek(|view| Ok::<_, cluster::ClusterError>(view.node_subject(node)));
        let name = name.unwrap_or_else(|_| Span::node(node));
        let record = |job: &mut Job| match job.work() == seen.work() {
            true if is_permanent => {
                let is_over_quota = matches!(error, ImportError::Rejected { kind: ErrorKind::OverQuota, .. });
                job.fail(Cause { reason: reason.clone(), is_over_quota }, error.is_damage());
            }
            true => {
                job.queue.release(node);
                job.problem = Some(reason.clone().context(text!("node {}", name.clone())));
            }
            false => {}
        };
        let recorded = self.context.update(self.id, record).await;
        let recorded = recorded.inspect_err(|error| tracing::info!(job = self.id, %error, "cannot record the failure"));
        recorded.is_ok_and(|(job, ())| job.has_ended())
    }

    /// Returns once the job has left its stage.
    async fn run_stage(&mut self, job: &Job) -> Result<()> {
        match job.work() {
            Work::Copy(index) => {
                let repository = self.grant(job).await?.open(job, self.context).await?;
                let result = Box::pin(self.copy(job, index, &repository)).await;
                if result.as_ref().is_err_and(ImportError::is_damage) {
                    self.check_not_pruned(job, repository.manifest().pruned).await?;
                }
                result
            }
            Work::RecallFiles => {
                self.plan = None;
                let workers: Vec<_> = (0..WORKERS).map(|index| self.recall(self.worker(index), job)).collect();
                try_join_all(workers).await.map(drop)
            }
            _ if self.claim(job, self.worker(0), &[]).await?.is_none() => Ok(()),
            // Only a command ends a test.
            Work::Test => standby::withdrawals::during(self.context, job, std::future::pending()).await,
            Work::Revert | Work::EndTest => Box::pin(standby::revert(self.restorer, self.id)).await,
            Work::Follow => {
                self.plan = None;
                // The wait for the claim may have taken days.
                let job = self.context.job(self.id).await?;
                let grant = self.grant(&job).await?;
                Box::pin(standby::follower::run(self.restorer, self.worker(0), grant, &job)).await
            }
            _ => {
                let mut next = job.clone();
                let handover = Box::pin(self.run_alone(&mut next)).await?;
                next.advance_with(handover);
                self.update(job, |job| *job = Job { download: job.download, ..next.clone() }).await.map(drop)
            }
        }
    }

    /// Runs a stage that has a single unit.
    async fn run_alone(&self, job: &mut Job) -> Result<Handover> {
        let context = self.context;
        match job.work() {
            Work::Snapshot(_) if job.is_repetition() => {}
            Work::Prepare | Work::Configure if job.is_repetition() => repeat::take_snapshot(context, job).await?,
            Work::StepDown => Box::pin(standby::step_down(context, job)).await?,
            Work::Snapshot(index) => {
                configure::snapshot(context, job.sources.get_mut(index).ok_or_else(no_source)?).await?;
            }
            Work::Detach => Box::pin(configure::detach(context, job)).await?,
            Work::RecallRest => Box::pin(recall::rest(context, &job.site)).await?,
            _ => return Box::pin(self.run_with_repository(job)).await,
        }
        Ok(Handover::Nothing)
    }

    async fn run_with_repository(&self, job: &mut Job) -> Result<Handover> {
        let context = self.context;
        let grant = self.grant(job).await?;
        if job.work() == Work::Prepare && job.standby().is_none() {
            let adoption =
                Box::pin(prepare::run(self.restorer, job, &grant)).await.map_err(prepare::end_if_misconfigured)?;
            return Ok(adoption.map_or(Handover::Nothing, Handover::Adoption));
        }
        let repository = grant.open(job, context).await?;
        match job.work() {
            Work::Prepare => Box::pin(prepare::follow(context, job, &repository)).await?,
            Work::Promote => {
                prepare::check_owner(job, &repository).await?;
                return Box::pin(prepare::promote(context, job, &repository)).await.map(Handover::Adoption);
            }
            Work::Adopt => {
                if let Some(ticket) = job.adoption() {
                    let uploaded = prepare::upload_adoption(job, ticket, &repository).await;
                    uploaded.map_err(|error| prepare::end_if_misconfigured(error.into()))?;
                    if job.standby().is_some() {
                        // This is the last moment at which a standby can go back to following.
                        prepare::check_owner(job, &repository).await?;
                    }
                    let head = SiteHead::new(&*context.state, &job.site, repository.site(), repository.keys());
                    head.save::<ImportError>(ticket).await?;
                }
                Box::pin(configure::attach_early(context, job, &grant)).await?;
            }
            Work::Compare => {
                let repository = self.with_journal(job, 0, &repository).await?;
                return Box::pin(overwrite::compare(self.restorer, job, &repository)).await;
            }
            Work::Configure => {
                Box::pin(configure::run(context, job, &grant, &repository)).await?;
                repeat::take_snapshot(context, job).await?;
            }
            _ => {}
        }
        Ok(Handover::Nothing)
    }

    async fn recall(&self, worker: Worker, job: &Job) -> Result<()> {
        while let Some(unit) = self.claim(job, worker, &[]).await? {
            let report = Box::pin(recall::files(self.context, job.recall_range(unit))).await?;
            self.update(job, |job| job.complete(worker, unit, &report)).await?;
        }
        Ok(())
    }

    /// A node that has missed the credentials of a promotion leaves the job to the others.
    async fn grant(&self, job: &Job) -> Result<Grant> {
        let grant = Grant::load(self.context, self.id).await?;
        let wanted = job.role().and_then(|role| role.promotion()).map(|promotion| promotion.grant);
        if wanted.is_none_or(|wanted| wanted == grant.fingerprint()) { Ok(grant) } else { Err(ImportError::NoGrant) }
    }

    /// Replays the journal of the source with this index, if it has one.
    async fn with_journal(&self, job: &Job, index: usize, repository: &Repository) -> Result<Repository, RepoError> {
        let Some(interval) = job.sources.get(index).and_then(|source| source.interval) else {
            return Ok(repository.clone());
        };
        let journals = repository.journals().await?;
        let options = journal::options(self.context, &self.restorer.scratch);
        let replayed = Box::pin(journals.replay(repository, interval, &options)).await;
        let is_archived = replayed.as_ref().is_err_and(|error| error.archived_object().is_some());
        // The copies have expired since the job began. The next attempt can read them.
        if let Some(tier) = job.download.thaw.filter(|_| is_archived) {
            archive::thaw(repository.site(), Box::pin(journals.read(interval)).await?.objects(), tier, &|_| {}).await?;
        }
        Ok(replayed?.0)
    }

    async fn copy(&mut self, job: &Job, index: usize, committed: &Repository) -> Result<()> {
        let source = job.sources.get(index).ok_or_else(no_source)?;
        let repository = &self.with_journal(job, index, committed).await?;
        let deleted = |error: RepoError| ImportError::rejected(error.kind(), error.to_string());
        let backup = repository.at(source.set, source.epoch).map_err(deleted)?;
        let is_current =
            |plan: &Plan| job.queue.plan == Some(plan.summary) && plan.pruned == repository.manifest().pruned;
        let plan = match self.plan.take().filter(|(planned, plan)| *planned == index && is_current(plan)) {
            Some((_, plan)) => plan,
            None => Arc::new(Plan::build(self.restorer, job, index, repository).await?),
        };
        self.plan = Some((index, Arc::clone(&plan)));
        Box::pin(space::check_restore(self.context, job, &plan)).await?;
        if job.queue.is_done() {
            if let Some(tier) = job.download.thaw {
                let objects = job.archived.iter().map(|name| (name.clone(), 0)).collect();
                archive::thaw(backup.site(), objects, tier, &|_| {}).await.map_err(RepoError::from)?;
            }
            self.context.clock.sleep(RETRY_DELAY + THAW_DELAY * u32::try_from(job.archived.len()).unwrap_or(1)).await;
        }
        let job = self.publish(job, &plan).await?;
        if job.work() == Work::Copy(index) {
            let fallbacks = self.grant(&job).await?.fallbacks(&self.context.clock);
            self.failed = Shutdown::new();
            let transfer = Transfer {
                context: self.context,
                job: &job,
                backup: &backup,
                fallbacks: &fallbacks,
                originals: &plan.originals,
            };
            let work = |index| self.work(self.worker(index), transfer, &plan, committed);
            let workers: Vec<_> = (0..WORKERS).map(|index| self.stop_on_error(work(index))).collect();
            Box::pin(self.thaw_if_due(transfer, &plan)).await?;
            let keep_thawed = async {
                loop {
                    self.context.clock.sleep(RENEW_POLL).await;
                    // If the failure lasts until the copies expire, the next pass reports it.
                    let _ = Box::pin(self.thaw_if_due(transfer, &plan)).await;
                }
            };
            tokio::select! {
                biased;
                results = join_all(workers) => return results.into_iter().collect(),
                () = keep_thawed => {}
            }
        }
        Ok(())
    }

    /// Asks for the archived objects that the stage still needs, unless some node has done so within a day.
    async fn thaw_if_due(&self, transfer @ Transfer { job, backup, .. }: Transfer<'_>, plan: &Plan) -> Result<()> {
        let now = control::wall_time(&self.context.clock);
        let claim = |job: &mut Job| {
            let tier = job.download.thaw.filter(|_| job.download.thaw_due <= Some(now))?;
            job.download.thaw_due = Some(now.plus(THAW_LEASE));
            Some(tier)
        };
        let Some(tier) = self.update(job, claim).await?.flatten() else { return Ok(()) };
        let objects = transfer.remaining(plan).await?.objects;
        let renewed = archive::renew(backup.site(), objects, tier).await;
        let due = renewed.is_ok().then(|| now.plus(RENEW_AFTER));
        self.update(job, |job| job.download.thaw_due = due).await?;
        Ok(renewed.map_err(RepoError::from)?)
    }

    /// Makes a plan the job's. Plans differ only if the repository was repacked between them, or if other files
    /// cannot be read; the stage then starts again and skips the files that exist. It also starts again after a pass
    /// that had to leave out archived files.
    async fn publish(&self, seen: &Job, plan: &Plan) -> Result<Job> {
        let job = self.context.job(self.id).await?;
        let offset = match job.lin_offset {
            Some(offset) => offset,
            None => self.context.reserve_lins(&job, plan.summary.counts.inodes() + plan.skipped_lins).await?,
        };
        let is_repeated = |job: &Job| seen.queue.is_done() && job.queue.is_done();
        let publish = |job: &mut Job| {
            if job.work() == seen.work() && (job.queue.plan != Some(plan.summary) || is_repeated(job)) {
                job.queue = Queue::new(plan.summary);
                job.lin_offset.get_or_insert(offset);
                job.warn_all(plan.warnings.clone());
            }
        };
        Ok(self.context.update(self.id, publish).await?.0)
    }

    async fn stop_on_error(&self, work: impl Future<Output = Result<()>>) -> Result<()> {
        work.await.inspect_err(|_| self.failed.cancel())
    }

    async fn work(&self, worker: Worker, transfer: Transfer<'_>, plan: &Plan, repository: &Repository) -> Result<()> {
        let job = transfer.job;
        while let Some(claimed) = self.failed.unless_cancelled(Box::pin(self.claim(job, worker, &plan.barriers))).await
        {
            let Some(unit) = claimed? else { break };
            if unit == 0 {
                Box::pin(self.attach_lists(job)).await?;
            }
            let mut items = plan.read(unit).await?;
            if job.is_repetition() {
                items = Box::pin(repeat::avoid_taken_names(self.context, job, items)).await?;
            }
            let Some(report) = Box::pin(copy::run(transfer, unit, items, &self.failed)).await? else { break };
            if report.damaged > 0 {
                self.check_not_pruned(job, plan.pruned).await?;
            }
            if unit < plan.summary.serial_units {
                Box::pin(self.attach_lists(job)).await?;
            }
            // All directories exist now, and no file is copied until this unit is complete.
            if unit + 1 == plan.summary.serial_units {
                Box::pin(configure::add_placement_early(self.context, job, repository)).await?;
            }
            Box::pin(self.complete(job, worker, unit, &report)).await?;
        }
        Ok(())
    }

    /// Records a copied unit. The one that ends the restore of a path stays claimed until the directories have their settings.
    async fn complete(&self, job: &Job, worker: Worker, unit: u64, report: &Report) -> Result<()> {
        let complete_unless_last = |job: &mut Job| {
            let mut next = job.clone();
            next.complete(worker, unit, report);
            let is_last = next.is_finished();
            if !is_last {
                *job = next;
            }
            is_last
        };
        if self.update(job, complete_unless_last).await? == Some(true) {
            let messages = self.reattach(job).await?;
            let complete = |job: &mut Job| {
                job.warn_all(messages.clone());
                job.complete(worker, unit, report);
            };
            self.update(job, complete).await?;
        }
        Ok(())
    }

    /// Gives the directories that exist so far their access lists, before any file is copied into them.
    async fn attach_lists(&self, job: &Job) -> Result<()> {
        let Some(tree) = restored_tree(job) else { return Ok(()) };
        for message in tree.attach_lists(&*self.context.state).await? {
            self.update(job, |job| job.warn(message.clone())).await?;
        }
        Ok(())
    }

    async fn reattach(&self, job: &Job) -> Result<Vec<String>> {
        let Some(tree) = restored_tree(job) else { return Ok(Vec::new()) };
        let messages = tree.reattach(&*self.context.state).await?;
        if !messages.is_empty() {
            self.context.host.flush_holders().await?;
        }
        Ok(messages)
    }

    /// Rules out that objects are missing only because a prune has replaced them.
    async fn check_not_pruned(&self, job: &Job, pruned: Option<u64>) -> Result<()> {
        let repository = self.grant(job).await?.open(job, self.context).await?;
        if repository.manifest().pruned == pruned { Ok(()) } else { Err(ImportError::Pruned) }
    }

    /// Waits for a unit. Returns `None` once the job has left the stage, or no unit is left in it.
    async fn claim(&self, job: &Job, worker: Worker, barriers: &[u64]) -> Result<Option<u64>> {
        let is_online = |node| node == worker.node || self.context.host.is_online(node);
        let mut delay = POLL_BUSY;
        loop {
            let claim =
                |job: &mut Job| (!job.queue.is_done()).then(|| job.queue.claim_within(barriers, worker, is_online));
            match self.update(job, claim).await?.flatten() {
                Some(None) => self.context.clock.sleep(delay).await,
                claimed => return Ok(claimed.flatten()),
            }
            delay = (delay * 2).min(POLL_IDLE);
        }
    }

    /// Changes the job, unless it has moved on since it was `seen`.
    async fn update<T: Send>(&self, seen: &Job, change: impl Fn(&mut Job) -> T + Send + Sync) -> Result<Option<T>> {
        Ok(self.context.update(self.id, |job| job.has_same_units(seen).then(|| change(job))).await?.1)
    }

    const fn worker(&self, index: u8) -> Worker {
        Worker { node: self.context.node, index }
    }
}

/// Returns once a command has made the stage in which a standby was `seen` pointless. The stage may be waiting for a site that
/// is lost. The follower notices a promotion by itself, and first finishes its downloads.
async fn overruled(context: &ImportContext, seen: &Job) {
    loop {
        context.clock.sleep(RETRY_DELAY).await;
        if let Ok(Some(job)) = context.state.peek(|view| shared::value::<Job>(&view, seen.id))
            && job.role() != seen.role()
            && (job.work() != Work::Follow || seen.work() != Work::Follow)
        {
            return;
        }
    }
}

/// Returns `None` unless the job restores a path to its own place.
fn restored_tree(job: &Job) -> Option<RestoredTree> {
    let path = &job.scope.path()?.path;
    let (offset, plan) = job.lin_offset.zip(job.queue.plan)?;
    let provenance = Provenance::Created(offset + 1..=offset + plan.counts.inodes());
    job.scope.is_to_own_path().then(|| RestoredTree { path: path.to_vec(), provenance })
}

pub fn no_source() -> ImportError {
    ImportError::rejected(ErrorKind::Internal, "the job's stage refers to a backup that it does not list")
}
