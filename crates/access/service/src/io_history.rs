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

/// The kinds of client requests that are counted separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IoKind {
    /// A request that reads blocks.
    Read,
    /// A request that writes blocks.
    Write,
    /// A request that commits changes to the namespace.
    Commit,
}

/// The number, bytes and duration of client requests in each interval of five seconds. Intervals follow the wall clock,
/// so that those of all nodes coincide and can be added up.
pub struct IoHistory {
    clock: Clock,
    /// The totals, keyed by the number of their interval since the Unix epoch and by the kind of request.
    totals: Mutex<BTreeMap<(i64, IoKind), v1::IoTotals>>,
}

impl IoHistory {
    /// Creates an empty history.
    pub fn new(clock: Clock) -> Self {
        Self { clock, totals: Mutex::default() }
    }

    /// Counts a request that began at `started`, transferred `bytes` of blocks, and has just succeeded.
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

    /// Returns the totals of the intervals that have ended, oldest first. The report's list of clients is left empty
    /// for the caller to fill.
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
