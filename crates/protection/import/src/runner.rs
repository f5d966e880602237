//! Runs this node's share of every job, and deletes grants that are no longer needed.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup::sites::SiteHead;
use cluster::ClusterError;
use control::{Supervisor, Task, TaskRunner};
use futures::FutureExt as _;
use futures::future::{join_all, try_join_all};
use namespace::{StoreError, View};
use repo::{Backup, Fallback, Listed, Repository};
use runtime::{Clock, Shutdown, blocking};
use types::{ErrorKind, ImportLock, path_components};
use wire::JobName;

use crate::grant::Grant;
use crate::job::{Job, Queue, Report, Scope, Source, Stage, Worker};
use crate::plan::Plan;
use crate::settings::{Provenance, RestoredTree};
use crate::{ImportContext, ImportError, configure, copy, journal, overwrite, prepare, recall, space, standby};

/// Units that a node copies at once: one can be downloaded while another is written.
pub const WORKERS: u8 = 3;
const POLL_IDLE: Duration = Duration::from_millis(200);
const POLL_BUSY: Duration = Duration::from_millis(25);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The pause between passes over a stage, for each archived object that they ask for.
const THAW_DELAY: Duration = Duration::from_secs(1);

/// The background task that starts and stops a runner for each job.
pub struct ImportTask {
    context: ImportContext,
    scratch: PathBuf,
    runners: Supervisor<u64>,
    is_scratch_empty: bool,
    /// The log index of the state that was read last, if it left nothing to do.
    idle_at: Option<u64>,
}

impl ImportTask {
    /// Creates the task. Runners are spawned by `tasks`, and keep their plans in the directory `scratch`.
    pub fn new(context: ImportContext, tasks: &TaskRunner, scratch: PathBuf) -> Self {
        Self { context, scratch, runners: tasks.supervisor(RETRY_DELAY), is_scratch_empty: false, idle_at: None }
    }

    async fn delete_grants(&self, running: &BTreeMap<u64, bool>) -> Result<(), ClusterError> {
        let keystore = self.context.keystore.clone();
        let mut unused = blocking(move || keystore.granted_jobs()).await?;
        unused.retain(|id| running.get(id) != Some(&true));
        if unused.is_empty() {
            return Ok(());
        }
        // The linearizable read rules out that this node merely lags.
        let running = self.context.state.read(running_jobs).await?;
        let keystore = self.context.keystore.clone();
        unused.retain(|id| running.get(id) != Some(&true));
        Ok(blocking(move || unused.into_iter().try_for_each(|id| keystore.remove_grant(id))).await?)
    }
}

impl Task for ImportTask {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        if !self.is_scratch_empty {
            let files = self.context.files.clone();
            let dir = self.scratch.clone();
            blocking(move || files.remove_dir_all(&dir)).await?;
            self.is_scratch_empty = true;
        }
        if let Some(index) = self.idle_at.take() {
            self.context.state.idle_after(index).await;
        }
        let read = |view: View| Ok::<_, StoreError>((view.applied_index(), view.role()?, running_jobs(view)?));
        let (index, role, running) = self.context.state.read_local(read).await?;
        self.runners.reconcile(running.clone(), |&id, _| {
            let runner = Runner {
                context: self.context.clone(),
                scratch: self.scratch.clone(),
                id,
                plan: None,
                failed: Shutdown::new(),
            };
            (JobName::restore(id).to_string(), runner.run().map(Ok::<_, Infallible>))
        });
        self.delete_grants(&running).await?;
        self.idle_at = running.is_empty().then_some(index);
        let is_busy = role.is_none() && running.values().any(|is_importing| *is_importing);
        Ok(if is_busy { POLL_BUSY } else { POLL_IDLE })
    }
}

/// Returns for each running job whether it is importing.
fn running_jobs(view: View) -> Result<BTreeMap<u64, bool>, StoreError> {
    if view.records::<ImportLock>()?.is_empty() {
        return Ok(BTreeMap::new());
    }
    let jobs = view.records::<Job>()?.into_iter().map(|job| job.value);
    Ok(jobs.filter(|job| !job.has_ended()).map(|job| (job.id, job.is_importing())).collect())
}

