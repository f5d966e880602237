//! The transaction that operations read and write during apply.
//!
//! The feature modules (`fs`, `quota`, `session` and so on) extend [`Transaction`] with their own methods.

use std::collections::BTreeMap;

use rocksdb::WriteBatch;
use types::{Account, Lin, OperationError, Quantity, Revision, SessionId, SnapshotId, Timestamp};

use crate::error::{Result, StoreError};
use crate::schema::family::Family;
use crate::schema::keys::{DeadKey, Key, KeyRange, MappingKey};
use crate::schema::rows::{
    self, AccountUsage, LastConsistencyCheck, LastIds, LeaseCounts, Present, ProgressRow, QuotaCounts, Stamped, Usage,
    encode, revision_and_rest, with_revision,
};
use crate::schema::tables::{Deadlist, Snapshots, Table, Versioned};
use crate::storage::budget::{Budget, ROWS_MAX};
use crate::storage::cache::RowCache;
use crate::storage::database::{Database, Direction, Pairs, Rows};
use crate::storage::event_cache::EventCache;
use crate::storage::hasher::RowHasher;
use crate::storage::history::history_key;
use crate::storage::inode::Inode;
use crate::storage::keepers::{LiveSnapshots, RowVersion, SoleLink, Walks, within};
use crate::storage::meta::{CONSISTENCY_CHECK_KEY, PROGRESS_KEY};
use crate::storage::overlay::Overlay;
use crate::storage::read::{Read as _, count};
use crate::storage::record_cache::{Outdated, RECORD_FAMILIES};
use crate::storage::shared_caches::SharedCaches;

/// Bytes written after which the batch closes at the end of the entry. Small requests can write a lot: `chmod` rewrites
/// a file's inline data.
const BYTES_MAX: usize = 32 << 20;
/// The bits above these hold the Raft group. Half of the range stays free for ordinary operations.
const SKIPPED_REVISION_MAX: u64 = 1 << 55;

/// Progress and caches carried from one batch to the next.
#[derive(Debug, Default)]
pub struct ApplyState {
    pub progress: ProgressRow,
    /// The live snapshots, if loaded.
    pub snapshots: Option<LiveSnapshots>,
    /// The number of sessions, if counted.
    pub sessions: Option<u64>,
    pub cache: RowCache,
    pub event_cache: EventCache,
    /// Per session, the highest sequence number that may have a cached result, if known.
    pub last_results: BTreeMap<SessionId, u64>,
}

impl ApplyState {
    pub fn new(progress: ProgressRow) -> Self {
        Self { progress, ..Self::default() }
    }

    /// Moves the state out for a batch. What remains is valid if that batch fails or panics.
    pub fn take(&mut self) -> Self {
        let next = Self::new(self.progress.clone());
        std::mem::replace(self, next)
    }
}

/// A write batch in progress. Each operation ends with [`Transaction::commit`] or [`Transaction::rollback`].
pub struct Transaction<'a> {
    overlay: Overlay<'a>,
    /// The progress row to be written with this batch.
    pub progress: ProgressRow,
    /// The leader's wall clock when it proposed the entry. Unlike state time it may jump either way.
    pub leader_clock: Timestamp,
    /// Counters at the start of the operation, for rollback.
    before: Counts,
    /// The live snapshots, if loaded.
    snapshots: Option<LiveSnapshots>,
    /// Where the inodes that this entry has changed were in directory snapshots.
    walks: Walks,
    /// Whether the operation wrote a snapshot row.
    changes_snapshots: bool,
    /// The number of sessions at the start of the operation, if counted.
    sessions: Option<u64>,
    /// Sessions opened minus sessions closed by the operation.
    pub opened_sessions: i64,
    /// Per session, the highest sequence number that may have a cached result, if known.
    pub last_results: BTreeMap<SessionId, u64>,
    /// Block mappings that lost an extent in this operation and await garbage collection.
    pub released: BTreeMap<MappingKey, crate::blocks::mappings::Released>,
    /// By file, the extents that the operation has added less those that it has dropped, until it saves the inode.
    pub added_extents: BTreeMap<Lin, i64>,
    /// What the operation has added to and dropped from each content generation, until it saves the inode.
    pub growth: BTreeMap<crate::schema::keys::ContentKey, crate::fs::allocation::Growth>,
    /// Whether the cluster has reached format level 4, if known. Every new file and every write asks.
    pub has_level_4: Option<bool>,
    /// How the operation has fragmented its file, until it saves the inode.
    pub churn: crate::fs::fragmentation::Churn,
    /// The starts and ends of the extents that the operation has dropped; see [`crate::snapshot::filled`].
    pub dropped_ranges: BTreeMap<crate::schema::keys::ExtentKey, u64>,
    /// The blocks that the operation publishes without replicas; see [`types::Import`].
    pub imported: BTreeMap<types::BlockId, crate::blocks::location::Imported>,
    /// The session that issued the operation; `None` for internal operations.
    pub caller: Option<SessionId>,
    /// The user on whose behalf it did so, if an export confines it.
    pub caller_uid: Option<u32>,
    /// Whether an export confines the caller, and it is not the superuser.
    pub is_unprivileged: bool,
    /// Whether the caller has the client role.
    pub is_untrusted: bool,
    /// The client's time, if the operation is a logged change.
    pub client_time: Option<Timestamp>,
    /// Set if the operation is a replayed change.
    pub precondition: Option<types::Precondition>,
    /// The operation's quota charges, until they are settled.
    pub accounts: BTreeMap<Account, PendingUsage>,
    /// The last consistency check requested in this batch.
    pub consistency_check: Option<LastConsistencyCheck>,
    /// The current entry's apply budget.
    pub budget: Budget,
    /// Rows spent from earlier budgets in this batch.
    rows: usize,
    /// Bytes written in this batch, including those rolled back or overwritten.
    bytes: usize,
    /// Parent directories looked up during this entry; `None` for the root.
    pub parents: BTreeMap<Lin, Option<Lin>>,
    /// Whether there is a pool besides the default one and its shards, if known. Every new block asks.
    pub several_pools: Option<bool>,
    pub event_cache: EventCache,
    hasher: RowHasher,
}

