//! What long-running tasks report about their steps, so that an administrator can see which of them fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Clock, WallTime};

/// A longer error message is cut, because every status of the node carries it.
const ERROR_CHARACTERS_MAX: usize = 500;

/// The outcomes of one task's steps since the task started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskReport {
    /// The task's name.
    pub name: String,
    /// When a step last succeeded.
    pub last_success: Option<WallTime>,
    /// The number of failed steps.
    pub errors: u64,
    /// The number of failed steps since the last success.
    pub consecutive_errors: u64,
    /// The time from the first to the last of the consecutive errors.
    pub failing_for: Duration,
    /// The latest error, which stays after a success.
    pub last_error: Option<StepError>,
}

/// A failed step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepError {
    /// When the step failed.
    pub time: WallTime,
    /// The error's message, cut to 500 characters.
    pub message: String,
}

/// The reports of a process, by the number of their reporter.
pub(super) type Reports = Arc<Mutex<BTreeMap<u64, TaskReport>>>;

/// Maintains the report of one task. Dropping it removes the report.
pub struct TaskReporter {
    reports: Reports,
    number: u64,
    clock: Clock,
    failing_since: Option<Instant>,
}

impl TaskReporter {
    pub(super) fn new(reports: Reports, number: u64, name: &str, clock: Clock) -> Self {
        reports.lock().insert(number, TaskReport { name: name.to_owned(), ..TaskReport::default() });
        Self { reports, number, clock, failing_since: None }
    }

    /// Records a successful step.
    pub fn succeeded(&mut self) {
        self.failing_since = None;
        let time = self.clock.wall();
        let mut reports = self.reports.lock();
        let report = reports.entry(self.number).or_default();
        report.last_success = Some(time);
        report.consecutive_errors = 0;
        report.failing_for = Duration::ZERO;
    }

    /// Records a failed step, and returns for how long the steps have been failing.
    pub fn failed(&mut self, message: &str) -> Duration {
        let now = self.clock.now();
        let failing_for = now - *self.failing_since.get_or_insert(now);
        let error =
            StepError { time: self.clock.wall(), message: message.chars().take(ERROR_CHARACTERS_MAX).collect() };
        let mut reports = self.reports.lock();
        let report = reports.entry(self.number).or_default();
        report.errors += 1;
        report.consecutive_errors += 1;
        report.failing_for = failing_for;
        report.last_error = Some(error);
        failing_for
    }
}

impl Drop for TaskReporter {
    fn drop(&mut self) {
        self.reports.lock().remove(&self.number);
    }
}
