//! Runs scheduled backups and snapshots, and reports on them.
//!
//! The scheduler keeps no state of its own: the leader polls the replicated state and proposes the runs that are due.
//! Each proposal names the version of the state that it was based on, so a stale or duplicate one is ignored.

mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use control::{State, StateError, Task, TaskRunner, wall_time};
use namespace::View;
use policy::schedule::{self, Timing};
use runtime::{Clock, Metrics};
use tokio::time::Instant;
use types::{
    Circumstances, Health, JobPhase, NodeId, Operation, Retention, Schedule, ScheduleId, ScheduleOperation,
    ScheduledRun, ScheduledTask, TargetId, Timestamp,
};

pub use self::status::ScheduleStatus;
use crate::continuous::stranded_targets;
use crate::metrics::{Definition, Gauges};

/// A result whose error is a [`StateError`], unless it names another.
type Result<T, E = StateError> = std::result::Result<T, E>;

/// Well below the shortest interval, one second.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two attempts at a backup that a journal waits for.
const RESTART_PAUSE: Duration = Duration::from_mins(10);
/// How long a new leader waits for the voters to confirm an outage. Until then, a run would get the date of the shutdown.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(30);
/// How often metrics are refreshed.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The scheduler of one node; it starts runs only while the node is the leader.
#[derive(Clone)]
pub struct Scheduler {
    /// This node, which coordinates the jobs that it starts.
    pub node: NodeId,
    /// The replicated state.
    pub state: Arc<dyn State>,
    /// The source of wall clock time.
    pub clock: Clock,
    /// No backup is started while this many jobs are running.
    pub max_concurrent_jobs: usize,
}

struct SchedulerTask {
    scheduler: Scheduler,
    leading_since: Option<Instant>,
}

impl Task for SchedulerTask {
    type Error = StateError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let Self { scheduler, leading_since } = self;
        let now = scheduler.clock.now();
        *leading_since = scheduler.state.is_leader().then(|| leading_since.unwrap_or(now));
        if let Some(since) = *leading_since {
            scheduler.start_due_runs(now < since + CONFIRMATION_WAIT).await?;
        }
        Ok(POLL_INTERVAL)
    }
}

impl Scheduler {
    /// Starts scheduling and metrics.
    pub fn spawn(self, runner: &TaskRunner, metrics: &Metrics) {
        runner.spawn("scheduler", SchedulerTask { scheduler: self.clone(), leading_since: None });
        let policies = Gauges::new(metrics, "backup", &[&COMMON[..], &BACKUP].concat());
        let snapshots = Gauges::new(metrics, "snapshot", &COMMON);
        runner.spawn("schedule metrics", MetricsTask { scheduler: self, policies, snapshots });
    }

