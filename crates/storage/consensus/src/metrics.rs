//! Prometheus metrics.

use runtime::metrics::{Counter, Gauge, Histogram};

/// Metrics of the log.
#[derive(Clone, Debug)]
pub(crate) struct LogMetrics {
    pub syncs: Counter,
    pub sync_seconds: Histogram,
    pub entries: Counter,
    pub bytes: Counter,
    pub purges: Counter,
    pub purged_index: Gauge,
}

/// Metrics of proposals, reads, apply and snapshots.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    pub proposals: Counter,
    pub proposed_entries: Counter,
    pub proposal_wait_seconds: Histogram,
    pub entry_seconds: Histogram,
    pub forwarded: Counter,
    pub forward_messages: Counter,
    pub replication_seconds: Histogram,
    pub reads: Counter,
    pub read_rounds: Counter,
    pub leased_reads: Counter,
    pub applied_entries: Counter,
    pub applied_operations: Counter,
    pub speculated_entries: Counter,
    pub apply_seconds: Histogram,
    pub applied_index: Gauge,
    pub state_digest: Gauge,
    pub snapshots_built: Counter,
    pub snapshots_sent: Counter,
    pub snapshot_bytes: Counter,
    pub snapshots_installed: Counter,
    pub snapshots_rejected: Counter,
}

impl LogMetrics {
    pub fn new(metrics: &runtime::Metrics) -> Self {
        Self {
            syncs: metrics.counter("raft_log_syncs", "Number of fdatasync calls by the log writer."),
            sync_seconds: metrics.durations("raft_log_sync_seconds", "Duration of a log sync."),
            entries: metrics.counter("raft_log_entries", "Entries written to the log."),
            bytes: metrics.counter("raft_log_bytes", "Bytes written to the log."),
            purges: metrics.counter("raft_log_purges", "Number of log purges."),
            purged_index: metrics.gauge("raft_purged_index", "Index of the last purged entry."),
        }
    }

    pub fn publish_purged(&self, index: u64) {
        self.purged_index.set(i64::try_from(index).unwrap_or(i64::MAX));
    }
}

impl Metrics {
    pub fn new(metrics: &runtime::Metrics) -> Self {
        Self {
            proposals: metrics.counter("raft_proposals", "Requests proposed by this node as leader."),
            proposed_entries: metrics.counter("raft_proposed_entries", "Log entries proposed by this node as leader."),
            proposal_wait_seconds: metrics
                .durations("raft_proposal_wait_seconds", "Queue time of the oldest request in each entry."),
            entry_seconds: metrics
                .durations("raft_entry_seconds", "Time from proposing an entry to receiving its results."),
            forwarded: metrics.counter("raft_forwarded_proposals", "Requests forwarded to the leader."),
            forward_messages: metrics.counter("raft_forward_messages", "Batched messages forwarded to the leader."),
            replication_seconds: metrics.durations(
                "raft_replication_seconds",
                "Round-trip time of an append request with entries, including the follower's sync.",
            ),
            reads: metrics.counter("raft_reads", "Linearizable reads."),
            read_rounds: metrics.counter("raft_read_rounds", "Read index requests, each serving a batch of reads."),
            leased_reads: metrics.counter("raft_leased_reads", "Read index requests served from the leader lease."),
            applied_entries: metrics.counter("raft_applied_entries", "Entries applied to the state store."),
            applied_operations: metrics.counter("raft_applied_operations", "Operations applied to the state store."),
            speculated_entries: metrics
                .counter("raft_speculated_entries", "Applied entries that were executed before their commit."),
            apply_seconds: metrics.durations("raft_apply_seconds", "Duration of one state store write batch."),
            applied_index: metrics.gauge("raft_applied_index", "Index of the last applied entry."),
            state_digest: metrics.gauge(
                "raft_state_digest",
                "First 48 bits of the chained hash of all writes; equal on members with the same applied index.",
            ),
            snapshots_built: metrics.counter("raft_snapshots_built", "Raft snapshots created."),
            snapshots_sent: metrics.counter("raft_snapshots_sent", "Raft snapshots sent to members."),
            snapshot_bytes: metrics.counter("raft_snapshot_bytes_sent", "Bytes of Raft snapshots sent to members."),
            snapshots_installed: metrics.counter("raft_snapshots_installed", "Raft snapshots installed."),
            snapshots_rejected: metrics
                .counter("raft_snapshots_rejected", "Raft snapshot offers rejected for lack of free space."),
        }
    }
}
