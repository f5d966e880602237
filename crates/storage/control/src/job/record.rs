//! The replicated records of a job, and how the API presents them. All have the name of the job.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use namespace::{StoreError, View};
use prost_types::Any;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::encoding::is_default;
use types::problem::{Problem, Remedy, Span};
use types::{Condition, ErrorKind, NodeId, Record, RecordWrite, Revision, Timestamp, text};
use wire::v1::JobState;
use wire::v1::job_progress::Unit;
use wire::{ErrorCode, Failure, JobName, RequestId, v1};

use super::progress::Phase;

/// Maximum length of the reason for a failure, in bytes.
const MESSAGE_LENGTH_MAX: usize = 2048;

/// A job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Job<P = serde_json::Value> {
    pub kind: String,
    pub number: u64,
    pub subject: String,
    /// The value of its [`JobKind`](super::JobKind).
    pub parameters: P,
    /// The ID of the request that started it.
    pub request: Option<String>,
    /// The only node that may claim it, unless it is shared.
    pub node: NodeId,
    /// How often it has been claimed.
    pub attempts: u32,
    pub stage: Stage,
    pub started: Timestamp,
    pub ended: Option<Timestamp>,
    /// Whether an administrator has accepted its failure. That of a dry run is accepted in advance.
    pub is_dismissed: bool,
    /// The records that are deleted when it ends.
    #[serde(default, skip_serializing_if = "is_default")]
    pub held: BTreeSet<RecordName>,
    /// Whether its cancellation counts as a failure.
    #[serde(default, skip_serializing_if = "is_default")]
    pub must_finish: bool,
}

impl<P: Serialize + DeserializeOwned> Record for Job<P> {
    const KIND: &'static str = "job";
}

/// Identifies a record of any kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct RecordName {
    kind: String,
    name: String,
}

impl RecordName {
    pub fn of(write: &RecordWrite) -> Self {
        Self { kind: write.kind.clone(), name: write.name.clone() }
    }

    pub fn deletion(&self) -> RecordWrite {
        RecordWrite { kind: self.kind.clone(), name: self.name.clone(), condition: Condition::Any, value: None }
    }
}

/// Returns the ID of the request that is being served, if any.
pub(super) fn current_request() -> Option<String> {
    RequestId::current().map(|request| request.to_string())
}

/// Where a job stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Queued,
    Running { phase: String, since: Timestamp, bytes_done: u64, bytes_total: u64 },
    Succeeded,
    Partial,
    Failed { kind: ErrorKind, code: String, message: Problem },
    Cancelled,
}

/// Exists until the job ends, so that the runners never read the history.
#[derive(Serialize, Deserialize)]
pub(super) struct Open;

impl Record for Open {
    const KIND: &'static str = "open job";
}

/// What a job reported when it ran to its end. It can be large, so lists do not read it.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    type_url: String,
    /// The message, in Base64.
    value: String,
}

impl Record for Report {
    const KIND: &'static str = "job report";
}

impl Report {
    pub fn new(details: Any) -> Self {
        Self { type_url: details.type_url, value: BASE64.encode(details.value) }
    }

    /// Returns the message in its present form, whichever release has stored it.
    fn details(self) -> Option<Any> {
        Some(wire::upgrade_report(Any { type_url: self.type_url, value: BASE64.decode(self.value).ok()? }))
    }
}

impl Stage {
    pub fn running(phase: Phase, since: Timestamp) -> Self {
        let Phase { name, bytes_done, bytes_total } = phase;
        Self::Running { phase: name.to_owned(), since, bytes_done, bytes_total }
    }

    pub fn failed(Failure { kind, code, message, remedies, .. }: Failure) -> Self {
        let message = Problem::from(message).with_remedies(remedies).truncated(MESSAGE_LENGTH_MAX);
        Self::Failed { kind, code: code.to_string(), message }
    }
}

impl<P: Serialize + DeserializeOwned> Job<P> {
    /// Reads the jobs of one kind, newest first.
    pub fn of_kind(view: &View, kind: &str) -> Result<Vec<Self>, StoreError> {
        let records = view.records_with_prefix::<Self>(&format!("{kind}-"))?;
        let mut jobs: Vec<_> = records.into_iter().map(|record| record.value).collect();
        jobs.sort_by_key(|job| Reverse(job.number));
        Ok(jobs)
    }

