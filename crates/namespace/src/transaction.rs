//! The state that operations are being applied to.

use std::collections::BTreeMap;

use blake3::Hasher;
use rocksdb::WriteBatch;
use types::{Account, Lin, Revision, SessionId, SnapshotId, SnapshotState, Timestamp};

use crate::accounts::Counted;
use crate::allowance::{Allowance, ROWS_MAX};
use crate::comparison::LastComparison;
use crate::database::{Database, Direction, Pairs, Rows};
use crate::error::StoreError;
use crate::family::Family;
use crate::history::history_key;
use crate::keys::{DeadKey, Key, KeyRange};
use crate::known::KnownRows;
use crate::meta::{COMPARISON_KEY, PROGRESS_KEY};
use crate::overlay::Overlay;
use crate::places::PlaceKey;
use crate::read::Read as _;
use crate::rows::{
    Dated, ExtentRow, Present, ProgressRow, QuotaCounts, Usage, encode, revision_and_rest, with_revision,
};
use crate::tables::{Deadlist, Snapshots, Table, Versioned};

/// Bytes of rows behind which a write batch ends, with the entry that has written them. A short request may write many: one
/// that changes a file's mode writes its inline bytes again.
const BYTES_MAX: usize = 32 << 20;

/// What one batch leaves to the next, so that nobody has to read it again.
#[derive(Debug)]
pub struct Carried {
    /// How far the store is.
    pub progress: ProgressRow,
    /// The live snapshots, oldest first, if they have been read.
    pub snapshots: Option<Vec<SnapshotId>>,
    /// How many sessions there are, if they have been counted.
    pub sessions: Option<u64>,
    /// Rows that were read.
    pub known: KnownRows,
    /// The highest number of each session that may have a result, if that has been looked for.
    pub last_results: BTreeMap<SessionId, u64>,
}

impl Carried {
    /// From here on, with nothing read yet.
    pub fn new(progress: ProgressRow) -> Self {
        Self { progress, snapshots: None, sessions: None, known: KnownRows::default(), last_results: BTreeMap::new() }
    }

    /// Hands all of it to a batch. What stays is true if that is never written, and all that has to be.
    pub fn take(&mut self) -> Self {
        let next = Self::new(self.progress.clone());
        std::mem::replace(self, next)
    }
}

/// The state in the midst of a batch. An operation ends with [`Transaction::commit`] or [`Transaction::rollback`].
pub struct Transaction<'a> {
    overlay: Overlay<'a>,
    /// How far the store will be with this batch.
    pub progress: ProgressRow,
    /// The leader's wall clock when it proposed the entry. Unlike state time it may jump either way.
    pub leader_clock: Timestamp,
    /// What there was when the operation began.
    before: Counts,
    /// The live snapshots, oldest first, once they have been read.
    snapshots: Option<Vec<SnapshotId>>,
    /// Whether the operation has changed one.
    changes_snapshots: bool,
    /// How many sessions there were when the operation began, once they have been counted.
    sessions: Option<u64>,
    /// How many the operation has opened, less those that it has ended.
    pub opened_sessions: i64,
    /// The highest number of each session that may have a result, once it has been looked for.
    pub last_results: BTreeMap<SessionId, u64>,
    /// Rows of extents that the operation removed for good, one for each place of a block.
    pub lost: BTreeMap<PlaceKey, ExtentRow>,
    /// The session in whose name the operation is carried out; none for one of the cluster's own.
    pub caller: Option<SessionId>,
    /// What the operation has counted, until it is settled.
    pub accounts: BTreeMap<Account, Counted>,
    /// The last comparison that the batch asks for, if it asks for any.
    pub compared: Option<LastComparison>,
    /// What the entry may still look at.
    pub allowance: Allowance,
    /// Rows that were looked at on earlier allowances.
    rows: usize,
    /// Bytes of all keys and values that were written, whether or not they still stand.
    bytes: usize,
    /// In which directory others lie, as far as operations of the entry have looked; the root lies in none.
    pub parents: BTreeMap<Lin, Option<Lin>>,
    hasher: Hasher,
}

impl<'a> Transaction<'a> {
    /// Starts a batch over a state.
    pub fn new(database: &'a Database, carried: Carried) -> Self {
        let Carried { progress, snapshots, sessions, known, last_results } = carried;
        let before = Counts::of(&progress);
        Self {
            overlay: Overlay::new(database, known),
            progress,
            leader_clock: Timestamp::default(),
            before,
            snapshots,
            changes_snapshots: false,
            sessions,
            opened_sessions: 0,
            last_results,
            lost: BTreeMap::new(),
            caller: None,
            accounts: BTreeMap::new(),
            compared: None,
            allowance: Allowance::default(),
            rows: 0,
            bytes: 0,
            parents: BTreeMap::new(),
            hasher: Hasher::new(),
        }
    }

