//! Client sessions, with their open [`handles`], advisory [`locks`], directory [`leases`] and [`change_log`].
//!
//! Sessions provide exactly-once semantics: a retried request returns its cached result
//! (docs/protocols/storage-cluster.md#idempotent-retries), and a block id can be published only once
//! (docs/protocols/storage-data.md#orphans).
//!
//! A session's lease is measured in ticks, which arrive through the log. Any request renews it, with at most one write
//! per tick. Expiry is final: an expired session cannot be renewed and all its requests are rejected, so it is safe to
//! close a session that appears expired in a stale view.

pub mod change_log;
pub mod closed;
mod departures;
pub mod handles;
pub mod leases;
pub mod locks;
pub mod removals;
mod replay;

use std::ops::Range;

use types::{BlockId, NodeId, OperationError, Outcome, Principal, Quantity, RequestKey, SessionId, Timestamp};

use crate::error::{Failure, Result};
use crate::schema::family::Family;
use crate::schema::keys::{CachedResultKey, Key as _, KeyRange, PinKey};
use crate::schema::rows::{CachedResultRow, SessionRow};
use crate::schema::tables::{CachedResult, Sessions};
use crate::storage::{Direction, Read as _, Rows, Transaction, decode_key};

/// Maximum in-flight requests, and therefore cached results, per session.
pub const WINDOW: u64 = 1024;
/// Maximum gaps between a session's published blocks; bounds the size of its row.
pub const GAPS_MAX: usize = 4096;

/// Maximum sessions in the cluster. Even thousands of clients reach this only by leaking sessions.
const SESSIONS_MAX: u64 = 65_536;
/// Of those, this many are kept for nodes and their local admins, and as many again for all admins.
const SESSIONS_RESERVED: u64 = 4096;

/// Up to this many results are deleted blindly by key, which is cheaper than creating an iterator.
const BLIND_DELETES_MAX: u64 = 8;

/// Ticks after its last renewal until a session expires.
pub const LEASE_TICKS: u64 = 60;

/// The label of the session in which a node commits the changes of its NFS clients is this, followed by the node's ID.
pub const GATEWAY_LABEL: &str = "gateway of node ";
/// The label of the sessions in which a node stores the blocks of rewrites.
pub const DEFRAGMENTER_LABEL: &str = "defragmenter";

/// The deterministic result of an operation.
pub type OperationResult = Result<Outcome, OperationError>;

