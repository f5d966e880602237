//! Limits how fast a user who is no admin can fill the audit log (docs/protocols/storage-cluster.md#audit-retention).

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::metrics::Counter;
use tokio::time::Instant;
use types::{ErrorKind, Principal};
use wire::{ErrorCode, Failure};

/// The actions of this much time may be taken at once.
const BURST: Duration = Duration::from_mins(15);

/// The generic cell rate algorithm, for each user.
pub struct ActionRate {
    per_hour: u32,
    /// When each user will have paid off its recent actions.
    settled: Mutex<HashMap<Principal, Instant>>,
    exceeded: Counter,
}

impl ActionRate {
    /// Allows each user `per_hour` actions, which must be positive, and counts refusals in `exceeded`.
    pub fn new(per_hour: u32, exceeded: Counter) -> Self {
        Self { per_hour, settled: Mutex::default(), exceeded }
    }

    pub(crate) fn admit(&self, principal: &Principal, now: Instant) -> Result<(), Failure> {
        if !matches!(principal, Principal::Operator(_) | Principal::Viewer(_) | Principal::Client(_)) {
            return Ok(());
        }
        let mut settled = self.settled.lock();
        settled.retain(|_, settled| *settled > now);
        let settled = settled.entry(principal.clone()).or_insert(now);
        if *settled >= now + BURST {
            self.exceeded.inc();
            let per_hour = self.per_hour;
            let message =
                format!("{principal} may take {per_hour} actions an hour: wait, or raise limits.actions_per_hour");
            return Err(Failure::new(ErrorKind::Unavailable, ErrorCode::OverLimit, message));
        }
        *settled += Duration::from_hours(1) / self.per_hour;
        Ok(())
    }
}
