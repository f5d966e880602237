//! Coalesces reads of files and denied accesses in memory, and commits them to the file audit (docs/audit.md).
//! Committing each one would cost a Raft entry for every read request.
//!
//! A new access is committed within about a second. For the next minute, repeats of the same read are dropped, and
//! repeats of a denial are only counted. When memory is full, further accesses are counted as one event on the root
//! directory. A crash loses what has not been committed.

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

use crate::Result;

/// How long the [`Recorder`] waits between two commits.
const INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two events in the file audit for the same access.
const PERIOD: Duration = Duration::from_mins(1);
/// How many units of memory the pending accesses of one [`Source`] may use, so that one client cannot displace the
/// others. An access takes one unit, and more if its path is long.
const UNITS_PER_SOURCE_MAX: usize = 8192;
/// How many units of memory all pending accesses may use together.
const UNITS_MAX: usize = 65_536;
const PATH_BYTES_PER_UNIT: usize = 256;
const REQUESTS_PER_PROPOSAL: usize = 256;

/// The reads of files and the denied accesses that this node has seen in the last minute or so, including those that
/// are not in the file audit yet.
pub struct Accesses {
    pending: Mutex<Pending>,
    arrived: Notify,
    /// Serializes commits, so that the recorder and a flush never commit the same count twice.
    committing: tokio::sync::Mutex<()>,
    clock: Clock,
}

/// The client whose accesses share one limit, [`UNITS_PER_SOURCE_MAX`]. Its reads and its denials are limited separately.
/// The UID distinguishes clients only if it is verified, because a client can claim any number of UIDs.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Source {
    principal: Option<Principal>,
    address: Option<IpAddr>,
    uid: Option<u32>,
    is_denied: bool,
}

/// The state of one distinct access that has been seen recently.
struct Tally {
    /// A sequence number, so that accesses are committed in the order in which they were first seen.
    number: u64,
    /// How often the access has occurred since it was last committed.
    count: u32,
    /// When the count may next be committed. If it is zero by then, the access is forgotten.
    due: Instant,
}

/// The recent accesses, and the units of memory that they use.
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

/// Returns the units of memory that an access is charged.
fn units(access: &FileAccess) -> usize {
    1 + access.below.len() / PATH_BYTES_PER_UNIT
}

impl Pending {
    fn add(&mut self, access: FileAccess, now: Instant) {
        let access = if self.tallies.contains_key(&access) { access } else { self.within_limits(access) };
        if let Some(tally) = self.tallies.get_mut(&access) {
            // Repeated reads are not counted, because reading one file takes many requests. Accesses to the root are,
            // because it stands for those over the limits.
            let is_counted = access.is_denied || (access.lin == Lin::ROOT && access.below.is_empty());
            tally.count = tally.count.saturating_add(u32::from(is_counted));
            return;
        }
        self.used += units(&access);
        *self.used_by_source.entry(Source::of(&access)).or_default() += units(&access);
        self.arrivals += 1;
        // Copy the path, because it may be a slice of a large request, which it would keep in memory.
        let access = FileAccess { below: Bytes::copy_from_slice(&access.below), ..access };
        self.tallies.insert(access, Tally { number: self.arrivals, count: 1, due: now });
    }

    /// Returns `access` unchanged if the limits leave room for it. Otherwise returns an access to the root directory by
    /// the same client, under which all its excess accesses are counted.
    fn within_limits(&self, access: FileAccess) -> FileAccess {
        let source = Source::of(&access);
        let is_full = self.used >= UNITS_MAX;
        if !is_full && self.used_by_source.get(&source).is_none_or(|used| *used < UNITS_PER_SOURCE_MAX) {
            return access;
        }
        let mut actor = access.actor;
        actor.origin.uid = source.uid;
        // Once memory is full, drop the address too: the number of users is bounded, but that of addresses is not.
        actor.origin.address = source.address.filter(|_| !is_full);
        FileAccess { actor, is_denied: access.is_denied, lin: Lin::ROOT, below: Bytes::new() }
    }

    /// Forgets the accesses that have not recurred for a [`PERIOD`], and returns the counts that are due at most
    /// `ahead` from now, in the order of their arrival.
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

    /// Subtracts counts that [`Self::due`] has returned and that are now committed, and starts a new [`PERIOD`] for
    /// each.
    fn mark_committed(&mut self, committed: &[Counted], now: Instant) {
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

    /// Commits all pending accesses to the file audit without waiting until they are due, such as before a query or a
    /// shutdown.
    ///
    /// # Errors
    /// The cluster cannot commit, for example for lack of a quorum. The accesses then stay pending.
    pub async fn flush(&self, state: &ReplicatedState) -> Result<()> {
        self.commit(state, PERIOD).await
    }

    /// Commits the counts that are due at most `ahead` from now, or discards them if the file audit is off. They stay
    /// pending if the commit fails or is cancelled.
    async fn commit(&self, state: &ReplicatedState, ahead: Duration) -> Result<()> {
        let _committing = self.committing.lock().await;
        let due = self.pending.lock().due(self.clock.now(), ahead);
        for batch in due.chunks(REQUESTS_PER_PROPOSAL) {
            if state.peek(|view| is_recording(&view))? {
                let requests = batch.iter().cloned().map(request).collect();
                state.propose_all(requests).await?;
            }
            self.pending.lock().mark_committed(batch, self.clock.now());
        }
        Ok(())
    }
}

fn is_recording(view: &namespace::View) -> Result<bool> {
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

/// The background task that commits pending accesses to the file audit as they become due.
pub struct Recorder {
    pub accesses: Arc<Accesses>,
    pub state: ReplicatedState,
}

impl Task for Recorder {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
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
        pending.mark_committed(&due, now);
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
        assert_eq!(pending.tallies.len(), UNITS_PER_SOURCE_MAX + 2);
        assert!(pending.tallies.contains_key(&access(2, 1, true)), "one host does not displace another");
        (3..60_003).for_each(|host| pending.add(access(host, 1, true), start));
        assert_eq!(pending.tallies.len(), UNITS_MAX + 1);
        assert_eq!(commit(&mut pending, start).into_iter().sum::<u32>(), 70_001);
        assert!(commit(&mut pending, start + PERIOD).is_empty());
        assert!(pending.tallies.is_empty() && pending.used_by_source.is_empty() && pending.used == 0);
    }
}