    /// The operation that is being applied.
    pub const fn revision(&self) -> Revision {
        self.progress.revision
    }

    /// State time.
    pub const fn now(&self) -> Timestamp {
        self.progress.time.now
    }

    /// Counts the next operation, whether it will succeed or not (rule P1).
    pub fn begin(&mut self, caller: Option<SessionId>) {
        self.caller = caller;
        self.allowance.begin();
        self.progress.revision = self.progress.revision.next();
    }

    /// Gives the next allowance.
    pub fn allow(&mut self, allowance: Allowance) {
        let before = std::mem::replace(&mut self.allowance, allowance);
        self.rows = self.rows.saturating_add(before.taken());
    }

    /// Whether the batch has as much in it as it should: all of it is in memory until it is written.
    pub const fn is_full(&self) -> bool {
        self.rows >= ROWS_MAX || self.bytes >= BYTES_MAX
    }

    /// Keeps what was written since the last commit.
    pub fn commit(&mut self) {
        debug_assert!(self.accounts.is_empty(), "what was counted is settled");
        self.overlay.commit(&mut self.hasher);
        self.changes_snapshots = false;
        let opened = std::mem::take(&mut self.opened_sessions);
        self.sessions = self.sessions.map(|sessions| sessions.saturating_add_signed(opened));
        self.before = Counts::of(&self.progress);
    }

    /// Undoes what was written since the last commit.
    pub fn rollback(&mut self) {
        self.overlay.rollback();
        self.before.put_back(&mut self.progress);
        if std::mem::take(&mut self.changes_snapshots) {
            self.snapshots = None;
        }
        self.opened_sessions = 0;
        self.lost.clear();
        self.accounts.clear();
    }

    /// Ends a log entry: chains the hash of its writes to that of the entries before it.
    pub fn end_entry(&mut self) {
        let writes = std::mem::take(&mut self.hasher).finalize();
        let chained = [&self.progress.digest[..], writes.as_bytes()].concat();
        self.progress.digest = *blake3::hash(&chained).as_bytes();
        self.allow(Allowance::default());
        self.parents.clear();
    }

    /// Everything that was committed, with the rows of `meta`: how far the store is, and the last comparison. Neither is in
    /// the chained hash: the first one holds it, and an older program leaves the second one out.
    pub fn finish(mut self) -> (Carried, WriteBatch) {
        if let Some(compared) = &self.compared {
            self.overlay.write(Family::Meta, COMPARISON_KEY.to_vec(), Some(encode(compared)));
        }
        self.overlay.write(Family::Meta, PROGRESS_KEY.to_vec(), Some(encode(&self.progress)));
        let Self { progress, snapshots, sessions, last_results, overlay, .. } = self;
        let (known, batch) = overlay.into_batch();
        (Carried { progress, snapshots, sessions, known, last_results }, batch)
    }

    /// Writes a row of a table without versions.
    pub fn put<T: Table>(&mut self, key: &T::Key, row: &T::Row) {
        self.write(T::FAMILY, key.encode(), Some(encode(row)));
    }

    /// Deletes a row of a table without versions.
    pub fn delete<T: Table>(&mut self, key: &T::Key) {
        self.write(T::FAMILY, key.encode(), None);
    }

    /// Deletes a row by the bytes of its key.
    pub fn delete_raw(&mut self, family: Family, key: Vec<u8>) {
        self.write(family, key, None);
    }

    /// Writes a row of the head; the one before it goes to the history if a snapshot sees it.
    pub fn put_version<T: Versioned>(&mut self, key: &T::Key, row: T::Row) -> Result<(), StoreError> {
        let key = key.encode();
        self.retire::<T>(&key, self.revision())?;
        let row = encode(&Dated { revision: self.revision(), row });
        self.write(T::FAMILY, key, Some(row));
        Ok(())
    }

    /// Removes a row of the head; it goes to the history if a snapshot sees it. Tells whether one does.
    pub fn delete_version<T: Versioned>(&mut self, key: &T::Key) -> Result<Retired, StoreError> {
        self.delete_version_as_of::<T>(key, self.revision())
    }

    /// Removes a row that nothing of the head has referred to since an earlier operation.
    pub fn delete_version_as_of<T: Versioned>(&mut self, key: &T::Key, death: Revision) -> Result<Retired, StoreError> {
        let key = key.encode();
        let retired = self.retire::<T>(&key, death)?;
        self.write(T::FAMILY, key, None);
        Ok(retired)
    }

