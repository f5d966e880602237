//! Dispatches work units to workers and records their reports.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Clock;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use types::problem::Problem;
use types::{ErrorKind, Fence, Job, JobId, JobOperation, JobTotals, NodeId, ObjectReport, text};

use super::failover::SiteProblem;
use crate::plan::{PlanError, PlanTotals, SpoolReader, Unit, UnitName, UnitSpool};
use crate::rpc::{PeerError, PullRequest, PullResponse, Report, Reservation, Work, WorkerId};
use crate::{BackupContext, Traffic};
use queues::{Next, QueuedUnit, Queues};

mod queues;

/// Worker failures on a single unit after which the error is considered permanent and the job fails.
const UNIT_FAILURES_MAX: u32 = 5;
/// How long a pull waits for the coordinator to start, and then for the plan to yield a unit.
const PULL_WAIT: Duration = Duration::from_millis(200);

/// Serves the workers of one job under one fencing token.
pub struct Dispatcher {
    context: BackupContext,
    job: JobId,
    fence: Fence,
    spool: SpoolReader,
    state: Mutex<DispatcherState>,
    changed: Notify,
    /// Wakes the pulls that wait for the planner.
    planned: Notify,
}

#[derive(Default)]
struct DispatcherState {
    queues: Queues,
    recorded: HashSet<String>,
    plan: PlanTotals,
    totals: JobTotals,
    /// Time of each worker's latest request.
    last_seen: BTreeMap<WorkerId, Instant>,
    /// The most recent worker failure.
    failure: Option<Problem>,
    /// Number of failure reports, whether or not the worker held a unit.
    failures: u64,
    /// Nodes whose latest upload the site rejected, with the reason.
    rejections: BTreeMap<NodeId, Problem>,
}

impl Dispatcher {
    /// Creates a dispatcher. `reported` lists the objects that earlier coordinators recorded.
    pub fn new(context: BackupContext, job: &Job, spool: SpoolReader, reported: &[ObjectReport]) -> Self {
        let names = reported.iter().flat_map(|object| &object.units);
        let queues = Queues::new(names.map(|name| UnitName::from_report(name)).collect());
        let warnings = job.totals.warnings.clone();
        let mut totals = JobTotals { lins_changed: job.totals.lins_changed, warnings, ..JobTotals::default() };
        reported.iter().for_each(|object| add_object(&mut totals, object));
        let recorded = reported.iter().map(|object| object.name.clone()).collect();
        let state = Mutex::new(DispatcherState { queues, recorded, totals, ..DispatcherState::default() });
        Self { context, job: job.id, fence: job.fence, spool, state, changed: Notify::new(), planned: Notify::new() }
    }

    /// Spools and queues a planned unit.
    pub fn add(&self, spool: &mut UnitSpool, unit: &Unit) -> Result<(), PlanError> {
        let position = spool.push(unit)?;
        let ticket = QueuedUnit { name: unit.name.clone(), bytes: unit.bytes, preferred: unit.preferred, position };
        self.state.lock().queues.add(ticket);
        self.planned.notify_waiters();
        Ok(())
    }

    /// Marks the plan as complete and records the number of inodes in the set.
    pub fn complete_plan(&self, totals: PlanTotals, lins_in_set: u64) {
        let mut state = self.state.lock();
        state.queues.complete_plan();
        state.plan = totals;
        state.totals.lins_nominated = totals.lins;
        state.totals.lins_in_set = lins_in_set;
        drop(state);
        self.planned.notify_waiters();
        self.changed.notify_one();
    }

    /// Adds a warning to the job's record.
    pub fn warn(&self, warning: Problem) {
        tracing::warn!(job = %self.job, "{warning}");
        self.state.lock().totals.warn(warning);
    }

    /// Assigns a worker its next unit, waiting briefly if the planner has none yet.
    pub async fn pull(&self, pull: PullRequest) -> Result<PullResponse, PeerError> {
        self.admit(pull.worker, pull.fence)?;
        let ticket = match self.next(pull).await {
            Next::Unit(ticket) => ticket,
            Next::Later => return Ok(PullResponse::Later),
            Next::Drain => return Ok(PullResponse::Drain),
            Next::Finished => return Ok(PullResponse::Finished),
        };
        let spool = self.spool.clone();
        runtime::blocking(move || spool.read(ticket.position)).await.map(PullResponse::Unit).map_err(|error| {
            let mut state = self.state.lock();
            state.queues.fail(pull.worker);
            state.failure = Some(error.to_string().into());
            drop(state);
            self.changed.notify_one();
            self.error(error.kind(), error)
        })
    }

