//! Executing retransmitted calls only once: the duplicate request cache (RFC 1813, section 4.5), and the request IDs of removals.
//!
//! A client retransmits a call whose reply is late or was lost with its connection. Executing a `REMOVE` twice would report
//! a false error, and repeating a `WRITE` could undo a later one, so such calls get their first result again.
//!
//! The cluster recognizes a call that removes or renames by its request ID (docs/protocols/access.md#repeated-removals).
//! An ID is a hash of the call, so every node gives a retransmission the same one. A client that is told to try again, or to
//! create a new session first, makes a new call instead. The next one with the same arguments therefore inherits the ID.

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
use vfs::RequestId;

use crate::convert::{Result, Status};
use crate::fifo_cache::FifoCache;

/// Only the calls that an outage has interrupted need an entry.
const UNSETTLED_MAX: usize = 8192;
/// How long a client may take to repeat a call. Linux reclaims its state first, and waits up to 15 seconds after a delay.
const REPEAT_WAIT_MAX: Duration = Duration::from_secs(120);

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

/// A call that removes or renames.
pub struct RemovalCall {
    /// A hash of the client's address, the user and the arguments.
    arguments: blake3::Hash,
    id: u128,
}

impl RemovalCall {
    /// Runs the operation at `index` in a call, under a request ID of its own if that call is a removal.
    pub async fn scope<T>(removal: Option<&Self>, index: u32, operation: impl Future<Output = T>) -> T {
        let Some(Self { id, .. }) = removal else { return operation.await };
        let id = RequestId::new((id >> 64) as u64, (*id as u64).wrapping_add(index.into()));
        id.scope(Box::pin(operation)).await
    }
}

/// A call whose client does not know yet whether it has taken effect.
struct Unsettled {
    id: u128,
    expires: Instant,
}

pub struct Removals {
    clock: Clock,
    /// By [`RemovalCall::arguments`].
    unsettled: Mutex<FifoCache<blake3::Hash, Option<Unsettled>>>,
}

impl Removals {
    pub fn new(clock: Clock) -> Self {
        Self { clock, unsettled: Mutex::new(FifoCache::new(UNSETTLED_MAX)) }
    }

    /// Identifies a call. `transmission` is what only its retransmissions share: the XID in version 3, and the session, slot and
    /// sequence number in version 4.
    pub fn begin(&self, client: IpAddr, uid: u32, arguments: &[u8], transmission: &[u8]) -> RemovalCall {
        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{} {uid} ", client.to_canonical()).as_bytes()).update(arguments);
        let arguments = hasher.finalize();
        let mut own = [0; 16];
        hasher.update(transmission).finalize_xof().fill(&mut own);
        let id = match self.unsettled.lock().get(&arguments) {
            Some(Some(earlier)) if self.clock.now() < earlier.expires => earlier.id,
            _ => u128::from_be_bytes(own),
        };
        RemovalCall { arguments, id }
    }

    /// Notes whether the reply to a call makes the client repeat it.
    pub fn finish(&self, removal: Option<RemovalCall>, will_be_repeated: bool) {
        let Some(RemovalCall { arguments, id }) = removal else { return };
        let mut unsettled = self.unsettled.lock();
        if will_be_repeated || unsettled.get(&arguments).is_some() {
            let expires = self.clock.now() + REPEAT_WAIT_MAX;
            *unsettled.get_or_insert_with(arguments, || None) = will_be_repeated.then_some(Unsettled { id, expires });
        }
    }
}
