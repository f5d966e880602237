//! Measures the space that snapshots hold, and what is being freed.
//!
//! A request walks a bounded number of rows. If that is not enough, it gets the previous result, and the meter's task makes
//! a new one. A cluster that nobody asks measures nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use control::Task;
use namespace::{RetainedSpace, SpaceWalk, View};
use parking_lot::Mutex;
use runtime::Clock;
use types::Timestamp;
use wire::v1;

use crate::{ClusterError, ReplicatedState, Result};

/// Rows per request, and per step of a longer measurement: about 10,000 extents.
const ROWS_PER_STEP: usize = 120_000;
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a measurement is this many times its duration, which bounds its share of a core.
const PAUSE_FACTOR: u32 = 10;

/// Answers requests, and makes the long measurements when run as a task. Clones share the result.
#[derive(Clone)]
pub struct SpaceMeter {
    state: ReplicatedState,
    /// The last complete result, and the state time at its start.
    last: Arc<Mutex<Option<(RetainedSpace, Timestamp)>>>,
    is_requested: Arc<AtomicBool>,
}

impl SpaceMeter {
    /// Creates a meter that has no result yet.
    pub fn new(state: ReplicatedState) -> Self {
        Self { state, last: Arc::default(), is_requested: Arc::default() }
    }

    /// Returns the best figures that one step can give.
    pub async fn report(&self) -> Result<v1::RetainedSpace> {
        let walk = self.state.read(|view| advance(&view, SpaceWalk::default())).await?;
        if walk.is_finished() {
            *self.last.lock() = None;
            return Ok(message(walk.space));
        }
        self.is_requested.store(true, Ordering::Relaxed);
        let last = self.last.lock().clone();
        Ok(match last {
            Some((space, time)) => v1::RetainedSpace { measure_time: Some(time.into()), ..message(space) },
            None => v1::RetainedSpace { truncated: true, ..message(walk.space) },
        })
    }

    /// Makes a complete measurement. Each step takes a new view, so that none is held for long.
    pub(super) async fn measure(&self) -> Result<RetainedSpace> {
        let time = self.state.view()?.state_time();
        let mut walk = SpaceWalk::default();
        while !walk.is_finished() {
            walk = self.state.read_local(move |view| advance(&view, walk)).await?;
        }
        *self.last.lock() = Some((walk.space.clone(), time));
        Ok(walk.space)
    }
}

impl Task for SpaceMeter {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let started = clock.now();
        if self.is_requested.swap(false, Ordering::Relaxed) {
            self.measure().await?;
        }
        Ok(INTERVAL.max((clock.now() - started) * PAUSE_FACTOR))
    }
}

fn advance(view: &View, mut walk: SpaceWalk) -> Result<SpaceWalk> {
    view.advance_space_walk(&mut walk, ROWS_PER_STEP)?;
    Ok(walk)
}

fn message(space: RetainedSpace) -> v1::RetainedSpace {
    v1::RetainedSpace {
        snapshot_bytes: space.snapshot_bytes,
        base_bytes: space.base_bytes,
        freeing_bytes: space.freeing_bytes,
        exclusive_bytes: space.exclusive_bytes.into_iter().map(|(snapshot, bytes)| (snapshot.0, bytes)).collect(),
        bytes_by_directory: space.bytes_by_directory.into_iter().map(|(lin, bytes)| (lin.0, bytes)).collect(),
        ..v1::RetainedSpace::default()
    }
}
