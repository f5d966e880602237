//! Coordinates one backup job under one fencing token.
//!
//! The durable steps, in order:
//!
//! 1. Workers upload objects, which the [`dispatcher`] records in Raft one by one. A long job writes a
//!    [`checkpoint`] from time to time.
//! 2. `Seal` in Raft closes the list of objects.
//! 3. The objects' footers are merged into sorted runs and uploaded.
//! 4. [`commit`] prepares the commit in Raft, uploads it, and confirms it.
//!
//! If the coordinator dies, a successor ([`failover`]) resumes from the state in Raft under the next fencing token. It
//! replans and skips the recorded units, merges again under its own object names (earlier runs stay unreferenced), and
//! uploads a prepared commit byte for byte. A permanent error fails the job only before `PrepareCommit`; after that,
//! the job moves between nodes until one succeeds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use control::CancelOnDrop;
use repo::{Writer, WriterKeys};
use site::Site;
use tracing::{error, info};
use types::problem::{Remedy, Span};
use types::{
    FileKind, Job, JobId, JobOperation, JobPhase, JobTotals, Lin, ObjectReport, Outcome, PolicyTarget, Shrinkage, text,
};
use wire::ErrorCode;

use crate::plan::{PlanError, Planner, UnitSpool, path_of, resolve_roots};
use crate::sites::{OpenRepository, Repositories, SiteSpace};
use crate::{BackupContext, Maintainer, Options};
use failover::{check_rejections, fail_over_commit, fail_over_site};

mod checkpoint;
mod commit;
mod dispatcher;
mod error;
mod failover;
mod forecast;
mod preflight;

pub use dispatcher::{Dispatcher, Dispatchers};
pub use error::{CoordinatorError, Result};
pub use failover::{handle_start_failure, replace_coordinator, transfer_without_keys};

/// Interval between checks for lost workers.
const TICK: Duration = Duration::from_secs(1);

/// A job that packs for longer than this verifies the repository a second time.
const PREFLIGHT_VALIDITY: Duration = Duration::from_secs(5);

/// Whoever starts a job by hand may have chosen its moment.
const FRESH_SNAPSHOT_WARNING: &str = "this long backup has moved to a later snapshot: if you had quiesced an application for it, \
                                      do so again for another backup, which will send only the changes";

/// The coordinator of one job.
pub struct Coordinator {
    context: BackupContext,
    options: Options,
    dispatchers: Dispatchers,
    policy: PolicyTarget,
    record: types::Site,
    /// The site without retries.
    bare: Site,
    /// The site with deadlines and retries.
    site: Site,
    keys: WriterKeys,
    sequence: Arc<AtomicU64>,
}

impl Coordinator {
    /// Creates the coordinator.
    ///
    /// # Errors
    /// The job's records cannot be read, the site is unusable, or the keystore lacks the repository's keys.
    pub async fn new(maintainer: Maintainer, dispatchers: Dispatchers, job: &Job) -> Result<Self> {
        let Maintainer { context, options, sequence, .. } = maintainer;
        let (policy, record) = super::policy_and_site(&context, job).await?;
        let has_spare_site = policy.spec.sites.len() > policy.spec.required_copies();
        let patience = if has_spare_site { options.impatient() } else { options };
        // Once the commit is prepared, failover must be quick.
        let retry = match job.phase {
            JobPhase::Committing(_) => patience.commit_retry(&context.clock),
            _ => patience.retry(&context.clock),
        };
        let repositories = Repositories { opening: (patience.check_deadline, retry), ..context.repositories(&options) };
        let OpenRepository { record, site, bare, keys } = repositories.open(&record).await?;
        Ok(Self { context, options, dispatchers, policy, record, bare, site, keys, sequence })
    }

    fn repositories(&self) -> Repositories {
        self.context.repositories(&self.options)
    }

