//! The domain types shared by all Holdfast crates: identifiers, the file system, cluster and backup models, and the
//! operations and errors of the replicated state machine.
//!
//! This crate does no I/O and has no clock or randomness. Most types are persisted by position, so the order of their
//! fields and variants is part of the format: see [`encoding`] before changing one. The `wire` crate defines their gRPC
//! representation.

mod access;
mod audit;
mod backup;
mod cluster;
pub mod encoding;
mod error;
mod file_audit;
mod fs;
mod id;
mod named;
mod operation;
pub mod problem;
mod record;
mod text;
mod time;

pub use access::account::{
    ADMINISTRATORS_GID, AUTHENTICATED_GID, AccountHistory, AccountsVersion, BUILT_IN_GROUPS, DOMAIN_IDS, DomainAccount,
    DomainMember, FormerId, LocalGroup, LocalUser, SYSTEM_GID, SignInPolicy, SmbDomain, USERS_GID,
};
pub use access::acl::{Acl, Grant, Trustee};
pub use access::blocklist::{BlockedUser, Blocklist};
pub use access::credentials::{Credentials, ParseCredentialsError};
pub use access::directory::{Directory, DirectoryRecords, UnknownAccount};
pub use access::export::{Export, FIRST_UNPRIVILEGED_PORT, NfsRefusal, Subject};
pub use access::list::{AccessList, AccessLists, FormerAccessList};
pub use access::network::{Network, ParseNetworkError};
pub use access::permission::{ParsePermissionsError, Permissions};
pub use access::user::{Issuance, Login, ParseRoleError, User, UserKey, UserRole};
pub use audit::{
    Action, AuditEvent, AuditRecord, AuditTruncation, Auditor, Author, Observation, Occurrences, Principal,
};
pub use backup::credentials::{SiteCredentials, SiteIdentity};
pub use backup::import::{Anchor, ExtentSource, Import, ImportLock, ImportStep, SharedExtent};
pub use backup::job::{CommitReference, CommitTicket, Job, JobPhase, JobTotals, ObjectReport, Shrinkage};
pub use backup::maintenance::{Maintenance, MaintenanceStep};
pub use backup::policy::{
    Copies, Distinct, Policy, PolicySpec, PolicyTarget, ReleasedBase, SetDefinition, Target, TargetId,
};
pub use backup::schedule::{
    Circumstances, Health, Retention, RunFailure, Schedule, ScheduleOperation, ScheduleSpec, ScheduleState,
    ScheduledRun, ScheduledTask, SnapshotSchedule,
};
pub use backup::site::{Site, SiteSettings, SiteState};
pub use backup::standby::{ClusterRole, EndedTest, StandbyStep};
pub use cluster::address::{FloatingAddress, InvalidAddress};
pub use cluster::consistency::{ConsistencyCheck, Divergence};
pub use cluster::distance::{Distances, RoundTrips};
pub use cluster::erasure::{ErasureCheck, ErasurePolicy, ErasureScheme, InvalidScheme, ParityBackup, ShardPool};
pub use cluster::labels::{Constraint, DiskClass, InvalidLabel, Labels, ParseDiskClassError, ParseRankError, Rank};
pub use cluster::location::{BlockLocation, CloudCopy, NewLocation, NewReplicas, Relocation, TieredUsage};
pub use cluster::pool::{GroupChange, NodeVolume, Pool, PoolOperation, RecoverySettings, ReplicaChange};
pub use cluster::replica::{Backfill, BackfillScan, BlockCount, FreedReplica, GroupUsage, ReplicaOperation};
pub use cluster::room::WritePriority;
pub use cluster::rule::{PlacementCheck, PlacementRule};
pub use cluster::topology::{Node, PlacementGroup, Replica, ReplicaState};
pub use error::detail::{
    CloneFault, CommitPart, ExtentFault, JobStep, PhaseFault, Quantity, RecordKind, UnknownNumber, UseKind,
};
pub use error::errno::Errno;
pub use error::kind::ErrorKind;
pub use error::operation::OperationError;
pub use file_audit::{
    Actor, ActorFilter, ActorIdentity, EventPlace, Expected, FileAccess, FileAction, FileAuditGap, FileAuditOperation,
    FileAuditor, FileEvent, FileEventFilter, Guarded, Origin, OtherLinks, Protocol,
};
pub use fs::allowance::{
    ALLOWANCE_BYTES, ALLOWANCE_CHANGES, AllowanceOperation, AllowanceRequest, ExportTerms, NAME_CHARGE, Place,
    Reservation, xattr_length,
};
pub use fs::attributes::{
    AttributeChanges, Attributes, Device, FileKind, ParseDeviceError, SPARSE_SIZE_MIN, without_set_id,
};
pub use fs::change::{Change, Content, Create, NewInode, Removal, Rename, RenameMode, XattrMode};
pub use fs::extent::{
    BLOCK_LENGTH_MAX, BlockPart, BlockRange, Extent, FILE_TAILS_LENGTH_MAX, FileExtent, INLINE_LENGTH_MAX, NewExtent,
    PACKED_SPAN, PublishedExtent, ReplicaSet, Seek, TAIL_LENGTH_MAX, Tail,
};
pub use fs::lease::{
    ACQUIRED_LEASES_MAX, Headroom, LEASE_VALIDITY, LEASED_LINKS_MAX, LEASES_MAX, LeaseConflict, LeaseMode,
    LeaseOperation, LogPosition, LoggedChange, Precondition, Recall, ResumedLog,
};
pub use fs::lock::{HeldLock, LOCK_LEASE, Lock, LockKind, LockMode, LockRange};
pub use fs::name::{
    NAME_LENGTH_MAX, Name, NameError, SYMLINK_LENGTH_MAX, XATTR_CAPABILITY, XATTR_NAME_LENGTH_MAX,
    XATTR_VALUE_LENGTH_MAX, XATTRS_MAX,
};
pub use fs::path::{RelativePath, path_components, path_is_within, paths_overlap};
pub use fs::quota::{Account, FileOwner, Limits, Quota, QuotaOperation, QuotaState, Resource};
pub use fs::range::{Append, CLONE_ALIGNMENT, Clearing, CloneRange, Rewrite};
pub use fs::removed::RemovedDirectory;
pub use fs::snapshot::{Snapshot, SnapshotRoot, SnapshotState};
pub use id::{
    BlockId, ClusterId, Digest, Epoch, Fence, Generation, Incarnation, JobId, Lin, NodeId, PgId, PgVersion, PolicyId,
    PoolId, RepositoryId, Revision, ScheduleId, SessionId, SetId, SiteId, SnapshotId, VolumeId,
};
pub use operation::{Batch, JobOperation, NewNode, Operation, Outcome, Registration, Request, RequestKey};
pub use record::{Condition, ConditionFault, Record, RecordUpdate, RecordWrite, Stored};
pub use text::{is_deceptive, plural, rounded_bytes, shell_word};
pub use time::Timestamp;
