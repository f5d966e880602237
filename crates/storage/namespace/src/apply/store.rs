//! The public handle that applies log entries and creates views.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use types::{AuditEvent, Author, Batch, ConsistencyCheck, Operation, OperationError, Outcome};

use super::{Executed, execute_entries};
use crate::error::{Result, StoreError};
use crate::schema::rows::ProgressRow;
use crate::storage::{ApplyState, Database, genesis, meta};
use crate::view::View;

/// A Raft log entry, with the metadata that Raft needs back after a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The log index.
    pub index: u64,
    /// The log id, opaque to this crate.
    pub position: Bytes,
    /// The membership change, if any.
    pub membership: Option<MembershipChange>,
    /// The operations; `None` for Raft's internal entries.
    pub batch: Option<Batch>,
}

/// A Raft membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// The new membership, opaque to this crate.
    pub record: Bytes,
    /// The principal that requested the change.
    pub author: Option<Author>,
    /// Audit events for the change. Each consumes a revision.
    pub events: Vec<AuditEvent>,
}

/// The apply position of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last applied log index, or 0.
    pub index: u64,
    /// The log id of that entry, opaque to this crate.
    pub position: Option<Bytes>,
    /// The last membership, opaque to this crate.
    pub membership: Option<Bytes>,
}

/// The results of one log entry's operations, in order.
///
/// The first operation always has a result. Fewer results than operations mean that the entry exhausted its apply
/// budget before an operation that is not [quick](crate::is_quick). The remaining operations had no effect and must be
/// proposed again.
pub type Results = Vec<Result<Outcome, OperationError>>;

/// An entry that [`Store::prepare`] has executed. Dropping it costs only the store's caches of hot rows.
pub struct Prepared {
    /// The [digest](Store::digest) of the state that it was executed on.
    base: [u8; 32],
    executed: Executed,
}

impl Prepared {
    /// Returns the size of its write batch.
    pub fn bytes(&self) -> usize {
        self.executed.writes.bytes()
    }
}

/// One node's copy of the replicated state machine. Cheap to clone. All methods block; call them from async code
/// through `runtime::blocking`.
#[derive(Clone)]
pub struct Store {
    database: Arc<Database>,
    writer: Arc<Mutex<Writer>>,
    /// Locked separately, so that polling for it does not wait for apply.
    pending_check: Arc<Mutex<Option<PendingCheck>>>,
    /// Shared by all readers until the next write, because background tasks poll the state many times a second.
    latest: Arc<Mutex<Option<LatestView>>>,
}

struct LatestView {
    /// The database's sequence number before the view was created.
    sequence: u64,
    view: View,
}

/// State owned by the apply path.
struct Writer {
    state: ApplyState,
    /// Set after a failed write, when memory and disk may disagree.
    stopped: bool,
}