impl<'a> Transaction<'a> {
    /// Starts a batch.
    pub fn new(database: &'a Database, state: ApplyState) -> Self {
        let ApplyState { progress, snapshots, sessions, cache, event_cache, last_results } = state;
        let before = Counts::of(&progress);
        Self {
            overlay: Overlay::new(database, cache),
            progress,
            leader_clock: Timestamp::default(),
            before,
            snapshots,
            walks: Walks::default(),
            changes_snapshots: false,
            sessions,
            opened_sessions: 0,
            last_results,
            released: BTreeMap::new(),
            added_extents: BTreeMap::new(),
            growth: BTreeMap::new(),
            has_level_4: None,
            churn: crate::fs::fragmentation::Churn::default(),
            dropped_ranges: BTreeMap::new(),
            imported: BTreeMap::new(),
            caller: None,
            caller_uid: None,
            is_unprivileged: false,
            is_untrusted: false,
            client_time: None,
            precondition: None,
            accounts: BTreeMap::new(),
            consistency_check: None,
            budget: Budget::default(),
            rows: 0,
            bytes: 0,
            parents: BTreeMap::new(),
            several_pools: None,
            event_cache,
            hasher: RowHasher::default(),
        }
    }

    /// Returns the revision of the current operation.
    pub const fn revision(&self) -> Revision {
        self.progress.revision
    }

    pub const fn now(&self) -> Timestamp {
        self.progress.time.now
    }

    /// Returns the time for the timestamps of inodes. A lease holder has already shown its own to programs.
    pub fn file_time(&self) -> Timestamp {
        self.client_time.unwrap_or(self.now())
    }

    /// Starts an operation. It consumes a revision even if it is rejected
    /// (docs/protocols/storage-cluster.md#revisions).
    pub fn begin(&mut self, caller: Option<SessionId>) {
        self.caller = caller;
        self.caller_uid = None;
        self.is_unprivileged = false;
        self.is_untrusted = false;
        self.client_time = None;
        self.precondition = None;
        self.added_extents.clear();
        self.growth.clear();
        self.churn = crate::fs::fragmentation::Churn::default();
        self.dropped_ranges.clear();
        self.imported.clear();
        self.budget.begin();
        self.progress.revision = self.progress.revision.next();
    }

    /// Skips revisions, so that they can be used as LINs. Returns the one just before them as a LIN.
    pub fn skip_revisions(&mut self, count: u64) -> Result<Lin, OperationError> {
        let before = self.revision().0;
        let value = before.saturating_add(count);
        if value > SKIPPED_REVISION_MAX {
            return Err(OperationError::OutOfRange { what: Quantity::Lin, value, limit: SKIPPED_REVISION_MAX });
        }
        self.progress.revision = Revision(value);
        Ok(Lin(before))
    }

    /// Replaces the budget, adding what was spent to the batch's total.
    pub fn set_budget(&mut self, budget: Budget) {
        let before = std::mem::replace(&mut self.budget, budget);
        self.rows = self.rows.saturating_add(before.spent());
    }

