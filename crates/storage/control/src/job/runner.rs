//! Runs the jobs that are assigned to this node. On the leader, it also takes over those of offline nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use namespace::View;
use runtime::{Clock, Tasks};
use tokio::time::Instant;
use tracing::{debug, info, warn};
use types::{ErrorKind, NodeId};
use wire::{ErrorCode, Failure, JobDetails as _, JobName};

use super::progress::Phase;
use super::record::{Job, Report, Stage};
use super::shared::SharedJob;
use super::{JobError, JobKind, Jobs, Progress};
use crate::{By, StateError, Supervisor, Task, TaskRunner};

/// A job that keeps being interrupted fails after this many attempts. It may be what makes its nodes crash.
pub(super) const ATTEMPTS_MAX: u32 = 10;

/// Runs a job of one kind, given its parameters, and returns how it has ended.
type Handler =
    Box<dyn Fn(serde_json::Value, Progress) -> BoxFuture<'static, Result<(Stage, Report), JobError>> + Send + Sync>;

/// The timing of a [`Runner`].
#[derive(Clone, Copy, Debug)]
pub struct RunnerOptions {
    /// Longest wait for a change between reads of the local state, while a job is open.
    pub poll: Duration,
    /// Shortest interval between two saves of a job's progress, each of which is a Raft entry.
    pub progress: Duration,
    /// Shortest time between two attempts of a job, and the delay before a failed write is repeated.
    pub restart_pause: Duration,
    /// Time for which a node may be offline before the leader takes over its jobs.
    pub offline_grace: Duration,
}

/// Runs one node's jobs.
pub struct Runner {
    jobs: Jobs,
    options: RunnerOptions,
    is_online: Box<dyn Fn(NodeId) -> bool + Send + Sync>,
    handlers: BTreeMap<&'static str, Handler>,
    /// The kinds with [`JobKind::IS_SERIAL`].
    serial: BTreeSet<&'static str>,
    /// The kinds that are [`SharedJob`]s.
    shared: BTreeSet<&'static str>,
}

/// Keeps an attempt running for each job that is next on this node. One that is cancelled or taken over is dropped.
struct Dispatcher {
    runner: Arc<Runner>,
    attempts: Supervisor<JobName>,
    /// The log index of the state that was read last.
    seen: u64,
    /// Whether that state had no open job.
    is_idle: bool,
    /// Since when each node that has a job has been offline.
    offline: BTreeMap<NodeId, Instant>,
}

impl Task for Dispatcher {
    type Error = StateError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, StateError> {
        let runner = &self.runner;
        if self.is_idle {
            runner.jobs.state.idle_after(self.seen).await;
        }
        let _elapsed = clock.timeout(runner.options.poll, runner.jobs.state.applied_after(self.seen)).await;
        let read = |view: View| Job::open(&view, "").map(|open| (view.applied_index(), open));
        let (index, open) = runner.jobs.state.read_local(read).await?;
        self.seen = index;
        self.is_idle = open.is_empty();
        let is_own = |job: &Job| job.node == runner.jobs.node || runner.is_shared(job);
        let is_next = |job: &&Job| is_own(job) && !open.iter().any(|earlier| runner.waits_for(job, earlier));
        let next = open.iter().filter(is_next).map(|job| (job.name(), Arc::clone(runner))).collect();
        self.attempts.reconcile(next, |name, runner| (name.to_string(), runner.attempt(name.clone())));
        runner.take_over(&open, &mut self.offline).await;
        // A busy file system changes the state thousands of times a second.
        Ok(runner.options.poll / 4)
    }

    fn on_error(&self, error: &StateError) -> Duration {
        debug!(%error, "cannot list the open jobs");
        self.runner.options.poll
    }
}

impl Runner {
    /// Creates a runner that knows no kind of job yet.
    pub fn new(jobs: Jobs, options: RunnerOptions, is_online: impl Fn(NodeId) -> bool + Send + Sync + 'static) -> Self {
        let is_online = Box::new(is_online);
        Self { jobs, options, is_online, handlers: BTreeMap::new(), serial: BTreeSet::new(), shared: BTreeSet::new() }
    }

    /// Adds a kind of job.
    #[must_use]
    pub fn register<K: JobKind>(mut self, context: K::Context) -> Self {
        let context = Arc::new(context);
        let handler: Handler = Box::new(move |parameters, progress| {
            let context = Arc::clone(&context);
            Box::pin(async move {
                let kind: K = serde_json::from_value(parameters).map_err(|_| unsupported())?;
                let report = kind.run(&context, &progress).await?;
                let stage = if K::is_partial(&report) { Stage::Partial } else { Stage::Succeeded };
                Ok((stage, Report::new(report.pack())))
            })
        });
        self.handlers.insert(K::NAME, handler);
        self.serial.extend(K::IS_SERIAL.then_some(K::NAME));
        self
    }

    /// Adds a kind of job that all nodes run at once.
    #[must_use]
    pub fn register_shared<K: SharedJob>(mut self, context: K::Context) -> Self {
        self.shared.insert(K::NAME);
        self.register::<K>(context)
    }

    fn is_shared(&self, job: &Job) -> bool {
        self.shared.contains(job.kind.as_str())
    }

    fn waits_for(&self, job: &Job, other: &Job) -> bool {
        let is_later = job.kind == other.kind && job.number > other.number;
        job.follows(other) || (is_later && self.serial.contains(job.kind.as_str()))
    }

    /// Runs in `tasks` until they are shut down. The jobs stay open then.
    pub fn spawn(self, tasks: &Tasks) {
        let tasks = TaskRunner { tasks: tasks.clone(), clock: self.jobs.clock.clone() };
        let attempts = tasks.supervisor(self.options.restart_pause);
        let runner = Arc::new(self);
        tasks.spawn("job runner", Dispatcher { runner, attempts, seen: 0, is_idle: false, offline: BTreeMap::new() });
    }