impl Transaction<'_> {
    /// Opens a session, using the current revision as its id.
    pub fn open_session(&mut self, label: &str) -> Result<SessionId, Failure> {
        if self.sessions()? >= SESSIONS_MAX {
            return Err(OperationError::TooManySessions { limit: SESSIONS_MAX }.into());
        }
        let id = SessionId(self.revision().0);
        let row = SessionRow::new(label.to_owned(), self.now(), self.progress.ticks);
        self.put::<Sessions>(&id, &row);
        self.opened_sessions += 1;
        self.last_results.insert(id, 0);
        Ok(id)
    }

    /// Fails if the remaining sessions are reserved for higher roles than that of `owner`.
    pub fn check_session_reserve(&mut self, owner: &Principal) -> Result<(), Failure> {
        let limit = match owner {
            Principal::Node(_) | Principal::User(_) => SESSIONS_MAX,
            Principal::Admin(_) => SESSIONS_MAX - SESSIONS_RESERVED,
            _ => SESSIONS_MAX - 2 * SESSIONS_RESERVED,
        };
        if self.sessions()? < limit { Ok(()) } else { Err(OperationError::TooManySessions { limit }.into()) }
    }

    /// Records who opened a session. Nodes let a client use only its own sessions.
    pub fn set_session_owner(&mut self, id: SessionId, owner: &Principal) -> Result<(), Failure> {
        let row = SessionRow { owner: Some(owner.clone()), ..self.session(id)? };
        self.put::<Sessions>(&id, &row);
        Ok(())
    }

    /// Ends a session and drops its results, pins, leases, locks and handles. Locks and handles are dropped in batches, so this
    /// is repeated until none remain.
    pub fn close_session(&mut self, id: SessionId) -> Result<(), Failure> {
        if let Some(row) = self.row::<Sessions>(&id)? {
            // A node that closes its client's session has committed the writes.
            if let Some(node) = row.gateway.filter(|_| row.locks > 0 && self.caller != Some(id)) {
                let label = format!("{GATEWAY_LABEL}{node}");
                let gateways = self.sessions_where(|row| row.label == label)?;
                gateways.into_iter().try_for_each(|gateway| self.fence_session(gateway))?;
            }
            // No results exist below the low-water mark.
            let first = CachedResultKey { session: id, sequence: row.low_water };
            self.delete_results(id, KeyRange::of(id).from(&first))?;
            row.pins.iter().try_for_each(|&snapshot| self.drop_pin(PinKey { snapshot, session: id }))?;
            self.drop_leases_of(id)?;
            self.remember_log(id, &row)?;
            self.delete::<Sessions>(&id);
            self.opened_sessions -= 1;
            self.last_results.remove(&id);
            closed::remember(self, id, row)?;
        }
        self.delete_some_locks(id)?;
        self.close_some_handles(id)
    }

    /// Records that the calling session has taken a lock through a node, if it is an NFS client's.
    pub fn set_gateway(&mut self, node: NodeId) -> Result<(), Failure> {
        let id = self.calling_session()?;
        let row = self.session(id)?;
        if row.is_nfs_client() {
            self.put::<Sessions>(&id, &SessionRow { gateway: Some(node), ..row });
        }
        Ok(())
    }

    /// Rejects a session's requests and renewals from now on. Its locks and handles remain.
    pub fn fence_session(&mut self, id: SessionId) -> Result<(), Failure> {
        self.budget.charge(1);
        if let Some(row) = self.live_session(id)? {
            self.put::<Sessions>(&id, &SessionRow { is_fenced: true, ..row });
        }
        Ok(())
    }

    /// Like [`Self::session`], for the session that makes a request.
    fn unfenced_session(&self, id: SessionId) -> Result<SessionRow, Failure> {
        Ok(self.live_session(id)?.filter(|row| !row.is_fenced).ok_or(OperationError::NoSession { session: id })?)
    }

    /// Records that all of a session's blocks below `mark` are published or abandoned.
    pub fn raise_block_mark(&mut self, id: SessionId, mark: u64) -> Result<(), Failure> {
        let mut row = self.unfenced_session(id)?;
        row.raise_block_mark(mark);
        row.renewed = self.progress.ticks;
        self.put::<Sessions>(&id, &row);
        Ok(())
    }

    /// Advances the tick counter if it still equals `after`, so that duplicates are ignored.
    pub fn tick(&mut self, after: u64) {
        if self.progress.ticks == after {
            self.progress.ticks = after.saturating_add(1);
        }
    }

    /// Renews the lease and returns the cached result if the request is a retry. Otherwise advances the low-water mark.
    pub fn admit(&mut self, key: RequestKey) -> Result<Option<OperationResult>, Failure> {
        let mut row = self.session(key.session)?;
        let result_key = CachedResultKey { session: key.session, sequence: key.sequence };
        if row.is_fenced {
            // Without its result, a client would repeat the removal of a lock file that has since become another's.
            let cached = self.row::<CachedResult>(&result_key)?;
            return Ok(Some(cached.ok_or(OperationError::NoSession { session: key.session })?.result));
        }
        if row.renewed != self.progress.ticks {
            row.renewed = self.progress.ticks;
            self.put::<Sessions>(&key.session, &row);
        }
        if key.sequence <= self.last_result(key.session)?
            && let Some(row) = self.row::<CachedResult>(&result_key)?
        {
            return Ok(Some(row.result));
        }
        let low_water = row.low_water.max(key.low_water);
        let window = low_water..low_water.saturating_add(WINDOW);
        if !window.contains(&key.sequence) {
            return Err(OperationError::OutsideWindow { session: key.session, sequence: key.sequence }.into());
        }
        if low_water > row.low_water {
            let discarded = row.low_water..low_water;
            row.low_water = low_water;
            row.used = self.now();
            self.put::<Sessions>(&key.session, &row);
            self.discard_results(key.session, discarded)?;
        }
        Ok(None)
    }

    /// Discards the cached results in a range of sequence numbers.
    fn discard_results(&mut self, session: SessionId, numbers: Range<u64>) -> Result<(), Failure> {
        let result_key = |sequence| CachedResultKey { session, sequence };
        if numbers.end - numbers.start > BLIND_DELETES_MAX {
            // Start at the old mark to avoid scanning the tombstones of earlier results.
            let range = KeyRange::all().from(&result_key(numbers.start)).until(&result_key(numbers.end));
            return self.delete_results(session, range);
        }
        // Nearly all of these keys exist.
        for key in numbers.map(result_key) {
            self.delete::<CachedResult>(&key);
        }
        Ok(())
    }

    /// Caches a result, unless the operation closed its own session.
    pub fn cache_result(&mut self, key: RequestKey, result: &OperationResult) -> Result<(), Failure> {
        if self.has_row::<Sessions>(&key.session)? {
            let result_key = CachedResultKey { session: key.session, sequence: key.sequence };
            self.put::<CachedResult>(&result_key, &CachedResultRow { result: result.clone() });
            if let Some(last) = self.last_results.get_mut(&key.session) {
                *last = key.sequence.max(*last);
            }
        }
        Ok(())
    }

    /// Returns the highest sequence number that may have a cached result. New requests are above it and skip a negative
    /// lookup, which would dominate the cost of a small operation.
    fn last_result(&mut self, session: SessionId) -> Result<u64> {
        if let Some(&last) = self.last_results.get(&session) {
            return Ok(last);
        }
        let results = KeyRange::of(session);
        let last = match self.walk(Family::CachedResult, results, Direction::Reverse).next().transpose()? {
            Some((key, _)) => decode_key::<CachedResultKey>(Family::CachedResult, &key)?.sequence,
            None => 0,
        };
        self.last_results.insert(session, last);
        Ok(last)
    }

    /// Returns a session if it exists and has not expired.
    pub fn live_session(&self, id: SessionId) -> Result<Option<SessionRow>> {
        let ticks = self.progress.ticks;
        Ok(self.row::<Sessions>(&id)?.filter(|row| !row.has_expired(ticks)))
    }

    /// Like [`Self::live_session`], but fails with `NoSession`.
    pub fn session(&self, id: SessionId) -> Result<SessionRow, Failure> {
        Ok(self.live_session(id)?.ok_or(OperationError::NoSession { session: id })?)
    }

    /// Deletes a range of cached results; at most [`WINDOW`] exist.
    fn delete_results(&mut self, session: SessionId, range: KeyRange) -> Result<(), Failure> {
        let keys = self.scan(Family::CachedResult, range).map(|row| row.map(|(key, _)| key));
        for key in keys.collect::<Result<Vec<_>, _>>()? {
            debug_assert!(key.starts_with(&session.encode()), "the range is within the session");
            self.delete_raw(Family::CachedResult, key);
        }
        Ok(())
    }
}

