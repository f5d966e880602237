//! Coalesces denials, logins and other events, and commits them to the audit log
//! (docs/protocols/storage-cluster.md#audit-retention).
//!
//! A new kind of event is committed within about a second. Its repetitions are counted, and committed at intervals that double up
//! to a minute. Kinds beyond the limits are counted together, for their origin or else for the node. So a flood costs a bounded
//! number of records a minute, and every event is in some count. A crash loses the counts that are still pending.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::{ClusterError, ReplicatedState};
use control::Task;
use parking_lot::Mutex;
use runtime::limits::PeerAddress;
use runtime::metrics::Counter;
use runtime::{Clock, Metrics};
use tokio::sync::Notify;
use tokio::time::Instant;
use types::{AuditEvent, Auditor, Author, Observation, Occurrences, Operation, Principal, Request};

/// The shortest time between two commits.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Also how long a kind of event is remembered.
const INTERVAL_MAX: Duration = Duration::from_mins(1);
/// The kinds of one user or anonymous address: more than the API has methods.
const KINDS_PER_ORIGIN_MAX: usize = 256;
/// The kinds of each [`Group`].
const KINDS_MAX: usize = 1024;
/// Peers choose parts of resources and reasons.
const TEXT_LENGTH_MAX: usize = 255;
/// The resource of the events that exceed the limits on kinds.
const OTHER: &str = "(others)";

/// The events that this node has observed recently.
pub struct Observations {
    pending: Mutex<Pending>,
    arrived: Notify,
    /// Held during a commit, so that a flush also waits for the events that another has taken.
    committing: tokio::sync::Mutex<()>,
    clock: Clock,
    observed: Counter,
}

/// Events that compete for the same room.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Group {
    Anonymous,
    Denied,
    Allowed,
    AdminAllowed,
}

/// A user, or the address of an anonymous peer.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Source {
    group: Group,
    principal: Principal,
    network: Option<PeerAddress>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Kind {
    source: Source,
    address: Option<PeerAddress>,
    event: AuditEvent,
}

struct Tally {
    /// The latest event.
    sample: Observation,
    count: u64,
    due: Instant,
    interval: Duration,
}

#[derive(Default)]
struct Pending {
    tallies: HashMap<Kind, Tally>,
    kinds_of_source: HashMap<Source, usize>,
    kinds_of_group: HashMap<Group, usize>,
}

impl Kind {
    fn of(Observation { principal, address, event, denial }: &Observation) -> Self {
        let group = match principal {
            Principal::Anonymous => Group::Anonymous,
            _ if denial.is_some() => Group::Denied,
            Principal::Admin(_) | Principal::User(_) => Group::AdminAllowed,
            _ => Group::Allowed,
        };
        let address = address.map(PeerAddress::from);
        let network = address.filter(|_| group == Group::Anonymous);
        Self { source: Source { group, principal: principal.clone(), network }, address, event: event.clone() }
    }
}

impl Pending {
    fn add(&mut self, mut sample: Observation, count: u64, now: Instant) {
        let mut kind = Kind::of(&sample);
        if !self.tallies.contains_key(&kind) {
            let is_group_full = self.kinds_of_group.get(&kind.source.group) >= Some(&KINDS_MAX);
            if is_group_full || self.kinds_of_source.get(&kind.source) >= Some(&KINDS_PER_ORIGIN_MAX) {
                OTHER.clone_into(&mut sample.event.resource);
                // Users are few, but anonymous addresses are not.
                sample.address = sample.address.filter(|_| kind.source.network.is_some() && !is_group_full);
                kind = Kind::of(&sample);
            }
        }
        if let Some(tally) = self.tallies.get_mut(&kind) {
            tally.sample = sample;
            tally.count += count;
            return;
        }
        *self.kinds_of_group.entry(kind.source.group).or_default() += 1;
        *self.kinds_of_source.entry(kind.source.clone()).or_default() += 1;
        self.tallies.insert(kind, Tally { sample, count, due: now, interval: INTERVAL_MIN });
    }

    /// Takes the counts that are due by `horizon`, and forgets the kinds that have not recurred.
    fn take(&mut self, now: Instant, horizon: Instant) -> Vec<(Observation, u64)> {
        for (kind, _) in self.tallies.extract_if(|_, tally| tally.count == 0 && tally.due + INTERVAL_MAX <= now) {
            self.kinds_of_group.entry(kind.source.group).and_modify(|kinds| *kinds -= 1);
            self.kinds_of_source.entry(kind.source).and_modify(|kinds| *kinds -= 1);
        }
        self.kinds_of_source.retain(|_, kinds| *kinds > 0);
        let mut due: Vec<_> =
            self.tallies.values_mut().filter(|tally| tally.count > 0 && tally.due <= horizon).collect();
        due.sort_by_key(|tally| tally.due);
        let take = |tally: &mut Tally| {
            tally.due = now + tally.interval;
            tally.interval = (tally.interval * 2).min(INTERVAL_MAX);
            (tally.sample.clone(), std::mem::take(&mut tally.count))
        };
        due.into_iter().map(take).collect()
    }
}

