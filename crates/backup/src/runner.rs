//! Starts and stops coordinators and workers to match the open jobs in the replicated state.
//!
//! The runner on each node watches its locally applied state. It runs a coordinator for each job assigned to the node,
//! and a worker for each packing job whose keys it has. On the Raft leader, it also reassigns the jobs of offline
//! coordinators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use control::StateError;
use control::job::{self, RunnerOptions};
use runtime::{OnError, Shutdown, Tasks};
use tokio::time::Instant;
use tracing::{debug, info, warn};
use types::{Fence, Job, JobId, JobOperation, JobPhase, NodeId};

use crate::jobs::{Prune, Verify};
use crate::rpc::{Work, WorkerId};
use crate::run::coordinator::{
    Coordinator, CoordinatorError, Dispatchers, Successor, fail_over_commit, fail_over_site, find_successor, transfer,
};
use crate::run::dedup::IndexCache;
use crate::run::worker::{Assignment, CoordinatorClient, Worker, WorkerError};
use crate::sites::OpenError;
use crate::sites::maintenance::{Maintainer, runnable_jobs};
use crate::verify::Verifier;
use crate::{BackupContext, Options, continuous, exposure};

/// Runs one node's share of all backup jobs.
pub struct Runner {
    context: BackupContext,
    options: Options,
    dispatchers: Dispatchers,
    sequence: Arc<AtomicU64>,
    index: IndexCache,
    maintainer: Maintainer,
    starts: u64,
    coordinators: BTreeMap<JobId, Running>,
    workers: BTreeMap<JobId, Running>,
    /// When this node first saw each job's coordinator offline.
    offline: BTreeMap<(JobId, NodeId), Instant>,
}

/// A started coordinator or worker.
struct Running {
    fence: Fence,
    stop: Shutdown,
    exited: Arc<AtomicBool>,
    since: Instant,
}

/// Sets a flag when a task exits or is cancelled.
struct ExitGuard(Arc<AtomicBool>);

impl Drop for ExitGuard {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

impl Runner {
    /// Creates a node's runner.
    pub fn new(context: BackupContext, options: Options) -> Self {
        let dispatchers = Dispatchers::new(context.node, context.clock.clone());
        let sequence = Arc::<AtomicU64>::default();
        Self {
            index: IndexCache::new(context.files.clone(), context.dir.join("index")),
            maintainer: Maintainer::new(context.clone(), options, Arc::clone(&sequence)),
            context,
            options,
            dispatchers,
            sequence,
            starts: 0,
            coordinators: BTreeMap::new(),
            workers: BTreeMap::new(),
            offline: BTreeMap::new(),
        }
    }

    /// Returns the handler for requests from workers to the jobs that this node coordinates.
    pub fn work(&self) -> Arc<dyn Work> {
        Arc::new(self.dispatchers.clone())
    }

    /// Returns the node's verifier of repositories.
    pub fn verifier(&self) -> Verifier {
        Verifier::new(self.context.clone(), self.options, self.maintainer())
    }

    /// Returns the node's handle for pruning and other maintenance of repositories.
    pub fn maintainer(&self) -> Maintainer {
        self.maintainer.clone()
    }

    /// Returns the runner for the node's other jobs, with the kinds of this crate registered.
    pub fn job_runner(&self) -> job::Runner {
        let options = RunnerOptions {
            poll: self.options.poll,
            progress: self.options.progress,
            restart_pause: self.options.restart_pause,
            offline_grace: self.options.coordinator_grace,
        };
        let peers = Arc::clone(&self.context.peers);
        job::Runner::new(self.context.jobs(), options, move |node| peers.is_alive(node))
            .register::<Prune>(self.maintainer())
            .register::<Verify>(self.verifier())
    }

    /// Runs until `tasks` is shut down. Coordinators and workers are spawned in `tasks`. Open jobs resume after a
    /// restart or on another node.
    pub async fn run(mut self, tasks: Tasks) {
        tasks.spawn("maintenance", OnError::Log, self.maintainer().supervise(tasks.clone()));
        let context = self.context.clone();
        let sequence = Arc::clone(&self.sequence);
        tasks.spawn("journals", OnError::Exit, continuous::supervise(context, self.options, sequence, tasks.clone()));
        tasks.spawn("exposure", OnError::Exit, exposure::export(self.context.clone(), tasks.shutdown()));
        let shutdown = tasks.shutdown();
        let mut seen = 0;
        while !shutdown.is_cancelled() {
            let state = Arc::clone(&self.context.state);
            let read = runtime::blocking(move || {
                let view = state.view()?;
                Ok::<_, StateError>((view.applied_index(), runnable_jobs(&view)?))
            });
            match read.await {
                Ok((index, jobs)) => {
                    seen = index;
                    self.reconcile(&jobs, &tasks).await;
                }
                Err(error) => warn!(error = %error, "cannot list open backup jobs"),
            }
            let pause = self.context.state_changed(seen, &self.options);
            if shutdown.unless_cancelled(pause).await.is_none() {
                break;
            }
        }
        self.coordinators.values().chain(self.workers.values()).for_each(|running| running.stop.cancel());
    }