impl SessionRow {
    fn new(label: String, opened: Timestamp, ticks: u64) -> Self {
        Self { label, opened, used: opened, renewed: ticks, low_water: 1, ..Self::default() }
    }

    /// Returns whether it holds an NFS client's state. No caller of the API is anonymous.
    fn is_nfs_client(&self) -> bool {
        self.owner == Some(Principal::Anonymous)
    }

    fn is_smb_server(&self) -> bool {
        matches!(self.owner, Some(Principal::User(_))) && self.label.contains(leases::SMB_SERVER_LABEL)
    }

    /// Returns whether the lease has expired at the given tick.
    pub const fn has_expired(&self, ticks: u64) -> bool {
        ticks.saturating_sub(self.renewed) > LEASE_TICKS.saturating_sub(self.shortened_by)
    }

    /// Returns whether a block is already published or abandoned.
    pub fn has_claimed(&self, sequence: u64) -> bool {
        let published = self.published.partition_point(|&(start, _)| start <= sequence);
        let last = published.checked_sub(1).and_then(|last| self.published.get(last));
        sequence < self.block_mark || last.is_some_and(|&(_, end)| sequence < end)
    }

    /// Marks a block as published. Fails if it already is, or is below the mark.
    ///
    /// Publishing the block at the mark raises the mark and needs no new range, so a session at the gap limit can
    /// always make progress with its oldest block.
    pub fn claim(&mut self, block: BlockId) -> Result<(), OperationError> {
        let sequence = block.sequence;
        let after = sequence.checked_add(1).ok_or_else(|| invalid_sequence(sequence))?;
        // Index of the first range after this block.
        let next = self.published.partition_point(|&(start, _)| start <= sequence);
        let before = next.checked_sub(1).and_then(|index| self.published.get(index)).copied();
        if sequence < self.block_mark || before.is_some_and(|(_, end)| sequence < end) {
            return Err(OperationError::StaleBlock { block });
        }
        if sequence == self.block_mark {
            self.raise_block_mark(after);
            return Ok(());
        }
        let mut start = sequence;
        let mut end = after;
        let mut first = next;
        let mut last = next;
        if let Some((before, _)) = before.filter(|&(_, end)| end == sequence) {
            start = before;
            first -= 1;
        }
        if let Some(&(_, after)) = self.published.get(next).filter(|&&(start, _)| start == end) {
            end = after;
            last += 1;
        }
        if first == last && self.published.len() >= GAPS_MAX {
            return Err(OperationError::SessionFull { session: block.session, gaps: GAPS_MAX as u64 });
        }
        self.published.splice(first..last, [(start, end)]);
        Ok(())
    }