    /// Reads the open jobs whose names start with `prefix`, oldest first within each kind.
    pub fn open(view: &View, prefix: &str) -> Result<Vec<Self>, StoreError> {
        let mut jobs = Vec::new();
        for open in view.records_with_prefix::<Open>(prefix)? {
            jobs.extend(view.record::<Self>(&open.name)?.map(|record| record.value));
        }
        jobs.sort_by_key(|job| job.number);
        Ok(jobs)
    }

    /// Returns whether the request that is being served has started the job in an earlier attempt.
    pub fn is_of_current_request(&self) -> bool {
        self.request.is_some() && self.request == current_request()
    }

    pub fn name(&self) -> JobName {
        JobName { kind: self.kind.clone(), number: self.number }
    }

    /// Returns whether this job was started after `other`, and does the same work.
    pub fn follows(&self, other: &Self) -> bool {
        self.kind == other.kind && self.subject == other.subject && self.number > other.number
    }

    /// Returns whether the attempt with this number may still change the job.
    pub fn is_held_by(&self, node: NodeId, attempt: u32) -> bool {
        self.ended.is_none() && self.node == node && self.attempts == attempt
    }

    /// Returns whether the job has run to its end.
    pub const fn has_report(&self) -> bool {
        matches!(self.stage, Stage::Succeeded | Stage::Partial)
    }

    /// Ends the job, unless it has ended.
    pub fn end(&mut self, stage: Stage, now: Timestamp) {
        if self.ended.is_none() {
            self.stage = stage;
            self.ended = Some(now);
            self.held.clear();
        }
    }

    /// Returns whether the job has failed in whole or in part, and has been neither dismissed nor superseded by a later result in `jobs`.
    pub fn needs_attention(&self, jobs: &[Self]) -> bool {
        self.has_failed() && !self.is_dismissed && !jobs.iter().any(|later| later.supersedes(self))
    }

    fn supersedes(&self, other: &Self) -> bool {
        self.follows(other) && (self.has_report() || self.has_failed() || self.must_finish)
    }

    fn has_failed(&self) -> bool {
        matches!(self.stage, Stage::Failed { .. } | Stage::Partial)
            || (self.stage == Stage::Cancelled && self.must_finish)
    }

    /// Returns the job as the API presents it, without details. `jobs` must include the others of its kind.
    pub fn describe(&self, jobs: &[Self], now: Timestamp) -> v1::Job {
        let name = self.name();
        let mut job = v1::Job {
            name: name.to_string(),
            kind: self.kind.clone(),
            subject: self.subject.clone(),
            node: Some(self.node.0),
            start_time: Some(self.started.into()),
            end_time: self.ended.map(Into::into),
            ..v1::Job::default()
        };
        let state = match &self.stage {
            Stage::Queued => JobState::Queued,
            Stage::Running { phase, since, bytes_done, bytes_total } => {
                let progress = v1::JobProgress::counted(phase, *bytes_done, *bytes_total, Unit::Bytes, *since, now);
                job.progress = Some(progress);
                JobState::Running
            }
            Stage::Succeeded => JobState::Succeeded,
            Stage::Partial => JobState::Partial,
            Stage::Cancelled => JobState::Cancelled,
            Stage::Failed { kind, code, message } => {
                job.error = Some(Failure::explained(*kind, ErrorCode::from_name(code), message.clone()).into());
                JobState::Failed
            }
        };
        job.set_state(state);
        if self.needs_attention(jobs) {
            let what = text!("{} of {}", Span::value(&self.kind), job.typed_subject());
            let outcome = match &self.stage {
                Stage::Failed { code, message, .. } => message.clone().context(text!("{} failed", what)).or_code(code),
                _ => ErrorCode::Job.problem(text!("{} is incomplete", what)),
            };
            let advice =
                ErrorCode::Job.problem("run it again if its work is still needed").remedy(Remedy::dismiss_job(&name));
            job.problems = vec![outcome.into(), advice.into()];
        }
        job
    }
}

