//! Jobs: long-running work that outlives the request that started it, and the node that runs it.
//!
//! A job is a replicated record, and a [`JobKind`] says what it does. Its durable steps, in order:
//!
//! 1. [`Jobs::start`] writes the record and the audit event, and assigns the job to the node that was asked.
//! 2. That node's [`Runner`] claims it by counting an attempt. The count fences the writes of all earlier attempts.
//! 3. The runner saves the [`Progress`] periodically, and then the outcome.
//!
//! After a crash the job is still open, and runs again from the start: on its node if that returns in time, and
//! otherwise on the leader. Jobs of the same kind and subject run one at a time, in order.
//!
//! A [shared] job runs on all nodes at once instead. Backups have a state machine of their own, and the API lists them with these jobs.

mod progress;
mod record;
mod runner;
mod secrets;
pub mod shared;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use namespace::View;
use runtime::Clock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::{Action, Condition, ErrorKind, NodeId, Principal, RecordUpdate, Stored, Timestamp};
use wire::{ErrorCode, Failure, JobDetails, JobName, v1};

pub use self::progress::Progress;
use self::record::{Job, Open, RecordName, Report, Stage, current_request};
pub use self::record::{Unfinished, get, is_open, list, open_values, unfinished};
pub use self::runner::{Runner, RunnerOptions};
pub use self::secrets::{NeedsSecret, Secrets};
use crate::{By, State};

/// Open jobs of one kind. Further requests are rejected.
const OPEN_MAX: usize = 64;
/// Ended jobs of one kind that stay listed, besides those that need attention.
const ENDED_MAX: usize = 50;
/// The interval at which [`Jobs::ended`] reads the state.
const END_POLL: Duration = Duration::from_secs(1);

/// A kind of job. A value holds the parameters of one job, which are replicated, so they must not include secrets.
pub trait JobKind: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name of the kind, in lower-case words that hyphens separate.
    const NAME: &'static str;
    /// How the audit log records the start of a job.
    const ACTION: Action;
    /// Whether starting it returns an open job of the same subject, if there is one.
    const IS_EXCLUSIVE: bool = false;
    /// Whether all jobs of this kind run one at a time and in order, because different subjects may overlap.
    const IS_SERIAL: bool = false;

    /// The services of the node that a job uses.
    type Context: Send + Sync + 'static;
    /// What a job that has run to its end reports.
    type Report: JobDetails;

    /// Returns what the job works on, by its user-visible name.
    fn subject(&self) -> String;

    /// Returns whether the job's failure raises no alert, as that of a dry run, which concerns only whoever started it.
    fn is_quiet(&self) -> bool {
        false
    }

    /// Returns whether a job that has run to its end had to leave something out.
    fn is_partial(_report: &Self::Report) -> bool {
        false
    }

    /// Does the work. The future may be dropped at any point, and the job may then run again from the start. An
    /// earlier attempt may even still be running on a node that is cut off from the cluster.
    fn run(
        &self,
        context: &Self::Context,
        progress: &Progress,
    ) -> impl Future<Output = Result<Self::Report, JobError>> + Send;
}

/// Why an attempt of a job did not succeed.
#[derive(Debug)]
pub enum JobError {
    /// The job has failed.
    Failed(Failure),
    /// The cluster was disturbed, for example by an election or a silent lease holder, so the job runs again.
    Interrupted(String),
}

impl From<Failure> for JobError {
    fn from(failure: Failure) -> Self {
        // A site that is unavailable has been retried already.
        let is_disturbance = matches!(
            failure.code,
            ErrorCode::Consensus | ErrorCode::QuorumLost | ErrorCode::Leased | ErrorCode::Deferred
        );
        if failure.kind == ErrorKind::Unavailable && is_disturbance {
            return Self::Interrupted(failure.message.to_string());
        }
        Self::Failed(failure)
    }
}

/// Starts, cancels and dismisses jobs on one node.
#[derive(Clone)]
pub struct Jobs {
    /// This node.
    pub node: NodeId,
    /// The replicated state.
    pub state: Arc<dyn State>,
    /// The time source.
    pub clock: Clock,
}

