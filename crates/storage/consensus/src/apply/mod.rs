//! openraft's state machine trait over the state store.
//!
//! Each write batch includes the applied log position, so a snapshot or a crash always sees a state between two
//! batches. A batch holds at most 64 entries or about 8 MiB.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

#[cfg(test)]
#[path = "../../tests/internal/conformance.rs"]
pub(crate) mod conformance;
mod replay;
mod speculation;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use namespace::{Entry as StoreEntry, MembershipChange};
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use runtime::{Clock, blocking, blocking_unless};
use tokio::sync::watch;
use types::{Author, NodeId, Principal};

pub(crate) use self::replay::apply_committed;
pub(crate) use self::speculation::Speculator;
use self::speculation::{Slot, Speculated};
use crate::metrics::Metrics;
use crate::raft::{
    BusyTimer, Entry, EntryPayload, LogId, MembershipRecord, Position, Results, SnapshotMeta, StoredMembership,
    TypeConfig, payload, position,
};
use crate::snapshot::SnapshotCache;
use crate::state::{Checkpoint, StateError, StateStore};

/// Maximum entries per write batch; more would only delay the first results.
const ENTRIES_MAX: usize = 64;
/// Maximum payload bytes per write batch.
const BYTES_MAX: usize = 8 << 20;

/// Quick entries up to this size (about twenty writers) are applied inline. That takes a fraction of a millisecond,
/// less than a round trip to the blocking pool on a busy machine.
const INLINE_BYTES_MAX: usize = 8 << 10;
/// A prepared write batch of up to this size is written inline.
const PREPARED_BYTES_MAX: usize = 4 * INLINE_BYTES_MAX;
/// For how long a write batch that nobody awaits yields its CPU. Beside a program that never sleeps, each yield costs a time slice.
const YIELDING_MAX: Duration = Duration::from_millis(10);

/// openraft's snapshot data, shared between transfers and the cache.
pub(crate) type SharedCheckpoint = Arc<Checkpoint>;
pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SharedCheckpoint>;
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Applies committed entries to the state store.
pub(crate) struct StateMachine {
    pub store: StateStore,
    pub cache: SnapshotCache,
    clock: Clock,
    pub metrics: Metrics,
    /// Times the current write, for stall detection.
    pub progress: BusyTimer,
    /// The index after the last applied entry.
    pub applied_end: watch::Sender<u64>,
    speculated: Slot,
}

/// Holds a snapshot taken between two batches, when the builder was created.
pub(crate) struct SnapshotBuilder(Option<Result<Snapshot, StateError>>);

type Responder = Option<ApplyResponder<TypeConfig>>;

impl StateMachine {
    /// Resumes from the store's applied position.
    pub fn new(store: StateStore, cache: SnapshotCache, clock: Clock, metrics: Metrics) -> Result<Self, StateError> {
        let progress = BusyTimer::default();
        let end = store.applied()?.end();
        let applied_end = watch::channel(end).0;
        let machine = Self { store, cache, clock, metrics, progress, applied_end, speculated: Slot::default() };
        machine.publish_applied(end);
        Ok(machine)
    }

    /// Applies entries in one write batch, besides that of an entry that has been executed already, and sends their results.
    async fn apply_chunk(&self, chunk: Vec<EntryResponder<TypeConfig>>) -> Result<(), StateError> {
        let Some(end) = chunk.last().map(|(entry, _)| entry.index() + 1) else { return Ok(()) };
        let started = self.clock.now();
        let (entries, responders): (Vec<Entry>, Vec<Responder>) = chunk.into_iter().unzip();
        self.progress.begin(started);
        let mut speculated = self.speculated.lock().await;
        let results = self.write(speculated.take(), entries, responders.iter().any(Option::is_some)).await;
        self.progress.end();
        let results = results?;
        self.count(&results, started);
        self.publish_applied(end);
        self.applied_end.send_replace(end);
        drop(speculated);
        for (results, responder) in results.into_iter().zip(responders) {
            if let Some(responder) = responder {
                responder.send(Results(results));
            }
        }
        Ok(())
    }