    /// Raises the block mark, absorbing adjacent published ranges. Never lowers it.
    fn raise_block_mark(&mut self, mark: u64) {
        self.block_mark = self.block_mark.max(mark);
        let reached = self.published.iter().take_while(|(start, _)| *start <= self.block_mark).count();
        for (_, end) in self.published.drain(..reached) {
            self.block_mark = self.block_mark.max(end);
        }
    }
}

/// `u64::MAX` is not a valid sequence number, because ranges are half-open.
const fn invalid_sequence(sequence: u64) -> OperationError {
    OperationError::OutOfRange { what: Quantity::BlockNumber, value: sequence, limit: u64::MAX - 1 }
}

#[cfg(test)]
pub mod tests {
    use bytes::Bytes;
    use rocksdb::WriteBatch;
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    use types::{Batch, ErrorKind, Operation, Request};

    use super::*;
    use crate::schema::rows::encode;
    use crate::schema::tables::Table as _;
    use crate::{Entry, Store};

    pub fn session() -> SessionRow {
        SessionRow::new(String::new(), Timestamp::default(), 0)
    }

    fn block(sequence: u64) -> BlockId {
        BlockId { session: SessionId(1), sequence }
    }

    #[test]
    fn claim_is_exclusive_and_merges_ranges() {
        let mut row = session();
        for sequence in [5, 7, 1, 6, 0] {
            row.claim(block(sequence)).unwrap();
        }
        assert_eq!((row.block_mark, &row.published[..]), (2, &[(5, 8)][..]), "blocks 0 and 1 raise the mark");
        for sequence in [0, 1, 5, 6, 7] {
            assert_eq!(row.claim(block(sequence)), Err(OperationError::StaleBlock { block: block(sequence) }));
        }
    }

