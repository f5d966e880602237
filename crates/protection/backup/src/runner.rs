//! Starts and stops coordinators and workers to match the open jobs in the replicated state.
//!
//! The runner on each node watches its locally applied state. It runs a coordinator for each job assigned to the node,
//! and a worker for each packing job whose keys it has. On the Raft leader, it also reassigns the jobs of offline
//! coordinators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use control::job::{self, RunnerOptions};
use control::{StateError, Supervisor, Task, TaskRunner};
use namespace::View;
use runtime::{Clock, Tasks};
use tokio::time::Instant;
use tracing::{debug, info, warn};
use types::{Epoch, Fence, Job, JobId, JobPhase, NodeId};

use crate::jobs::{Prune, Rebuilder, Verify};
use crate::ransomware::{Incidents, ProfileCache};
use crate::rpc::{Work, WorkerId};
use crate::run::coordinator::{
    Coordinator, CoordinatorError, Dispatchers, handle_start_failure, replace_coordinator, transfer_without_keys,
};
use crate::run::dedup::IndexCache;
use crate::run::worker::{CoordinatorClient, Worker, WorkerError};
use crate::sites::maintenance::object_lock::ObjectLockTask;
use crate::sites::maintenance::{Maintainer, runnable_jobs};
use crate::sites::space::SpaceMonitor;
use crate::sites::usage::UsageTask;
use crate::sites::{OpenError, SiteSpace};
use crate::withdrawals::UploadTask;
use crate::{Activity, BackupContext, Options, continuous, exposure};

/// Runs one node's share of all backup jobs.
#[derive(Clone)]
pub struct Runner {
    context: BackupContext,
    options: Options,
    dispatchers: Dispatchers,
    index: IndexCache,
    maintainer: Maintainer,
    profiles: ProfileCache,
}

/// Keeps a coordinator and a worker running for each job that needs one here.
struct BackupTask {
    runner: Runner,
    /// The log index of the state that was read last.
    seen: u64,
    /// Whether that state had no runnable job.
    is_idle: bool,
    worker_starts: u64,
    coordinators: Supervisor<(JobId, Fence)>,
    workers: Supervisor<(JobId, Epoch)>,
    /// When this node first saw each job's coordinator offline.
    offline: BTreeMap<(JobId, NodeId), Instant>,
}

impl Runner {
    /// Creates a node's runner.
    pub fn new(context: BackupContext, options: Options) -> Self {
        let dispatchers = Dispatchers::new(context.node, context.clock.clone(), context.traffic.clone());
        let index = IndexCache::new(context.files.clone(), context.dir.join("index"));
        let maintainer = Maintainer::new(context.clone(), options);
        Self { context, options, dispatchers, index, maintainer, profiles: ProfileCache::default() }
    }

    /// Returns the handler for requests from workers to the jobs that this node coordinates.
    pub fn work(&self) -> Arc<dyn Work> {
        Arc::new(self.dispatchers.clone())
    }

    /// Returns the node's handle for pruning, verification and other maintenance of repositories.
    pub fn maintainer(&self) -> Maintainer {
        self.maintainer.clone()
    }

    /// Returns the node's handle for ending ransomware incidents.
    pub fn incidents(&self) -> Incidents {
        Incidents { context: self.context.clone(), profiles: self.profiles.clone() }
    }

    /// Creates the context of the node's rebuilds.
    pub fn rebuilder(&self) -> Rebuilder {
        Rebuilder { maintainer: self.maintainer().doing(Activity::Rebuild), keys: job::Secrets::default() }
    }

    /// Returns the runner for the node's other jobs, with the kinds that this crate schedules registered.
    pub fn job_runner(&self) -> job::Runner {
        let Options { poll, progress, restart_pause, coordinator_grace, .. } = self.options;
        let options = RunnerOptions { poll, progress, restart_pause, offline_grace: coordinator_grace };
        let peers = Arc::clone(&self.context.peers);
        job::Runner::new(self.context.jobs(), options, move |node| peers.is_alive(node))
            .register::<Prune>(self.maintainer().doing(Activity::Prune))
            .register::<Verify>(self.maintainer().doing(Activity::Verify))
    }

    /// Runs in `tasks` until they are shut down. Open jobs resume after a restart or on another node.
    pub fn spawn(self, tasks: Tasks) {
        let tasks = TaskRunner { tasks, clock: self.context.clock.clone() };
        let pause = self.options.restart_pause;
        self.maintainer().spawn(&tasks);
        crate::ransomware::spawn(self.maintainer(), self.profiles.clone(), &tasks);
        let journals = continuous::WriterTask { maintainer: self.maintainer(), writers: tasks.supervisor(pause) };
        tasks.spawn("journals", journals);
        let uploaders = tasks.supervisor(pause);
        tasks.spawn("withdrawals", UploadTask { context: self.context.clone(), options: self.options, uploaders });
        tasks.spawn("exposure", exposure::Exporter { context: self.context.clone(), cache: Arc::default() });
        tasks.spawn("site-space", SpaceMonitor { context: self.context.clone(), sites: tasks.supervisor(pause) });
        let maintainer = self.maintainer().doing(Activity::Locks);
        tasks.spawn("object-lock", ObjectLockTask { maintainer, sites: tasks.supervisor(pause) });
        tasks.spawn("site-usage", UsageTask(self.context.clone()));
        let backups = BackupTask {
            runner: self,
            seen: 0,
            is_idle: false,
            worker_starts: 0,
            coordinators: tasks.supervisor(pause),
            workers: tasks.supervisor(pause),
            offline: BTreeMap::new(),
        };
        tasks.spawn("backups", backups);
    }