    /// Applies entries inline if they are small and quick and no deferred work is pending; otherwise on the blocking
    /// pool. If the disk hangs inline, either the stall detector runs on another thread or heartbeats stop, so this
    /// node loses leadership in both cases.
    async fn write(
        &self,
        speculated: Option<Speculated>,
        mut entries: Vec<Entry>,
        is_awaited: bool,
    ) -> Result<Vec<namespace::Results>, StateError> {
        let mut results = Vec::new();
        if let Some(Speculated { prepared, .. }) = speculated.filter(|speculated| speculated.is_first_of(&entries)) {
            let store = self.store.current();
            let is_brief = prepared.bytes() <= PREPARED_BYTES_MAX;
            results.extend(blocking_unless(is_brief, move || store.apply_prepared(*prepared)).await?);
            self.metrics.speculated_entries.inc_by(results.len() as u64);
            entries.drain(..results.len());
        }
        if entries.is_empty() {
            return Ok(results);
        }
        // A follower's batch would otherwise hold up the threads that a client is waiting for, such as those that append the next entry.
        let clock = self.clock.clone();
        let yields_until = (!is_awaited).then(|| clock.now() + YIELDING_MAX);
        let give_way = move || {
            if yields_until.is_some_and(|until| clock.now() < until) {
                std::thread::yield_now();
            }
        };
        let store = self.store.clone();
        let rest = if entries.iter().map(bytes_of).sum::<usize>() > INLINE_BYTES_MAX {
            let apply = move || {
                give_way();
                store.apply_with(&store_entries(&entries, &store)?, &give_way)
            };
            blocking(apply).await?
        } else {
            let entries = store_entries(&entries, &store)?;
            let is_brief = entries.iter().all(is_quick) && !store.has_deferred_work();
            blocking_unless(is_brief, move || store.apply_with(&entries, &give_way)).await?
        };
        results.extend(rest);
        Ok(results)
    }

    /// Publishes the applied index and state digest as metrics.
    pub fn publish_applied(&self, end: u64) {
        let digest = self.store.current().digest();
        let number = digest.iter().take(6).fold(0, |number, byte| number << 8 | i64::from(*byte));
        self.metrics.state_digest.set(number);
        self.metrics.applied_index.set(i64::try_from(end).unwrap_or(i64::MAX) - 1);
    }

    fn count(&self, results: &[namespace::Results], started: tokio::time::Instant) {
        let metrics = &self.metrics;
        metrics.apply_seconds.observe(self.clock.now().saturating_duration_since(started).as_secs_f64());
        metrics.applied_entries.inc_by(results.len() as u64);
        metrics.applied_operations.inc_by(results.iter().map(|results| results.len() as u64).sum());
    }

