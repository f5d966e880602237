//! Busy polling: worker threads stay awake while events follow each other closely.
//!
//! A client that waits for each reply leaves the node idle between the steps of a commit. A CPU that has halted takes tens of
//! microseconds to wake, and then runs with cold caches, above all in a virtual machine. Seastar's idle polling and Linux's
//! `haltpoll` address the same cost. Polling threads yield their CPU to any other thread, and an idle node never polls.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Clock, OnError, Tasks};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Polling ends after this time without an event. It outlasts a round trip in a local network, or a sync of an SSD.
const GAP_MAX: Duration = Duration::from_micros(500);
/// Polling starts after this many events without a gap. A round of heartbeats has fewer.
const EVENTS_MIN: u32 = 32;
/// A turn of the scheduler that takes longer has run another task.
const EMPTY_TURN_MAX: Duration = Duration::from_micros(10);
/// Polling then has to start anew, so that it also ends on a machine where every turn is slow.
const POLLING_MAX: Duration = Duration::from_millis(200);
/// A worker that has work often hands some to a second one.
const POLLERS: usize = 2;

/// Builds the node's runtime. It polls only if that is wanted and the process may use enough CPUs.
pub fn build_runtime(busy_poll: bool) -> std::io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    builder.enable_all();
    if !busy_poll || std::thread::available_parallelism().map_or(1, usize::from) < POLLERS {
        return builder.build();
    }
    let poller = Arc::new(Poller::default());
    let hook = Arc::clone(&poller);
    let runtime = builder.on_thread_park(move || hook.before_park()).build()?;
    let _context = runtime.enter();
    // These end with the runtime.
    let tasks = Tasks::new("busy poll");
    (0..POLLERS).for_each(|_| tasks.spawn("poller", OnError::Log, Arc::clone(&poller).run()));
    Ok(runtime)
}

#[derive(Default)]
struct Poller {
    events: Mutex<Events>,
    start: Notify,
}

impl Poller {
    fn before_park(&self) {
        if self.events.lock().note(Clock::real().now()) {
            self.start.notify_waiters();
        }
    }

    async fn run(self: Arc<Self>) {
        loop {
            self.start.notified().await;
            self.poll(&Clock::real()).await;
        }
    }

    /// A worker whose only task has yielded checks for I/O and timers instead of sleeping.
    async fn poll(&self, clock: &Clock) {
        let deadline = clock.now() + POLLING_MAX;
        loop {
            std::thread::yield_now();
            let before = clock.now();
            if before >= deadline || !self.events.lock().continues_at(before) {
                *self.events.lock() = Events::default();
                return;
            }
            tokio::task::yield_now().await;
            let after = clock.now();
            if after > before + EMPTY_TURN_MAX {
                self.events.lock().note(after);
            }
        }
    }
}

/// The latest series of events without a gap. An event is the end of a worker's work.
#[derive(Default)]
struct Events {
    latest: Option<Instant>,
    count: u32,
}

impl Events {
    /// Counts an event, and returns whether polling is worthwhile.
    fn note(&mut self, now: Instant) -> bool {
        self.count = if self.continues_at(now) { self.count.saturating_add(1) } else { 1 };
        self.latest = Some(now);
        self.count >= EVENTS_MIN
    }

    fn continues_at(&self, now: Instant) -> bool {
        self.latest.is_some_and(|latest| now < latest + GAP_MAX)
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    #[test]
    fn only_a_long_series_of_events_starts_polling() {
        let start = Clock::real().now();
        let events_until_polling = |gap: Duration| {
            let mut events = Events::default();
            (1..1000).find(|number| events.note(start + gap * *number))
        };
        assert_eq!(events_until_polling(GAP_MAX / 2), Some(EVENTS_MIN));
        assert_eq!(events_until_polling(GAP_MAX), None);
    }

    /// Returns for how long a poller runs if each turn of the scheduler takes `turn`.
    async fn polling_time(turn: Duration) -> Duration {
        let clock = Clock::real();
        let started = clock.now();
        let poller = Poller::default();
        poller.events.lock().note(started);
        let mut polling = std::pin::pin!(poller.poll(&clock));
        while poll!(&mut polling).is_pending() {
            tokio::time::advance(turn).await;
        }
        clock.now() - started
    }

    #[tokio::test(start_paused = true)]
    async fn polling_ends_after_a_gap_or_at_its_limit() {
        assert_eq!(polling_time(EMPTY_TURN_MAX).await, GAP_MAX);
        assert_eq!(polling_time(GAP_MAX / 2).await, POLLING_MAX);
    }
}