    #[test]
    fn raising_mark_absorbs_ranges() {
        let mut row = session();
        for sequence in [1, 3, 4, 10] {
            row.claim(block(sequence)).unwrap();
        }
        row.raise_block_mark(3);
        assert_eq!((row.block_mark, &row.published[..]), (5, &[(10, 11)][..]), "the mark absorbs the adjacent range");
        row.raise_block_mark(1);
        assert_eq!(row.block_mark, 5);
        row.raise_block_mark(11);
        assert_eq!((row.block_mark, row.published.len()), (11, 0));
    }

    #[test]
    fn gaps_are_limited_but_can_be_filled() {
        let mut row = session();
        for gap in 1..=GAPS_MAX as u64 {
            row.claim(block(2 * gap)).unwrap();
        }
        let beyond = 2 * GAPS_MAX as u64 + 2;
        let error = row.claim(block(beyond)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "must be retryable: {error}");
        row.claim(block(3)).unwrap();
        row.claim(block(beyond)).unwrap();
    }

    #[test]
    fn oldest_block_is_accepted_at_gap_limit() {
        let mut row = session();
        row.raise_block_mark(1);
        for gap in 1..=GAPS_MAX as u64 {
            row.claim(block(10 * gap)).unwrap();
        }
        row.claim(block(5)).unwrap_err();
        // That block needed a new range, but the limit is reached.
        for oldest in 1..10 {
            row.claim(block(oldest)).unwrap();
            assert_eq!(row.claim(block(oldest)), Err(OperationError::StaleBlock { block: block(oldest) }));
        }
        assert_eq!((row.block_mark, row.published.len()), (11, GAPS_MAX - 1), "the mark absorbed the first range");
        row.claim(block(15)).unwrap();
    }

    #[test]
    fn rejects_maximum_block_sequence() {
        let mut row = session();
        let error = row.claim(block(u64::MAX)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidRequest, "{error}");
        row.claim(block(u64::MAX - 1)).unwrap();
        assert_eq!(row.published, [(u64::MAX - 1, u64::MAX)]);
        row.raise_block_mark(u64::MAX);
        assert_eq!(row.claim(block(u64::MAX)).unwrap_err().kind(), ErrorKind::InvalidRequest);
    }

    /// Applies one request. Returns its result, the tombstones skipped and the iterator seeks.
    pub fn apply(store: &Store, index: u64, request: Request) -> (OperationResult, u64, u64) {
        let batch = Some(Batch { proposed_at: Timestamp::default(), requests: vec![request] });
        let entry = Entry { index, position: Bytes::from_static(b"position"), membership: None, batch };
        let mut counted = PerfContext::default();
        counted.reset();
        let result = store.apply(&[entry]).unwrap().remove(0).remove(0);
        let tombstones = PerfMetric::InternalDeleteSkippedCount;
        let seeks = PerfMetric::SeekOnMemtableCount;
        (result, counted.metric(tombstones), counted.metric(seeks))
    }

    pub fn store_with_session() -> (tempfile::TempDir, Store, SessionId) {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let opened = apply(
            &store,
            1,
            Request { key: None, author: None, operation: Operation::OpenSession { label: "s".into() } },
        );
        let Ok(Outcome::Session(session)) = opened.0 else { panic!("no session: {opened:?}") };
        (dir, store, session)
    }