    async fn coordinate(self, job: Job) -> Result<(), CoordinatorError> {
        let maintainer = self.maintainer.doing(Activity::Backup(job.id));
        let context = maintainer.context.clone();
        info!(job = %job.id, fence = %job.fence, phase = job.phase_name(), "coordinating backup job");
        match Coordinator::new(maintainer, self.dispatchers, &job).await {
            Ok(coordinator) => coordinator.run(job).await,
            Err(CoordinatorError::Open(OpenError::NoKeys { .. })) => transfer_without_keys(&context, &job).await,
            Err(error) => handle_start_failure(&context, &job, error).await,
        }
    }

    async fn pack(self, job: Job, start: u64) -> Result<(), WorkerError> {
        let Self { context, options, dispatchers, index, maintainer, .. } = self;
        let context = context.doing(Activity::Backup(job.id));
        let worker = WorkerId { node: context.node, incarnation: context.incarnation, start };
        let client = CoordinatorClient { context, options, dispatchers, job: job.id, epoch: job.epoch, worker };
        let site = job.site;
        let result = match Worker::open(client.clone(), job, maintainer.sequence, index).await {
            Ok(worker) => worker.run().await,
            Err(WorkerError::Open(OpenError::NoKeys { .. })) => {
                debug!(job = %client.job, "no keys for the job's repository; not starting a worker");
                client.report_failure("the node has no keys for the repository".into(), false).await;
                Ok(())
            }
            Err(error) => Err(error),
        };
        if let Err(error) = &result {
            SiteSpace::note_refusal(&client.context, site, error.refusal()).await;
            client.report_failure(error.explain(), error.is_rejection()).await;
        }
        result
    }
}

impl Task for BackupTask {
    type Error = StateError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, StateError> {
        let runner = &self.runner;
        let Runner { context, options, .. } = runner;
        if self.is_idle {
            context.state.idle_after(self.seen).await;
        }
        let _elapsed = clock.timeout(options.poll, context.state.applied_after(self.seen)).await;
        let read = |view: View| Ok::<_, StateError>((view.applied_index(), runnable_jobs(&view)?));
        let (index, jobs) = context.state.read_local(read).await?;
        self.seen = index;
        self.is_idle = jobs.is_empty();
        self.count_finished(&jobs).await;

        let own = jobs.iter().filter(|job| job.coordinator == context.node).map(|job| ((job.id, job.fence), job));
        self.coordinators.reconcile(own.collect(), |(id, _), job| {
            (format!("coordinator-{id}"), runner.clone().coordinate(job.clone()))
        });
        let packing = jobs.iter().filter(|job| job.phase == JobPhase::Packing).map(|job| ((job.id, job.epoch), job));
        self.workers.reconcile(packing.collect(), |(id, _), job| {
            self.worker_starts += 1;
            (format!("worker-{id}"), runner.clone().pack(job.clone(), self.worker_starts))
        });
        if context.state.is_leader() {
            self.replace_offline_coordinators(&jobs).await;
        } else {
            self.offline.clear();
        }
        // A busy file system changes the state thousands of times a second.
        Ok(self.runner.options.poll_min)
    }
}

impl BackupTask {
    /// Updates metrics for this node's finished jobs.
    async fn count_finished(&self, open: &[Job]) {
        let context = &self.runner.context;
        for &(id, _) in self.coordinators.keys() {
            if open.iter().any(|job| job.id == id) {
                continue;
            }
            match context.state.read_local(move |view| view.job(id)).await {
                Ok(job) if job.coordinator == context.node => context.metrics.count_job(&job.phase),
                Ok(_) => {}
                Err(error) => debug!(job = %id, error = %error, "cannot read a finished job for metrics"),
            }
        }
    }

    /// Reassigns jobs whose coordinator has been offline for the grace period, preferably to this node. Retries after
    /// the same period if no node has the keys.
    async fn replace_offline_coordinators(&mut self, jobs: &[Job]) {
        let Runner { context, options, .. } = &self.runner;
        let now = context.clock.now();
        let is_offline = |job: &Job| job.coordinator != context.node && !context.peers.is_alive(job.coordinator);
        let offline: Vec<&Job> = jobs.iter().filter(|job| is_offline(job)).collect();
        self.offline.retain(|key, _| offline.iter().any(|job| (job.id, job.coordinator) == *key));
        for job in offline {
            let since = self.offline.entry((job.id, job.coordinator)).or_insert(now);
            if now.duration_since(*since) < options.coordinator_grace {
                continue;
            }
            *since = now;
            if let Err(error) = replace_coordinator(context, job).await {
                warn!(job = %job.id, error = %error, "cannot reassign the job");
            }
        }
    }
}