impl Store {
    /// Opens or creates a store. The parent directory must exist.
    ///
    /// # Errors
    /// Fails if the directory cannot be opened, is already in use, or holds a store of another format.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self> {
        meta::reject_other_format(dir.as_ref())?;
        Self::from_database(Database::open(dir.as_ref())?)
    }

    /// Opens a store that is known to be damaged, so that it stays writable. It is never compacted, and reports `reason` as
    /// its [damage](Store::damage).
    ///
    /// # Errors
    /// See [`Store::open`].
    pub fn open_damaged(dir: &Path, reason: &str) -> Result<Self> {
        meta::reject_other_format(dir)?;
        let database = Database::open_damaged(dir)?;
        database.damage.get_or_init(|| reason.to_owned());
        Self::from_database(database)
    }

    fn from_database(database: Database) -> Result<Self> {
        let database = Arc::new(database);
        if meta::format(&*database)?.is_none() {
            genesis::write(&database)?;
        }
        let progress = meta::progress(&*database)?;
        let writer = Arc::new(Mutex::new(Writer { state: ApplyState::new(progress), stopped: false }));
        Ok(Self { database, writer, pending_check: Arc::default(), latest: Arc::default() })
    }

    /// Applies log entries and returns each entry's results. Starts a new write batch when one is full, and after an
    /// entry that requests a consistency check (see [`Store::take_pending_check`]).
    ///
    /// The writes are not durable: after a crash the store reverts to the last [`Store::flush`] and the log is
    /// replayed.
    ///
    /// # Errors
    /// Fails on a store error. Earlier batches remain applied, and all later calls fail until the store is reopened.
    pub fn apply(&self, entries: &[Entry]) -> Result<Vec<Results>> {
        self.apply_with(entries, &|| {})
    }

    /// Like [`Store::apply`], but calls `between` between the entries of a write batch.
    ///
    /// # Errors
    /// See [`Store::apply`].
    pub fn apply_with(&self, entries: &[Entry], between: &dyn Fn()) -> Result<Vec<Results>> {
        self.write(|writer| self.apply_batches(writer, entries, between))
    }

    /// Executes the next entry without any effect on the state, so that little is left to do once it is committed
    /// (docs/protocols/storage-cluster.md#speculative-execution). Returns `None` if it needs [`Store::apply`], which also reports
    /// any error.
    pub fn prepare(&self, entry: &Entry) -> Option<Prepared> {
        let mut writer = self.writer.lock();
        let ProgressRow { index, digest, .. } = writer.state.progress;
        if writer.stopped || entry.index != index + 1 || requested_check(entry, usize::MAX).is_some() {
            return None;
        }
        let executed = execute_entries(&self.database, writer.state.take(), std::slice::from_ref(entry), &|| {});
        Some(Prepared { base: digest, executed: executed.ok()? })
    }

    /// Has the effect and the results of [`Store::apply`] for the prepared entry. Does nothing and returns `None` if the state has
    /// changed since.
    ///
    /// # Errors
    /// See [`Store::apply`].
    pub fn apply_prepared(&self, Prepared { base, executed }: Prepared) -> Result<Option<Results>> {
        self.write(|writer| match writer.state.progress.digest == base {
            true => Ok(self.write_batch(writer, executed)?.pop()),
            false => Ok(None),
        })
    }

    fn write<T>(&self, write: impl FnOnce(&mut Writer) -> Result<T>) -> Result<T> {
        let mut writer = self.writer.lock();
        if writer.stopped {
            return Err(StoreError::Stopped);
        }
        let written = write(&mut writer);
        writer.stopped = written.is_err();
        // An outdated view would keep compaction from reclaiming space.
        *self.latest.lock() = None;
        written
    }

    fn write_batch(&self, writer: &mut Writer, executed: Executed) -> Result<Vec<Results>> {
        executed.writes.write(&self.database)?;
        writer.state = executed.state;
        Ok(executed.results)
    }

    fn apply_batches(&self, writer: &mut Writer, entries: &[Entry], between: &dyn Fn()) -> Result<Vec<Results>> {
        let mut results = Vec::with_capacity(entries.len());
        for mut left in entries.split_inclusive(|entry| requested_check(entry, usize::MAX).is_some()) {
            let last = left.last();
            let mut done = 0;
            while !left.is_empty() {
                let executed = execute_entries(&self.database, writer.state.take(), left, between)?;
                let of_batch = self.write_batch(writer, executed)?;
                left = left.get(of_batch.len()..).unwrap_or_default();
                done = of_batch.last().map_or(0, Vec::len);
                results.extend(of_batch);
            }
            if let Some(check) = last.and_then(|last| requested_check(last, done)) {
                // The writer lock guarantees that the view is exactly at this entry.
                let pending_check = PendingCheck { view: self.view()?, check: check.clone() };
                *self.pending_check.lock() = Some(pending_check);
            }
        }
        Ok(results)
    }

    /// Takes the state captured for the latest consistency check, if any. An older capture that was never taken is
    /// discarded.
    pub fn take_pending_check(&self) -> Option<PendingCheck> {
        self.pending_check.lock().take()
    }

    /// Limits the cache of rows, indexes and filters to `bytes`. It takes memory only as it fills.
    pub fn resize_cache(&self, bytes: usize) {
        self.database.resize_cache(bytes);
    }

    /// Returns the limit of that cache.
    pub fn cache_bytes(&self) -> usize {
        self.database.cache_bytes()
    }

    /// Returns the apply position.
    pub fn applied(&self) -> Applied {
        let writer = self.writer.lock();
        let ProgressRow { index, position, membership, .. } = writer.state.progress.clone();
        Applied { index, position, membership }
    }

    /// Describes the first damaged file that a read or write has met since the store was opened.
    pub fn damage(&self) -> Option<String> {
        self.database.damage.get().cloned()
    }

    /// Returns the chained hash of all writes; see [`View::digest`].
    pub fn digest(&self) -> [u8; 32] {
        self.writer.lock().state.progress.digest
    }

    /// Returns whether deferred work is pending; see [`View::has_deferred_work`].
    pub fn has_deferred_work(&self) -> bool {
        self.writer.lock().state.progress.has_deferred_work()
    }

    /// Makes applied entries durable. Returns the index up to which the log may be purged: the last one applied before
    /// the flush started (docs/protocols/storage-cluster.md#write-ahead-log).
    ///
    /// # Errors
    /// Fails if the flush fails; the log must then not be purged.
    pub fn flush(&self) -> Result<u64> {
        self.flush_by(Database::flush)
    }

    /// Takes the flush as a parameter, so that tests can apply entries while it runs.
    fn flush_by(&self, flush: impl FnOnce(&Database) -> Result<()>) -> Result<u64> {
        let index = self.writer.lock().state.progress.index;
        flush(&self.database)?;
        Ok(index)
    }

    /// Returns an upper bound of the bytes that [`Self::flush`] would write.
    pub fn unflushed_bytes(&self) -> Result<u64> {
        self.database.unflushed_bytes()
    }

    /// Rewrites the families with many deleted rows, as of the last flush, and so frees their space. Blocks, for minutes in a
    /// large store. The store must not be damaged.
    pub fn compact_deleted(&self) -> Result<()> {
        self.database.compact_deleted()
    }

    /// Bounds the number of the store's files by its size. Blocks. The store must not be damaged.
    pub fn merge_small_tables(&self) -> Result<()> {
        self.database.merge_small_tables()
    }

    /// Creates a durable checkpoint between two batches and returns its apply position. Files are hard-linked where
    /// possible, and [`Store::open`] can open the result.
    ///
    /// # Errors
    /// Fails if `dir` already exists, or on a store error.
    pub fn checkpoint(&self, dir: impl AsRef<Path>) -> Result<Applied> {
        // Flush before locking, so that apply waits only for the remainder.
        self.database.flush()?;
        let writer = self.writer.lock();
        self.database.checkpoint(dir.as_ref())?;
        let ProgressRow { index, position, membership, .. } = writer.state.progress.clone();
        Ok(Applied { index, position, membership })
    }

    /// Returns a consistent read view of the current state.
    pub fn view(&self) -> Result<View> {
        let sequence = self.database.sequence();
        if let Some(latest) = self.latest.lock().as_ref().filter(|latest| latest.sequence == sequence) {
            return Ok(latest.view.clone());
        }
        let view = View::new(&self.database)?;
        *self.latest.lock() = Some(LatestView { sequence, view: view.clone() });
        Ok(view)
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn database(&self) -> &Database {
        &self.database
    }
}

