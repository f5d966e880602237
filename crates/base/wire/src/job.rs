//! The names, details and progress of jobs.

use std::str::FromStr;
use std::time::Duration;

use prost_types::Any;
use thiserror::Error;
use types::problem::{Remedy, Span};
use types::{ErrorKind, JobId, Timestamp, text};

use crate::v1::JobState;
use crate::v1::job_progress::Unit;
use crate::{ErrorCode, Failure, v1};

const KIND_LENGTH_MAX: usize = 32;

/// Identifies a job, such as `prune-3`. Each kind numbers its jobs separately.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{kind}-{number}")]
pub struct JobName {
    /// The kind, in lower-case words that hyphens separate.
    pub kind: String,
    /// The number within the kind.
    pub number: u64,
}

/// A text is not the name of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a job ID is a kind and a number, such as backup-7")]
pub struct JobNameError;

impl JobName {
    /// The kind of backup jobs.
    pub const BACKUP: &str = "backup";
    /// The kind of jobs that restore from a repository into the cluster.
    pub const RESTORE: &str = "restore";
    /// The kind of jobs that restore from a snapshot.
    pub const SNAPSHOT_RESTORE: &str = "snapshot-restore";
    /// The kind of jobs that change the permissions of a tree.
    pub const ACL: &str = "acl";
    /// The kind of jobs that delete a tree.
    pub const DELETE: &str = "delete";

    /// Returns the name of a job that changes the permissions of a tree.
    pub fn acl(number: u64) -> Self {
        Self { kind: Self::ACL.to_owned(), number }
    }

    /// Returns the name of a backup job.
    pub fn backup(id: JobId) -> Self {
        Self { kind: Self::BACKUP.to_owned(), number: id.0 }
    }

    /// Returns the name of a restore job.
    pub fn restore(number: u64) -> Self {
        Self { kind: Self::RESTORE.to_owned(), number }
    }

    /// Returns the error for a job that does not exist.
    pub fn not_found(&self) -> Failure {
        Failure::new(ErrorKind::NotFound, ErrorCode::NoRecord, text!("job {} does not exist", Span::job(self)))
            .remedy(Remedy::show_jobs())
    }
}

impl FromStr for JobName {
    type Err = JobNameError;

    fn from_str(text: &str) -> Result<Self, JobNameError> {
        let (kind, number) = text.rsplit_once('-').ok_or(JobNameError)?;
        let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
        if kind.len() > KIND_LENGTH_MAX || !kind.split('-').all(is_word) {
            return Err(JobNameError);
        }
        Ok(Self { kind: kind.to_owned(), number: number.parse().map_err(|_| JobNameError)? })
    }
}

impl From<JobNameError> for tonic::Status {
    fn from(error: JobNameError) -> Self {
        Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidMessage, Span::value(error))
            .remedy(Remedy::show_jobs())
            .into()
    }
}

/// A message that can be the details of a job.
pub trait JobDetails: prost::Message + Default {
    /// The message's type URL.
    const TYPE_URL: &'static str;

    /// Encodes the message for [`v1::Job::details`].
    fn pack(&self) -> Any {
        Any { type_url: Self::TYPE_URL.to_owned(), value: self.encode_to_vec() }
    }
}

/// For a kind of job that has nothing to report.
impl JobDetails for () {
    const TYPE_URL: &'static str = "type.googleapis.com/google.protobuf.Empty";
}

macro_rules! job_details {
    ($($message:ident),+) => {$(
        impl JobDetails for v1::$message {
            const TYPE_URL: &'static str = concat!("type.googleapis.com/holdfast.v1.", stringify!($message));
        }
    )+};
}

job_details!(BackupJob, DefragmentReport, HealReport, RestoreJob, RollbackJob, TreeDeletion);
job_details!(MoveReport, PruneReport, RebuildReport, ScrubReport, SiteMoveReport, VerifyReport);

impl v1::Job {
    /// Returns the details, if they are an `M`.
    pub fn unpack<M: JobDetails>(&self) -> Option<M> {
        let details = self.details.as_ref().filter(|details| details.type_url == M::TYPE_URL)?;
        M::decode(details.value.as_slice()).ok()
    }