    /// Runs the job until it finishes or moves to another coordinator.
    ///
    /// # Errors
    /// The cluster state stayed unavailable through all retries. The job is left unchanged.
    pub async fn run(&self, mut job: Job) -> Result<()> {
        loop {
            let operation = match &job.phase {
                JobPhase::Packing => self.pack(&job).await,
                JobPhase::Coalescing => self.coalesce(&job).await,
                JobPhase::Committing(ticket) => self.commit(&job, ticket).await,
                JobPhase::Succeeded(_) | JobPhase::Failed(_) | JobPhase::Cancelled => return Ok(()),
            };
            job = match operation {
                Ok(job) => job,
                Err(error) if error.is_cluster_unavailable() => return Err(error),
                Err(error) => match self.handle_failure(&job, error).await? {
                    Some(job) => job,
                    None => return Ok(()),
                },
            };
        }
    }

    /// Handles a failed phase: resumes if the job has advanced, fails over if another node can help, and otherwise
    /// fails the job. Returns `None` if this coordinator should stop.
    async fn handle_failure(&self, job: &Job, cause: CoordinatorError) -> Result<Option<Job>> {
        let now = self.now(job.id).await?;
        if now.fence != job.fence {
            return Ok(None);
        }
        if now.phase != job.phase {
            return Ok(Some(now));
        }
        SiteSpace::note_refusal(&self.context, job.site, cause.refusal()).await;
        if let CoordinatorError::Repository(repo::RepoError::Fenced { .. }) = cause {
            crate::sites::promotion::check_owner(&self.context, &self.options, job.site).await;
            error!(job = %job.id, error = %cause, "backup failed");
            let abandon =
                JobOperation::Abandon { job: job.id, fence: job.fence, reason: cause.failure_at(&self.record.name) };
            return self.propose(job, abandon).await.map(Some);
        }
        if matches!(now.phase, JobPhase::Committing(_)) {
            return fail_over_commit(&self.context, &now, cause).await.map(|()| None);
        }
        let Some(cause) = fail_over_site(&self.context, &now, cause).await? else { return Ok(None) };
        error!(job = %job.id, error = %cause, "backup failed");
        let reason = cause.failure_at(&self.record.name);
        self.propose(job, JobOperation::Fail { job: job.id, fence: job.fence, reason }).await.map(Some)
    }

    async fn pack(&self, job: &Job) -> Result<Job> {
        Box::pin(self.check_independence(job)).await?;
        let (warnings, unlocked) = futures::join!(Box::pin(self.preflight(job)), Box::pin(self.detect_object_lock()));
        let warnings = unlocked.into_iter().chain(warnings?);
        let checked = self.context.clock.now();
        let reported = self.reported(job).await?;
        let files = self.context.files.clone();
        let dir = self.context.dir.clone();
        let name = format!("job-{}.units", job.id);
        let spool = runtime::blocking(move || {
            files.create_dirs(&dir)?;
            UnitSpool::create(&files, &dir.join(name))
        });
        let spool = spool.await.map_err(PlanError::from)?;
        let dispatcher = Arc::new(Dispatcher::new(self.context.clone(), job, spool.reader(), &reported));
        warnings.for_each(|warning| dispatcher.warn(warning));
        if job.first_snapshot.is_some() && self.outline(job).await?.circumstances.is_manual {
            dispatcher.warn(ErrorCode::Warning.problem(FRESH_SNAPSHOT_WARNING));
        }
        let _registration = self.dispatchers.register(Arc::clone(&dispatcher));
        let plan = self.plan(job, Arc::clone(&dispatcher), spool);
        let packing = async { futures::try_join!(plan, self.supervise(job, &dispatcher)) };
        let (_spool, ()) = Box::pin(self.with_checkpoints(job, &dispatcher, packing)).await?;
        let totals = self.with_omissions(job, dispatcher.totals()).await?;
        if job.base.is_some() && self.context.clock.now().duration_since(checked) > PREFLIGHT_VALIDITY {
            // Uploading can take days, in which the base may have lost objects.
            Box::pin(self.preflight(job)).await?;
        }
        self.propose(job, JobOperation::Progress { job: job.id, fence: job.fence, totals }).await?;
        self.propose(job, JobOperation::Seal { job: job.id, fence: job.fence }).await
    }

