//! Configuration of a Raft member.

use std::path::{Path, PathBuf};
use std::time::Duration;

use types::NodeId;

/// Configuration of a Raft member. [`Options::new`] supplies defaults for all but the first four fields.
#[derive(Clone, Debug)]
pub struct Options {
    /// This node's id. Node 1 bootstraps the cluster; other ids are allocated through the log.
    pub node: NodeId,
    /// The `host:port` at which other members reach this node, as recorded in the membership.
    pub address: String,
    /// The directory of the log, vote and state store; created by [`create`](crate::create).
    pub dir: PathBuf,
    /// A file outside `dir` that records that this node has a log. Without it, a node that lost `dir` could vote twice
    /// in one term (docs/protocols/storage-cluster.md#node-identity).
    pub marker: PathBuf,
    /// Elections, heartbeats and deadlines.
    pub timing: Timing,
    /// Limits on proposal batching.
    pub batching: Batching,
    /// Log retention.
    pub retention: Retention,
    /// The size in bytes at which a log segment is sealed.
    pub segment_bytes: u64,
    /// Free bytes that a received snapshot must leave for the log. A node that cannot write its log exits and cannot
    /// restart.
    pub reserve_bytes: u64,
    /// The size of the state store's cache.
    pub cache_bytes: usize,
    /// Describes damage to the state store that [`heal`](crate::heal) cannot repair. The member then serves what is readable.
    pub state_damage: Option<String>,
    /// The directories in which a repair looks for this member's [copies of the metadata](crate::FoundCopy).
    pub copies: Vec<PathBuf>,
}

/// Elections, heartbeats and deadlines.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The leader's heartbeat interval; four should fit into `election_min`.
    pub heartbeat: Duration,
    /// The minimum election timeout; long enough that a slow `fdatasync` does not trigger an election.
    pub election_min: Duration,
    /// The maximum election timeout, and the time for which a silent leader is not replaced.
    pub election_max: Duration,
    /// The total time allowed for a proposal or read, including leader discovery.
    pub request_deadline: Duration,
    /// The timeout of one peer message, excluding its transfer time on a slow link.
    pub message_deadline: Duration,
    /// The timeout of one snapshot chunk or installation.
    pub snapshot_deadline: Duration,
}

/// Limits on batching proposals into log entries.
#[derive(Clone, Copy, Debug)]
pub struct Batching {
    /// Maximum queued proposals before callers block. As many again may be deferred in favour of quick ones.
    pub queue_requests: usize,
    /// Maximum bytes queued or in flight before callers block.
    pub queue_bytes: u64,
    /// Maximum requests per entry, which bounds the time to apply it.
    pub entry_requests: usize,
    /// Maximum bytes per entry, and therefore per `propose` call.
    pub entry_bytes: usize,
    /// Maximum entries proposed but not yet applied. New requests accumulate while the limit is reached.
    pub entries_in_flight: usize,
}

/// How much applied log is retained.
///
/// A member that lags further is sent a snapshot, and the log after that snapshot is retained up to `log_bytes`. The
/// margin also guards against a race between purge and apply in openraft (its issue 2116).
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// Applied entries to retain.
    pub keep_entries: u64,
    /// Minimum entries per purge.
    pub purge_entries: u64,
    /// The log size in bytes above which entries are purged regardless of `keep_entries`.
    pub log_bytes: u64,
    /// Applied entries to retain even above `log_bytes`.
    pub keep_entries_min: u64,
    /// How long the log is retained for a member that stops making progress during or after a snapshot transfer, to
    /// allow for a restart or a network outage.
    pub catch_up_timeout: Duration,
    /// Whether the log is also retained for members that lag further or do not answer: up to the larger of `log_bytes` and
    /// the size of the state, within a quarter of the free space.
    pub keeps_for_absent: bool,
    /// The interval between purge checks.
    pub period: Duration,
}

impl Options {
    /// Returns the node's data directory, which holds the marker.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.marker.parent().map(Path::to_owned).unwrap_or_default()
    }

    /// Returns the production defaults.
    pub fn new(node: NodeId, address: String, dir: PathBuf, marker: PathBuf) -> Self {
        Self {
            node,
            address,
            dir,
            marker,
            timing: Timing::default(),
            batching: Batching::default(),
            retention: Retention::default(),
            segment_bytes: 64 << 20,
            // Four log segments.
            reserve_bytes: 256 << 20,
            cache_bytes: namespace::CACHE_BYTES,
            state_damage: None,
            copies: Vec::new(),
        }
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            election_min: Duration::from_secs(1),
            election_max: Duration::from_secs(2),
            request_deadline: Duration::from_secs(15),
            message_deadline: Duration::from_secs(3),
            snapshot_deadline: Duration::from_secs(300),
        }
    }
}

impl Default for Batching {
    fn default() -> Self {
        Self {
            queue_requests: 16 << 10,
            queue_bytes: 64 << 20,
            entry_requests: 2048,
            entry_bytes: 8 << 20,
            // One being synced and one queued. More would make entries smaller at the same cost each.
            entries_in_flight: 2,
        }
    }
}

impl Retention {
    /// Retains `keep_entries` applied entries and purges in steps of a fifth of that.
    pub fn of_entries(keep_entries: u64) -> Self {
        Self {
            keep_entries,
            purge_entries: (keep_entries / 5).max(1),
            log_bytes: 2 << 30,
            keep_entries_min: keep_entries.min(2_000),
            catch_up_timeout: Duration::from_secs(120),
            keeps_for_absent: false,
            period: Duration::from_secs(10),
        }
    }
}

impl Default for Retention {
    fn default() -> Self {
        Self::of_entries(50_000)
    }
}