/// This node's part in one job.
struct Runner {
    context: ImportContext,
    scratch: PathBuf,
    id: u64,
    /// The plan for a source, which is kept across retries.
    plan: Option<(usize, Arc<Plan>)>,
    /// Stops the other workers when one has failed. If they were dropped, their blocks would stay until their sessions expire.
    failed: Shutdown,
}

impl Runner {
    async fn run(mut self) {
        loop {
            let job = match self.context.job(self.id).await {
                Ok(job) if job.has_ended() => return,
                Ok(job) => job,
                Err(error) => {
                    tracing::info!(job = self.id, %error, "cannot read the restore job; retrying");
                    self.context.clock.sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            if let Err(error) = Box::pin(self.run_stage(&job)).await {
                self.report(&job, &error).await;
                self.context.clock.sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Fails the job, or offers this node's units to the others.
    async fn report(&self, seen: &Job, error: &ImportError) {
        tracing::warn!(job = self.id, %error, "restore failed on this node");
        let node = self.context.node;
        let is_permanent = error.is_permanent() && !seen.never_fails();
        let advice = Box::pin(space::advice(&self.context, seen, error)).await.unwrap_or_default();
        let reason = format!("{error}{advice}");
        let is_damage = error.is_damage();
        let record = |job: &mut Job| match job.stage == seen.stage {
            true if is_permanent => {
                job.is_over_quota = matches!(error, ImportError::Rejected { kind: ErrorKind::OverQuota, .. });
                job.fail(&reason, is_damage);
            }
            true => {
                job.queue.release(node);
                job.problem = Some(format!("node {node}: {reason}"));
            }
            false => {}
        };
        if let Err(error) = self.context.update(self.id, record).await {
            tracing::info!(job = self.id, %error, "cannot record the failure");
        }
    }

    /// Returns once the job has left its stage.
    async fn run_stage(&mut self, job: &Job) -> Result<(), ImportError> {
        match job.stage {
            Stage::Copy(index) => {
                let repository = self.grant(job).await?.open(job, &self.context.clock).await?;
                let result = Box::pin(self.copy(job, index, &repository)).await;
                if result.as_ref().is_err_and(ImportError::is_damage) {
                    self.check_not_pruned(job, repository.manifest().pruned).await?;
                }
                result
            }
            Stage::RecallFiles => {
                self.plan = None;
                let workers: Vec<_> = (0..WORKERS).map(|index| self.recall(self.worker(index), job)).collect();
                try_join_all(workers).await.map(drop)
            }
            _ if self.claim(job, self.worker(0)).await?.is_none() => Ok(()),
            Stage::Follow => {
                self.plan = None;
                // The wait for the claim may have taken days.
                let job = self.context.job(self.id).await?;
                let grant = self.grant(&job).await?;
                Box::pin(standby::follower::run(&self.context, self.scratch.clone(), self.worker(0), grant, &job)).await
            }
            _ => {
                let mut next = job.clone();
                Box::pin(self.run_alone(&mut next)).await?;
                next.advance();
                self.update(job, |job| job.clone_from(&next)).await.map(drop)
            }
        }
    }

    /// Runs a stage that has a single unit.
    async fn run_alone(&self, job: &mut Job) -> Result<(), ImportError> {
        let context = &self.context;
        match job.stage {
            Stage::Snapshot(index) => {
                return configure::snapshot(context, job.sources.get_mut(index).ok_or_else(no_source)?).await;
            }
            Stage::RecallRest => return Box::pin(recall::rest(context, &job.site)).await,
            _ => {}
        }
        let grant = self.grant(job).await?;
        let repository = grant.open(job, &context.clock).await?;
        match job.stage {
            Stage::Prepare if job.standby.is_some() => Box::pin(prepare::follow(context, job, &repository)).await,
            Stage::Promote => Box::pin(prepare::promote(context, job, &repository)).await,
            Stage::Prepare => Box::pin(prepare::run(context, &self.scratch, job, &grant, repository))
                .await
                .map_err(prepare::end_if_misconfigured),
            Stage::Adopt => {
                prepare::upload_adoption(job, &repository)
                    .await
                    .map_err(|error| prepare::end_if_misconfigured(error.into()))?;
                if let Some(ticket) = &job.adoption {
                    let head = SiteHead::new(&*context.state, &job.site, repository.site(), repository.keys());
                    head.save::<ImportError>(ticket).await?;
                }
                Box::pin(configure::attach_early(context, job, &grant)).await
            }
            Stage::Compare => {
                let repository = self.with_journal(job.sources.first().ok_or_else(no_source)?, &repository).await?;
                Box::pin(overwrite::compare(context, self.scratch.clone(), job, &repository)).await
            }
            Stage::Configure => Box::pin(configure::run(context, job, &grant, &repository)).await,
            _ => Ok(()),
        }
    }

    async fn recall(&self, worker: Worker, job: &Job) -> Result<(), ImportError> {
        while let Some(unit) = self.claim(job, worker).await? {
            let report = Box::pin(recall::files(&self.context, job.recall_range(unit))).await?;
            self.update(job, |job| job.complete(worker, unit, &report)).await?;
        }
        Ok(())
    }

    /// A node that has missed the credentials of a promotion leaves the job to the others.
    async fn grant(&self, job: &Job) -> Result<Grant, ImportError> {
        let grant = Grant::load(&self.context, self.id).await?;
        let wanted = job.standby.as_ref().and_then(|standby| standby.promotion);
        if wanted.is_none_or(|wanted| wanted == grant.fingerprint()) { Ok(grant) } else { Err(ImportError::NoGrant) }
    }

    /// Replays the source's journal, if it has one.
    async fn with_journal(
        &self,
        source: &Source,
        repository: &Repository<Listed>,
    ) -> Result<Repository<Listed>, ImportError> {
        let Some(interval) = source.interval else { return Ok(repository.clone()) };
        Ok(Box::pin(journal::replay(&self.context, &self.scratch, repository, interval)).await?)
    }

    async fn copy(&mut self, job: &Job, index: usize, committed: &Repository<Listed>) -> Result<(), ImportError> {
        let source = job.sources.get(index).ok_or_else(no_source)?;
        let repository = &self.with_journal(source, committed).await?;
        let deleted = |error: repo::RepoError| ImportError::rejected(error.kind(), error.to_string());
        let backup = repository.at(source.set, source.epoch).map_err(deleted)?;
        let is_current =
            |plan: &Plan| job.queue.plan == Some(plan.summary) && plan.pruned == repository.manifest().pruned;
        let plan = match self.plan.take().filter(|(planned, plan)| *planned == index && is_current(plan)) {
            Some((_, plan)) => plan,
            None => Arc::new(Plan::build(&self.context, self.scratch.clone(), job, index, repository).await?),
        };
        self.plan = Some((index, Arc::clone(&plan)));
        Box::pin(space::check_restore(&self.context, job, &plan)).await?;
        if job.queue.is_done() {
            self.context.clock.sleep(RETRY_DELAY + THAW_DELAY * u32::try_from(job.archived.len()).unwrap_or(1)).await;
        }
        let job = self.publish(job, &plan).await?;
        if job.stage == Stage::Copy(index) {
            let fallbacks = self.grant(&job).await?.fallbacks(&self.context.clock);
            self.failed = Shutdown::new();
            let workers: Vec<_> = (0..WORKERS)
                .map(|index| {
                    self.stop_on_error(self.work(self.worker(index), &job, &plan, committed, &backup, &fallbacks))
                })
                .collect();
            join_all(workers).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Makes a plan the job's. Plans differ only if the repository was repacked between them; the stage then starts
    /// again and skips the files that exist. It also starts again after a pass that had to leave out archived files.
    async fn publish(&self, seen: &Job, plan: &Plan) -> Result<Job, ImportError> {
        let job = self.context.job(self.id).await?;
        let offset = match job.lin_offset {
            Some(offset) => offset,
            None => self.context.reserve_lins(&job, plan.summary.counts.inodes()).await?,
        };
        let is_repeated = |job: &Job| seen.queue.is_done() && job.queue.is_done();
        let publish = |job: &mut Job| {
            if job.stage == seen.stage && (job.queue.plan != Some(plan.summary) || is_repeated(job)) {
                job.queue = Queue::new(plan.summary);
                job.lin_offset.get_or_insert(offset);
            }
        };
        Ok(self.context.update(self.id, publish).await?.0)
    }

    async fn stop_on_error(&self, work: impl Future<Output = Result<(), ImportError>>) -> Result<(), ImportError> {
        work.await.inspect_err(|_| self.failed.cancel())
    }

    async fn work(
        &self,
        worker: Worker,
        job: &Job,
        plan: &Plan,
        repository: &Repository<Listed>,
        backup: &Backup,
        fallbacks: &[Fallback],
    ) -> Result<(), ImportError> {
        while let Some(claimed) = self.failed.unless_cancelled(Box::pin(self.claim(job, worker))).await {
            let Some(unit) = claimed? else { break };
            let items = plan.read(unit).await?;
            let copied = Box::pin(copy::run(&self.context, job, backup, fallbacks, unit, items, &self.failed)).await?;
            let Some(report) = copied else { break };
            if report.damaged > 0 {
                self.check_not_pruned(job, plan.pruned).await?;
            }
            // All directories exist now, and no file is copied until this unit is complete.
            if unit + 1 == plan.summary.serial_units {
                Box::pin(configure::add_placement_early(&self.context, job, repository)).await?;
            }
            Box::pin(self.complete(job, worker, unit, &report)).await?;
        }
        Ok(())
    }

    /// Records a copied unit. The one that ends the restore of a path stays claimed until the directories have their settings.
    async fn complete(&self, job: &Job, worker: Worker, unit: u64, report: &Report) -> Result<(), ImportError> {
        let complete_unless_last = |job: &mut Job| {
            let mut next = job.clone();
            next.complete(worker, unit, report);
            let is_last = next.stage == Stage::Finished;
            if !is_last {
                *job = next;
            }
            is_last
        };
        if self.update(job, complete_unless_last).await? == Some(true) {
            let messages = self.reattach(job).await?;
            let complete = |job: &mut Job| {
                messages.iter().for_each(|message| job.warn(message.clone()));
                job.complete(worker, unit, report);
            };
            self.update(job, complete).await?;
        }
        Ok(())
    }

    async fn reattach(&self, job: &Job) -> Result<Vec<String>, ImportError> {
        let (Scope::Path { path, destination, .. }, Some(offset), Some(plan)) =
            (&job.scope, job.lin_offset, job.queue.plan)
        else {
            return Ok(Vec::new());
        };
        if path_components(path).ne(path_components(destination)) {
            return Ok(Vec::new());
        }
        let provenance = Provenance::Created(offset + 1..=offset + plan.counts.inodes());
        let messages = RestoredTree { path: path.to_vec(), provenance }.reattach(&*self.context.state).await?;
        if !messages.is_empty() {
            self.context.host.flush_holders().await?;
        }
        Ok(messages)
    }

    /// Rules out that objects are missing only because a prune has replaced them.
    async fn check_not_pruned(&self, job: &Job, pruned: Option<u64>) -> Result<(), ImportError> {
        let repository = self.grant(job).await?.open(job, &self.context.clock).await?;
        if repository.manifest().pruned == pruned { Ok(()) } else { Err(ImportError::Pruned) }
    }

    /// Waits for a unit. Returns `None` once the job has left the stage, or no unit is left in it.
    async fn claim(&self, job: &Job, worker: Worker) -> Result<Option<u64>, ImportError> {
        let is_online = |node| node == worker.node || self.context.host.is_online(node);
        let mut delay = POLL_BUSY;
        loop {
            let claim = |job: &mut Job| (!job.queue.is_done()).then(|| job.queue.claim(worker, is_online));
            match self.update(job, claim).await?.flatten() {
                Some(None) => self.context.clock.sleep(delay).await,
                claimed => return Ok(claimed.flatten()),
            }
            delay = (delay * 2).min(POLL_IDLE);
        }
    }

    /// Changes the job, unless it has moved on since it was `seen`.
    async fn update<T: Send>(
        &self,
        seen: &Job,
        change: impl Fn(&mut Job) -> T + Send + Sync,
    ) -> Result<Option<T>, ImportError> {
        Ok(self.context.update(self.id, |job| job.has_same_units(seen).then(|| change(job))).await?.1)
    }

    const fn worker(&self, index: u8) -> Worker {
        Worker { node: self.context.node, index }
    }
}

pub fn no_source() -> ImportError {
    ImportError::rejected(ErrorKind::Internal, "the job's stage refers to a backup that it does not list")
}