    #[test]
    fn sessions_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let mut batch = WriteBatch::default();
        for number in 1..SESSIONS_MAX {
            let key = SessionId(SESSIONS_MAX + number).encode();
            batch.put_cf(store.database().family(Sessions::FAMILY), key, encode(&session()));
        }
        store.database().write(batch).unwrap();
        let mut index = 0;
        let mut run = |operation| {
            index += 1;
            apply(&store, index, Request { key: None, author: None, operation }).0
        };
        let open = || Operation::OpenSession { label: "one more".into() };
        let full = Err(OperationError::TooManySessions { limit: SESSIONS_MAX });
        run(open()).unwrap();
        assert_eq!((run(open()), run(open())), (full.clone(), full.clone()));
        let session = SessionId(SESSIONS_MAX + 1);
        for _ in 0..2 {
            assert_eq!(run(Operation::CloseSession { session }), Ok(Outcome::Done));
        }
        run(open()).unwrap();
        assert_eq!(run(open()), full, "closing a session twice must free only one slot");
    }

    #[test]
    fn last_sessions_are_reserved_for_admins_and_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let mut batch = WriteBatch::default();
        for number in 1..SESSIONS_MAX - SESSIONS_RESERVED {
            let key = SessionId(SESSIONS_MAX + number).encode();
            batch.put_cf(store.database().family(Sessions::FAMILY), key, encode(&session()));
        }
        store.database().write(batch).unwrap();
        let mut index = 0;
        let mut opens = |principal| {
            index += 1;
            let author = Some(types::Author { principal, node: NodeId(1), request_id: None, origin: None });
            let operation = Operation::OpenSession { label: String::new() };
            apply(&store, index, Request { key: None, author, operation }).0.is_ok()
        };
        assert!(!opens(Principal::Client("eve".into())));
        assert!(opens(Principal::Admin("ada".into())));
        assert!(!opens(Principal::Admin("ada".into())));
        assert!(opens(Principal::Node(NodeId(1))));
    }

    #[test]
    fn request_and_close_cost_does_not_grow_with_session_age() {
        let (_dir, store, session) = store_with_session();
        set_perf_stats(PerfStatsLevel::EnableCount);
        for sequence in 1..=500 {
            let key = Some(RequestKey { session, sequence, low_water: sequence });
            let operation = Operation::RaiseBlockMark { session, mark: sequence };
            let (result, tombstones, seeks) = apply(&store, sequence + 1, Request { key, author: None, operation });
            assert_eq!(result, Ok(Outcome::Done));
            assert!(tombstones <= 4, "request {sequence} skipped {tombstones} tombstones");
            assert_eq!(seeks, 0, "request {sequence} needs no iterator to discard one result");
        }
        let close = Request { key: None, author: None, operation: Operation::CloseSession { session } };
        let (result, tombstones, _) = apply(&store, 502, close);
        assert_eq!(result, Ok(Outcome::Done));
        assert!(tombstones <= 4, "closing the session skipped {tombstones} tombstones");
        set_perf_stats(PerfStatsLevel::Disable);
    }

    #[test]
    fn retry_is_recognized_out_of_order_and_after_restart() {
        let (dir, store, session) = store_with_session();
        let run = |store: &Store, index, sequence| {
            let key = Some(RequestKey { session, sequence, low_water: 1 });
            // Each execution would return a different session id.
            let operation = Operation::OpenSession { label: "s".into() };
            apply(store, index, Request { key, author: None, operation }).0
        };
        let third = run(&store, 2, 3);
        let first = run(&store, 3, 1);
        assert_ne!(third, first);
        assert_eq!((run(&store, 4, 3), run(&store, 5, 1)), (third.clone(), first.clone()));
        store.flush().unwrap();
        drop(store);
        let store = Store::open(dir.path().join("state")).unwrap();
        assert_eq!((run(&store, 6, 1), run(&store, 7, 3)), (first, third));
        assert_eq!(run(&store, 8, 2), run(&store, 9, 2));
    }

    #[test]
    fn low_water_mark_discards_all_earlier_results() {
        for step in 1..=2 * BLIND_DELETES_MAX {
            let (_dir, store, session) = store_with_session();
            let requests = (1..=step).map(|sequence| (sequence, 1)).chain([(step + 1, step + 1)]);
            for (index, (sequence, low_water)) in (2..).zip(requests) {
                let key = Some(RequestKey { session, sequence, low_water });
                let operation = Operation::RaiseBlockMark { session, mark: sequence };
                assert_eq!(apply(&store, index, Request { key, author: None, operation }).0, Ok(Outcome::Done));
            }
            assert_eq!(store.view().unwrap().check().unwrap(), [], "after a step of {step}");
        }
    }
}