    async fn start_due_runs(&self, is_new_leader: bool) -> Result<()> {
        if is_new_leader && self.read(|view, now| Ok(view.may_be_outage(now))).await? {
            return Ok(());
        }
        let this = self.clone();
        let (at, runs) = self.read(move |view, now| Ok((now, this.due_runs(view, now)?))).await?;
        for (Schedule { id, name, state, .. }, run) in runs {
            let operation = |run| ScheduleOperation::Run { schedule: id, version: state.version, at, run };
            match self.propose(operation(run)).await {
                Err(StateError::Rejected(error)) => {
                    tracing::warn!(schedule = name, %error, "scheduled run was rejected");
                    self.propose(operation(ScheduledRun::Rejected { reason: wire::Failure::from(error).into() }))
                        .await?;
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Returns the runs to start now, longest waiting first, so that the job limit starves no policy.
    fn due_runs(&self, view: &View, now: Timestamp) -> Result<Vec<(Schedule, ScheduledRun)>> {
        let restarts = journal_restarts(view, now)?;
        let with_due_time = |schedule: Schedule| {
            // Invalid settings are reported by the status.
            let regular = Timing::of(&schedule.spec, &schedule.state, now).ok()?.next_run;
            // A rejected run leaves no job.
            let retry = schedule.state.failure.as_ref().map(|failure| failure.at.plus(RESTART_PAUSE));
            let restart = restarts.get(&schedule.id).filter(|_| !schedule.spec.paused);
            let time =
                regular.into_iter().chain(restart.map(|&time| retry.map_or(time, |retry| retry.max(time)))).min()?;
            (time <= now).then_some((time, schedule))
        };
        let mut due: Vec<_> = view.schedules()?.into_iter().filter_map(with_due_time).collect();
        due.sort_by_key(|(time, schedule)| (*time, schedule.state.cursor));
        // The copies of one snapshot count once.
        let mut runs_open = view.open_jobs()?.iter().map(types::Job::run).collect::<BTreeSet<_>>().len();
        let mut runs = Vec::new();
        for (_, schedule) in due {
            let run = match schedule.task {
                ScheduledTask::Snapshot(retention) => snapshot_run(view, &schedule, retention, now)?,
                ScheduledTask::Backup { policy, .. } => {
                    let destinations = view.destinations(policy)?;
                    let is_waiting = destinations.blocking_job().is_some() || destinations.eligible().is_empty();
                    if is_waiting || runs_open >= self.max_concurrent_jobs {
                        continue;
                    }
                    runs_open += 1;
                    ScheduledRun::Backup { coordinator: self.node }
                }
            };
            runs.push((schedule, run));
        }
        Ok(runs)
    }

    /// Evaluates `read` on the locally applied state and the current time.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View, Timestamp) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let now = wall_time(&self.clock);
        self.state.read_local(move |view| read(&view, now)).await
    }

    async fn propose(&self, operation: ScheduleOperation) -> Result<()> {
        self.state.propose(Operation::Schedule(operation)).await.map(drop)
    }
}

/// Returns when to start the backups without which journals cannot go on.
fn journal_restarts(view: &View, now: Timestamp) -> Result<BTreeMap<ScheduleId, Timestamp>> {
    let mut restarts = BTreeMap::new();
    for (TargetId { policy, site: stranded }, base) in stranded_targets(view)? {
        let mut attempts = Vec::new();
        for site in view.policy(policy)?.spec.sites {
            attempts.extend(view.last_job(TargetId { policy, site }, |job| job.snapshot > base)?);
        }
        // A run goes to all sites. Repeating it for one that fails would make retention expire the history at the others.
        let failed = attempts.iter().find(|job| job.site == stranded && matches!(job.phase, JobPhase::Failed(_)));
        let has_succeeded_since =
            |run| attempts.iter().any(|job| job.run() >= run && matches!(job.phase, JobPhase::Succeeded(_)));
        if failed.is_some_and(|job| has_succeeded_since(job.run())) {
            continue;
        }
        let attempted = attempts.iter().map(|job| job.finished.unwrap_or(now)).max();
        restarts.insert(policy.into(), attempted.map_or(now, |time| time.plus(RESTART_PAUSE)));
    }
    Ok(restarts)
}

/// Names the next snapshot of a schedule and selects those that it displaces.
fn snapshot_run(view: &View, schedule: &Schedule, rules: Retention, now: Timestamp) -> Result<ScheduledRun> {
    let zone = match schedule::time_zone(schedule.spec.timezone.as_deref()) {
        Ok(zone) => zone,
        Err(error) => return Ok(ScheduledRun::Rejected { reason: error.to_string().into() }),
    };
    let (date, is_time_uncertain) = view.date_at(now);
    let mut items = vec![(date, Circumstances { is_time_uncertain, ..Circumstances::default() })];
    let snapshots = view.scheduled_snapshots(schedule.id)?;
    for snapshot in &snapshots {
        items.push(view.snapshot_date(snapshot.id)?.unwrap_or_default());
    }
    let keeps_all = rules == Retention::default();
    let keep =
        schedule::keeping_rules(rules, &zone, &items).into_iter().skip(1).map(|names| keeps_all || !names.is_empty());
    Ok(ScheduledRun::Snapshot {
        // No colons, which SMB clients cannot have in file names.
        name: format!("{}-{}", schedule.name, schedule::utc(now).strftime("%Y%m%dT%H%M%SZ")),
        expired: snapshots.iter().zip(keep).filter(|(_, keep)| !keep).map(|(snapshot, _)| snapshot.id).collect(),
    })
}

/// Exported as `backup_NAME{policy}` and `snapshot_NAME{schedule}`.
const COMMON: [Definition<ScheduleStatus>; 6] = [
    ("healthy", "1 unless failed, partial, overdue, degraded or blocked", |of| Some((of.health == Health::Ok).into())),
    ("overdue", "1 if a scheduled run is overdue", |of| Some(of.timing.overdue_since.is_some().into())),
    ("paused", "1 if the schedule is paused", |of| Some(of.schedule.spec.paused.into())),
    ("consecutive_failures", "Failed runs since the last success", |of| Some(of.consecutive_failures().into())),
    ("next_run_timestamp_seconds", "Unix time of the next slot or retry", |of| Some(of.timing.next_run?.seconds)),
    ("last_success_timestamp_seconds", "Unix time of the last success", |of| {
        Some(of.schedule.state.last_success?.seconds)
    }),
];
/// Exported as `backup_NAME{policy}` only.
const BACKUP: [Definition<ScheduleStatus>; 3] = [
    ("open_jobs", "Running jobs", |of| Some(of.running_job().is_some().into())),
    ("newest_timestamp_seconds", "Unix time of the newest backup's snapshot", |of| {
        Some(of.last_backup.as_ref()?.started.seconds)
    }),
    ("last_duration_seconds", "Duration of the job that made the newest backup", |of| {
        of.last_backup.as_ref().and_then(|job| Some(job.finished?.seconds - job.started.seconds))
    }),
];

/// Exports the gauges of all schedules, on every node. It is a task of its own, so that slow metrics delay no run.
struct MetricsTask {
    scheduler: Scheduler,
    policies: Gauges<ScheduleStatus>,
    snapshots: Gauges<ScheduleStatus>,
}

impl Task for MetricsTask {
    type Error = StateError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let all = self.scheduler.read(ScheduleStatus::all).await?;
        for (gauges, label, is_policy) in [(&self.policies, "policy", true), (&self.snapshots, "schedule", false)] {
            let statuses = all.iter().filter(|status| status.is_policy() == is_policy);
            gauges.set(&statuses.map(|status| (vec![(label, status.schedule.name.clone())], status)).collect());
        }
        Ok(REPORT_INTERVAL)
    }
}