    /// Keeps the head's row for the newest snapshot that sees it: the newest one before its death, if the row was born
    /// by then (rule P8). Its bytes move as they are, with the death in the birth's place.
    fn retire<T: Versioned>(&mut self, key: &[u8], death: Revision) -> Result<Retired, StoreError> {
        let newest = self.live_snapshots()?.iter().rev().find(|snapshot| snapshot.0 < death.0).copied();
        let Some(newest) = newest else { return Ok(Retired::Gone) };
        let Some(value) = self.overlay.get(T::FAMILY, key)? else { return Ok(Retired::Gone) };
        let corrupt = |reason| StoreError::corrupt(T::FAMILY.name(), key, reason);
        let (birth, row) = revision_and_rest(&value).map_err(corrupt)?;
        if birth.0 > newest.0 {
            return Ok(Retired::Gone);
        }
        let old = with_revision(death, row);
        self.write(T::HISTORY, history_key(key, birth), Some(old));
        self.put_dead(DeadKey { snapshot: newest, family: T::HISTORY, key: key.to_vec(), birth });
        Ok(Retired::Kept)
    }

    /// Notes that a row dies with a snapshot.
    pub fn put_dead(&mut self, key: DeadKey) {
        self.put::<Deadlist>(&key, &Present);
    }

    /// The newest live snapshot.
    pub fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, StoreError> {
        Ok(self.live_snapshots()?.last().copied())
    }

    /// The live snapshots, oldest first.
    pub fn live_snapshots(&mut self) -> Result<&[SnapshotId], StoreError> {
        if self.snapshots.is_none() {
            let rows = self.overlay.rows::<Snapshots>(KeyRange::all());
            let live = rows.filter_map(|row| match row {
                Ok((id, row)) => (row.snapshot.state == SnapshotState::Live).then_some(Ok(id)),
                Err(error) => Some(Err(error)),
            });
            self.snapshots = Some(live.collect::<Result<_, _>>()?);
        }
        Ok(self.snapshots.as_deref().unwrap_or_default())
    }

    /// How many sessions there were when the operation began; it has changed none yet when they are counted.
    pub fn sessions(&mut self) -> Result<u64, StoreError> {
        if let Some(sessions) = self.sessions {
            return Ok(sessions);
        }
        let sessions =
            self.overlay.scan(Family::Session, KeyRange::all()).try_fold(0, |count, row| row.map(|_| count + 1))?;
        self.sessions = Some(sessions);
        Ok(sessions)
    }

    fn write(&mut self, family: Family, key: Vec<u8>, value: Option<Vec<u8>>) {
        if family == Family::Snapshot {
            self.snapshots = None;
            self.changes_snapshots = true;
        }
        self.bytes = self.bytes.saturating_add(key.len() + value.as_ref().map_or(0, Vec::len));
        self.overlay.write(family, key, value);
    }
}

/// What the progress counts of the rows that operations write.
#[derive(Clone, Copy)]
struct Counts {
    usage: Usage,
    orphans: u64,
    searches: u64,
    quotas: QuotaCounts,
}

impl Counts {
    const fn of(progress: &ProgressRow) -> Self {
        let &ProgressRow { usage, orphans, searches, quotas, .. } = progress;
        Self { usage, orphans, searches, quotas }
    }

    const fn put_back(self, progress: &mut ProgressRow) {
        let Self { usage, orphans, searches, quotas } = self;
        (progress.usage, progress.orphans, progress.searches, progress.quotas) = (usage, orphans, searches, quotas);
    }
}

/// What became of a row of the head that was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retired {
    /// A snapshot sees it, so the history has it.
    Kept,
    /// Nobody sees it any more.
    Gone,
}

impl Rows for Transaction<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.overlay.get(family, key)
    }

    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_> {
        self.overlay.walk(family, range, direction)
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
    use types::{AttributeChanges, Change, Lin, Operation, OperationError, Outcome, Request};

    use crate::session::tests::{apply, store_with_session};

    #[test]
    fn the_snapshots_are_read_once_and_not_for_each_change() {
        let (_dir, store, _) = store_with_session();
        let mut index = 1;
        let mut change = |change| {
            index += 1;
            let (result, _, walks) =
                apply(&store, index, Request { key: None, author: None, operation: Operation::Change(change) });
            (result, walks)
        };
        let changes = AttributeChanges { mode: Some(0o700), ..AttributeChanges::default() };
        let set = |lin| Change::SetAttributes { lin, changes: changes.clone() };
        change(Change::CreateSnapshot { name: "first".into() }).0.unwrap();
        change(set(Lin::ROOT)).0.unwrap();
        set_perf_stats(PerfStatsLevel::EnableCount);
        let missing = Lin(99);
        assert_eq!(change(set(missing)), (Err(OperationError::NoInode { lin: missing }), 0));
        assert_eq!(change(set(Lin::ROOT)).1, 0, "not after a refusal either");
        let (taken, _) = change(Change::CreateSnapshot { name: "second".into() });
        assert!(matches!(taken, Ok(Outcome::Snapshot(_))), "{taken:?}");
        change(set(Lin::ROOT)).0.unwrap();
        set_perf_stats(PerfStatsLevel::Disable);
        assert_eq!(store.view().unwrap().check().unwrap(), []);
    }
}
