//! The progress that a running job reports.

use std::sync::Arc;

use parking_lot::Mutex;

/// Receives the progress of a job. Reporting is cheap: the runner saves the latest value periodically.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    phase: Arc<Mutex<Phase>>,
    is_repeated: bool,
}

/// A phase of a job, and how far it has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Phase {
    pub name: &'static str,
    pub bytes_done: u64,
    /// 0 if it is not known.
    pub bytes_total: u64,
}

impl Default for Phase {
    fn default() -> Self {
        Self { name: "starting", bytes_done: 0, bytes_total: 0 }
    }
}

impl Progress {
    pub(super) fn of_attempt(attempt: u32) -> Self {
        Self { is_repeated: attempt > 1, ..Self::default() }
    }

    /// Returns whether an earlier attempt may have done part of the work.
    pub const fn is_repeated(&self) -> bool {
        self.is_repeated
    }

    /// Begins a phase whose amount of work is not known.
    pub fn begin(&self, name: &'static str) {
        self.begin_transfer(name, 0);
    }

    /// Begins a phase that will process about this many bytes.
    pub fn begin_transfer(&self, name: &'static str, bytes_total: u64) {
        *self.phase.lock() = Phase { name, bytes_done: 0, bytes_total };
    }

    /// Sets the bytes that the current phase has processed. Its total grows if it was underestimated.
    pub fn set_bytes(&self, bytes_done: u64) {
        let mut phase = self.phase.lock();
        phase.bytes_done = bytes_done;
        phase.bytes_total = phase.bytes_total.max(bytes_done);
    }

    pub(super) fn phase(&self) -> Phase {
        *self.phase.lock()
    }
}
