//! NFS versions 4.1 (RFC 8881) and 4.2 (RFC 7862, RFC 8276), without pNFS, delegations and RPCSEC_GSS.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `request`, `opcode`, `attributes`, `xdr`, `status` | decoding and encoding |
//! | `registry`, `session` | client IDs, leases, sessions and their reply caches, all local to this node |
//! | `client`, `files` | a client's state IDs, and the cluster session that has its opens and locks |
//! | `back_channel` | the notification of clients that wait for locks |
//! | `liveness` | whether the holder of a lock is alive |
//! | `handles` | the closes that are committed after their replies |
//! | `operations` | the execution of a `COMPOUND` |
//!
//! A crash loses everything local. Clients then register again, with any node, and reclaim what the cluster has kept for them
//! (docs/protocols/access.md#nfs-state).

mod attributes;
mod back_channel;
mod client;
mod files;
mod handles;
mod liveness;
pub mod opcode;
mod operations;
mod registry;
mod request;
mod session;
mod status;
mod xdr;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gateway::Gateway;
use parking_lot::Mutex;
use runtime::limits::{Ledger, LimitMetrics, Shares};
use runtime::metrics::Counter;
use runtime::{OnError, Tasks};

#[cfg(feature = "fuzzing")]
pub use self::back_channel::sequence_status;
pub use self::handles::maintain_handles;
pub use self::liveness::answer_probes;
pub use self::operations::execute;
use self::registry::Registry;
#[cfg(feature = "fuzzing")]
pub use self::request::OPERATIONS_MAX;
pub use self::request::Request;
pub use self::xdr::Encoder;
use crate::Server;
use crate::fifo_cache::FifoCache;
use crate::handle::keyed_hash;

pub const VERSION: u32 = 4;
pub const COMPOUND: u32 = 1;

/// An idle client renews it after two thirds, and so notices a dead node well within [`types::LOCK_LEASE`].
const LEASE: Duration = Duration::from_secs(30);
const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A longer time between two checks means that this node was paused.
const LEASE_CHECK_GAP_MAX: Duration = Duration::from_secs(3);
/// A client has at most 256 KiB of cached replies. Its owner counts as the user, and has two records while it restarts.
const CLIENTS: Shares = Shares { per_user: 2, per_address: 256, total: 1024 };
/// A state ID takes about 250 bytes.
const STATE_IDS: Shares = Shares { per_user: 65_536, per_address: 131_072, total: 524_288 };
/// Further ones are not notified, and poll.
const LOCK_WAITERS: Shares = Shares { per_user: 256, per_address: 512, total: 2048 };
/// A name has at most 1 KiB, and 20 bytes on Linux.
const LOCK_OWNER_NAMES_MAX: usize = 16_384;

/// What a node keeps for version 4.
pub struct State {
    gateway: Arc<Gateway>,
    key: [u8; 32],
    registry: Mutex<Registry>,
    clients: Ledger,
    state_ids: Ledger,
    lock_waiters: Ledger,
    /// By their hashes. A notification needs the name, which a client sends only with an owner's first lock on a file.
    lock_owner_names: Mutex<FifoCache<u64, Bytes>>,
    replays: Counter,
}

impl State {
    pub fn new(gateway: Arc<Gateway>, secret: &[u8], replays: Counter, limits: &LimitMetrics) -> Self {
        Self {
            gateway,
            key: blake3::derive_key("holdfast nfs version 4", secret),
            registry: Mutex::default(),
            clients: Ledger::new("nfs_clients", CLIENTS, limits),
            state_ids: Ledger::new("nfs_state_ids", STATE_IDS, limits),
            lock_waiters: Ledger::new("nfs_lock_waiters", LOCK_WAITERS, limits),
            lock_owner_names: Mutex::new(FifoCache::new(LOCK_OWNER_NAMES_MAX)),
            replays,
        }
    }

    /// Returns a hash that is the same on all nodes, and that clients cannot predict.
    fn hash(&self, purpose: &str, parts: &[&[u8]]) -> u64 {
        keyed_hash(&self.key, &[purpose.as_bytes(), &parts.join(&b'/')].join(&0))
    }
}

/// Ends the clients whose leases have expired, and renews the cluster sessions of the others. A shutdown leaves those sessions
/// open, so that clients can reclaim them.
pub async fn maintain_leases(server: Arc<Server>, tasks: Tasks) {
    let shutdown = tasks.shutdown();
    let mut checked = server.clock.now();
    while shutdown.unless_cancelled(server.clock.sleep(LEASE_CHECK_INTERVAL)).await.is_some() {
        let mut registry = server.v4.registry.lock();
        let now = server.clock.now();
        let gap = now - std::mem::replace(&mut checked, now);
        if gap > LEASE_CHECK_GAP_MAX {
            registry.extend_leases(gap, now);
        }
        registry.expire(now);
        // Shutdown does not wait for the gateway's tasks, which may be waiting for a quorum.
        let background = server.gateway.tasks();
        for client in registry.take_ended() {
            background.spawn("end NFS client", OnError::Log, async move { client.end().await });
        }
        for client in registry.clients().filter(|client| client.is_maintenance_due()).map(Arc::clone) {
            background.spawn("renew NFS client", OnError::Log, async move { client.maintain().await });
        }
    }
}
