//! Read-only queries on a consistent view of the state.

mod access;
mod audit;
mod audited_reads;
mod blocks;
mod changed_ranges;
mod changes;
mod digests;
mod erasure;
mod file_audit;
mod fragmentation;
mod groups;
mod leases;
mod locations;
mod locks;
mod losses;
mod quotas;
mod records;
mod registry;
mod replicas;
mod rules;
mod scan;
mod schedules;
mod space;
mod tree;
mod usage;

pub use changes::{Change, ChangeCursor, ChangePage, PathChange, Writer};
pub use erasure::{ExtentSearch, MovedPage, UncodedBlock};
pub use file_audit::{FileAuditStatus, FileEventPage, OpenHandle};
pub use fragmentation::RangeExtents;
pub use groups::{GroupSearch, PlacedBlock};
pub use leases::{Lease, OutstandingRecall};
pub use locations::{CandidatePage, TieredPage};
pub use locks::NamedLock;
pub use losses::{GivenUpSearch, Losses, LostCount, LostExtent, LostFile, LostPage, LostSample};
pub use quotas::Allowance;
pub use registry::SessionState;
pub use replicas::{Backlog, Repair, ReplicaCursor};
pub use rules::{MisplacedBlock, PlacementWalk};
pub use scan::Scan;
pub use space::{RetainedSpace, SpaceWalk};
pub use tree::{DirectoryEntry, File, FileExtents, SeekResult, StoredContent};
pub use usage::UsageWalk;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use types::{ClusterRole, Lin, OperationError, RecordKind, Revision, Snapshot, SnapshotId, SnapshotState, Timestamp};

use crate::check::{self, CheckReport, Inconsistency};
use crate::error::{Failure, Result, no_record, unless_rejected};
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange};
use crate::schema::rows::{ProgressRow, Usage};
use crate::schema::tables::Snapshots;
use crate::schema::time::TimeJump;
use crate::storage::hasher::RowHasher;
use crate::storage::keepers::{NEVER, RowVersion, Walks};
use crate::storage::{Database, DbSnapshot, Read as _, ReadPoint, Rows as _, count, meta};

/// An immutable view of the store, at the head or at a snapshot.
///
/// Views are cheap to create and clone, and can be sent between threads. Their methods block on disk reads; call them
/// from async code through `runtime::blocking`. A view keeps compaction from reclaiming space, so hold it for minutes,
/// not hours.
#[derive(Clone)]
pub struct View {
    rows: Arc<DbSnapshot>,
    progress: Arc<ProgressRow>,
    point: ReadPoint,
}

impl View {
    pub(crate) fn new(database: &Arc<Database>) -> Result<Self> {
        let rows = Arc::new(DbSnapshot::new(database));
        let progress = Arc::new(meta::progress(&*rows)?);
        Ok(Self { rows, progress, point: ReadPoint::Head })
    }

    /// Returns a view of the whole file system at a snapshot. Cluster records are still read at the head.
    ///
    /// # Errors
    /// Fails if the snapshot is missing, is being deleted or covers only a directory, or if the store cannot be read.
    pub fn at(&self, snapshot: SnapshotId) -> Result<Self, Failure> {
        let view = self.at_covered(snapshot)?;
        if view.point.root().is_some() { Err(view.not_covered()) } else { Ok(view) }
    }

    /// Returns a view of what a snapshot covers, for a caller that does not take a missing inode for one that did not exist.
    ///
    /// In a directory snapshot, any inode outside its root is missing, except for the directories above the root. Listing those,
    /// or looking up another name than the next on the path, fails with `NotCovered`.
    ///
    /// # Errors
    /// Fails if the snapshot is missing or being deleted, or if the store cannot be read.
    pub fn at_covered(&self, snapshot: SnapshotId) -> Result<Self, Failure> {
        Ok(Self { point: ReadPoint::of(&self.live_snapshot(snapshot)?), ..self.clone() })
    }