/// Counts that are being committed. They become pending again if that fails or is cancelled.
struct Taken<'a> {
    observations: &'a Observations,
    counts: Vec<(Observation, u64)>,
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        let now = self.observations.clock.now();
        let mut pending = self.observations.pending.lock();
        self.counts.drain(..).for_each(|(sample, count)| pending.add(sample, count, now));
    }
}

impl Observations {
    /// Creates an empty set of pending events, and registers the metric that counts them.
    pub fn new(clock: Clock, metrics: &Metrics) -> Self {
        Self {
            pending: Mutex::default(),
            arrived: Notify::new(),
            committing: tokio::sync::Mutex::default(),
            clock,
            observed: metrics
                .counter("audit_observations", "Denials, logins and other events observed for the audit log"),
        }
    }

    /// Commits everything that has been observed so far.
    pub async fn flush(&self, state: &ReplicatedState) -> Result<(), ClusterError> {
        self.commit(state, INTERVAL_MAX).await
    }

    /// Commits the counts that are due within `ahead`.
    async fn commit(&self, state: &ReplicatedState, ahead: Duration) -> Result<(), ClusterError> {
        let _committing = self.committing.lock().await;
        let now = self.clock.now();
        let counts = self.pending.lock().take(now, now + ahead);
        let mut taken = Taken { observations: self, counts };
        while !taken.counts.is_empty() {
            let batch = taken.counts.iter().take(KINDS_MAX).cloned();
            let requests: Vec<_> = batch.map(|(sample, count)| request(sample, count, state.node)).collect();
            let length = requests.len();
            state.propose_all(requests).await?;
            taken.counts.drain(..length);
        }
        Ok(())
    }
}

fn request(Observation { principal, address, event, denial }: Observation, count: u64, node: types::NodeId) -> Request {
    let address = address.map(|address| address.to_canonical().to_string());
    let operation = Operation::Observed { event, occurrences: Box::new(Occurrences { count, address, denial }) };
    Request { key: None, author: Some(Author { principal, node, request_id: None, origin: None }), operation }
}

impl Auditor for Observations {
    fn observe(&self, mut observation: Observation) {
        for text in observation.denial.iter_mut().chain([&mut observation.event.resource]) {
            text.truncate(text.floor_char_boundary(TEXT_LENGTH_MAX));
            text.shrink_to_fit();
        }
        self.observed.inc();
        self.pending.lock().add(observation, 1, self.clock.now());
        self.arrived.notify_one();
    }
}

/// Commits observations as they become due.
pub struct Recorder {
    pub observations: Arc<Observations>,
    pub state: ReplicatedState,
}

impl Task for Recorder {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        if self.observations.pending.lock().tallies.is_empty() {
            self.observations.arrived.notified().await;
        }
        self.observations.commit(&self.state, Duration::ZERO).await?;
        Ok(INTERVAL_MIN)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    /// Adds a thousand events a second for ten minutes, and one by a viewer at the end. Returns the records.
    fn flood(event: impl Fn(u32) -> Observation) -> Vec<(Observation, u64)> {
        let start = Clock::real().now();
        let mut pending = Pending::default();
        let mut records = Vec::new();
        for second in 0..600 {
            let now = start + Duration::from_secs(second.into());
            (0..100).for_each(|index| pending.add(event(second * 100 + index), 10, now));
            records.extend(pending.take(now, now));
        }
        let end = start + Duration::from_mins(10);
        pending.add(Observation::denial(Principal::Viewer("vera".into()), None, "Users/List", "role"), 1, end);
        records.extend(pending.take(end, end + INTERVAL_MAX));
        assert_eq!(records.iter().map(|(_, count)| count).sum::<u64>(), 600_001);
        assert!(records.iter().any(|(sample, _)| sample.event.resource == "Users/List"));
        assert_eq!(pending.take(end + 3 * INTERVAL_MAX, end), []);
        assert!(pending.tallies.is_empty() && pending.kinds_of_source.is_empty());
        records
    }

    #[test]
    fn floods_are_counted_in_few_records() {
        let eve = || Principal::Client("eve".into());
        assert!(flood(|_| Observation::denial(eve(), None, "Sites/Add", "role")).len() < 20);
        let resources = flood(|number| Observation::denial(eve(), None, &number.to_string(), "role"));
        assert!(resources.len() < 11 * KINDS_PER_ORIGIN_MAX);
        let address = |number| Some(IpAddr::V4(Ipv4Addr::from_bits(number)));
        let addresses = flood(|number| Observation::denial(Principal::Anonymous, address(number), "NFS mount", "no"));
        assert!(addresses.len() < 11 * KINDS_MAX);
    }
}
