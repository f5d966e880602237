//! The table that turns measurements into a rank. `docs/placement.md` shows it to users.

use cluster::membership::NodeState;
use types::{Labels, Rank, Timestamp};
use wire::peer::Measurement;
use wire::{Numbered as _, v1};

const MIB: f64 = 1_048_576.0;

/// The limits of ranks A and B for one criterion. More is better if the first is the larger.
struct Scale {
    name: &'static str,
    unit: &'static str,
    a: f64,
    b: f64,
}

const DISK_WRITE: Scale = Scale { name: "disk_write", unit: "MiB/s", a: 200.0, b: 50.0 };
const DISK_SYNC: Scale = Scale { name: "disk_sync", unit: "ms", a: 5.0, b: 30.0 };
const BANDWIDTH: Scale = Scale { name: "bandwidth", unit: "MiB/s", a: 100.0, b: 10.0 };
const ROUND_TRIP: Scale = Scale { name: "round_trip", unit: "ms", a: 20.0, b: 150.0 };
const CPU: Scale = Scale { name: "cpu", unit: "MiB/s", a: 200.0, b: 50.0 };
const CAPACITY: Scale = Scale { name: "capacity", unit: "GiB", a: 1024.0, b: 100.0 };
const MTBF: Scale = Scale { name: "mtbf", unit: "days", a: 180.0, b: 30.0 };
const MTTR: Scale = Scale { name: "mttr", unit: "hours", a: 1.0, b: 12.0 };

impl Scale {
    fn rank(&self, value: f64) -> Rank {
        let meets = |limit: f64| if self.a > self.b { value >= limit } else { value <= limit };
        let limits = [(self.a, Rank::A), (self.b, Rank::B)];
        limits.into_iter().find(|(limit, _)| meets(*limit)).map_or(Rank::C, |(_, rank)| rank)
    }

    fn grade(&self, value: Option<f64>) -> v1::Criterion {
        let rank = value.map_or(0, |value| self.rank(value).number());
        v1::Criterion { name: self.name.to_owned(), value, unit: self.unit.to_owned(), rank }
    }

    /// Grades the median of the probers' values; of two, the better one.
    fn grade_median(&self, measurements: &[Measurement], value: fn(&Measurement) -> f64) -> v1::Criterion {
        let mut values: Vec<f64> = measurements.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        if self.a < self.b {
            values.reverse();
        }
        self.grade(values.get(values.len() / 2).copied())
    }
}

/// The mean time between unplanned outages, and their mean duration, in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Reliability {
    mtbf: f64,
    mttr: f64,
}

impl Reliability {
    /// Returns `None` for a node without unplanned outages.
    pub fn of(state: &NodeState, now: Timestamp) -> Option<Self> {
        let unplanned = state.outages.iter().filter(|outage| !outage.planned);
        let durations: Vec<u64> =
            unplanned.map(|outage| outage.end.unwrap_or(now).seconds_after(outage.start)).collect();
        let count = durations.len() as f64;
        let down = durations.iter().sum::<u64>();
        let up = now.seconds_after(state.observed_since?).saturating_sub(down);
        (!durations.is_empty()).then(|| Self { mtbf: up as f64 / count, mttr: down as f64 / count })
    }
}

/// Grades every criterion. The node's rank is the lowest of them.
pub fn report(measured: &[Measurement], reliability: Option<Reliability>, labels: Labels) -> v1::DiagnosisReport {
    let declared =
        |name: &str, class: Rank| v1::Criterion { name: name.to_owned(), rank: class.number(), ..Default::default() };
    let criteria = vec![
        DISK_WRITE.grade_median(measured, |found| found.write_rate / MIB),
        DISK_SYNC.grade_median(measured, |found| found.sync_latency * 1000.0),
        BANDWIDTH.grade_median(measured, |found| found.bandwidth / MIB),
        ROUND_TRIP.grade_median(measured, |found| found.round_trip * 1000.0),
        CPU.grade_median(measured, |found| found.encode_rate / MIB),
        CAPACITY.grade_median(measured, |found| found.capacity_bytes as f64 / (1024.0 * MIB)),
        MTBF.grade(reliability.map(|history| history.mtbf / 86_400.0)),
        MTTR.grade(reliability.map(|history| history.mttr / 3600.0)),
        declared("building", labels.building),
        declared("power", labels.power),
    ];
    let ranks = criteria.iter().filter_map(|criterion| Rank::from_number("rank", criterion.rank).ok());
    let rank = ranks.min().unwrap_or_default().number();
    v1::DiagnosisReport { labels: Some(labels.into()), criteria, rank, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cluster::membership::Outage;

    use super::*;

    const FAST: Measurement = Measurement {
        round_trip: 0.001,
        bandwidth: 1e9,
        encode_rate: 1e9,
        write_rate: 1e9,
        sync_latency: 0.001,
        capacity_bytes: 8 << 40,
    };

    fn rank(measured: &[Measurement], reliability: Option<Reliability>, power: Rank) -> v1::Rank {
        report(measured, reliability, Labels { building: Rank::A, power, ..Labels::default() }).rank()
    }

    #[test]
    fn worst_criterion_decides_and_one_prober_does_not() {
        let far = Measurement { round_trip: 0.6, ..FAST };
        assert_eq!(rank(&[FAST], None, Rank::A), v1::Rank::A);
        assert_eq!(rank(&[FAST], None, Rank::B), v1::Rank::B);
        assert_eq!(rank(&[Measurement { write_rate: 60.0 * MIB, ..FAST }], None, Rank::A), v1::Rank::B);
        assert_eq!(rank(&[far, FAST], None, Rank::A), v1::Rank::A);
        assert_eq!(rank(&[far, FAST, far], None, Rank::A), v1::Rank::C);
    }

    #[test]
    fn only_unplanned_outages_count() {
        let hour = |hours: u64| Timestamp::default().plus(Duration::from_secs(hours * 3600));
        let outage = |start, end, planned| Outage { start: hour(start), end: Some(hour(end)), planned };
        let mut state =
            NodeState { observed_since: Some(hour(0)), outages: vec![outage(1, 50, true)], ..Default::default() };
        assert_eq!(Reliability::of(&state, hour(10_000)), None);
        state.outages.extend([outage(100, 101, false), outage(200, 203, false)]);
        let reliability = Reliability::of(&state, hour(10_004));
        assert_eq!(reliability, Some(Reliability { mtbf: 5000.0 * 3600.0, mttr: 2.0 * 3600.0 }));
        assert_eq!(rank(&[FAST], reliability, Rank::A), v1::Rank::B);
    }
}