    /// Returns whether the batch should be written, to bound memory.
    pub const fn is_full(&self) -> bool {
        self.rows >= ROWS_MAX || self.bytes >= BYTES_MAX
    }

    /// Commits the current operation's writes to the batch.
    pub fn commit(&mut self) {
        debug_assert!(self.accounts.is_empty(), "quota charges must be settled before commit");
        debug_assert!(self.added_extents.values().all(|added| *added <= 0), "an inode must be saved after its extents");
        self.overlay.commit(&mut self.hasher);
        self.changes_snapshots = false;
        let opened = std::mem::take(&mut self.opened_sessions);
        self.sessions = self.sessions.map(|sessions| sessions.saturating_add_signed(opened));
        self.before = Counts::of(&self.progress);
    }

    /// Rolls back the current operation's writes.
    pub fn rollback(&mut self) {
        self.overlay.rollback();
        self.before.restore(&mut self.progress);
        if std::mem::take(&mut self.changes_snapshots) {
            self.snapshots = None;
            self.walks = Walks::default();
        }
        self.several_pools = None;
        self.opened_sessions = 0;
        self.released.clear();
        self.dropped_ranges.clear();
        self.added_extents.clear();
        self.growth.clear();
        self.has_level_4 = None;
        self.accounts.clear();
    }

    /// Ends a log entry and chains the hash of its writes into the state digest.
    pub fn end_entry(&mut self) {
        let writes = self.hasher.finish();
        let chained = [&self.progress.digest[..], &writes].concat();
        self.progress.digest = *blake3::hash(&chained).as_bytes();
        self.set_budget(Budget::default());
        self.parents.clear();
        self.walks = Walks::default();
    }

    /// Returns the state for the next batch and the writes of this one. The `meta` rows are added here and excluded
    /// from the digest, which one of them contains.
    pub fn finish(mut self) -> (ApplyState, Writes) {
        if let Some(consistency_check) = &self.consistency_check {
            self.overlay.write(Family::Meta, CONSISTENCY_CHECK_KEY.to_vec(), Some(encode(consistency_check)));
        }
        self.overlay.write(Family::Meta, PROGRESS_KEY.to_vec(), Some(encode(&self.progress)));
        let Self { progress, snapshots, sessions, event_cache, last_results, overlay, .. } = self;
        let outdated = Outdated {
            records: RECORD_FAMILIES.iter().any(|family| overlay.may_write(*family)),
            snapshots: overlay.may_write(Family::Snapshot),
        };
        let (cache, batch) = overlay.into_batch();
        let writes = Writes { batch, outdated };
        (ApplyState { progress, snapshots, sessions, cache, event_cache, last_results }, writes)
    }

    /// Writes a row of an unversioned table.
    pub fn put<T: Table>(&mut self, key: &T::Key, row: &T::Row) {
        self.write(T::FAMILY, key.encode(), Some(encode(row)));
    }

    /// Deletes a row of an unversioned table.
    pub fn delete<T: Table>(&mut self, key: &T::Key) {
        self.write(T::FAMILY, key.encode(), None);
    }

    /// Writes a row of an unversioned table, or deletes it if there is none.
    pub fn set<T: Table>(&mut self, key: &T::Key, row: Option<&T::Row>) {
        self.write(T::FAMILY, key.encode(), row.map(encode));
    }

    /// Changes a row of an unversioned table, if it exists.
    pub fn update<T: Table>(&mut self, key: &T::Key, change: impl FnOnce(&mut T::Row)) -> Result<()> {
        let Some(mut row) = self.row::<T>(key)? else { return Ok(()) };
        change(&mut row);
        self.put::<T>(key, &row);
        Ok(())
    }

    /// Deletes a row by its encoded key.
    pub fn delete_raw(&mut self, family: Family, key: Vec<u8>) {
        self.write(family, key, None);
    }

    /// Writes a head row, moving the previous version to the history if a snapshot sees it.
    pub fn put_version<T: Versioned>(&mut self, key: &T::Key, row: T::Row) -> Result<()> {
        let key = key.encode();
        self.retire::<T>(&key, self.revision())?;
        let row = encode(&Stamped { revision: self.revision(), row });
        self.write(T::FAMILY, key, Some(row));
        Ok(())
    }

    /// Like [`Self::put_version`], for a key that has no head row, which saves looking for one.
    pub fn insert_version<T: Versioned>(&mut self, key: &T::Key, row: T::Row) {
        let row = encode(&Stamped { revision: self.revision(), row });
        self.write(T::FAMILY, key.encode(), Some(row));
    }