impl Jobs {
    /// Starts a job. A request that is repeated with the same ID gets the job that it has already started.
    ///
    /// # Errors
    /// `Conflict` if too many jobs of this kind are open.
    pub fn start<K: JobKind>(&self, principal: Principal, kind: &K) -> BoxFuture<'_, Result<v1::Job, Failure>> {
        let job = Job { request: current_request(), ..self.new_job(kind) };
        let by = By::user(principal, K::ACTION, job.subject.clone());
        let is_exclusive = K::IS_EXCLUSIVE;
        let covers = move |_: &Job, other: &Job| other.is_of_current_request() || is_exclusive && other.ended.is_none();
        Box::pin(self.create(by, job, RecordUpdate::default(), covers))
    }

    /// Starts a job on this node's own behalf, unless one of the same kind and subject is open, or has failed or been
    /// cancelled within `pause`. Returns the new job or that one.
    pub fn start_scheduled<K: JobKind>(&self, kind: &K, pause: Duration) -> BoxFuture<'_, Result<v1::Job, Failure>> {
        let job = self.new_job(kind);
        let by = By::user(Principal::Node(self.node), K::ACTION, job.subject.clone());
        Box::pin(self.create(by, job, RecordUpdate::default(), move |job, other| match other.ended {
            None => true,
            Some(ended) => !other.has_report() && (ended..ended.plus(pause)).contains(&job.started),
        }))
    }

    /// Cancels a job, unless it has ended. Its node stops it as soon as it learns of this.
    pub fn cancel(&self, principal: Principal, name: JobName) -> BoxFuture<'_, Result<(), Failure>> {
        let by = By::user(principal, Action::CancelJob, name.to_string());
        let now = self.now();
        Box::pin(async move { self.modify(&name, by, None, |job| job.end(Stage::Cancelled, now)).await.map(drop) })
    }

    /// Accepts the failure of a job, so that it no longer needs attention.
    pub fn dismiss(&self, principal: Principal, name: JobName) -> BoxFuture<'_, Result<(), Failure>> {
        let by = By::user(principal, Action::DismissJob, name.to_string());
        let dismiss = |job: &mut Job| job.is_dismissed = job.ended.is_some();
        Box::pin(async move { self.modify(&name, by, None, dismiss).await.map(drop) })
    }

    /// Waits until a job has ended.
    pub fn ended<'a>(&'a self, name: &'a JobName) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            loop {
                let key = name.to_string();
                if let Ok(None) = self.state.read(move |view| view.record::<Open>(&key)).await {
                    return;
                }
                self.clock.sleep(END_POLL).await;
            }
        })
    }

    /// Returns the wall clock time. State time would not do for rates, because it stands still between log entries.
    pub fn now(&self) -> Timestamp {
        crate::wall_time(&self.clock)
    }

    fn new_job<K: JobKind>(&self, kind: &K) -> Job {
        Job {
            kind: K::NAME.to_owned(),
            number: 0,
            subject: kind.subject(),
            parameters: serde_json::to_value(kind).expect("the parameters of jobs are representable in JSON"),
            request: None,
            node: self.node,
            attempts: 0,
            stage: Stage::Queued,
            started: self.now(),
            ended: None,
            is_dismissed: kind.is_quiet(),
            held: BTreeSet::new(),
            must_finish: false,
        }
    }

    /// Stores `job` together with the writes of `also`, unless it `is_covered_by` one of the same kind and subject. A job
    /// with the number 0 gets the next one. Drops the oldest ended jobs.
    async fn create(
        &self,
        by: By,
        job: Job,
        also: RecordUpdate,
        is_covered_by: impl Fn(&Job, &Job) -> bool + Send + Sync,
    ) -> Result<v1::Job, Failure> {
        let kind = job.kind.clone();
        let read = move |view: &View| Job::of_kind(view, &kind);
        let plan = |jobs: Vec<Job>| {
            if let Some(other) = jobs.iter().find(|other| other.subject == job.subject && is_covered_by(&job, other)) {
                return Ok((RecordUpdate::default(), other.describe(&jobs, job.started)));
            }
            if jobs.iter().filter(|other| other.ended.is_none()).count() >= OPEN_MAX {
                let message = format!("{OPEN_MAX} {} jobs are open: wait for them, or cancel some", job.kind);
                return Err(Failure::new(ErrorKind::Conflict, ErrorCode::TooManyJobs, message));
            }
            // The newest job is never dropped, so numbers are not reused.
            let next = jobs.first().map_or(1, |newest| newest.number + 1);
            if (1..next).contains(&job.number) {
                let message = format!("another {} job has just been started: try again", job.kind);
                return Err(Failure::new(ErrorKind::Conflict, ErrorCode::JobRunning, message));
            }
            let job = Job { number: job.number.max(next), ..job.clone() };
            let name = job.name().to_string();
            let mut update = also.clone().put(&name, &job, Condition::Absent);
            update = update.put(&name, &Open, Condition::Any);
            for old in jobs.iter().filter(|old| old.ended.is_some() && !old.needs_attention(&jobs)).skip(ENDED_MAX) {
                let name = old.name().to_string();
                update = update.delete::<Job>(&name, Condition::Any).delete::<Report>(&name, Condition::Any);
            }
            Ok((update, job.describe(&jobs, job.started)))
        };
        self.state.transact(by, read, plan).await
    }

    /// Changes a job, and returns it if that made a difference. `report` is stored along with such a change.
    async fn modify(
        &self,
        name: &JobName,
        by: By,
        report: Option<&Report>,
        change: impl Fn(&mut Job) + Send + Sync,
    ) -> Result<Option<Job>, Failure> {
        let key = name.to_string();
        let read = move |view: &View| view.record::<Job>(&key);
        let plan = |stored: Option<Stored<Job>>| {
            let stored = stored.ok_or_else(|| name.not_found())?;
            let mut job = stored.value.clone();
            change(&mut job);
            if job == stored.value {
                return Ok((RecordUpdate::default(), None));
            }
            let mut update = RecordUpdate::default().put(&stored.name, &job, Condition::Unchanged(stored.modified));
            update.writes.extend(stored.value.held.difference(&job.held).map(RecordName::deletion));
            if job.ended.is_some() {
                update = update.delete::<Open>(&stored.name, Condition::Any);
            }
            if let Some(report) = report {
                update = update.put(&stored.name, report, Condition::Any);
            }
            Ok((update, Some(job)))
        };
        self.state.transact(by, read, plan).await
    }
}
