//! Bandwidth limits.
//!
//! A request waits for its turn and then runs at full speed, so no timeout depends on the limit.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use runtime::Clock;

use crate::{Operation, Site};

/// Maximum idle time credited to later transfers, so that time spent transferring does not lower the rate.
const CREDIT_MAX: Duration = Duration::from_secs(1);

/// Delays the puts and reads of a [throttled](Site::throttled) site.
pub trait Throttle: Send + Sync + 'static {
    /// Waits until `bytes` of the object `name` may be transferred.
    fn admit<'a>(&'a self, operation: Operation, name: &'a str, bytes: u64) -> BoxFuture<'a, ()>;
}

/// Schedules the transfers that share a limit, first come first served.
#[derive(Debug, Default)]
pub struct Pacer {
    /// When the last reservation is due.
    due: Option<Instant>,
}

impl Pacer {
    /// Returns how long to wait before transferring `bytes`, given a limit in bytes per second.
    pub fn reserve(&mut self, bytes: u64, limit: NonZeroU64, clock: &Clock) -> Duration {
        let now = clock.now().into_std();
        let start = self.due.map_or(now, |due| due.max(now.checked_sub(CREDIT_MAX).unwrap_or(now)));
        let due = start + Duration::from_micros(bytes.saturating_mul(1_000_000) / limit);
        self.due.insert(due).saturating_duration_since(now)
    }
}

struct FixedLimit {
    limit: NonZeroU64,
    pacer: Mutex<Pacer>,
    clock: Clock,
}

impl Throttle for FixedLimit {
    fn admit<'a>(&'a self, _: Operation, _: &'a str, bytes: u64) -> BoxFuture<'a, ()> {
        let wait = self.pacer.lock().reserve(bytes, self.limit, &self.clock);
        Box::pin(self.clock.sleep(wait))
    }
}

impl Site {
    /// Returns the same site, [throttled](Self::throttled) to `limit` bytes per second.
    pub fn limited(&self, limit: NonZeroU64, clock: &Clock) -> Self {
        self.throttled(FixedLimit { limit, pacer: Mutex::default(), clock: clock.clone() })
    }
}