    /// Returns the subject with its kind. It counts as a path unless the kind of job is known to work on something else.
    pub fn typed_subject(&self) -> Span {
        match self.kind.as_str() {
            JobName::BACKUP => Span::policy(&self.subject),
            "prune" | "verify" | "heal" | "rebuild" | "move" => Span::site(&self.subject),
            "scrub" => Span::pool(&self.subject),
            "disk-replace" => Span::disk(&self.subject),
            _ => Span::path(&self.subject),
        }
    }

    /// Returns whether the job will do nothing more.
    pub fn has_ended(&self) -> bool {
        !matches!(self.state(), JobState::Queued | JobState::Running)
    }

    /// Returns the state as it is shown to users.
    pub fn state_name(&self) -> &'static str {
        match self.state() {
            JobState::Unspecified => "unknown",
            JobState::Queued => "queued",
            JobState::Running => "running",
            JobState::Succeeded => "succeeded",
            JobState::Partial => "partial",
            JobState::Failed => "failed",
            JobState::Cancelled => "cancelled",
        }
    }

    /// Returns the error of a request to cancel this job once it has ended, unless it was cancelled anyway.
    pub fn check_cancelled(&self) -> Result<(), Failure> {
        if self.state() == JobState::Cancelled {
            return Ok(());
        }
        let message = format!("job {} cannot be cancelled: it has already finished", self.name);
        Err(Failure::new(ErrorKind::Conflict, ErrorCode::JobEnded, message))
    }
}

impl v1::JobProgress {
    /// Describes a phase whose amount of work is not known.
    pub fn in_phase(phase: &str) -> Self {
        Self { phase: phase.to_owned(), ..Self::default() }
    }

    /// Describes a phase that has been running `since`, and estimates the time left in whole seconds.
    pub fn counted(phase: &str, done: u64, total: u64, unit: Unit, since: Timestamp, now: Timestamp) -> Self {
        let elapsed = u128::from(now.seconds_after(since));
        let is_predictable = elapsed > 0 && (1..total).contains(&done);
        let seconds = is_predictable.then(|| elapsed * u128::from(total - done) / u128::from(done));
        let time_left = seconds.and_then(|seconds| Duration::from_secs(seconds.try_into().ok()?).try_into().ok());
        Self { phase: phase.to_owned(), done, total, unit: unit.into(), time_left }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_needs_a_kind_and_a_number() {
        assert_eq!("backup-7".parse(), Ok(JobName::backup(JobId(7))));
        assert_eq!(JobName::restore(2).to_string(), "restore-2");
        assert_eq!("snapshot-restore-3".parse::<JobName>().unwrap().kind, JobName::SNAPSHOT_RESTORE);
        for text in ["", "7", "-7", "prune-", "prune-x", "prune--1", "pr\0une-1"] {
            assert_eq!(text.parse::<JobName>(), Err(JobNameError), "{text:?}");
        }
    }

    #[test]
    fn time_left_follows_from_the_rate_so_far() {
        let at = |seconds| Timestamp { seconds, nanoseconds: 0 };
        let left = |done, total, now| {
            let progress = v1::JobProgress::counted("reading", done, total, Unit::Bytes, at(100), at(now));
            progress.time_left.map(|left| left.seconds)
        };
        assert_eq!(left(25, 100, 110), Some(30));
        for (done, total, now) in [(0, 100, 110), (25, 0, 110), (200, 100, 110), (25, 100, 90), (1, u64::MAX, 110)] {
            assert_eq!(left(done, total, now), None, "{done} of {total} at {now}");
        }
    }

    #[test]
    fn details_unpack_only_as_their_own_type() {
        let report = v1::PruneReport { bytes_live: 7, ..v1::PruneReport::default() };
        let job = v1::Job { details: Some(report.pack()), ..v1::Job::default() };
        assert_eq!(job.unpack(), Some(report));
        assert_eq!(job.unpack::<v1::VerifyReport>(), None);
    }
}
