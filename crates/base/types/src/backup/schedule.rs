//! Schedules of backups and snapshots. The crate `policy` interprets them.
//!
//! All times here are readings of the leader's wall clock rather than state time, which lags after a clock jump.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::named::named_enum;
use crate::problem::Problem;
use crate::{JobId, NodeId, PolicyId, Revision, ScheduleId, SnapshotId, Timestamp};

/// A policy or a snapshot schedule, as the scheduler sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The revision that created the policy or snapshot schedule.
    pub id: ScheduleId,
    /// The name of the policy or snapshot schedule.
    pub name: String,
    /// When it runs.
    pub spec: ScheduleSpec,
    /// What a run does.
    pub task: ScheduledTask,
    /// The outcome of past runs.
    pub state: ScheduleState,
}

impl From<PolicyId> for ScheduleId {
    fn from(policy: PolicyId) -> Self {
        Self(policy.0)
    }
}

/// What a run of a schedule does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScheduledTask {
    /// Starts a backup job.
    Backup {
        /// The policy to run.
        policy: PolicyId,
        /// The policy's running job, scheduled or manual.
        running: Option<JobId>,
    },
    /// Takes a snapshot and deletes those that are no longer retained.
    Snapshot(Retention),
}

/// When something runs, and who is notified if it fails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleSpec {
    /// A cron expression or `@every DURATION`; `None` runs on demand only.
    pub expression: Option<String>,
    /// The IANA time zone of the expression and of retention periods; `None` is UTC.
    pub timezone: Option<String>,
    /// Suspends scheduled runs and retries.
    pub paused: bool,
}

/// The settings of a snapshot schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotSchedule {
    /// Unique among snapshot schedules, and the prefix of its snapshots' names; at most 128 bytes.
    pub name: String,
    /// When snapshots are taken.
    pub schedule: ScheduleSpec,
    /// Which of them are kept.
    pub retention: Retention,
    /// The revision that last changed these settings. The state machine assigns it.
    #[serde(default)]
    pub modified: Revision,
    /// How long each new snapshot is locked.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub lock_for: Option<Duration>,
    /// The absolute path of the directory that its snapshots cover, which each run resolves again; `None` is the whole cluster.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub path: Option<String>,
}

impl SnapshotSchedule {
    /// Returns whether its snapshots cover a normalized, absolute path.
    pub fn covers(&self, path: &[u8]) -> bool {
        crate::path_is_within(path, self.path.as_deref().unwrap_or_default().as_bytes())
    }
}

/// Retention rules with the meaning of restic's `forget --keep-*`: what any rule selects is kept.
///
/// A period rule selects the newest item in each of the last N periods that have one. All zero keeps everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The newest items.
    pub last: u32,
    /// Hours.
    pub hourly: u32,
    /// Days.
    pub daily: u32,
    /// ISO 8601 weeks.
    pub weekly: u32,
    /// Months.
    pub monthly: u32,
    /// Years.
    pub yearly: u32,
}

impl Retention {
    /// Lists the rules that are set, such as `last 24, daily 7`. Returns `all` if there is none.
    pub fn summary(self) -> String {
        let Self { last, hourly, daily, weekly, monthly, yearly } = self;
        let names = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];
        let rules = names.into_iter().zip([last, hourly, daily, weekly, monthly, yearly]);
        let set: Vec<_> =
            rules.filter(|(_, count)| *count > 0).map(|(name, count)| format!("{name} {count}")).collect();
        if set.is_empty() { "all".to_owned() } else { set.join(", ") }
    }
}

/// How a backup or snapshot came about, as far as retention is concerned
/// (docs/protocols/protection-backups.md#retention).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Circumstances {
    /// No schedule started it.
    pub is_manual: bool,
    /// The leader's clock disagreed with state time, so its date may be wrong.
    pub is_time_uncertain: bool,
    /// An operator started it, so it must displace nothing.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub is_by_operator: bool,
}

/// The replicated progress of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleState {
    /// Incremented by every change, so that a decision made on stale state is ignored.
    pub version: u64,
    /// Slots up to and including this time have been served or skipped.
    pub cursor: Timestamp,
    /// Slots up to and including this time cannot be overdue: the last success, or when the schedule was (re)activated.
    pub satisfied: Timestamp,
    /// When the last successful run finished.
    pub last_success: Option<Timestamp>,
    /// The last failure, until a run succeeds.
    pub failure: Option<RunFailure>,
}

/// A failed run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunFailure {
    /// When it failed.
    pub at: Timestamp,
    /// Consecutive failures, including this one.
    pub count: u32,
    /// Why it failed.
    pub reason: Problem,
    /// Whether a retry has yet to start.
    pub retry_pending: bool,
}

named_enum! {
    /// Whether a policy or snapshot schedule protects data as configured.
    Health {
        /// Nothing needs attention.
        Ok = "ok",
        /// The last backup lacks files that could not be read.
        Partial = "partial",
        /// A slot has gone without a successful run for longer than its grace period.
        Overdue = "overdue",
        /// The last run failed.
        Failed = "failed",
        /// No run can start until an administrator acts.
        Blocked = "blocked",
        /// Too few sites are eligible for the copies that the policy requires.
        Degraded = "degraded",
    }
}

/// An operation on a schedule. Each returns [`Outcome::Done`](crate::Outcome::Done).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleOperation {
    /// Creates a snapshot schedule.
    Create(SnapshotSchedule),
    /// Replaces the settings of the snapshot schedule with the same name, unless its [`SnapshotSchedule::modified`]
    /// differs from the given one.
    Update(SnapshotSchedule),
    /// Deletes a snapshot schedule. Its snapshots are kept.
    Delete {
        /// The schedule's name.
        name: String,
    },
    /// Starts a run and advances the cursor, atomically. Ignored unless `version` is current.
    Run {
        /// The schedule.
        schedule: ScheduleId,
        /// The [`ScheduleState::version`] on which the decision was made.
        version: u64,
        /// The scheduler's clock, which becomes the cursor.
        at: Timestamp,
        /// What to do.
        run: ScheduledRun,
    },
}

/// One run of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduledRun {
    /// Starts a job of the policy.
    Backup {
        /// The job's first coordinator.
        coordinator: NodeId,
    },
    /// Takes a snapshot.
    Snapshot {
        /// Its name; the revision is appended if the name is taken.
        name: String,
        /// Older snapshots of the schedule to delete. One that is being read is deleted when its last reader is done.
        expired: Vec<SnapshotId>,
    },
    /// Records that the run was rejected.
    Rejected {
        /// The error message.
        reason: Problem,
    },
}
