//! Coalesces denied requests, logins and other events that are not Raft operations, and commits them to the audit log
//! (docs/protocols/storage-cluster.md#audit-retention).
//!
//! Events are of the same [`Kind`] if they have the same sender, action and resource. A new kind is committed within
//! about a second. Its repeats are counted, and the count is committed at intervals that double up to a minute. Once a
//! sender or the node has too many kinds, further events are counted under one catch-all resource. A flood thus costs a
//! bounded number of records a minute, and every event is included in some count. A crash loses the counts that have
//! not been committed.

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

use crate::Result;

/// The pause between two commits, and the first interval after which the repeats of an event are committed.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The longest interval after which repeats are committed. A kind of event that does not recur for this long is
/// forgotten.
const INTERVAL_MAX: Duration = Duration::from_mins(1);
/// How many kinds of event are tracked for one [`Source`]. It exceeds the number of API methods, so that ordinary use
/// stays below it.
const KINDS_PER_SOURCE_MAX: usize = 256;
/// How many kinds of event are tracked for each [`Group`]. It is also the most records in one proposal.
const KINDS_MAX: usize = 1024;
/// The length in bytes to which an event's resource and reason are cut, because they can contain text that the client
/// has chosen.
const TEXT_LENGTH_MAX: usize = 255;
/// The resource under which events are counted once the limits on kinds are reached.
const OTHER: &str = "(others)";

/// The logins, denied requests and other events that this node has seen recently, including those that are not in the
/// audit log yet.
pub struct Observations {
    pending: Mutex<Pending>,
    arrived: Notify,
    /// Serializes commits, so that a flush returns only after a concurrent commit of earlier events has finished too.
    committing: tokio::sync::Mutex<()>,
    clock: Clock,
    observed: Counter,
}

/// A class of events with its own limit, [`KINDS_MAX`], so that a flood of anonymous or denied requests cannot crowd
/// out the actions of administrators.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Group {
    Anonymous,
    Denied,
    Allowed,
    AdminAllowed,
}

/// The sender of events, for the limit [`KINDS_PER_SOURCE_MAX`]: an authenticated user, or the address of an anonymous
/// client.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Source {
    group: Group,
    principal: Principal,
    network: Option<PeerAddress>,
}

/// The key by which events are coalesced. Events with the same key share one record with a count.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Kind {
    source: Source,
    address: Option<PeerAddress>,
    event: AuditEvent,
}

/// The uncommitted occurrences of one [`Kind`] of event.
struct Tally {
    /// The latest occurrence, whose details the next record shows.
    sample: Observation,
    count: u64,
    /// When `count` is next committed.
    due: Instant,
    /// The time from the next commit to the one after it. It doubles with each commit.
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
            if is_group_full || self.kinds_of_source.get(&kind.source) >= Some(&KINDS_PER_SOURCE_MAX) {
                OTHER.clone_into(&mut sample.event.resource);
                // Keep the address only for an anonymous sender, and only while its group has room: the number of users
                // is bounded, but that of addresses is not.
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

    /// Returns the counts that are due by the time `horizon`, each with its latest event, and resets them. Also forgets
    /// the kinds that have not recurred for [`INTERVAL_MAX`].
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

/// The counts that a commit has taken from [`Pending`]. Dropping this puts the uncommitted ones back, so that none is
/// lost if the commit fails or is cancelled.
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
        let observed =
            metrics.counter("audit_observations", "Denials, logins and other events observed for the audit log");
        let committing = tokio::sync::Mutex::default();
        Self { pending: Mutex::default(), arrived: Notify::new(), committing, clock, observed }
    }

    /// Commits all pending events to the audit log without waiting until they are due, such as before a query or a
    /// shutdown.
    ///
    /// # Errors
    /// The cluster cannot commit, for example for lack of a quorum. The events then stay pending.
    pub async fn flush(&self, state: &ReplicatedState) -> Result<()> {
        self.commit(state, INTERVAL_MAX).await
    }

    /// Commits the counts that are due at most `ahead` from now.
    async fn commit(&self, state: &ReplicatedState, ahead: Duration) -> Result<()> {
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

/// The background task that commits pending events to the audit log as they become due.
pub struct Recorder {
    pub observations: Arc<Observations>,
    pub state: ReplicatedState,
}

impl Task for Recorder {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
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

    /// Simulates a thousand events a second for ten minutes, and then one denial of another user, which must not get
    /// lost in the flood. Returns the records that would be committed, with their counts.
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
        assert!(resources.len() < 11 * KINDS_PER_SOURCE_MAX);
        let address = |number| Some(IpAddr::V4(Ipv4Addr::from_bits(number)));
        let addresses = flood(|number| Observation::denial(Principal::Anonymous, address(number), "NFS mount", "no"));
        assert!(addresses.len() < 11 * KINDS_MAX);
    }
}
