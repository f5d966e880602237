//! Measures how fast the cluster takes a client's data, and keeps uploads from saturating a slow link.
//!
//! The *window* is what the cluster takes in about two seconds. Large uploads wait while that much is in flight, so each ends
//! within its timeout, and small requests still get through. A caller that buffers changes bounds them by the window too.

use std::time::Duration;

use runtime::Clock;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::Client;

/// How long a full window takes to upload.
const DRAIN_TIME: Duration = Duration::from_secs(2);
/// A quicker upload does not shrink the window, because the time of a small one is mostly latency.
const SLOW_TIME: Duration = Duration::from_secs(1);
/// The window grows by at most this multiple of each upload, because a link may pass a short burst above its rate.
const GROWTH_MAX: u64 = 3;
const WINDOW_MIN: u64 = 64 << 10;
/// Four seconds at 500 kbit/s. Three full windows on a fast link raise it to 16 MiB.
const WINDOW_INITIAL: u64 = 256 << 10;
const WINDOW_MAX: u64 = 1 << 30;

/// Uploads up to this size never wait. A recalled lease may depend on them.
const SMALL_BYTES_MAX: u64 = 256 << 10;
/// This much may be in flight whatever the window, since a block cannot be split.
const IN_FLIGHT_MIN: u64 = 2 << 20;
/// No more is in flight whatever the window. A node sends no more to one replica at a time, and further puts would find no data
/// connection, and delay the small requests on the gRPC channel.
const IN_FLIGHT_MAX: u64 = 128 << 20;
/// The slowest link that timeouts allow for, in bytes per second.
const RATE_MIN: u64 = 32 << 10;
/// The longest extension of a timeout. Added to the timeout of a transfer, it equals a node's limit for one request.
const GRACE_MAX: Duration = Duration::from_secs(240);

/// A completed upload. Bytes are counted before compression.
#[derive(Clone, Copy)]
struct Sample {
    bytes: u64,
    /// The bytes of all uploads that completed meanwhile, including this one. They shared the link.
    delivered: u64,
    elapsed: Duration,
}

/// The estimate of how many bytes the cluster takes in [`DRAIN_TIME`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Window(u64);

impl Window {
    fn after(self, Sample { bytes, delivered, elapsed }: Sample) -> Self {
        let measured = u128::from(delivered) * DRAIN_TIME.as_micros() / elapsed.as_micros().max(1);
        let measured = u64::try_from(measured).unwrap_or(u64::MAX);
        let lowest = if elapsed < SLOW_TIME { self.0 } else { WINDOW_MIN };
        let highest = self.0.saturating_add(bytes.saturating_mul(GROWTH_MAX)).min(WINDOW_MAX);
        Self(measured.min(highest).max(lowest))
    }
}

/// The size of a request, in bytes.
#[derive(Clone, Copy)]
pub struct UploadSize {
    /// Before compression.
    pub plain: u64,
    /// On the link.
    pub sent: u64,
}

struct State {
    window: Window,
    /// The sent bytes of the uploads in flight.
    in_flight: u64,
    /// The number of uploads in flight that have had a failed attempt.
    failing: usize,
    /// The plain bytes of all completed uploads.
    delivered: u64,
    stored_blocks: u64,
}

impl State {
    /// Returns whether another upload may start. All may during an outage, so that their retry timeouts run
    /// concurrently.
    fn has_room(&self) -> bool {
        self.in_flight < self.window.0.clamp(IN_FLIGHT_MIN, IN_FLIGHT_MAX) || self.failing > 0
    }
}

/// The uploads of one client.
pub struct Uploads {
    clock: Clock,
    state: watch::Sender<State>,
    /// Admits waiting uploads in order.
    turn: Mutex<()>,
}

/// An upload in flight, until it is dropped.
pub struct Upload<'a> {
    uploads: &'a Uploads,
    size: UploadSize,
    started: Instant,
    delivered_before: u64,
    has_failed: bool,
}

impl Uploads {
    pub fn new(clock: Clock) -> Self {
        let state = State { window: Window(WINDOW_INITIAL), in_flight: 0, failing: 0, delivered: 0, stored_blocks: 0 };
        Self { clock, state: watch::Sender::new(state), turn: Mutex::new(()) }
    }

    /// Starts an upload at once.
    pub fn start(&self, size: UploadSize) -> Upload<'_> {
        self.state.send_modify(|state| state.in_flight += size.sent);
        let delivered_before = self.state.borrow().delivered;
        Upload { uploads: self, size, started: self.clock.now(), delivered_before, has_failed: false }
    }

    /// Starts an upload once the window has room. Cancel-safe.
    pub async fn admit(&self, size: UploadSize) -> Upload<'_> {
        if size.sent <= SMALL_BYTES_MAX {
            return self.start(size);
        }
        let _turn = self.turn.lock().await;
        let mut changes = self.state.subscribe();
        // The sender is a field, so it cannot have been dropped.
        let _ = changes.wait_for(State::has_room).await;
        self.start(size)
    }

    /// Returns how long the uploads in flight may occupy a slow link, in whole seconds.
    pub fn grace(&self) -> Duration {
        Duration::from_secs(self.state.borrow().in_flight / RATE_MIN).min(GRACE_MAX)
    }
}

