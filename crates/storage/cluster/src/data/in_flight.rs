//! Limits on the bytes of block writes held in memory.
//!
//! All replication requests share one budget. A replica with a hung disk holds its writes until they time out, long
//! after their requests reached quorum, so each replica also has a smaller budget of its own. One hung replica
//! therefore cannot stall writes to other placement groups. Writes stop waiting for a replica that keeps being late.
//!
//! Small writes have budgets of their own, so that they never queue behind a stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::ByteBudget;
use tokio::time::Instant;
use types::{Replica, VolumeId};

/// Covers the bandwidth-delay product of a fast network with several replicas hung.
const TOTAL_BYTES: u64 = 512 << 20;
/// Fits what one client has in flight.
pub const REPLICA_BYTES: u64 = 128 << 20;
/// A write of at least this many bytes is large.
pub const LARGE_BYTES: u64 = 256 << 10;
/// The budget for small writes is this fraction of the one for large writes.
const SMALL_DIVISOR: u64 = 8;
/// A replica is lagging once it has been late this many times in a row.
const LATE_MAX: u8 = 3;
/// How long a replica is written directly after a forwarded write has not reached it.
const DIRECT_TIME: Duration = Duration::from_secs(10);
/// How long a replica is written directly after it has lagged in a chain. A timely small write ends its lag, but does not show that
/// it can keep up with a stream, and each new attempt holds up the stream for seconds.
const DIRECT_TIME_AFTER_LAG: Duration = Duration::from_secs(120);

/// A budget for large writes, and one for small writes.
#[derive(Debug)]
pub struct Budgets {
    large: ByteBudget,
    small: ByteBudget,
}

impl Budgets {
    fn new(large_bytes: u64) -> Self {
        Self { large: ByteBudget::new(large_bytes), small: ByteBudget::new(large_bytes / SMALL_DIVISOR) }
    }

    /// Returns the budget for a write of this many bytes.
    pub const fn for_write(&self, bytes: u64) -> &ByteBudget {
        if bytes >= LARGE_BYTES { &self.large } else { &self.small }
    }

    /// Returns the bytes that are reserved in both.
    pub fn used(&self) -> u64 {
        self.large.used() + self.small.used()
    }
}

/// The memory budgets of block writes.
#[derive(Debug)]
pub struct InFlight {
    /// The budget of all requests.
    pub total: Budgets,
    /// One entry per volume in the cluster.
    replicas: Mutex<BTreeMap<VolumeId, Arc<ReplicaWrites>>>,
}

impl Default for InFlight {
    fn default() -> Self {
        Self { total: Budgets::new(TOTAL_BYTES), replicas: Mutex::default() }
    }
}

impl InFlight {
    /// Returns the state of the writes to a replica.
    pub fn replica(&self, replica: &Replica) -> Arc<ReplicaWrites> {
        let new = || Arc::new(ReplicaWrites { budget: Budgets::new(REPLICA_BYTES), history: Mutex::default() });
        Arc::clone(self.replicas.lock().entry(replica.volume).or_insert_with(new))
    }
}

/// The writes of this node to one volume.
#[derive(Debug)]
pub struct ReplicaWrites {
    /// The budget for unacknowledged writes.
    pub budget: Budgets,
    history: Mutex<History>,
}

#[derive(Debug, Default)]
struct History {
    /// How many times in a row the replica has been late.
    late: u8,
    /// When it last acknowledged a large write.
    answered: Option<Instant>,
    direct_until: Option<Instant>,
    /// When a put last had to queue on its way to the replica, as the head of a chain.
    congested: Option<Instant>,
}

impl ReplicaWrites {
    /// Records whether the replica was late for a write.
    pub fn record(&self, is_late: bool) {
        let mut history = self.history.lock();
        history.late = if is_late { history.late.saturating_add(1) } else { 0 };
    }

    /// Like [`Self::record`], for a write that has reached the replica along a chain.
    pub fn record_chained(&self, is_late: bool, now: Instant) {
        self.record(is_late);
        if self.is_lagging() {
            self.write_directly_until(now + DIRECT_TIME_AFTER_LAG);
        }
    }

    /// Returns whether the replica keeps being late.
    pub fn is_lagging(&self) -> bool {
        self.history.lock().late >= LATE_MAX
    }

    /// Records that the replica has acknowledged a large write.
    pub fn record_answer(&self, now: Instant) {
        self.history.lock().answered = Some(now);
    }

    /// Returns when the replica last acknowledged a large write.
    pub fn last_answer(&self) -> Option<Instant> {
        self.history.lock().answered
    }

    /// Records that a forwarded write has not reached the replica.
    pub fn record_missed_forward(&self, now: Instant) {
        self.write_directly_until(now + DIRECT_TIME);
    }

    fn write_directly_until(&self, end: Instant) {
        let mut history = self.history.lock();
        history.direct_until = history.direct_until.max(Some(end));
    }

    /// Records that a put has queued on its way to the replica, as the head of a chain.
    pub fn record_congestion(&self, now: Instant) {
        self.history.lock().congested = Some(now);
    }

    /// Returns when that last happened.
    pub fn last_congestion(&self) -> Option<Instant> {
        self.history.lock().congested
    }

    /// Returns whether writes may reach the replica through another, and others through it.
    pub fn may_forward(&self, now: Instant) -> bool {
        !self.is_lagging() && self.history.lock().direct_until.is_none_or(|end| end <= now)
    }
}
