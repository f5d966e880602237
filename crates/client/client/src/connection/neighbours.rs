//! Finds the *neighbours* of a client: the nodes that are about as near as its current one. Only they get direct transfers.
//!
//! A *survey* compares the TLS handshake of each node with that of the current node. It runs in the background, and only while
//! there are transfers that could use its result. Until a node has passed one, the current node makes its transfers, so a
//! node that is distant or behind a firewall delays no request.
//!
//! A handshake does not show the rate of a link. So a neighbour whose large reads keep taking much longer than the current node's is
//! avoided too, since it would set the pace of every stream. Reads share the client's own link, so those of the current node are slow
//! too while many are in flight. The comparison therefore allows for the number of concurrent reads, and for their lengths.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{FutureExt as _, join_all};
use parking_lot::Mutex;
use runtime::Clock;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::{Connection, Endpoint};

/// The least time between the starts of two surveys.
const SURVEY_INTERVAL: Duration = Duration::from_secs(30);
/// A neighbour's handshake takes at most twice as long as the current node's, plus this.
const MARGIN: Duration = Duration::from_millis(20);
/// How many handshakes a node is given in one survey, because other transfers may delay some.
const ROUNDS: usize = 3;
/// How long background work waits for the first round.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// How long blocks take the detour through the current node after a direct transfer has failed.
const DETOUR: Duration = Duration::from_secs(60);
/// A neighbour's large read is slow if it takes this many times as long as the current node would, plus [`SLOW_READ_MARGIN`].
const SLOW_READ_FACTOR: f64 = 3.0;
/// Tolerates a neighbour that reads from a hard disk what the current node has in its cache.
const SLOW_READ_MARGIN: Duration = Duration::from_millis(250);
/// A neighbour is avoided once its reads have together taken this much longer than they may. Quicker reads make up for slow ones.
const READ_DELAY_MAX: Duration = Duration::from_secs(2);

/// A near node.
pub struct Neighbour {
    /// Its index among the endpoints.
    pub endpoint: usize,
    pub connection: Connection,
}

/// The near nodes of one client.
pub struct Neighbours {
    state: Mutex<State>,
    link: Mutex<SharedLink>,
    /// Whether any survey has completed a round.
    has_results: watch::Sender<bool>,
    clock: Clock,
}

/// Nodes are identified by their index among the endpoints.
#[derive(Default)]
struct State {
    near: BTreeMap<usize, Connection>,
    avoided_until: BTreeMap<usize, Instant>,
    next_survey: Option<Instant>,
    /// The sums of the current node's large reads, in which each counts half as much as the next.
    current_reads: Usage,
    /// See [`READ_DELAY_MAX`].
    read_delays: BTreeMap<usize, Duration>,
}

/// Divides the time equally among the large reads in flight, as in processor sharing. If the client's link limits them, each is
/// thus charged the time that it would have taken alone.
struct SharedLink {
    reads: u32,
    changed_at: Instant,
    /// What a read would have been charged if it had always been in flight.
    charged: Duration,
}

impl SharedLink {
    /// Updates [`Self::charged`], and returns it.
    fn advance(&mut self, now: Instant) -> Duration {
        self.charged += (now - self.changed_at).checked_div(self.reads).unwrap_or_default();
        self.changed_at = now;
        self.charged
    }
}

/// What some reads have fetched, and the time that [`SharedLink`] has charged them.
#[derive(Clone, Copy, Default)]
struct Usage {
    bytes: usize,
    time: Duration,
}

/// A large read in flight. One that has failed is simply dropped.
pub struct TimedRead<'a> {
    neighbours: &'a Neighbours,
    bytes: usize,
    started: Instant,
    charged_before: Duration,
}

impl TimedRead<'_> {
    /// Records that the current node has served the read.
    pub fn served_by_current(self) {
        let charged = self.charged();
        let usage = &mut self.neighbours.state.lock().current_reads;
        *usage = Usage { bytes: usage.bytes / 2 + self.bytes, time: usage.time / 2 + charged };
    }

    /// Records that a neighbour has served the read, and avoids it if it keeps being slow.
    pub fn served_by(self, endpoint: usize) {
        let (elapsed, charged) = (self.neighbours.clock.now() - self.started, self.charged());
        let mut state = self.neighbours.state.lock();
        let Usage { bytes, time } = state.current_reads;
        let concurrency = elapsed.div_duration_f64(charged);
        let usual_seconds = time.as_secs_f64() * (self.bytes as f64 / bytes as f64) * concurrency;
        // It is not a number before the current node has served a read.
        let Ok(allowed) = Duration::try_from_secs_f64(usual_seconds * SLOW_READ_FACTOR) else { return };
        let delay = state.read_delays.entry(endpoint).or_default();
        *delay = (*delay + elapsed).saturating_sub(allowed.saturating_add(SLOW_READ_MARGIN));
        if *delay > READ_DELAY_MAX {
            drop(state);
            self.neighbours.avoid(endpoint);
        }
    }

    fn charged(&self) -> Duration {
        self.neighbours.link.lock().advance(self.neighbours.clock.now()).saturating_sub(self.charged_before)
    }
}

impl Drop for TimedRead<'_> {
    fn drop(&mut self) {
        let mut link = self.neighbours.link.lock();
        link.advance(self.neighbours.clock.now());
        link.reads -= 1;
    }
}