    async fn reconcile(&mut self, jobs: &[Job], tasks: &Tasks) {
        self.count_finished(jobs).await;
        let find_job = |id: &JobId| jobs.iter().find(|job| job.id == *id);
        let node = self.context.node;
        let started_before = self.context.clock.now().checked_sub(self.options.restart_pause);
        stop_unless(&mut self.coordinators, started_before, |id, running| {
            find_job(id).is_some_and(|job| job.coordinator == node && job.fence == running.fence)
        });
        stop_unless(&mut self.workers, started_before, |id, _| {
            find_job(id).is_some_and(|job| job.phase == JobPhase::Packing)
        });
        for job in jobs {
            if job.coordinator == node && !self.coordinators.contains_key(&job.id) {
                self.start_coordinator(job, tasks);
            }
            if job.phase == JobPhase::Packing && !self.workers.contains_key(&job.id) {
                self.start_worker(job, tasks);
            }
        }
        if self.context.state.is_leader() {
            self.replace_offline_coordinators(jobs).await;
        } else {
            self.offline.clear();
        }
    }

    /// Updates metrics for this node's finished jobs.
    async fn count_finished(&self, open: &[Job]) {
        let is_over = |id: &&JobId| !open.iter().any(|job| job.id == **id);
        for id in self.coordinators.keys().filter(is_over).copied() {
            let state = Arc::clone(&self.context.state);
            match runtime::blocking(move || Ok::<_, CoordinatorError>(state.view()?.job(id)?)).await {
                Ok(job) if job.coordinator == self.context.node => self.context.metrics.count_job(&job.phase),
                Ok(_) => {}
                Err(error) => debug!(job = %id, error = %error, "cannot read a finished job for metrics"),
            }
        }
    }

    fn start_coordinator(&mut self, job: &Job, tasks: &Tasks) {
        let (running, exited) = self.running(job, tasks);
        let context = self.context.clone();
        let options = self.options;
        let dispatchers = self.dispatchers.clone();
        let job = job.clone();
        let sequence = Arc::clone(&self.sequence);
        let stop = running.stop.clone();
        self.coordinators.insert(job.id, running);
        info!(job = %job.id, fence = %job.fence, phase = phase(&job), "coordinating backup job");
        tasks.spawn(&format!("coordinator-{}", job.id), OnError::Log, async move {
            let _exited = exited;
            let coordinate = async {
                match Coordinator::new(context.clone(), options, dispatchers, &job, sequence).await {
                    Ok(coordinator) => coordinator.run(job.clone()).await,
                    Err(CoordinatorError::Open(OpenError::NoKeys { .. })) => {
                        transfer_without_keys(&context, &job).await
                    }
                    Err(error) => handle_start_failure(&context, &job, error).await,
                }
            };
            stop.unless_cancelled(Box::pin(coordinate)).await.unwrap_or(Ok(()))
        });
    }

    fn start_worker(&mut self, job: &Job, tasks: &Tasks) {
        self.starts += 1;
        let id = WorkerId { node: self.context.node, incarnation: self.context.incarnation, start: self.starts };
        let (running, exited) = self.running(job, tasks);
        let client = CoordinatorClient::new(self.context.clone(), self.options, self.dispatchers.clone(), job.id, id);
        let failed = client.clone();
        let context = self.context.clone();
        let options = self.options;
        let sequence = Arc::clone(&self.sequence);
        let job = job.clone();
        let index = self.index.clone();
        let stop = running.stop.clone();
        self.workers.insert(job.id, running);
        tasks.spawn(&format!("worker-{}", job.id), OnError::Log, async move {
            let _exited = exited;
            let work = async {
                let job_id = job.id;
                let result = match create_worker(id, context, options, client, job, sequence, index).await {
                    Ok(worker) => worker.run().await,
                    Err(WorkerError::Open(OpenError::NoKeys { .. })) => {
                        debug!(job = %job_id, "no keys for the job's repository; not starting a worker");
                        failed.report_failure("the node has no keys for the repository".to_owned(), false).await;
                        Ok(())
                    }
                    Err(error) => Err(error),
                };
                if let Err(error) = &result {
                    failed.report_failure(error.to_string(), error.is_rejection()).await;
                }
                result
            };
            stop.unless_cancelled(Box::pin(work)).await.unwrap_or(Ok(()))
        });
    }

