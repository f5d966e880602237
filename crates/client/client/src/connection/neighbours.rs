//! Finds the *neighbours* of a client: the nodes that are about as near as its current one. Only they get direct transfers.
//!
//! A *survey* compares the TLS handshake of each node with that of the current node. It runs in the background, and only while
//! there are transfers that could use its result. Until a node has passed one, the current node makes its transfers, so a
//! node that is distant or behind a firewall delays no request.
//!
//! A handshake does not show the rate of a link. So a neighbour whose large reads keep taking much longer than the current node's is
//! avoided too, since it would set the pace of every stream.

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
/// A neighbour's large read is slow if it takes this many times as long as those of the current node, plus [`SLOW_READ_MARGIN`].
const SLOW_READ_FACTOR: u32 = 3;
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
    /// The moving average of the times of the current node's large reads. It forgets quickly, because those times include the wait
    /// for the client's own link, which ends when a slow neighbour holds up the stream.
    current_read_time: Option<Duration>,
    /// See [`READ_DELAY_MAX`].
    read_delays: BTreeMap<usize, Duration>,
}

impl Neighbours {
    pub fn new(clock: Clock) -> Self {
        Self { state: Mutex::default(), has_results: watch::Sender::new(false), clock }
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

    /// Records how long the current node took for a large read.
    pub fn record_current_read(&self, time: Duration) {
        let mut state = self.state.lock();
        state.current_read_time = Some(state.current_read_time.map_or(time, |average| (average + time) / 2));
    }

    /// Records how long a neighbour took for a large read, and avoids it if it keeps being slow.
    pub fn record_read(&self, endpoint: usize, time: Duration) {
        let mut state = self.state.lock();
        let Some(usual) = state.current_read_time else { return };
        let delay = state.read_delays.entry(endpoint).or_default();
        *delay = (*delay + time).saturating_sub(usual * SLOW_READ_FACTOR + SLOW_READ_MARGIN);
        if *delay > READ_DELAY_MAX {
            drop(state);
            self.avoid(endpoint);
        }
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
