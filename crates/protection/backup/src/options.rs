//! Backup tuning parameters.

use std::time::Duration;

use repo::ObjectOptions;
use runtime::Clock;
use site::Retry;

use crate::plan::UnitOptions;

/// A node's backup settings.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Work unit sizes.
    pub units: UnitOptions,
    /// Upload object sizes. A worker holds about four objects in memory: one being filled, one queued and two in
    /// flight.
    pub objects: ObjectOptions,
    /// Concurrent block reads per worker; enough to hide disk and network latency.
    pub reads_max: usize,
    /// Longest time for which a runner with jobs waits for a change of the state, and a pull for a unit.
    pub poll: Duration,
    /// Shortest interval between two reads of the state by the runner.
    pub poll_min: Duration,
    /// Interval between progress updates, each of which is a Raft entry.
    pub progress: Duration,
    /// Longest time between two checkpoints of a job (docs/protocols/protection-repository.md#checkpoints).
    pub checkpoint_interval: Duration,
    /// Age of its snapshot at which a job moves to a fresh one (docs/protocols/protection-backups.md#fresh-snapshots).
    pub snapshot_interval: Duration,
    /// Percentage of its inodes that a set may lose between backups before the job requires confirmation
    /// (docs/protocols/protection-backups.md#set-membership). The default exceeds a routine cleanup but catches
    /// accidental or malicious mass deletion.
    pub shrunk_percent_max: u64,
    /// Sets with fewer inodes skip that check, since removing one directory could trip it.
    pub shrunk_lins_min: u64,
    /// Retries of a transient error before the job fails. The delay doubles from [`Options::retry_first`]; ten retries
    /// take about four minutes.
    pub retries_max: u32,
    /// Delay before the first retry.
    pub retry_first: Duration,
    /// Timeout for one request to a site. Allows for the largest object at 2 Mbit/s.
    pub request_deadline: Duration,
    /// Timeout for opening a site and reading its bootstrap object, which is a few hundred bytes.
    pub check_deadline: Duration,
    /// Attempts to upload a prepared commit before failing over. Kept to about half a minute, because no other job can
    /// commit to the site meanwhile.
    pub commit_tries: u32,
    /// Minimum time between starts of a coordinator or worker for the same job.
    pub restart_pause: Duration,
    /// Interval between worker heartbeats.
    pub heartbeat_interval: Duration,
    /// Time without a request after which a worker loses its units, even if its node is alive. Heartbeats continue
    /// during packing and uploading.
    pub worker_timeout: Duration,
    /// Time for which a coordinator may be offline before the leader reassigns its job.
    pub coordinator_grace: Duration,
    /// Time between automatic prunes of a site that has retention rules.
    pub prune_interval: Duration,
    /// Grace period of automatic prunes, which bounds the duration of a restore that is safe from them.
    pub prune_grace: Duration,
    /// Shortest time between two searches for encrypted files; `None` turns ransomware detection off.
    pub ransomware_interval: Option<Duration>,
}

impl Options {
    /// Returns the time until work that has run for `elapsed` next saves its progress. At most a fifth of it is unsaved,
    /// and short work saves nothing.
    pub(crate) fn checkpoint_pause(&self, elapsed: Duration) -> Duration {
        (elapsed / 4).max(Duration::from_secs(20)).min(self.checkpoint_interval)
    }

    /// Returns the pause before a worker repeats a request that yielded no work.
    pub(crate) fn poll_for_work(&self) -> Duration {
        self.poll / 8
    }

    /// Returns the options for opening a site when another could take its place: a few seconds of retries.
    pub(crate) fn impatient(&self) -> Self {
        Self { retries_max: self.retries_max.min(3), check_deadline: self.check_deadline / 3, ..*self }
    }

    /// Returns the options for a caller that is waiting, or has retries of its own.
    pub(crate) fn without_retries(&self) -> Self {
        Self { retries_max: 0, ..*self }
    }

    /// Returns the retry policy for transient errors.
    pub(crate) fn retry(&self, clock: &Clock) -> Retry {
        Retry::new(clock, self.retries_max, self.retry_first)
    }

    /// Returns the time in which a coordinator makes all its attempts to upload a prepared commit.
    pub(crate) fn commit_patience(&self) -> Duration {
        self.retry_first * 2_u32.saturating_pow(self.commit_tries) + self.restart_pause
    }

    /// Returns the retry policy for a prepared commit. It retries any error, because the commit must never be abandoned
    /// (docs/protocols/protection-repository.md#commit-protocol), but only briefly, because another node may succeed.
    pub(crate) fn commit_retry(&self, clock: &Clock) -> Retry {
        Retry::new(clock, self.commit_tries.saturating_sub(1), self.retry_first).after_any_error()
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            units: UnitOptions::default(),
            objects: ObjectOptions::default(),
            reads_max: 16,
            poll: Duration::from_millis(200),
            poll_min: Duration::from_millis(10),
            progress: Duration::from_secs(2),
            checkpoint_interval: Duration::from_hours(1),
            snapshot_interval: Duration::from_hours(24),
            shrunk_percent_max: 50,
            shrunk_lins_min: 100,
            retries_max: 10,
            retry_first: Duration::from_millis(500),
            request_deadline: Duration::from_mins(5),
            check_deadline: Duration::from_secs(30),
            commit_tries: 6,
            restart_pause: Duration::from_secs(3),
            heartbeat_interval: Duration::from_secs(5),
            worker_timeout: Duration::from_mins(1),
            coordinator_grace: Duration::from_secs(5),
            prune_interval: Duration::from_hours(24),
            ransomware_interval: None,
            prune_grace: Duration::from_hours(7 * 24),
        }
    }
}
