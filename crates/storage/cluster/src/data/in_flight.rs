//! Limits on the bytes of block writes held in memory.
//!
//! All replication requests share one budget. A replica with a hung disk holds its writes until they time out, long
//! after their requests reached quorum, so each replica also has a smaller budget of its own. One hung replica
//! therefore cannot stall writes to other placement groups. Writes stop waiting for a replica that keeps being late.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use runtime::ByteBudget;
use types::{Replica, VolumeId};

/// Covers the bandwidth-delay product of a fast network with several replicas hung.
const TOTAL_BYTES: u64 = 512 << 20;
/// Fits what one client has in flight.
pub const REPLICA_BYTES: u64 = 128 << 20;
/// A replica is lagging once it has been late this many times in a row.
const LATE_MAX: u8 = 3;

/// The memory budgets of block writes.
#[derive(Debug)]
pub struct InFlight {
    /// The budget of all requests.
    pub total: ByteBudget,
    /// One entry per volume in the cluster.
    replicas: Mutex<BTreeMap<VolumeId, Arc<ReplicaWrites>>>,
}

impl Default for InFlight {
    fn default() -> Self {
        Self { total: ByteBudget::new(TOTAL_BYTES), replicas: Mutex::default() }
    }
}

impl InFlight {
    /// Returns the state of the writes to a replica.
    pub fn replica(&self, replica: &Replica) -> Arc<ReplicaWrites> {
        let new = || Arc::new(ReplicaWrites { budget: ByteBudget::new(REPLICA_BYTES), late: Mutex::new(0) });
        Arc::clone(self.replicas.lock().entry(replica.volume).or_insert_with(new))
    }
}

/// The writes of this node to one volume.
#[derive(Debug)]
pub struct ReplicaWrites {
    /// The budget for unacknowledged writes.
    pub budget: ByteBudget,
    late: Mutex<u8>,
}

impl ReplicaWrites {
    /// Records whether the replica was late for a write.
    pub fn record(&self, is_late: bool) {
        let mut late = self.late.lock();
        *late = if is_late { late.saturating_add(1) } else { 0 };
    }

    /// Returns whether the replica keeps being late.
    pub fn is_lagging(&self) -> bool {
        *self.late.lock() >= LATE_MAX
    }
}
