//! A year of daily samples of the usable space, in one replicated record.

use std::time::Duration;

use control::{By, State, Task};
use runtime::Clock;
use serde::{Deserialize, Serialize};
use types::{PoolId, Record, Timestamp};
use wire::v1;

use crate::balance::list_pools;
use crate::net::Survey;
use crate::{ClusterError, ReplicatedState};

const SAMPLES_MAX: usize = 366;
const DAY_SECONDS: i64 = 86_400;
/// How often the leader checks whether the day has a sample.
const INTERVAL: Duration = Duration::from_mins(10);

/// The space of the default pool, after replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Sample {
    /// Unix seconds.
    time: i64,
    capacity_bytes: u64,
    used_bytes: u64,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct History {
    /// Oldest first, and at most one for each day in UTC.
    samples: Vec<Sample>,
}

impl Record for History {
    const KIND: &'static str = "capacity history";
}

impl History {
    const NAME: &'static str = "cluster";

    fn has_day_of(&self, time: i64) -> bool {
        self.samples.last().is_some_and(|last| last.time / DAY_SECONDS == time / DAY_SECONDS)
    }

    /// Replaces the samples of that day and of later ones, which a wrong clock has left.
    fn add(&mut self, sample: Sample) {
        self.samples.retain(|other| other.time / DAY_SECONDS < sample.time / DAY_SECONDS);
        self.samples.push(sample);
        self.samples.drain(..self.samples.len().saturating_sub(SAMPLES_MAX));
    }

    /// Reads this node's copy, so that it needs no quorum.
    async fn read(state: &ReplicatedState) -> Result<Self, ClusterError> {
        let stored = state.read_local(|view| view.record::<Self>(Self::NAME)).await?;
        Ok(stored.map(|stored| stored.value).unwrap_or_default())
    }
}

/// Returns `None` while the size of the pool is unknown.
async fn measure(survey: &Survey) -> Result<Option<Sample>, ClusterError> {
    let pools = list_pools(&survey.state, survey).await?.pools;
    let pool = pools.iter().find(|pool| pool.id == PoolId::DEFAULT.0 && pool.capacity_bytes > 0);
    Ok(pool.map(|pool| Sample {
        time: survey.state.clock.wall().seconds,
        capacity_bytes: pool.capacity_bytes,
        used_bytes: pool.capacity_bytes.saturating_sub(pool.available_bytes),
    }))
}

/// Returns the stored samples, with a current one for today.
pub async fn history(survey: &Survey) -> Result<v1::CapacityHistory, ClusterError> {
    let mut history = History::read(&survey.state).await?;
    measure(survey).await?.into_iter().for_each(|sample| history.add(sample));
    let message = |Sample { time, capacity_bytes, used_bytes }| v1::CapacitySample {
        time: Some(Timestamp { seconds: time, nanoseconds: 0 }.into()),
        capacity_bytes,
        used_bytes,
    };
    Ok(v1::CapacityHistory { samples: history.samples.into_iter().map(message).collect() })
}

/// The leader's task that stores the samples.
pub struct Sampler {
    survey: Survey,
    /// The first step is skipped, because other nodes and disks may not be up yet.
    has_waited: bool,
}

impl Sampler {
    /// Creates the task, which asks `survey` for the space of the nodes.
    pub const fn new(survey: Survey) -> Self {
        Self { survey, has_waited: false }
    }
}

impl Task for Sampler {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        let state: &dyn State = &self.survey.state;
        if std::mem::replace(&mut self.has_waited, true)
            && state.is_leader()
            && !History::read(&self.survey.state).await?.has_day_of(clock.wall().seconds)
            && let Some(sample) = Box::pin(measure(&self.survey)).await?
        {
            let update = state.update(History::NAME, By::NODE, |history: &mut History| history.add(sample));
            Box::pin(update).await.map_err(wire::Failure::from)?;
        }
        Ok(INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_keeps_a_year_and_outlasts_a_wrong_clock() {
        let mut history = History::default();
        for day in (0..400).chain([9000, 399, 400]) {
            history.add(Sample { time: day * DAY_SECONDS + 5, capacity_bytes: 9, used_bytes: 1 });
        }
        let days: Vec<_> = history.samples.iter().map(|sample| sample.time / DAY_SECONDS).collect();
        assert_eq!(days, Vec::from_iter(35..=400));
    }
}