    /// Returns whether the view has all of an inode's data or entries, if it has the inode. Only a directory snapshot may not.
    pub fn covers(&self, lin: Lin) -> Result<bool, Failure> {
        crate::storage::tree::is_covered(&*self.rows, self.point, lin)
    }

    /// Returns the snapshots of the cluster, and the directory snapshots that cover an inode, oldest first. The cost does not
    /// depend on the number of other snapshots.
    pub fn snapshots_covering(&self, lin: Lin) -> Result<Vec<SnapshotId>> {
        let table = self.snapshot_table()?;
        let contents = RowVersion { family: Family::ExtentHistory, key: &lin.encode(), lifetime: Revision(0)..NEVER };
        let keepers = table.live.keepers(&*self.rows, &mut Walks::default(), &contents)?;
        if keepers.is_exact {
            return Ok(keepers.sorted());
        }
        let covering = keepers.sorted().into_iter().map(|id| {
            let covers = unless_rejected(self.at_covered(id).and_then(|saved| saved.covers(lin)))?;
            Ok((covers == Some(true)).then_some(id))
        });
        covering.filter_map(Result::transpose).collect()
    }

    /// Resolves the path of a directory snapshot or its schedule at the head.
    ///
    /// # Errors
    /// `NoDirectory` unless the path names a directory without a symbolic link, or `Name` if it is malformed.
    pub fn resolve_directory(&self, path: &[u8]) -> Result<Lin, Failure> {
        Ok(crate::snapshot::resolve_root(&*self.rows, path)?.map_or(Lin::ROOT, |root| root.lin))
    }

    /// Returns the error for something outside the view's snapshot.
    fn not_covered(&self) -> Failure {
        match self.live_snapshot(SnapshotId(self.revision().0)) {
            Ok(snapshot) => OperationError::NotCovered { snapshot: snapshot.name }.into(),
            Err(failure) => failure,
        }
    }

    /// Returns the view that clients get for the head. On a standby that is the last recovery point which it has completed
    /// (docs/protocols/protection-standby.md#what-clients-read).
    pub fn served(self) -> Result<Self, Failure> {
        match self.role()? {
            Some(ClusterRole::Standby { served: Some(snapshot), .. }) => self.at(snapshot),
            _ => Ok(self),
        }
    }

    /// Returns the cluster's role, unless it is a primary.
    pub fn role(&self) -> Result<Option<ClusterRole>> {
        Ok(self.cached_record::<ClusterRole>(ClusterRole::NAME)?.map(|stored| stored.value))
    }

    /// Returns the same view for a caller that is about to read these inodes, in any order. Their attributes, names, extents
    /// and extended attributes are then read with a few scans instead of lookups for each, and take up to 16 MiB of memory.
    pub fn with_read_ahead(&self, lins: impl IntoIterator<Item = Lin>) -> Self {
        Self { rows: Arc::new(self.rows.with_read_ahead(lins.into_iter().collect())), ..self.clone() }
    }

    fn live_snapshot(&self, id: SnapshotId) -> Result<Snapshot, Failure> {
        let row = self.rows.row::<Snapshots>(&id)?.filter(|row| row.snapshot.state == SnapshotState::Live);
        let missing = || no_record(RecordKind::Snapshot, id);
        Ok(row.ok_or_else(missing)?.snapshot)
    }

    /// Returns the last revision visible in this view.
    pub fn revision(&self) -> Revision {
        self.revision_at(self.point)
    }

    fn revision_at(&self, point: ReadPoint) -> Revision {
        match point {
            ReadPoint::Head => self.progress.revision,
            ReadPoint::At { revision, .. } => revision,
        }
    }

    /// Returns the revision that last created, changed or removed an inode at the head. While it stays the same, a scan of
    /// the files need not be repeated. Reads and moves of blocks do not count.
    pub fn last_change(&self) -> Revision {
        self.progress.last_change
    }

    /// Returns the rows of a family that all views of the store have read since the last call, except in [`View::scan`].
    pub fn take_rows_read(&self, family: Family) -> u64 {
        self.rows.take_rows_read(family)
    }