    /// Assigns to the leader the jobs whose node has been offline for the grace period. `offline` remembers since when.
    async fn take_over(&self, open: &[Job], offline: &mut BTreeMap<NodeId, Instant>) {
        let now = self.jobs.clock.now();
        let was_offline = std::mem::take(offline);
        let is_abandoned = |job: &&Job| !self.is_shared(job) && !(self.is_online)(job.node);
        for job in open.iter().filter(|_| self.jobs.state.is_leader()).filter(is_abandoned) {
            let since = was_offline.get(&job.node).copied().unwrap_or(now);
            offline.insert(job.node, since);
            if now - since < self.options.offline_grace {
                continue;
            }
            let name = job.name();
            let reassign = |current: &mut Job| {
                if current.is_held_by(job.node, job.attempts) {
                    current.node = self.jobs.node;
                    current.stage = Stage::Queued;
                }
            };
            match self.jobs.modify(&name, By::NODE, None, reassign).await {
                Ok(Some(_)) => warn!(job = %name, lost = %job.node, "took over the job of an offline node"),
                Ok(None) => {}
                Err(error) => debug!(job = %name, %error, "cannot take over the job of an offline node"),
            }
        }
    }

    /// Returns the job for a new attempt, unless it has ended or belongs to another node.
    async fn claim(&self, name: &JobName) -> Result<Option<Job>, Failure> {
        let now = self.jobs.now();
        let is_shared = self.shared.contains(name.kind.as_str());
        let claim = |job: &mut Job| {
            let is_due =
                if is_shared { job.stage == Stage::Queued } else { job.is_held_by(self.jobs.node, job.attempts) };
            if is_due {
                job.attempts += 1;
                job.stage = Stage::running(Phase::default(), now);
            }
        };
        let claimed = self.jobs.modify(name, By::NODE, None, claim).await?;
        if claimed.is_some() || !is_shared {
            return Ok(claimed);
        }
        // The attempts of all nodes count as the first one.
        let key = name.to_string();
        let stored = self.jobs.state.read(move |view| view.record::<Job>(&key)).await?;
        Ok(stored.map(|stored| stored.value).filter(|job| job.ended.is_none()))
    }

    /// Claims a job and runs it. Returns why, if it has to run again.
    async fn attempt(self: Arc<Self>, name: JobName) -> Result<(), String> {
        let Some(job) = self.claim(&name).await.map_err(|error| error.to_string())? else { return Ok(()) };
        info!(job = %name, subject = %job.subject, attempt = job.attempts, "running job");
        let progress = Progress::of_attempt(job.attempts);
        let result = tokio::select! {
            result = self.run(&job, progress.clone()) => result,
            () = self.save_progress(&job, &progress) => return Ok(()),
        };
        match result {
            Ok((stage, report)) => {
                info!(job = %name, ?stage, "the job has ended");
                self.finish(&job, stage, Some(&report)).await;
            }
            Err(JobError::Failed(failure)) => {
                warn!(job = %name, error = %failure, "the job failed");
                self.finish(&job, Stage::failed(failure), None).await;
            }
            Err(JobError::Interrupted(reason)) => return Err(format!("the job was interrupted: {reason}")),
        }
        Ok(())
    }

    async fn run(&self, job: &Job, progress: Progress) -> Result<(Stage, Report), JobError> {
        if job.attempts > ATTEMPTS_MAX {
            let message = format!("the job was interrupted {ATTEMPTS_MAX} times: see the logs of the nodes");
            return Err(JobError::Failed(Failure::new(ErrorKind::Unavailable, ErrorCode::Interrupted, message)));
        }
        let handler = self.handlers.get(job.kind.as_str()).ok_or_else(unsupported)?;
        handler(job.parameters.clone(), progress).await
    }

    /// Saves each change of the progress. Never returns.
    async fn save_progress(&self, claimed: &Job, progress: &Progress) {
        let mut saved = Phase::default();
        let mut since = self.jobs.now();
        loop {
            let previous_check = self.jobs.now();
            self.jobs.clock.sleep(self.options.progress).await;
            let phase = progress.phase();
            if phase == saved {
                continue;
            }
            if phase.name != saved.name || phase.bytes_done < saved.bytes_done {
                since = previous_check;
            }
            let save = |job: &mut Job| {
                if job.is_held_by(claimed.node, claimed.attempts) {
                    job.stage = Stage::running(phase, since);
                }
            };
            match self.jobs.modify(&claimed.name(), By::NODE, None, save).await {
                Ok(_) => saved = phase,
                Err(error) => debug!(job = %claimed.name(), %error, "cannot save the progress"),
            }
        }
    }

    /// Saves the outcome. It waits for the cluster, since the alternative is to do all the work again.
    async fn finish(&self, claimed: &Job, stage: Stage, report: Option<&Report>) {
        let name = claimed.name();
        let now = self.jobs.now();
        let end = |job: &mut Job| {
            if job.is_held_by(claimed.node, claimed.attempts) {
                job.end(stage.clone(), now);
            }
        };
        while let Err(error) = self.jobs.modify(&name, By::NODE, report, &end).await {
            warn!(job = %name, %error, "cannot save the outcome of the job");
            if !error.is_transient() {
                return;
            }
            self.jobs.clock.sleep(self.options.restart_pause).await;
        }
    }
}

fn unsupported() -> JobError {
    let message = "the node does not support this job: upgrade all nodes to the same release";
    JobError::Failed(Failure::new(ErrorKind::Unsupported, ErrorCode::UnsupportedJob, message))
}
