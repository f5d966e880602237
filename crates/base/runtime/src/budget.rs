//! A semaphore that limits bytes in flight.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes per permit, so that budgets above 4 GiB fit the semaphore's 32-bit counts.
const PERMIT_BYTES: u64 = 1024;

/// A limit on bytes in flight. Clones share the budget.
#[derive(Clone, Debug)]
pub struct ByteBudget {
    semaphore: Arc<Semaphore>,
    permits: u32,
}

/// A reservation from a [`ByteBudget`], released on drop.
#[derive(Debug)]
#[must_use = "dropping the permit releases the bytes"]
pub struct BytePermit {
    _permit: Option<OwnedSemaphorePermit>,
}

impl ByteBudget {
    /// Creates a budget of `bytes`, rounded up to a multiple of 1 KiB (at least 1 KiB).
    pub fn new(bytes: u64) -> Self {
        let permits = permits_for(bytes).clamp(1, u32::MAX / 8);
        Self { semaphore: Arc::new(Semaphore::new(permits as usize)), permits }
    }

    /// Reserves `bytes`, waiting in FIFO order. A request larger than the budget reserves the entire budget, so it runs
    /// alone instead of waiting forever.
    pub async fn acquire(&self, bytes: u64) -> BytePermit {
        let wanted = permits_for(bytes).min(self.permits);
        let permit = Arc::clone(&self.semaphore).acquire_many_owned(wanted).await;
        BytePermit { _permit: permit.ok() }
    }

    /// Like [`Self::acquire`], but returns `None` instead of waiting.
    pub fn try_acquire(&self, bytes: u64) -> Option<BytePermit> {
        let wanted = permits_for(bytes).min(self.permits);
        let permit = Arc::clone(&self.semaphore).try_acquire_many_owned(wanted).ok()?;
        Some(BytePermit { _permit: Some(permit) })
    }

    /// Returns the number of reserved bytes.
    pub fn used(&self) -> u64 {
        u64::from(self.permits).saturating_sub(self.semaphore.available_permits() as u64) * PERMIT_BYTES
    }
}

fn permits_for(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn drop_releases_bytes() {
        let budget = ByteBudget::new(4096);
        let first = budget.acquire(3000).await;
        assert!(budget.acquire(2048).now_or_never().is_none());
        assert!(budget.try_acquire(2048).is_none() && budget.try_acquire(1024).is_some());
        drop(first);
        assert!(budget.acquire(4096).now_or_never().is_some());
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn oversized_request_reserves_entire_budget() {
        let budget = ByteBudget::new(4096);
        let all = budget.acquire(1 << 40).await;
        assert_eq!(budget.used(), 4096);
        drop(all);
        assert_eq!(budget.used(), 0);
    }
}