    /// Replaces the body of a head row without making a new version, for a change that no reader can see.
    pub fn amend_head<T: Versioned>(&mut self, key: &T::Key, version: &Stamped<T::Row>) {
        self.write(T::FAMILY, key.encode(), Some(encode(version)));
    }

    /// Replaces the body of a history row. `key` includes its birth, and `version` its death.
    pub fn amend_history<T: Versioned>(&mut self, key: Vec<u8>, version: &Stamped<T::Row>) {
        self.write(T::HISTORY, key, Some(encode(version)));
    }

    /// Deletes a head row, moving it to the history if a snapshot sees it.
    pub fn delete_version<T: Versioned>(&mut self, key: &T::Key) -> Result<Retired> {
        self.delete_version_as_of::<T>(key, self.revision())
    }

    /// Like [`Self::delete_version`], for a row that became unreachable at the earlier revision `death`.
    pub fn delete_version_as_of<T: Versioned>(&mut self, key: &T::Key, death: Revision) -> Result<Retired> {
        let key = key.encode();
        let retired = self.retire::<T>(&key, death)?;
        self.write(T::FAMILY, key, None);
        Ok(retired)
    }

    /// Copies a head row to the history if a snapshot from before `death` keeps it, and adds it to the deadlist of the newest
    /// one (docs/protocols/storage-data.md#deadlists). The row's body is not decoded.
    fn retire<T: Versioned>(&mut self, key: &[u8], death: Revision) -> Result<Retired> {
        let newest = within(self.live_snapshots()?.all(), &(Revision(0)..death)).last().copied();
        let Some(newest) = newest else { return Ok(Retired::Gone) };
        let seen = self.overlay.get_with(T::FAMILY, key, |value| {
            let (birth, row) = revision_and_rest(value)?;
            Ok((birth.0 <= newest.0).then(|| (birth, with_revision(death, row))))
        })?;
        let corrupt = |reason: String| StoreError::corrupt(T::FAMILY.name(), key, reason);
        let Some((birth, old)) = seen.transpose().map_err(corrupt)?.flatten() else { return Ok(Retired::Gone) };
        let keeper = self.newest_keeper(&RowVersion { family: T::HISTORY, key, lifetime: birth..death })?;
        let Some(snapshot) = keeper else { return Ok(Retired::Gone) };
        self.write(T::HISTORY, history_key(key, birth), Some(old));
        self.put::<Deadlist>(&DeadKey { snapshot, family: T::HISTORY, key: key.to_vec(), birth }, &Present);
        Ok(Retired::Kept)
    }

    /// Returns the newest live snapshot that keeps a version of a row, and charges the search to the budget.
    pub fn newest_keeper(&mut self, row: &RowVersion<'_>) -> Result<Option<SnapshotId>> {
        let live = loaded(&mut self.snapshots, &self.overlay)?;
        let keeper = live.newest_keeper(&self.overlay, &mut self.walks, row);
        self.budget.charge(std::mem::take(&mut self.walks.cost));
        keeper
    }

    /// See [`LiveSnapshots::note_last_link`].
    pub fn note_last_link(&mut self, file: &Inode, parent: Lin) -> Result<()> {
        let link = SoleLink { file: file.lin, parent };
        loaded(&mut self.snapshots, &self.overlay)?.note_last_link(&mut self.walks, link, file.attributes().revision);
        Ok(())
    }

    /// Returns the newest live snapshot, whatever it covers.
    pub fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>> {
        Ok(self.live_snapshots()?.all().last().copied())
    }

    pub fn live_snapshots(&mut self) -> Result<&LiveSnapshots> {
        loaded(&mut self.snapshots, &self.overlay)
    }

    /// Returns the number of sessions. Must be called before the operation opens or closes one.
    pub fn sessions(&mut self) -> Result<u64> {
        if let Some(sessions) = self.sessions {
            return Ok(sessions);
        }
        let sessions = count(self.overlay.scan(Family::Session, KeyRange::all()))?;
        Ok(*self.sessions.insert(sessions))
    }

    fn write(&mut self, family: Family, key: Vec<u8>, value: Option<Vec<u8>>) {
        if family == Family::Snapshot {
            self.snapshots = self.snapshots.take().and_then(|live| with_snapshot_row(live, &key, value.as_deref()));
            self.walks = Walks::default();
            self.changes_snapshots = true;
        }
        if family == Family::Pool {
            self.several_pools = None;
        }
        self.bytes = self.bytes.saturating_add(key.len() + value.as_ref().map_or(0, Vec::len));
        self.overlay.write(family, key, value);
    }
}