    /// Returns the point lookups and scans that all views of the store have started since the last call, except in [`View::scan`].
    pub fn take_lookups(&self) -> u64 {
        self.rows.take_lookups()
    }

    /// Returns the last log index applied when the view was created.
    pub fn applied_index(&self) -> u64 {
        self.progress.index
    }

    /// Returns state time when the view was created.
    pub fn state_time(&self) -> Timestamp {
        self.progress.time.now
    }

    /// Returns the time at which to judge whether `period` has elapsed since some state time: the current state time,
    /// less the jumps and steps of the clock within that period (docs/protocols/storage-cluster.md#cluster-time).
    pub fn time_excluding_jumps(&self, period: std::time::Duration) -> Timestamp {
        self.progress.time.excluding_jumps(period)
    }

    /// Returns the date that a snapshot gets if the leader's clock shows `leader_clock`, and whether it may be wrong.
    pub fn date_at(&self, leader_clock: Timestamp) -> (Timestamp, bool) {
        self.progress.time.date(leader_clock)
    }

    /// Returns whether the reading `leader_clock` is a jump that the voters may confirm as an outage.
    pub fn may_be_outage(&self, leader_clock: Timestamp) -> bool {
        self.progress.time.may_be_outage(leader_clock)
    }

    /// Returns whether state time has been set back since a snapshot was taken.
    pub fn is_rewound_since(&self, snapshot: SnapshotId) -> bool {
        self.progress.time.rewound.0 > snapshot.0
    }

    /// Returns confirmed time, which the next `CountTime` operation must quote.
    pub fn confirmed_time(&self) -> Timestamp {
        self.progress.time.confirmed
    }

    /// Returns the pending clock jump, if any. Age-based deletion must wait while there is one
    /// (docs/protocols/storage-cluster.md#cluster-time).
    pub fn time_jump(&self) -> Option<TimeJump> {
        self.progress.time.jump
    }

    /// Returns the tick count, which measures leases and quarantines.
    pub fn ticks(&self) -> u64 {
        self.progress.ticks
    }

    /// Returns whether deferred work is pending. Every log entry performs a share of it.
    pub fn has_deferred_work(&self) -> bool {
        self.progress.has_deferred_work()
    }

    /// Returns total usage at the head.
    pub fn usage(&self) -> Usage {
        self.progress.usage
    }

    /// Returns the chained hash of all writes, which is equal on all nodes at the same log index.
    pub fn digest(&self) -> [u8; 32] {
        self.progress.digest
    }

    /// Checks all invariants in FORMAT.md and returns the first 100 inconsistencies. Reads every row a few times.
    pub fn check(&self) -> Result<Vec<Inconsistency>> {
        check::check(&*self.rows)
    }

    /// Like [`View::check`], for a live node: reports an undecodable row as an inconsistency, and can be cancelled from
    /// another thread. Takes no locks, so apply continues meanwhile.
    ///
    /// # Errors
    /// Fails if `cancelled` is set, or if the store cannot be read.
    pub fn fsck(&self, cancelled: &AtomicBool) -> Result<CheckReport> {
        check::fsck(&*self.rows, cancelled)
    }

    /// Returns the row count of each family. Reads every row.
    pub fn row_counts(&self) -> Result<Vec<(Family, u64)>> {
        Family::ALL.into_iter().map(|family| Ok((family, count(self.rows.scan(family, KeyRange::all()))?))).collect()
    }

    /// Returns a hash of all rows, which is equal on all nodes at the same log index. Reads every row.
    pub fn dump_digest(&self) -> Result<[u8; 32]> {
        let mut hasher = RowHasher::default();
        for family in Family::ALL {
            for row in self.rows.scan(family, KeyRange::all()) {
                let (key, value) = row?;
                hasher.add(family, &key, Some(&value));
            }
        }
        Ok(hasher.finish())
    }
}