/// The state immediately after an entry that requested a consistency check.
///
/// The leader periodically proposes a check. Each node captures a view at exactly that log entry and reports its
/// hashes, so that divergence can be detected by majority.
#[derive(Clone)]
pub struct PendingCheck {
    /// The state at that entry.
    pub view: View,
    /// The request.
    pub check: ConsistencyCheck,
}

/// Returns the last consistency check among the `first` requests of an entry.
fn requested_check(entry: &Entry, first: usize) -> Option<&ConsistencyCheck> {
    let requests = entry.batch.iter().flat_map(|batch| batch.requests.iter().take(first).rev());
    requests
        .map(|request| &request.operation)
        .find_map(|operation| if let Operation::CheckConsistency(check) = operation { Some(check) } else { None })
}

#[cfg(test)]
mod tests {
    use types::{Operation, Request};

    use crate::Family;
    use crate::session::tests::{apply, store_with_session};

    #[test]
    fn views_are_shared_until_the_next_write() {
        let (_dir, store, _) = store_with_session();
        let before = store.view().unwrap();
        before.take_rows_read(Family::Meta);
        assert_eq!(store.view().unwrap().take_rows_read(Family::Meta), 0);
        let operation = Operation::OpenSession { label: "later".into() };
        apply(&store, 2, Request { key: None, author: None, operation }).0.unwrap();
        assert_eq!((before.applied_index(), store.view().unwrap().applied_index()), (1, 2));
    }

    /// The log is purged up to the returned index, so it must not include unflushed entries.
    #[test]
    fn flush_excludes_entries_applied_concurrently() {
        let (_dir, store, _) = store_with_session();
        let flushed = store.flush_by(|database| {
            database.flush()?;
            let operation = Operation::OpenSession { label: "meanwhile".into() };
            apply(&store, 2, Request { key: None, author: None, operation }).0.unwrap();
            Ok(())
        });
        assert_eq!((flushed.unwrap(), store.applied().index), (1, 2));
    }
}