impl Upload<'_> {
    /// Records a failed attempt.
    pub fn fail(&mut self) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.uploads.state.send_modify(|state| state.failing += 1);
        }
    }

    /// Records that the cluster has taken the data, which contained this many blocks.
    pub fn finish(self, blocks: usize) {
        let elapsed = self.uploads.clock.now() - self.started;
        self.uploads.state.send_modify(|state| {
            state.delivered += self.size.plain;
            state.stored_blocks += blocks as u64;
            let delivered = state.delivered - self.delivered_before;
            state.window = state.window.after(Sample { bytes: self.size.plain, delivered, elapsed });
        });
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        self.uploads.state.send_modify(|state| {
            state.in_flight -= self.size.sent;
            state.failing -= usize::from(self.has_failed);
        });
    }
}

impl Client {
    /// Returns how many bytes the cluster takes from this client in about two seconds: from 64 KiB to
    /// [`Self::buffer_bytes`]. The estimate starts small, and follows the rate of stored blocks and logged changes.
    pub fn upload_window(&self) -> usize {
        let window = self.router().uploads.state.borrow().window.0;
        usize::try_from(window).unwrap_or(usize::MAX).min(self.buffer_bytes())
    }

    /// Returns [`crate::Options::buffer_bytes`].
    pub fn buffer_bytes(&self) -> usize {
        self.shared.buffer_bytes
    }

    /// Returns how long the uploads in flight may occupy a slow link. Timeouts are extended by this.
    pub fn upload_grace(&self) -> Duration {
        self.router().uploads.grace()
    }

    /// Returns how many blocks this client has stored.
    pub fn stored_blocks(&self) -> u64 {
        self.router().uploads.state.borrow().stored_blocks
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const MIB: u64 = 1 << 20;
    const BLOCK: UploadSize = UploadSize { plain: 4 * MIB, sent: 4 * MIB };

    /// Returns the window after a full one has crossed a link with a latency of 10 ms and `rate` bytes per second.
    fn round(window: Window, rate: u64) -> Window {
        let elapsed = Duration::from_millis(10 + window.0 * 1000 / rate);
        window.after(Sample { bytes: window.0, delivered: window.0, elapsed })
    }

    #[test]
    fn window_opens_within_a_few_rounds_on_a_fast_link() {
        let after = |rounds| (0..rounds).fold(Window(WINDOW_INITIAL), |window, _| round(window, 1000 * MIB));
        assert_eq!([after(3), after(6), after(9)], [Window(16 * MIB), Window(WINDOW_MAX), Window(WINDOW_MAX)]);
    }

    #[test]
    fn window_settles_at_two_seconds_of_a_slow_link() {
        for (start, rate) in [(WINDOW_INITIAL, 62_500), (WINDOW_MAX, 62_500), (WINDOW_MIN, 250_000)] {
            let settled = (0..3).fold(Window(start), |window, _| round(window, rate));
            assert!((rate * 19 / 10..=rate * 2).contains(&settled.0), "{settled:?} at {rate} from {start}");
        }
    }

    #[test]
    fn small_or_concurrent_uploads_do_not_distort_the_window() {
        let window = Window(8 * MIB);
        let sample = |bytes, delivered, ms| Sample { bytes, delivered, elapsed: Duration::from_millis(ms) };
        assert_eq!(window.after(sample(100, 100, 20)), window, "latency is not a low rate");
        assert_eq!(window.after(sample(1000, 1000, 0)), Window(8 * MIB + 3000), "a burst is not a high rate");
        assert_eq!(window.after(sample(MIB, 8 * MIB, 2000)), window, "the link was shared");
        assert_eq!(window.after(sample(100, 100, 60_000)), Window(WINDOW_MIN));
    }

    #[tokio::test(start_paused = true)]
    async fn large_uploads_take_turns_unless_one_fails() {
        let uploads = Uploads::new(Clock::real());
        let mut first = uploads.admit(BLOCK).await;
        assert_eq!(uploads.grace(), Duration::from_secs(128));
        assert!(uploads.admit(BLOCK).now_or_never().is_none());
        assert!(uploads.admit(UploadSize { plain: 1000, sent: 1000 }).now_or_never().is_some());
        first.fail();
        let second = uploads.admit(BLOCK).now_or_never().unwrap();
        drop(first);
        assert!(uploads.admit(BLOCK).now_or_never().is_none());

        second.finish(1);
        assert_eq!(uploads.grace(), Duration::ZERO);
        let _third = uploads.admit(BLOCK).await;
        assert!(uploads.admit(BLOCK).now_or_never().is_some(), "the window has grown");
    }
}