    /// Adds unreadable files and roots that are symbolic links to the final totals of a job.
    async fn with_omissions(&self, job: &Job, mut totals: JobTotals) -> Result<JobTotals> {
        // Read from the replicated reports, which include those that earlier coordinators received.
        let extents: BTreeSet<_> = self.reported(job).await?.into_iter().flat_map(|object| object.unreadable).collect();
        totals.unreadable = extents.into_iter().collect();
        let files = unreadable_files(&totals);
        totals.files_unreadable = files.len() as u64;
        if totals.unreadable.len() > UNREADABLE_MAX {
            return Err(CoordinatorError::TooMuchUnreadable { files: files.len(), extents: totals.unreadable.len() });
        }
        let view = self.context.state.latest().await?;
        let job = job.clone();
        runtime::blocking(move || {
            let view = view.at(job.snapshot)?;
            for (path, root) in job.definition.paths.iter().zip(resolve_roots(&view, &job.definition.paths)?) {
                if view.attributes(root.lin)?.kind == FileKind::Symlink {
                    totals.warn(ErrorCode::Warning.problem(text!(
                        "{} is a symbolic link: the link is backed up, not its target",
                        Span::path(path)
                    )));
                }
            }
            for lin in files.into_iter().take(JobTotals::WARNINGS_MAX) {
                let text = text!("cannot read {}: no intact replica is reachable", Span::path(path_of(&view, lin)?));
                totals.warn(ErrorCode::Unreadable.problem(text).remedy(Remedy::list_unreadable_files()));
            }
            Ok(totals)
        })
        .await
    }

    /// Plans on a blocking thread. Returns the spool, which must outlive the dispatcher's reads.
    async fn plan(&self, job: &Job, dispatcher: Arc<Dispatcher>, mut spool: UnitSpool) -> Result<UnitSpool> {
        let stop = CancelOnDrop::default();
        let stopped = stop.0.clone();
        let view = self.context.state.latest().await?;
        let job = job.clone();
        let policy = self.policy.clone();
        let options = self.options;
        let planned = runtime::blocking(move || {
            let mut emit =
                |unit| if stopped.is_cancelled() { Err(PlanError::Stopped) } else { dispatcher.add(&mut spool, &unit) };
            let totals = Planner::new(&view, &job, &policy, options.units, &mut emit)?.run()?;
            info!(job = %job.id, lins = totals.lins, units = totals.units, bytes = totals.bytes, "planned");
            let at_base = job.base_snapshot.map_or(0, |_| policy.target.base_lins);
            let lins_in_set = totals.lins_in_set(at_base);
            // The last backup may have gone to another of the policy's sites.
            let all = view.policy(job.policy)?;
            let newest = all.newest().filter(|last| last.last_snapshot() < Some(job.snapshot));
            let last = newest.and_then(|last| all.at(last.site));
            check_size(&job, last.as_ref().unwrap_or(&policy), lins_in_set, &options)?;
            dispatcher.complete_plan(totals, lins_in_set);
            Ok(spool)
        });
        planned.await
    }

