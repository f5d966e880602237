//! The duplicate request cache (RFC 1813, section 4.5).
//!
//! A client retransmits a call whose reply is late or was lost with its connection. Executing a `REMOVE` twice would report
//! a false error, and repeating a `WRITE` could undo a later one, so such calls get their first result again.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use runtime::Clock;
use runtime::metrics::Counter;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use types::Credentials;

use crate::convert::{Result, Status};
use crate::fifo_cache::FifoCache;

/// At about 500 bytes each.
const ENTRIES_MAX: usize = 32_768;
/// Covers several retransmission timeouts of a client, which default to 60 seconds.
const LIFETIME: Duration = Duration::from_secs(300);

/// Identifies a call. It omits the client's port, which may change on reconnection.
pub type Key = (IpAddr, blake3::Hash);
/// Empty while the call is executing.
type Slot = Arc<OnceCell<Result<Bytes>>>;

pub struct DuplicateCache {
    clock: Clock,
    slots: Mutex<FifoCache<Key, (Instant, Slot)>>,
    hits: Counter,
}

pub fn key(client: IpAddr, xid: u32, credentials: &Credentials, encoded_call: &[u8]) -> Key {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&xid.to_be_bytes()).update(&credentials.uid.to_be_bytes()).update(encoded_call);
    (client, hasher.finalize())
}

impl DuplicateCache {
    pub fn new(clock: Clock, hits: Counter) -> Self {
        Self { clock, slots: Mutex::new(FifoCache::new(ENTRIES_MAX)), hits }
    }

    /// Executes a call, or waits for the result of its first transmission. A request to retry is not a result.
    pub async fn execute_once(&self, key: Key, execute: impl Future<Output = Result<Bytes>>) -> Result<Bytes> {
        let slot = self.slot(key);
        let mut is_duplicate = true;
        let first = async {
            is_duplicate = false;
            let result = execute.await;
            if result == Err(Status::RETRY) { Err(Status::RETRY) } else { Ok(result) }
        };
        let result = slot.get_or_try_init(|| first).await?.clone();
        self.hits.inc_by(is_duplicate.into());
        result
    }

    fn slot(&self, key: Key) -> Slot {
        let mut slots = self.slots.lock();
        let now = self.clock.now();
        let (created, slot) = slots.get_or_insert_with(key, || (now, Slot::default()));
        if slot.initialized() && *created + LIFETIME < now {
            (*created, *slot) = (now, Slot::default());
        }
        Arc::clone(slot)
    }
}