    /// Creates and caches a snapshot.
    async fn take_snapshot(&self) -> Result<Snapshot, StateError> {
        let _exclusive = self.speculated.lock().await;
        let store = self.store.clone();
        let cache = self.cache.clone();
        let take = move || {
            let mut checkpoint = store.checkpoint()?;
            if let Some(earlier) = cache.last() {
                checkpoint.inherit_digests(&earlier);
            }
            let checkpoint = Arc::new(checkpoint);
            cache.put(Arc::clone(&checkpoint));
            Ok::<_, StateError>(checkpoint)
        };
        let snapshot = blocking(take).await?;
        self.metrics.snapshots_built.inc();
        snapshot_of(snapshot)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SharedCheckpoint;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.store.applied()?;
        let membership = stored(applied.membership.as_ref())?;
        Ok((applied.position.map(LogId::from), membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            bytes += bytes_of(&entry);
            chunk.push((entry, responder));
            if chunk.len() >= ENTRIES_MAX || bytes >= BYTES_MAX {
                self.apply_chunk(std::mem::take(&mut chunk)).await?;
                bytes = 0;
            }
        }
        Ok(self.apply_chunk(chunk).await?)
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Self::SnapshotBuilder> {
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        // Snapshot here, because openraft runs the builder concurrently with further applies.
        SnapshotBuilder(Some(self.take_snapshot().await))
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: SharedCheckpoint) -> Result<(), io::Error> {
        let end = snapshot.position().map_or(0, |position| position.index + 1);
        let mut speculated = self.speculated.lock().await;
        *speculated = None;
        let store = self.store.clone();
        let cache = self.cache.clone();
        blocking(move || store.install(snapshot).map(|()| cache.clear())).await?;
        self.metrics.snapshots_installed.inc();
        self.publish_applied(end);
        self.applied_end.send_replace(end);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        if let Some(cached) = self.cache.get() {
            return Ok(Some(snapshot_of(cached)?));
        }
        match self.store.applied()?.position {
            Some(_) => Ok(Some(self.take_snapshot().await?)),
            None => Ok(None),
        }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SharedCheckpoint;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        Ok(self.0.take().unwrap_or(Err(StateError::SnapshotTaken))?)
    }
}

/// Adds openraft's metadata to a checkpoint.
pub(crate) fn snapshot_of(checkpoint: Arc<Checkpoint>) -> Result<Snapshot, StateError> {
    let last_membership = stored(checkpoint.applied.membership.as_ref())?;
    let meta = SnapshotMeta { last_log_id: checkpoint.position().map(LogId::from), last_membership };
    Ok(Snapshot { meta, snapshot: checkpoint })
}

fn stored(membership: Option<&MembershipRecord>) -> Result<StoredMembership, StateError> {
    membership.map_or_else(|| Ok(StoredMembership::default()), |record| record.stored().ok_or(StateError::Position))
}

fn bytes_of(entry: &Entry) -> usize {
    if let EntryPayload::Normal(payload) = &entry.payload { payload.0.len() } else { 0 }
}

/// Returns whether every operation in the entry is cheap to apply, given that the entry is small.
fn is_quick(entry: &StoreEntry) -> bool {
    let is_audited = entry.membership.as_ref().is_some_and(|change| !change.events.is_empty());
    let requests = entry.batch.iter().flat_map(|batch| &batch.requests);
    !is_audited && requests.map(|request| &request.operation).all(namespace::is_bounded_by_size)
}

/// Converts log entries to store entries.
pub(crate) fn store_entries(entries: &[Entry], store: &StateStore) -> Result<Vec<StoreEntry>, StateError> {
    let is_change = |entry: &Entry| matches!(entry.payload, EntryPayload::Membership(_));
    let mut membership = if entries.iter().any(is_change) { store.applied()?.membership } else { None };
    entries.iter().map(|entry| store_entry(entry, &mut membership)).collect()
}

/// Converts one entry. `membership` tracks the current membership, which audit events are derived from.
fn store_entry(entry: &Entry, membership: &mut Option<MembershipRecord>) -> Result<StoreEntry, StateError> {
    let index = entry.index();
    let position = Position::from(entry.log_id());
    let change = entry.get_membership().map(|set| {
        let set = MembershipRecord::new(Some(position), &set);
        let change = membership_change(&set, membership.as_ref(), NodeId(position.leader));
        *membership = Some(set);
        change
    });
    let batch = match &entry.payload {
        EntryPayload::Normal(payload) => {
            Some(payload::decode(&payload.0).map_err(|reason| StateError::Payload { index, reason })?)
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    };
    Ok(StoreEntry { index, position: position::encode(&position).into(), membership: change, batch })
}

/// Builds a membership change whose audit events are attributed to the leader. Bootstrap produces none.
fn membership_change(set: &MembershipRecord, before: Option<&MembershipRecord>, leader: NodeId) -> MembershipChange {
    MembershipChange {
        record: position::encode(set).into(),
        author: Some(Author { principal: Principal::Node(leader), node: leader, request_id: None, origin: None }),
        events: before.map(|before| set.audit_events_since(before)).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use types::{
        AttributeChanges, Batch, Change, Create, FileKind, Lin, Name, NewInode, Operation, Request, SnapshotId,
        Timestamp,
    };

    use super::*;

    #[test]
    fn small_but_expensive_operations_are_not_quick() {
        let quick = Change::SetAttributes { lin: Lin::ROOT, changes: AttributeChanges::default() };
        let slow = Change::DropStep { snapshot: SnapshotId(7), rows_max: 10_000 };
        let entry = |changes: &[&Change]| {
            let request =
                |change: &&Change| Request { key: None, author: None, operation: Operation::Change((*change).clone()) };
            let requests = changes.iter().map(request).collect();
            let batch = Some(Batch { proposed_at: Timestamp::default(), requests });
            StoreEntry { index: 1, position: Bytes::new(), membership: None, batch }
        };
        assert!(is_quick(&entry(&[])));
        assert!(is_quick(&entry(&[&quick, &quick])));
        assert!(!is_quick(&entry(&[&quick, &slow])));
        let truncate = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
        assert!(!is_quick(&entry(&[&Change::SetAttributes { lin: Lin::ROOT, changes: truncate }])));
        let make = |kind| Change::Create(Create::new(Lin::ROOT, Name::new("new").unwrap(), NewInode::new(kind, 0o755)));
        assert!(is_quick(&entry(&[&make(FileKind::File)])));
        assert!(!is_quick(&entry(&[&make(FileKind::Directory)])), "mkdir walks all ancestors");
    }
}
