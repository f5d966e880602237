//! Estimates when a job's uploads will end under a bandwidth timetable.

use std::collections::BTreeMap;
use std::time::Duration;

use policy::Timetable;
use types::Timestamp;

/// The time after which the measured rate counts rather than the limit, which the link may not reach.
const SAMPLE_SECONDS_MIN: u64 = 60;
/// Bytes per second without a limit, until that has been measured: 20 Mbit/s.
const ASSUMED_RATE: u64 = 2_500_000;

/// What has been uploaded under one limit.
#[derive(Default)]
struct Sample {
    bytes: u64,
    seconds: u64,
}

#[derive(Default)]
pub(super) struct Forecast {
    samples: BTreeMap<u64, Sample>,
    /// The time of the last update, and the bytes uploaded until then.
    last: Option<(Timestamp, u64)>,
    /// The limits and the bytes left when `end` was estimated. It stays while they do, since each change is a Raft entry.
    basis: Option<(Timetable, u64)>,
    end: Option<Timestamp>,
}

impl Forecast {
    /// Notes the bytes `uploaded` by `now`, and returns when those that are `left` will be. `None` without a limit.
    pub fn update(&mut self, limits: Timetable, uploaded: u64, left: u64, now: Timestamp) -> Option<Timestamp> {
        let current = limits.limit_at(now);
        if let Some((then, before)) = self.last.replace((now, uploaded)) {
            let sample = self.samples.entry(current).or_default();
            sample.bytes += uploaded.saturating_sub(before);
            sample.seconds += now.seconds.abs_diff(then.seconds);
        }
        let basis = Some((limits.clone(), left));
        if self.basis != basis {
            let is_limited = left > 0 && limits != Timetable::constant(Timetable::OFF);
            let seconds = limits.map(|limit| self.rate(limit, current)).seconds_for(left, now).filter(|_| is_limited);
            (self.basis, self.end) = (basis, seconds.map(|seconds| now.plus(Duration::from_secs(seconds))));
        }
        self.end
    }

    /// Returns the bytes per second to expect under a limit.
    fn rate(&self, limit: u64, current: u64) -> u64 {
        let seconds_min = if limit == Timetable::OFF { 1 } else { SAMPLE_SECONDS_MIN };
        match self.samples.get(&limit).filter(|sample| sample.bytes > 0 && sample.seconds >= seconds_min) {
            Some(sample) => limit.min(sample.bytes / sample.seconds),
            None if limit == Timetable::OFF && current != limit => current.max(ASSUMED_RATE),
            None if limit == Timetable::OFF => ASSUMED_RATE,
            None => limit,
        }
    }
}
