//! Coalesces reads and denials, and commits them to the file audit (docs/audit.md).
//!
//! A new access is committed within about a second. For the next minute, repeated reads are left out, and repeated denials are
//! counted. Accesses beyond the limits are counted on the root directory. A crash loses what is still pending.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::{ClusterError, ReplicatedState};
use control::Task;
use parking_lot::Mutex;
use runtime::Clock;
use tokio::sync::Notify;
use tokio::time::Instant;
use types::{FileAccess, FileAuditOperation, FileAuditor, Lin, Operation, Principal, Request};

/// The time between two commits.
const INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two events for the same access.
const PERIOD: Duration = Duration::from_mins(1);
/// The room for the accesses of one [`Source`], and of all. An access takes one unit, and more for a long path.
const ROOM_PER_SOURCE: usize = 8192;
const ROOM: usize = 65_536;
const PATH_BYTES_PER_UNIT: usize = 256;
const REQUESTS_PER_PROPOSAL: usize = 256;

/// The reads and denials that this node has observed recently.
pub struct Accesses {
    pending: Mutex<Pending>,
    arrived: Notify,
    /// Held during a commit, so that no count is committed twice.
    committing: tokio::sync::Mutex<()>,
    clock: Clock,
}

/// Accesses that compete for the same room. A client may assert any number of UIDs, so only a verified one counts.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Source {
    principal: Option<Principal>,
    address: Option<IpAddr>,
    uid: Option<u32>,
    is_denied: bool,
}

struct Tally {
    /// The order of arrival.
    number: u64,
    /// The occurrences that have not been committed.
    count: u32,
    due: Instant,
}

#[derive(Default)]
struct Pending {
    tallies: HashMap<FileAccess, Tally>,
    used_by_source: HashMap<Source, usize>,
    used: usize,
    arrivals: u64,
}

#[derive(Clone, Debug)]
struct Counted {
    access: FileAccess,
    count: u32,
}

impl Source {
    fn of(FileAccess { actor, is_denied, .. }: &FileAccess) -> Self {
        let uid = actor.origin.uid.filter(|_| actor.origin.is_verified);
        Self { principal: actor.principal.clone(), address: actor.origin.address, uid, is_denied: *is_denied }
    }
}

fn units(access: &FileAccess) -> usize {
    1 + access.below.len() / PATH_BYTES_PER_UNIT
}

impl Pending {
    fn add(&mut self, access: FileAccess, now: Instant) {
        let access = if self.tallies.contains_key(&access) { access } else { self.within_limits(access) };
        if let Some(tally) = self.tallies.get_mut(&access) {
            // Reading a file takes many requests.
            let is_counted = access.is_denied || access.lin == Lin::ROOT;
            tally.count = tally.count.saturating_add(u32::from(is_counted));
            return;
        }
        self.used += units(&access);
        *self.used_by_source.entry(Source::of(&access)).or_default() += units(&access);
        self.arrivals += 1;
        // The path may be a slice of a large message.
        let access = FileAccess { below: Bytes::copy_from_slice(&access.below), ..access };
        self.tallies.insert(access, Tally { number: self.arrivals, count: 1, due: now });
    }

    /// Returns a new access if there is room for it, or else the one that counts the excess.
    fn within_limits(&self, access: FileAccess) -> FileAccess {
        let source = Source::of(&access);
        let is_full = self.used >= ROOM;
        if !is_full && self.used_by_source.get(&source).is_none_or(|used| *used < ROOM_PER_SOURCE) {
            return access;
        }
        let mut actor = access.actor;
        actor.origin.uid = source.uid;
        // Users are few, but addresses are not.
        actor.origin.address = source.address.filter(|_| !is_full);
        FileAccess { actor, is_denied: access.is_denied, lin: Lin::ROOT, below: Bytes::new() }
    }

    /// Forgets the accesses whose period has ended, and returns the counts that are due within `ahead`, oldest first.
    fn due(&mut self, now: Instant, ahead: Duration) -> Vec<Counted> {
        for (access, _) in self.tallies.extract_if(|_, tally| tally.count == 0 && tally.due <= now) {
            self.used -= units(&access);
            self.used_by_source.entry(Source::of(&access)).and_modify(|used| *used -= units(&access));
        }
        self.used_by_source.retain(|_, used| *used > 0);
        let mut due: Vec<_> =
            self.tallies.iter().filter(|(_, tally)| tally.count > 0 && tally.due <= now + ahead).collect();
        due.sort_by_key(|(_, tally)| tally.number);
        due.into_iter().map(|(access, tally)| Counted { access: access.clone(), count: tally.count }).collect()
    }