    fn running(&self, job: &Job, tasks: &Tasks) -> (Running, ExitGuard) {
        let exited = Arc::new(AtomicBool::new(false));
        let stop = tasks.shutdown().child();
        let since = self.context.clock.now();
        (Running { fence: job.fence, stop, exited: Arc::clone(&exited), since }, ExitGuard(exited))
    }

    /// Reassigns jobs whose coordinator has been offline for the grace period, preferably to this node. Retries after
    /// the same period if no node has the keys.
    async fn replace_offline_coordinators(&mut self, jobs: &[Job]) {
        let now = self.context.clock.now();
        let is_offline =
            |job: &Job| job.coordinator != self.context.node && !self.context.peers.is_alive(job.coordinator);
        let offline: Vec<&Job> = jobs.iter().filter(|job| is_offline(job)).collect();
        self.offline.retain(|key, _| offline.iter().any(|job| (job.id, job.coordinator) == *key));
        for job in offline {
            let since = self.offline.entry((job.id, job.coordinator)).or_insert(now);
            if now.duration_since(*since) < self.options.coordinator_grace {
                continue;
            }
            *since = now;
            if let Err(error) = replace_coordinator(&self.context, job).await {
                warn!(job = %job.id, error = %error, "cannot reassign the job");
            }
        }
    }
}

async fn replace_coordinator(context: &BackupContext, job: &Job) -> Result<(), CoordinatorError> {
    match find_successor(context, job).await? {
        Successor::Node(successor) => {
            transfer(context, job, successor).await?;
            warn!(job = %job.id, lost = %job.coordinator, coordinator = %successor, "reassigned an offline node's job");
        }
        Successor::Offline | Successor::None => {
            warn!(job = %job.id, lost = %job.coordinator, "coordinator is offline, and no live node has the keys");
        }
    }
    Ok(())
}

/// Cancels tasks that are no longer needed, and removes exited ones so that they are restarted. Tasks started after
/// `started_before` are kept, to avoid a restart loop.
fn stop_unless(
    running: &mut BTreeMap<JobId, Running>,
    started_before: Option<Instant>,
    is_needed: impl Fn(&JobId, &Running) -> bool,
) {
    running.retain(|id, running| {
        let needed = is_needed(id, running);
        if !needed {
            running.stop.cancel();
        }
        let in_backoff = started_before.is_none_or(|before| running.since > before);
        needed && (in_backoff || !running.exited.load(Ordering::Acquire))
    });
}

async fn create_worker(
    id: WorkerId,
    context: BackupContext,
    options: Options,
    client: CoordinatorClient,
    job: Job,
    sequence: Arc<AtomicU64>,
    index: IndexCache,
) -> Result<Worker, WorkerError> {
    let (policy, site) = crate::run::policy_and_site(&context, &job).await?;
    let repository = context.repositories(&options).open(&site).await?;
    let assignment = Assignment { job, policy, repository, sequence, index };
    runtime::blocking(move || Worker::new(id, context, options, client, assignment)).await
}

/// Transfers a job for which this node has no keys. If no node can take it yet, the runner retries after a pause.
async fn transfer_without_keys(context: &BackupContext, job: &Job) -> Result<(), CoordinatorError> {
    match find_successor(context, job).await? {
        // The keys have arrived in the meantime.
        Successor::Node(successor) if successor == context.node => Ok(()),
        Successor::Node(successor) => {
            transfer(context, job, successor).await?;
            info!(job = %job.id, coordinator = %successor, "no keys for the job; transferred it");
            Ok(())
        }
        Successor::Offline => {
            warn!(job = %job.id, "waiting for a node that has the repository's keys");
            Ok(())
        }
        Successor::None => {
            handle_start_failure(context, job, CoordinatorError::NoKeysAnywhere { site: job.site }).await
        }
    }
}

/// Handles a coordinator that could not start. Fails the job, unless the cluster is unavailable, the commit is prepared
/// (and so must complete, docs/protocols.md#commit-protocol), or another node can use the site.
async fn handle_start_failure(
    context: &BackupContext,
    job: &Job,
    error: CoordinatorError,
) -> Result<(), CoordinatorError> {
    if error.is_cluster_unavailable() {
        return Err(error);
    }
    if matches!(job.phase, JobPhase::Committing(_)) {
        return fail_over_commit(context, job, error).await;
    }
    let Some(error) = fail_over_site(context, job, error).await? else { return Ok(()) };
    let fail = JobOperation::Fail { job: job.id, fence: job.fence, reason: error.to_string() };
    context.state.propose(fail).await?;
    Err(error)
}

const fn phase(job: &Job) -> &'static str {
    match job.phase {
        JobPhase::Packing => "packing",
        JobPhase::Coalescing => "coalescing",
        JobPhase::Committing(_) => "committing",
        JobPhase::Succeeded(_) | JobPhase::Failed(_) | JobPhase::Cancelled => "over",
    }
}
