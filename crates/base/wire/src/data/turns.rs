//! Sends the long puts to one peer one after the other.
//!
//! A node passes a put on only when it has all of it. Puts that share a link all arrive late and together, so the next link idles
//! meanwhile, and three hops deliver a third of the rate. Sent in turns, each put crosses the next link while its successor
//! crosses this one. A turn covers only the sending of the request, so any number of puts can wait for their responses.

use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Clock;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A turn usually takes all permits. It takes one on a fast link.
const PERMITS: u32 = 2;
/// Above this many bytes per second, the thread that encrypts a put may be slower than the link, so two puts are sent at once.
const FAST_RATE: f64 = 500e6;
/// A shorter put says little about the rate, because the kernel's buffer takes much of it. In bytes.
const MEASURED_LENGTH_MIN: usize = 2 << 20;
/// Puts to a more distant peer take no turns, because a single TCP connection needs many round trips to fill the link.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(25);
/// A put that is not sent by then lets the next one start, since only its own connection may be stuck.
const TURN_MAX: Duration = Duration::from_secs(2);

/// The queue of the long puts to one peer.
pub(super) struct Turns {
    permits: Semaphore,
    link: Mutex<Link>,
    clock: Clock,
}

/// What is known about the link to the peer.
#[derive(Clone, Copy, Default)]
struct Link {
    /// The shortest round trip so far, which is the one least affected by queueing.
    round_trip: Option<Duration>,
    is_fast: bool,
}

/// The right to send a put, until it is dropped.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    length: usize,
    permit: SemaphorePermit<'a>,
}

impl Turns {
    pub(super) fn new(clock: Clock) -> Self {
        Self { permits: Semaphore::new(PERMITS as usize), link: Mutex::default(), clock }
    }

    pub(super) fn record_round_trip(&self, time: Duration) {
        let mut link = self.link.lock();
        link.round_trip = Some(link.round_trip.map_or(time, |shortest| shortest.min(time)));
    }

    /// Waits until the earlier puts have been sent, in order. Returns `None` if this put of `length` bytes needs no turn.
    pub(super) async fn wait(&self, length: usize) -> Option<Turn<'_>> {
        let wanted = if self.link.lock().is_fast { 1 } else { PERMITS };
        let permit = self.permits.acquire_many(wanted).await.ok()?;
        // The first put measures the round trip while the others are already waiting.
        let is_distant = self.link.lock().round_trip.is_some_and(|time| time > ROUND_TRIP_MAX);
        (!is_distant).then_some(Turn { turns: self, length, permit })
    }
}

impl Turn<'_> {
    /// Runs `sending`, and then ends the turn.
    pub(super) async fn send<T>(self, sending: impl Future<Output = T>) -> T {
        let Self { turns, length, permit } = self;
        let started = turns.clock.now();
        let mut sending = pin!(sending);
        let in_turn = turns.clock.timeout(TURN_MAX, &mut sending).await;
        drop(permit);
        if length >= MEASURED_LENGTH_MIN {
            turns.link.lock().is_fast = (turns.clock.now() - started).as_secs_f64() * FAST_RATE < length as f64;
        }
        match in_turn {
            Ok(sent) => sent,
            Err(_) => sending.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    /// Returns when each of four puts starts to be sent, if sending one takes `millis`.
    async fn starts(turns: &Turns, millis: u64) -> Vec<u128> {
        let clock = &turns.clock;
        let origin = clock.now();
        let put = |_| async move {
            let turn = turns.wait(4 << 20).await;
            let started = (clock.now() - origin).as_millis();
            let sending = clock.sleep(Duration::from_millis(millis));
            match turn {
                Some(turn) => turn.send(sending).await,
                None => sending.await,
            }
            started
        };
        join_all((0..4).map(put)).await
    }

    #[tokio::test(start_paused = true)]
    async fn puts_overlap_only_on_a_fast_stuck_or_distant_link() {
        let turns = Turns::new(Clock::real());
        assert_eq!(starts(&turns, 40).await, [0, 40, 80, 120]);
        starts(&turns, 4).await;
        assert_eq!(starts(&turns, 40).await, [0, 0, 40, 40]);
        assert_eq!(starts(&turns, 60_000).await, [0, 2000, 4000, 6000]);
        turns.record_round_trip(Duration::from_millis(600));
        assert_eq!(starts(&turns, 40).await, [0; 4]);
        turns.record_round_trip(Duration::from_millis(1));
        assert_eq!(starts(&turns, 40).await, [0, 40, 80, 120], "the first round trip included a queue");
    }
}
