//! The I/O that this node has served to clients in the last ten minutes. It is kept only in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Clock;
use tokio::time::Instant;
use wire::v1;

const INTERVAL_SECONDS: i64 = 5;
/// The number of complete intervals that are kept.
const INTERVALS: i64 = 120;

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IoKind {
    /// It reads blocks.
    Read,
    /// It writes blocks.
    Write,
    /// It changes the namespace.
    Commit,
}

/// Totals for each interval. Intervals follow the wall clock, so that those of all nodes coincide.
pub struct IoHistory {
    clock: Clock,
    /// By the number of the interval since the Unix epoch.
    totals: Mutex<BTreeMap<(i64, IoKind), v1::IoTotals>>,
}

impl IoHistory {
    /// Creates an empty history.
    pub fn new(clock: Clock) -> Self {
        Self { clock, totals: Mutex::default() }
    }

    /// Counts a request that has just succeeded.
    pub fn record(&self, kind: IoKind, started: Instant, bytes: usize) {
        let elapsed = self.clock.now().duration_since(started);
        let mut all = self.totals.lock();
        let current = self.current_interval();
        if !all.contains_key(&(current, kind)) {
            all.retain(|(interval, _), _| (current - INTERVALS..=current).contains(interval));
        }
        let totals = all.entry((current, kind)).or_default();
        totals.requests += 1;
        totals.bytes += bytes as u64;
        totals.microseconds += elapsed.as_micros() as u64;
    }

    /// Returns the complete intervals, in a report without clients.
    pub fn report(&self) -> v1::ActivityReport {
        let all = self.totals.lock();
        let current = self.current_interval();
        let series = |kind: IoKind| -> Vec<v1::IoTotals> {
            let totals = |interval: i64| all.get(&(interval, kind)).copied().unwrap_or_default();
            (current - INTERVALS..current).map(totals).collect()
        };
        v1::ActivityReport {
            end_time: Some(v1::Timestamp { seconds: current * INTERVAL_SECONDS, nanos: 0 }),
            interval: Some(wire::duration_message(Duration::from_secs(INTERVAL_SECONDS.unsigned_abs()))),
            reads: series(IoKind::Read),
            writes: series(IoKind::Write),
            commits: series(IoKind::Commit),
            ..v1::ActivityReport::default()
        }
    }

    fn current_interval(&self) -> i64 {
        self.clock.wall().seconds.div_euclid(INTERVAL_SECONDS)
    }
}
