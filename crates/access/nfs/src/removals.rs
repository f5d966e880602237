//! The request IDs of calls that remove or rename, by which the cluster executes each only once
//! (docs/protocols/access.md#repeated-removals).
//!
//! An ID is a hash of the call, so every node gives a retransmission the same one. A client that is told to try again, or to
//! create a new session first, makes a new call instead. The next one with the same arguments therefore inherits the ID.

use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Clock;
use tokio::time::Instant;
use types::Credentials;
use vfs::RequestId;

use crate::fifo_cache::FifoCache;

/// Only the calls that an outage has interrupted need an entry.
const UNSETTLED_MAX: usize = 8192;
/// How long a client may take to repeat a call. Linux reclaims its state first, and waits up to 15 seconds after a delay.
const REPEAT_WAIT_MAX: Duration = Duration::from_secs(120);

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
    pub fn begin(
        &self,
        client: IpAddr,
        credentials: &Credentials,
        arguments: &[u8],
        transmission: &[u8],
    ) -> RemovalCall {
        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{} {} ", client.to_canonical(), credentials.uid).as_bytes()).update(arguments);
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