    /// Waits for all units, requeuing those of lost workers and recording progress. Rechecks the site after each worker
    /// failure, because a job whose workers cannot open it would otherwise wait forever.
    async fn supervise(&self, job: &Job, dispatcher: &Dispatcher) -> Result<()> {
        let mut tick = self.context.clock.interval(TICK);
        let mut recorded = (self.context.clock.now(), dispatcher.totals());
        let mut failures = 0;
        let mut forecast = forecast::Forecast::default();
        let queue = self.context.metrics.queue(&self.policy.spec.name);
        while !dispatcher.is_finished() {
            tokio::select! {
                () = dispatcher.changed() => {}
                _ = tick.tick() => {
                    let units = dispatcher.requeue_lost(self.options.worker_timeout);
                    if units > 0 {
                        info!(job = %job.id, units, "requeued the units of lost workers");
                    }
                }
            }
            if let Some((unit, reason)) = dispatcher.failing_unit() {
                return Err(CoordinatorError::UnitFailed { unit, reason: Box::new(reason) });
            }
            if dispatcher.failures() > failures {
                failures = dispatcher.failures();
                check_rejections(&self.context, job, dispatcher.rejections()).await?;
                self.check_site().await?;
            }
            let (waiting, assigned) = dispatcher.queue_lengths();
            queue.set(waiting, assigned);
            let now = self.context.clock.now();
            let mut totals = dispatcher.totals();
            let limits = self.context.upload_limits(job.site);
            totals.expected_end =
                forecast.update(limits, totals.bytes_uploaded, dispatcher.bytes_left(), self.context.now());
            if now.duration_since(recorded.0) >= self.options.progress && totals != recorded.1 {
                let operation = JobOperation::Progress { job: job.id, fence: job.fence, totals: totals.clone() };
                self.propose(job, operation).await?;
                recorded = (now, totals);
            }
        }
        Ok(())
    }

    async fn coalesce(&self, job: &Job) -> Result<Job> {
        let mut reported = self.reported(job).await?;
        reported.retain(|object| super::is_of_epoch(object, job.epoch));
        let coalesced = self.merge(job, &reported).await?;
        info!(job = %job.id, objects = reported.len(), runs = coalesced.runs.len(), "merged");
        if self.options.ransomware_interval.is_some() {
            crate::ransomware::examine_backup(&self.context, job).await;
        }
        self.prepare_commit(job, coalesced).await
    }

    /// Reads all object reports recorded for the job.
    async fn reported(&self, job: &Job) -> Result<Vec<ObjectReport>> {
        let view = self.context.state.latest().await?;
        let Job { id, epoch, .. } = *job;
        Ok(runtime::blocking(move || super::reported(&view, id, epoch)).await?)
    }

    /// Proposes a job operation with retries, which is safe because all of them are idempotent.
    async fn propose(&self, job: &Job, operation: JobOperation) -> Result<Job> {
        let retry = self.options.retry(&self.context.clock);
        let propose = || self.context.state.propose(operation.clone());
        match retry.run("propose a job operation", control::StateError::kind, propose).await? {
            Outcome::Job(job) => Ok(job),
            _ => self.now(job.id).await,
        }
    }

    /// Reads the job's current record.
    async fn now(&self, id: JobId) -> Result<Job> {
        let view = self.context.state.latest().await?;
        runtime::blocking(move || Ok(view.job(id)?)).await
    }

    fn writer(&self, job: &Job) -> Writer {
        self.context.writer(&self.record, job.epoch, job.fence, self.sequence.fetch_add(1, Ordering::Relaxed))
    }
}

/// Fails the job if the set unexpectedly lost most of its inodes since the last backup
/// (docs/protocols/protection-backups.md#set-membership).
fn check_size(job: &Job, policy: &PolicyTarget, now: u64, options: &Options) -> Result<()> {
    let before = policy.target.base_lins;
    let lost = u128::from(before.saturating_sub(now)) * 100;
    let is_excessive = lost > u128::from(before) * u128::from(options.shrunk_percent_max);
    let is_intended =
        job.shrinkage == Shrinkage::Accept || policy.target.base_definition.as_ref() != Some(&job.definition);
    if before < options.shrunk_lins_min || !is_excessive || is_intended {
        return Ok(());
    }
    Err(CoordinatorError::Shrunk { policy: policy.spec.name.clone(), before, now })
}

/// Maximum unreadable extents in a partial backup. The list goes through Raft and takes about 1 MiB.
const UNREADABLE_MAX: usize = 100_000;

/// Returns the files that have unreadable extents.
fn unreadable_files(totals: &JobTotals) -> BTreeSet<Lin> {
    totals.unreadable.iter().map(|(lin, _)| *lin).collect()
}
