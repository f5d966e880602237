//! Logs and audits why clients were refused, since the protocol only tells them "permission denied".

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Clock;
use tokio::time::Instant;
use types::{Auditor, Export, NfsRefusal, Observation, Principal};

/// Anyone can provoke a refusal, so each is logged once in a period, and only so many are.
const PERIOD: Duration = Duration::from_mins(1);
const LINES_PER_PERIOD: usize = 64;

/// A client, with the ID of the export and the reason if the path is exported.
type Key = (IpAddr, Option<(u64, NfsRefusal)>);

pub struct RefusalLog {
    auditor: Arc<dyn Auditor>,
    clock: Clock,
    period: Mutex<Period>,
    blocked_calls: AtomicU64,
}

struct Period {
    start: Instant,
    logged: HashSet<Key>,
}

impl RefusalLog {
    pub fn new(auditor: Arc<dyn Auditor>, clock: Clock) -> Self {
        let period = Mutex::new(Period { start: clock.now(), logged: HashSet::new() });
        Self { auditor, clock, period, blocked_calls: AtomicU64::new(0) }
    }

    /// Returns how many calls have been refused because their address is blocked.
    pub fn blocked_calls(&self) -> u64 {
        self.blocked_calls.load(Ordering::Relaxed)
    }

    pub fn record(&self, client: SocketAddr, export: &Export, refusal: NfsRefusal) {
        self.blocked_calls.fetch_add(u64::from(refusal == NfsRefusal::Blocked), Ordering::Relaxed);
        self.audit(client, &format!("NFS export {}", export.name), refusal.to_string());
        if self.is_due((client.ip(), Some((export.id, refusal)))) {
            tracing::warn!(%client, export = %export.name, "refused an NFS client: {refusal}");
        }
    }

    pub fn record_unknown_path(&self, client: SocketAddr, path: &[u8]) {
        self.audit(client, "NFS mount", format!("{} is not exported", path.escape_ascii()));
        if self.is_due((client.ip(), None)) {
            tracing::warn!(%client, path = %path.escape_ascii(), "refused an NFS client: the path is not exported");
        }
    }

    fn audit(&self, client: SocketAddr, resource: &str, reason: String) {
        self.auditor.observe(Observation::denial(Principal::Anonymous, Some(client.ip()), resource, reason));
    }

    fn is_due(&self, key: Key) -> bool {
        let now = self.clock.now();
        let mut period = self.period.lock();
        if now >= period.start + PERIOD {
            *period = Period { start: now, logged: HashSet::new() };
        }
        period.logged.len() < LINES_PER_PERIOD && period.logged.insert(key)
    }
}