    async fn next(&self, pull: PullRequest) -> Next {
        let planned = self.planned.notified();
        let next = self.state.lock().queues.pull(pull.worker, pull.number);
        if !matches!(next, Next::Later) || self.context.clock.timeout(PULL_WAIT, planned).await.is_err() {
            return next;
        }
        self.state.lock().queues.pull(pull.worker, pull.number)
    }

    /// Records the reported object in Raft, then marks its units as done.
    ///
    /// # Errors
    /// The fencing token does not match, or the proposal failed. The worker should retry.
    pub async fn report(&self, report: Report) -> Result<(), PeerError> {
        self.admit(report.worker, report.fence)?;
        let mut units = report.units;
        if let Some(object) = &report.object {
            let operation = JobOperation::Report { job: self.job, fence: self.fence, object: object.clone() };
            self.context.state.propose(operation).await.map_err(|error| self.error(error.kind(), error))?;
            units.extend(object.units.iter().map(|name| UnitName::from_report(name)));
        }
        let mut state = self.state.lock();
        state.queues.complete(&units);
        let node = report.worker.node;
        if let Some(reason) = report.failure {
            state.failures += 1;
            let is_accepted = |(other, _): &(NodeId, u64)| *other != node && !state.rejections.contains_key(other);
            if report.rejected && state.totals.bytes_by_node.iter().any(is_accepted) {
                // The site accepts other nodes' uploads, so the units are not at fault.
                state.queues.requeue(|worker| worker == report.worker);
            } else if state.queues.fail(report.worker) > 0 {
                state.failure = Some(reason.clone().context(text!("node {}", self.context.node_subject(node))));
            }
            if report.rejected {
                state.rejections.insert(node, reason);
            }
        } else if report.object.is_some() {
            state.rejections.remove(&node);
        }
        if let Some(object) = report.object.filter(|object| state.recorded.insert(object.name.clone())) {
            add_object(&mut state.totals, &object);
            state.totals.lins_changed = state.totals.lins_changed.saturating_add(report.lins);
        }
        drop(state);
        self.changed.notify_one();
        Ok(())
    }

    /// Requeues the units of workers that are offline or have been silent for `silence`. Returns their number.
    pub fn requeue_lost(&self, silence: Duration) -> usize {
        let peers = &self.context.peers;
        let now = self.context.clock.now();
        let is_offline = |node: NodeId| node != self.context.node && !peers.is_alive(node);
        let mut state = self.state.lock();
        let DispatcherState { queues, last_seen, .. } = &mut *state;
        last_seen.retain(|_, last_seen| now.duration_since(*last_seen) < silence);
        queues.requeue(|worker| is_offline(worker.node) || !last_seen.contains_key(&worker))
    }

    /// Returns a unit that has exceeded its failure limit, with the latest failure reason.
    pub fn failing_unit(&self) -> Option<(UnitName, Problem)> {
        let state = self.state.lock();
        let unit = state.queues.failing_unit(UNIT_FAILURES_MAX)?.clone();
        Some((unit, state.failure.clone().unwrap_or_else(|| "see the worker logs".into())))
    }

    /// Returns the units that are not done at this moment, once the plan is complete. The iterator blocks.
    pub fn remaining(&self) -> Option<impl Iterator<Item = Result<Unit, PlanError>> + use<>> {
        let spool = self.spool.clone();
        Some(self.state.lock().queues.remaining()?.into_iter().map(move |unit| spool.read(unit.position)))
    }