fn loaded<'a>(snapshots: &'a mut Option<LiveSnapshots>, rows: &dyn Rows) -> Result<&'a LiveSnapshots> {
    if let Some(live) = snapshots {
        return Ok(live);
    }
    let mut live = LiveSnapshots::default();
    for row in rows.all::<Snapshots>() {
        live.update(&row?.1.snapshot);
    }
    Ok(snapshots.insert(live))
}

/// Returns the live snapshots after a write to the row of one. Returns `None` if they must be read again.
fn with_snapshot_row(mut live: LiveSnapshots, key: &[u8], value: Option<&[u8]>) -> Option<LiveSnapshots> {
    let Some(value) = value else {
        return live.all().binary_search(&SnapshotId::decode(key)?).is_err().then_some(live);
    };
    live.update(&rows::decode::<rows::SnapshotRow>(value).ok()?.snapshot);
    Some(live)
}

/// All effects of a transaction. Dropping them leaves the database as it was.
pub struct Writes {
    batch: WriteBatch,
    outdated: Outdated,
}

impl Writes {
    pub fn bytes(&self) -> usize {
        self.batch.size_in_bytes()
    }

    pub fn write(self, database: &Database) -> Result<()> {
        database.write_outdating(self.batch, self.outdated)
    }
}

/// The progress counters that a rollback restores.
#[derive(Clone, Copy)]
struct Counts {
    usage: Usage,
    orphans: u64,
    searches: u64,
    quotas: QuotaCounts,
    last_ids: LastIds,
    leases: LeaseCounts,
    last_change: Revision,
}

impl Counts {
    const fn of(progress: &ProgressRow) -> Self {
        let &ProgressRow { usage, orphans, searches, quotas, last_ids, leases, last_change, .. } = progress;
        Self { usage, orphans, searches, quotas, last_ids, leases, last_change }
    }

    const fn restore(self, progress: &mut ProgressRow) {
        let Self { usage, orphans, searches, quotas, last_ids, leases, last_change } = self;
        (progress.usage, progress.orphans, progress.searches, progress.quotas) = (usage, orphans, searches, quotas);
        progress.last_ids = last_ids;
        progress.leases = leases;
        progress.last_change = last_change;
    }
}

/// What happened to a deleted head row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retired {
    /// It moved to the history for a snapshot.
    Kept,
    /// It was deleted permanently.
    Gone,
}

impl Rows for Transaction<'_> {
    fn is_applying(&self) -> bool {
        true
    }

    fn visit(&self, family: Family, key: &[u8], visitor: &mut dyn FnMut(&[u8])) -> Result<()> {
        self.overlay.visit(family, key, visitor)
    }

    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_> {
        self.overlay.walk(family, range, direction)
    }

    fn caches(&self) -> Option<&SharedCaches> {
        self.overlay.caches()
    }
}

/// An account's usage during one operation.
#[derive(Clone, Copy)]
pub struct PendingUsage {
    /// Usage at the start of the operation.
    pub stored: AccountUsage,
    /// Charges that count toward usage but must not cause a rejection.
    pub exempt: AccountUsage,
    /// Current usage.
    pub now: AccountUsage,
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
    use types::{AttributeChanges, Change, Lin, Operation, OperationError, Outcome, Request};

    use crate::session::tests::{apply, store_with_session};

    #[test]
    fn snapshot_list_is_cached_across_operations() {
        let (_dir, store, _) = store_with_session();
        let mut index = 1;
        let mut change = |change| {
            index += 1;
            let (result, _, seeks) =
                apply(&store, index, Request { key: None, author: None, operation: Operation::Change(change) });
            (result, seeks)
        };
        let changes = AttributeChanges { mode: Some(0o700), ..AttributeChanges::default() };
        let set = |lin| Change::SetAttributes { lin, changes: changes.clone() };
        change(Change::cluster_snapshot("first")).0.unwrap();
        change(set(Lin::ROOT)).0.unwrap();
        set_perf_stats(PerfStatsLevel::EnableCount);
        let missing = Lin(99);
        assert_eq!(change(set(missing)), (Err(OperationError::NoInode { lin: missing }), 0));
        assert_eq!(change(set(Lin::ROOT)).1, 0, "a rejection must not invalidate the cache");
        let (taken, _) = change(Change::cluster_snapshot("second"));
        assert!(matches!(taken, Ok(Outcome::Snapshot(_))), "{taken:?}");
        change(set(Lin::ROOT)).0.unwrap();
        set_perf_stats(PerfStatsLevel::Disable);
        assert_eq!(store.view().unwrap().check().unwrap(), []);
    }
}