    /// Records that counts from [`Self::due`] have been committed.
    fn settle(&mut self, committed: &[Counted], now: Instant) {
        for Counted { access, count } in committed {
            if let Some(tally) = self.tallies.get_mut(access) {
                tally.count -= count;
                tally.due = now + PERIOD;
            }
        }
    }
}

impl Accesses {
    /// Creates an empty set of pending accesses.
    pub fn new(clock: Clock) -> Self {
        Self { pending: Mutex::default(), arrived: Notify::new(), committing: tokio::sync::Mutex::default(), clock }
    }

    /// Commits everything that has been observed so far.
    pub async fn flush(&self, state: &ReplicatedState) -> Result<(), ClusterError> {
        self.commit(state, PERIOD).await
    }

    /// Commits the counts that are due within `ahead`. They stay pending if that fails or is cancelled.
    async fn commit(&self, state: &ReplicatedState, ahead: Duration) -> Result<(), ClusterError> {
        let _committing = self.committing.lock().await;
        let due = self.pending.lock().due(self.clock.now(), ahead);
        for batch in due.chunks(REQUESTS_PER_PROPOSAL) {
            if state.peek(|view| is_recording(&view))? {
                let requests = batch.iter().cloned().map(request).collect();
                state.propose_all(requests).await?;
            }
            self.pending.lock().settle(batch, self.clock.now());
        }
        Ok(())
    }
}

fn is_recording(view: &namespace::View) -> Result<bool, ClusterError> {
    Ok(view.file_audit()?.bytes_max > 0)
}

fn request(Counted { access, count }: Counted) -> Request {
    let operation = Operation::FileAudit(Box::new(FileAuditOperation::Observe { access, count }));
    Request { key: None, author: None, operation }
}

impl FileAuditor for Accesses {
    fn observe(&self, access: FileAccess) {
        self.pending.lock().add(access, self.clock.now());
        self.arrived.notify_one();
    }
}

/// Commits accesses as they become due.
pub struct Recorder {
    pub accesses: Arc<Accesses>,
    pub state: ReplicatedState,
}

impl Task for Recorder {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        if self.accesses.pending.lock().tallies.is_empty() {
            self.accesses.arrived.notified().await;
        }
        self.accesses.commit(&self.state, Duration::ZERO).await?;
        Ok(INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use types::{Actor, Origin, Protocol};

    use super::*;

    fn access(host: u32, number: u32, is_denied: bool) -> FileAccess {
        let address = Some(IpAddr::V4(Ipv4Addr::from_bits(host)));
        let origin = Origin { protocol: Protocol::Nfs, uid: Some(number), address, is_verified: false };
        let lin = Lin(100 + u64::from(number));
        FileAccess { actor: Actor { principal: None, origin }, is_denied, lin, below: Bytes::new() }
    }

    fn commit(pending: &mut Pending, now: Instant) -> Vec<u32> {
        let due = pending.due(now, Duration::ZERO);
        pending.settle(&due, now);
        due.iter().map(|counted| counted.count).collect()
    }

    #[test]
    fn repeated_reads_are_left_out_and_denials_are_counted() {
        let start = Clock::real().now();
        let mut pending = Pending::default();
        let mut repeat = |now| {
            for is_denied in [false, true, false, true, true] {
                pending.add(access(1, 1, is_denied), now);
            }
            commit(&mut pending, now)
        };
        assert_eq!(repeat(start), [1, 3]);
        assert!(repeat(start + INTERVAL).is_empty());
        assert_eq!(repeat(start + PERIOD), [6]);
        assert_eq!(repeat(start + PERIOD + INTERVAL), [1]);
    }

    #[test]
    fn floods_are_bounded_and_counted() {
        let start = Clock::real().now();
        let mut pending = Pending::default();
        (0..10_000).for_each(|number| pending.add(access(1, number, true), start));
        pending.add(access(2, 1, true), start);
        assert_eq!(pending.tallies.len(), ROOM_PER_SOURCE + 2);
        assert!(pending.tallies.contains_key(&access(2, 1, true)), "one host does not displace another");
        (3..60_003).for_each(|host| pending.add(access(host, 1, true), start));
        assert_eq!(pending.tallies.len(), ROOM + 1);
        assert_eq!(commit(&mut pending, start).into_iter().sum::<u32>(), 70_001);
        assert!(commit(&mut pending, start + PERIOD).is_empty());
        assert!(pending.tallies.is_empty() && pending.used_by_source.is_empty() && pending.used == 0);
    }
}