/// Returns a job with its report. `now` is the wall clock time.
pub fn get(view: &View, name: &JobName, now: Timestamp) -> Result<Option<v1::Job>, StoreError> {
    let Some(stored) = view.record::<Job>(&name.to_string())? else { return Ok(None) };
    let others = if stored.value.has_failed() { Job::of_kind(view, &name.kind)? } else { Vec::new() };
    let details = view.record::<Report>(&stored.name)?.and_then(|report| report.value.details());
    Ok(Some(v1::Job { details, ..stored.value.describe(&others, now) }))
}

/// Returns whether a job of this kind is queued or running.
pub fn is_open(view: &View, kind: &str) -> Result<bool, StoreError> {
    Ok(!view.records_with_prefix::<Open>(&format!("{kind}-"))?.is_empty())
}

/// Returns the values of the open jobs of a kind, oldest first.
pub fn open_values<P: Serialize + DeserializeOwned>(view: &View, kind: &str) -> Result<Vec<P>, StoreError> {
    Ok(Job::<P>::open(view, &format!("{kind}-"))?.into_iter().map(|job| job.parameters).collect())
}

/// A job that is open, or has failed in whole or in part.
pub struct Unfinished<P> {
    /// Its value, or some fields of that.
    pub value: P,
    /// Whether it is queued or running.
    pub is_open: bool,
    /// The revision at which a later job has superseded its failure.
    pub superseded: Option<Revision>,
}

/// Returns the jobs of a kind that are open or have failed, except dry runs, and failures that were dismissed along with a later
/// job or on their own.
pub fn unfinished<P>(view: &View, kind: &str) -> Result<Vec<Unfinished<P>>, StoreError>
where
    P: Clone + Serialize + DeserializeOwned,
{
    let jobs = view.records_with_prefix::<Job<P>>(&format!("{kind}-"))?;
    let describe = |job: &Job<P>| {
        let is_open = job.ended.is_none();
        let later = || jobs.iter().filter(|later| !is_open && later.value.supersedes(job));
        let is_dismissed = job.is_dismissed || later().any(|later| later.value.is_dismissed);
        let superseded = || later().map(|later| later.modified).min();
        let is_unfinished = (is_open || job.has_failed()) && !is_dismissed;
        is_unfinished.then(|| Unfinished { value: job.parameters.clone(), is_open, superseded: superseded() })
    };
    Ok(jobs.iter().filter_map(|stored| describe(&stored.value)).collect())
}

/// Returns all jobs, without their reports and in no particular order. `now` is the wall clock time.
pub fn list(view: &View, now: Timestamp) -> Result<Vec<v1::Job>, StoreError> {
    let jobs: Vec<_> = view.records::<Job>()?.into_iter().map(|record| record.value).collect();
    Ok(jobs.iter().map(|job| job.describe(&jobs, now)).collect())
}

#[cfg(test)]
mod tests {
    use wire::JobDetails;

    use super::*;

    fn stored<M: JobDetails>(value: &[u8]) -> M {
        let report = Report::new(Any { type_url: M::TYPE_URL.to_owned(), value: value.to_vec() });
        v1::Job { details: report.details(), ..v1::Job::default() }.unpack().unwrap()
    }

    fn note(sentence: &str) -> v1::Problem {
        Problem::opaque(sentence).into()
    }

    #[test]
    fn reports_of_the_previous_release_keep_their_notes() {
        let rollback: v1::RollbackJob = stored(b"\x18\x02\x22\x01x\x22\x01y\x52\x01z");
        assert_eq!((rollback.failed, &rollback.failures), (2, &vec![note("x"), note("y")]));
        assert_eq!(rollback.permission_notes, [note("z")]);
        assert_eq!(stored::<v1::RollbackJob>(&rollback.pack().value), rollback, "a present report is unchanged");

        let restore: v1::RestoreJob = stored(b"\x32\x01x\x62\x01y\x6a\x01z");
        assert_eq!(restore.problem, Some(note("x")));
        assert_eq!((restore.failures, restore.warnings), (vec![note("y")], vec![note("z")]));
        assert_eq!(stored::<v1::RebuildReport>(b"\x22\x01x").warnings, [note("x")]);
        assert_eq!(stored::<v1::SiteMoveReport>(b"\x22\x01x").warning, Some(note("x")));
        assert_eq!(stored::<v1::VerifyReport>(b"\x42\x03\x3a\x01x").status.unwrap().problems, [note("x")]);
    }
}
