//! Limits on the bytes of block writes held in memory.
//!
//! All replication requests share one budget. A replica with a hung disk holds its writes until they time out, long
//! after their requests reached quorum, so each replica also has a smaller budget of its own. One hung replica
//! therefore cannot stall writes to other placement groups.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use runtime::{ByteBudget, BytePermit};
use types::{Replica, VolumeId};

/// Covers the bandwidth-delay product of a fast network with several replicas hung.
const TOTAL_BYTES: u64 = 256 << 20;
/// Fits the largest message.
pub const REPLICA_BYTES: u64 = 64 << 20;

/// The memory budgets of block writes.
#[derive(Debug)]
pub struct InFlight {
    total: ByteBudget,
    /// One entry per volume in the cluster.
    replicas: Mutex<BTreeMap<VolumeId, ByteBudget>>,
}

impl Default for InFlight {
    fn default() -> Self {
        Self { total: ByteBudget::new(TOTAL_BYTES), replicas: Mutex::default() }
    }
}

impl InFlight {
    /// Waits until a request may hold `bytes`.
    pub async fn acquire(&self, bytes: u64) -> BytePermit {
        self.total.acquire(bytes).await
    }

    /// Returns the budget for unacknowledged writes to a replica.
    pub fn replica(&self, replica: &Replica) -> ByteBudget {
        let mut replicas = self.replicas.lock();
        replicas.entry(replica.volume).or_insert_with(|| ByteBudget::new(REPLICA_BYTES)).clone()
    }
}