impl Neighbours {
    pub fn new(clock: Clock) -> Self {
        let link = Mutex::new(SharedLink { reads: 0, changed_at: clock.now(), charged: Duration::ZERO });
        Self { state: Mutex::default(), link, has_results: watch::Sender::new(false), clock }
    }

    /// Returns the node at index `endpoint`, if it is near and has not failed recently.
    pub fn get(&self, endpoint: usize) -> Option<Neighbour> {
        let state = self.state.lock();
        let is_usable = state.avoided_until.get(&endpoint).is_none_or(|end| *end <= self.clock.now());
        let connection = state.near.get(&endpoint).filter(|_| is_usable)?.clone();
        Some(Neighbour { endpoint, connection })
    }

    /// Records that a transfer has failed. The node must then pass another survey.
    pub fn avoid(&self, endpoint: usize) {
        let mut state = self.state.lock();
        state.near.remove(&endpoint);
        state.read_delays.remove(&endpoint);
        state.avoided_until.insert(endpoint, self.clock.now() + DETOUR);
    }

    /// Starts to time a large read of this many bytes.
    pub fn begin_read(&self, bytes: usize) -> TimedRead<'_> {
        let mut link = self.link.lock();
        let started = self.clock.now();
        let charged_before = link.advance(started);
        link.reads += 1;
        TimedRead { neighbours: self, bytes, started, charged_before }
    }

    /// Drops all connections, and makes a survey due.
    pub fn forget(&self) {
        *self.state.lock() = State::default();
    }

    /// Returns whether a survey is due, which the caller must then run.
    pub fn begin_survey(&self) -> bool {
        let now = self.clock.now();
        let mut state = self.state.lock();
        let is_due = state.next_survey.is_none_or(|due| due <= now);
        if is_due {
            state.next_survey = Some(now + SURVEY_INTERVAL);
        }
        is_due
    }

    /// Waits until the first survey has results, or for a moment at most.
    pub async fn first_results(&self) {
        let mut results = self.has_results.subscribe();
        let _either = self.clock.timeout(WAIT_MAX, async { results.wait_for(|has| *has).await.is_ok() }).await;
    }

    /// Compares all nodes with the one at index `current`.
    pub async fn survey(&self, endpoints: &[Endpoint], current: usize) {
        let Some(reference) = endpoints.get(current) else { return };
        let mut open: BTreeSet<usize> = (0..endpoints.len()).filter(|index| *index != current).collect();
        for _ in 0..ROUNDS {
            let candidates = endpoints.iter().enumerate().filter(|(index, _)| open.contains(index)).collect();
            for Neighbour { endpoint, connection } in self.race(reference, candidates).await {
                open.remove(&endpoint);
                // An earlier connection is kept, because it has data connections that are ready.
                self.state.lock().near.entry(endpoint).or_insert(connection);
            }
            self.has_results.send_replace(true);
            if open.is_empty() {
                break;
            }
        }
        self.state.lock().near.retain(|endpoint, _| !open.contains(endpoint));
    }

    /// Returns the candidates whose handshake is about as fast as that of `reference`.
    async fn race(&self, reference: &Endpoint, candidates: Vec<(usize, &Endpoint)>) -> Vec<Neighbour> {
        let started = self.clock.now();
        let deadline = async {
            let _only_its_time = reference.connect().await;
            self.clock.sleep(self.clock.now() - started + MARGIN).await;
        };
        let deadline = deadline.boxed().shared();
        let mut attempts = Vec::new();
        for (endpoint, candidate) in candidates {
            let deadline = deadline.clone();
            attempts.push(async move {
                tokio::select! {
                    biased;
                    connected = candidate.connect() => connected.ok().map(|connection| Neighbour { endpoint, connection }),
                    () = deadline => None,
                }
            });
        }
        join_all(attempts).await.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const NEIGHBOUR: usize = 1;

    /// Runs concurrent reads that all take `millis`, from the current node or from the neighbour.
    async fn read(neighbours: &Neighbours, from: Option<usize>, mebibytes: &[usize], millis: u64) {
        let reads: Vec<_> = mebibytes.iter().map(|length| neighbours.begin_read(length * MIB)).collect();
        neighbours.clock.sleep(Duration::from_millis(millis)).await;
        for read in reads {
            match from {
                Some(endpoint) => read.served_by(endpoint),
                None => read.served_by_current(),
            }
        }
    }

    fn is_avoided(neighbours: &Neighbours) -> bool {
        neighbours.state.lock().avoided_until.contains_key(&NEIGHBOUR)
    }

    #[tokio::test(start_paused = true)]
    async fn slow_neighbour_is_avoided_although_the_current_node_has_shared_the_link() {
        let neighbours = Neighbours::new(Clock::real());
        read(&neighbours, None, &[8; 4], 1600).await;
        read(&neighbours, Some(NEIGHBOUR), &[8], 4000).await;
        assert!(is_avoided(&neighbours));
    }

    #[tokio::test(start_paused = true)]
    async fn neighbour_is_not_blamed_for_longer_reads_or_a_shared_link() {
        let neighbours = Neighbours::new(Clock::real());
        read(&neighbours, Some(NEIGHBOUR), &[8], 60_000).await;
        read(&neighbours, None, &[1], 1000).await;
        read(&neighbours, Some(NEIGHBOUR), &[8], 8000).await;
        read(&neighbours, Some(NEIGHBOUR), &[1; 16], 16_000).await;
        assert!(!is_avoided(&neighbours));
    }
}