    /// Returns the planned bytes, and those of the units that are not done. Both are zero until the plan is complete.
    pub fn planned_bytes(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.plan.bytes, state.plan.bytes.min(state.queues.work_left().try_into().unwrap_or(u64::MAX)))
    }

    /// Returns the number of failure reports.
    pub fn failures(&self) -> u64 {
        self.state.lock().failures
    }

    /// Returns the nodes whose latest upload the site rejected.
    pub fn rejections(&self) -> Vec<SiteProblem> {
        let rejections = self.state.lock().rejections.clone();
        rejections.into_iter().map(|(node, reason)| SiteProblem { node, reason }).collect()
    }

    /// Returns whether every unit is done.
    pub fn is_finished(&self) -> bool {
        self.state.lock().queues.is_finished()
    }

    /// Waits for a report or for the plan to complete.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns the number of waiting and of assigned units.
    pub fn queue_lengths(&self) -> (usize, usize) {
        self.state.lock().queues.lengths()
    }

    /// Estimates the bytes that are still to be uploaded, from the compression so far. Zero until the plan is complete.
    pub fn bytes_left(&self) -> u64 {
        let state = self.state.lock();
        let JobTotals { bytes_plain, bytes_uploaded, .. } = state.totals;
        // The first includes what has been deduplicated, and the second what has been sent of unfinished units.
        let plain = u128::from(state.plan.bytes.saturating_sub(bytes_plain)).min(state.queues.work_left());
        let left = (plain * u128::from(bytes_uploaded)).checked_div(bytes_plain.into()).unwrap_or(plain);
        left.min(plain).try_into().unwrap_or(u64::MAX)
    }

    /// Returns the job's progress so far.
    pub fn totals(&self) -> JobTotals {
        let state = self.state.lock();
        let (units_done, units) = state.queues.progress();
        JobTotals { units_done, units, ..state.totals.clone() }
    }

    /// Checks the fencing token of a request, and notes that its worker is alive.
    fn admit(&self, worker: WorkerId, given: Fence) -> Result<(), PeerError> {
        if given == self.fence {
            let now = self.context.clock.now();
            self.state.lock().last_seen.insert(worker, now);
            return Ok(());
        }
        let reason = format!("job {} has fencing token {}, not {given}", self.job, self.fence);
        Err(self.error(ErrorKind::Conflict, reason))
    }

    fn error(&self, kind: ErrorKind, reason: impl ToString) -> PeerError {
        PeerError { node: self.context.node, kind, reason: reason.to_string() }
    }
}

fn add_object(totals: &mut JobTotals, object: &ObjectReport) {
    totals.objects += 1;
    totals.bytes_plain = totals.bytes_plain.saturating_add(object.bytes_plain);
    totals.bytes_uploaded = totals.bytes_uploaded.saturating_add(object.size);
    match totals.bytes_by_node.iter_mut().find(|(node, _)| *node == object.node) {
        Some((_, bytes)) => *bytes = bytes.saturating_add(object.bytes_plain),
        None => totals.bytes_by_node.push((object.node, object.bytes_plain)),
    }
}

/// The dispatchers of all jobs that this node coordinates.
#[derive(Clone)]
pub struct Dispatchers {
    node: NodeId,
    traffic: Traffic,
    clock: Clock,
    by_job: watch::Sender<BTreeMap<JobId, Arc<Dispatcher>>>,
}

/// Unregisters its dispatcher on drop, unless a newer coordinator of the job has replaced it.
pub struct DispatcherGuard {
    dispatchers: Dispatchers,
    dispatcher: Arc<Dispatcher>,
}

impl Dispatchers {
    /// Creates an empty registry.
    pub fn new(node: NodeId, clock: Clock, traffic: Traffic) -> Self {
        Self { node, traffic, clock, by_job: watch::Sender::new(BTreeMap::new()) }
    }

    /// Registers a dispatcher until the guard is dropped.
    pub fn register(&self, dispatcher: Arc<Dispatcher>) -> DispatcherGuard {
        self.by_job.send_modify(|by_job| drop(by_job.insert(dispatcher.job, Arc::clone(&dispatcher))));
        DispatcherGuard { dispatchers: self.clone(), dispatcher }
    }

    fn dispatcher(&self, job: JobId) -> Result<Arc<Dispatcher>, PeerError> {
        let reason = format!("not the coordinator of job {job}");
        let missing = || PeerError { node: self.node, kind: ErrorKind::Conflict, reason };
        self.by_job.borrow().get(&job).cloned().ok_or_else(missing)
    }
}

#[tonic::async_trait]
impl Work for Dispatchers {
    async fn pull(&self, pull: PullRequest) -> Result<PullResponse, PeerError> {
        // Workers and the coordinator start at the same moment.
        let mut by_job = self.by_job.subscribe();
        let registered = async { by_job.wait_for(|by_job| by_job.contains_key(&pull.job)).await.is_ok() };
        let _elapsed = self.clock.timeout(PULL_WAIT, registered).await;
        self.dispatcher(pull.job)?.pull(pull).await
    }

    async fn report(&self, report: Report) -> Result<(), PeerError> {
        self.dispatcher(report.job)?.report(report).await
    }

    async fn reserve(&self, reservation: Reservation) -> Result<Duration, PeerError> {
        Ok(self.traffic.reserve(reservation, &self.clock))
    }
}

impl Drop for DispatcherGuard {
    fn drop(&mut self) {
        self.dispatchers.by_job.send_modify(|by_job| by_job.retain(|_, other| !Arc::ptr_eq(other, &self.dispatcher)));
    }
}
