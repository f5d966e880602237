//! Typed tables: the key and row type of each column family. See [`Family`] for their contents.

use serde::Serialize;
use serde::de::DeserializeOwned;
use types::{
    Account, AuditRecord, BlockId, Job, JobId, Lin, Node, NodeId, ObjectReport, PgId, PlacementGroup, Policy, PolicyId,
    Pool, PoolId, Revision, ScheduleId, ScheduleState, SessionId, Site, SiteId, SnapshotId, SnapshotSchedule,
};

use crate::schema::family::Family;
use crate::schema::keys::{
    CachedResultKey, ChangedKey, ContentKey, DeadKey, EntryKey, EventBlockKey, ExtentKey, FreedKey, GroupBlockKey,
    JobObjectKey, Key, LinkKey, LockKey, LockedKey, MappingKey, NameKey, OpenKey, OrphanKey, PinKey, PolicyJobKey,
    QuotaAncestorKey, RecallKey, RecordKey, RemovalKey, RepairKey, SessionHandleKey, SessionLeaseKey, ShareKey,
    SlotKey, SummaryKey, UnderReplicatedKey, XattrKey,
};
use crate::schema::rows::{
    AccountUsage, BacklogRow, BlockRow, CachedResultRow, ChangedRow, CooldownRow, EntryRow, EventBlockRow, ExtentRow,
    FreedRow, HandleRow, InodeRow, LeaseRow, LockRow, MissingRow, OrphanRow, PinRow, Present, QuotaRow, RecallRow,
    RecordRow, RecountRow, ReferenceRow, RemovalRow, SearchRow, SessionRow, ShareRow, SnapshotRow, SummaryRow,
};

/// A column family with typed keys and rows.
pub trait Table {
    const FAMILY: Family;
    type Key: Key;
    type Row: Serialize + DeserializeOwned;
}

/// A table whose old rows are retained while a snapshot sees them.
pub trait Versioned: Table {
    /// The column family of the old versions.
    const HISTORY: Family;
}

macro_rules! tables {
    ($($name:ident: $family:ident, $key:ty => $row:ty $(, $history:ident)?;)+) => {$(
        pub struct $name;

        impl Table for $name {
            const FAMILY: Family = Family::$family;
            type Key = $key;
            type Row = $row;
        }

        $(impl Versioned for $name {
            const HISTORY: Family = Family::$history;
        })?
    )+

    /// Calls the visitor for every column family of every table.
    #[cfg(feature = "fuzzing")]
    pub fn visit_tables(visitor: &mut impl TableVisitor) {$(
        visitor.visit::<$name>(Family::$family);
        $(visitor.visit::<$name>(Family::$history);)?
    )+}
    };
}

#[cfg(feature = "fuzzing")]
pub trait TableVisitor {
    fn visit<T: Table>(&mut self, family: Family);
}

tables! {
    Inodes: Inode, Lin => InodeRow, InodeHistory;
    Entries: Dentry, EntryKey => EntryRow, DentryHistory;
    Links: Link, LinkKey => Present, LinkHistory;
    Extents: Extent, ExtentKey => ExtentRow, ExtentHistory;
    TailLengths: TailLength, ContentKey => u64;
    Xattrs: Xattr, XattrKey => bytes::Bytes, XattrHistory;
    Changes: Changed, ChangedKey => ChangedRow;
    Deadlist: Deadlist, DeadKey => Present;
    Snapshots: Snapshot, SnapshotId => SnapshotRow;
    Sessions: Session, SessionId => SessionRow;
    CachedResult: CachedResult, CachedResultKey => CachedResultRow;
    Removals: CachedResult, RemovalKey => RemovalRow;
    UnderReplicated: UnderReplicated, UnderReplicatedKey => MissingRow;
    Repairs: Repair, RepairKey => Present;
    Backlogs: Backlog, NodeId => BacklogRow;
    GroupUsages: GroupUsage, PgId => types::GroupUsage;
    GroupBlocks: GroupBlock, GroupBlockKey => u32;
    Freed: Freed, FreedKey => FreedRow;
    Nodes: Node, NodeId => Node;
    Pgs: Pg, PgId => PlacementGroup;
    Pools: Pool, PoolId => Pool;
    Sites: Site, SiteId => Site;
    Policies: Policy, PolicyId => Policy;
    SnapshotSchedules: SnapshotSchedule, ScheduleId => SnapshotSchedule;
    ScheduleStates: ScheduleState, ScheduleId => ScheduleState;
    Jobs: Job, JobId => Job;
    JobObjects: JobObject, JobObjectKey => ObjectReport;
    PolicyJobs: PolicyJob, PolicyJobKey => Present;
    Names: Name, NameKey => u64;
    Orphans: Orphan, OrphanKey => OrphanRow;
    Blocks: Block, BlockId => BlockRow;
    References: Reference, MappingKey => ReferenceRow;
    Searches: Search, MappingKey => SearchRow;
    Opens: Open, OpenKey => Option<Lin>;
    SessionHandle: SessionHandle, SessionHandleKey => HandleRow;
    Locks: Lock, LockKey => LockRow;
    Locked: Locked, LockedKey => Present;
    Pins: Pin, PinKey => PinRow;
    Quotas: Quota, Account => QuotaRow;
    Usages: Usage, Account => AccountUsage;
    Scopes: Scope, Lin => Lin;
    Recounts: Recount, Lin => RecountRow;
    QuotaAncestors: QuotaAncestor, QuotaAncestorKey => Present;
    AuditLog: Audit, Revision => AuditRecord;
    Records: Record, RecordKey => RecordRow;
    Accesses: Accessed, Lin => types::Timestamp;
    Locations: Location, BlockId => types::BlockLocation;
    Tiered: Tiered, SiteId => types::TieredUsage;
    Leases: Lease, Lin => LeaseRow;
    SessionLease: SessionLease, SessionLeaseKey => Present;
    Recalls: Recall, RecallKey => RecallRow;
    Cooldowns: Cooldown, Lin => CooldownRow;
    AuditClasses: AuditClass, crate::audit::Class => crate::schema::rows::AuditCounts;
    OpenEvents: AuditClass, SlotKey => EventBlockRow;
    EventSummaries: AuditClass, SummaryKey => SummaryRow;
    EventBlocks: AuditClass, EventBlockKey => EventBlockRow;
    EventShares: AuditClass, ShareKey => ShareRow;
}
