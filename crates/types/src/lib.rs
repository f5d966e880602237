//! The words of Holdfast as types: identifiers, attributes, extents, operations and their outcomes.
//!
//! No I/O, no clock and no randomness live here. The glossary in `ARCHITECTURE.md` is the list of these words; one word
//! names one thing. What is persisted or sent has its byte format elsewhere: in `wire` for messages between processes,
//! in `namespace` for the log and the state store, in `repo` for what lies at a site.

mod attributes;
mod audit;
mod backup;
mod block_part;
mod change;
mod cluster;
mod comparison;
mod copy;
mod errno;
mod error;
mod error_kind;
mod extent;
mod id;
mod lock;
mod name;
mod operation;
mod policy;
mod quota;
mod range;
mod refusal;
mod schedule;
mod site_settings;

pub use attributes::{AttributeChanges, Attributes, Device, FileKind, NoDevice, Timestamp};
pub use audit::{Act, Action, AuditRecord, Author, Forgotten, Principal};
pub use backup::{CommitReference, CommitTicket, Job, JobPhase, JobTotals, ObjectReport, Shrinkage, Site, SiteState};
pub use block_part::{BlockPart, BlockRange};
pub use change::{Change, Content, Create, NewInode, Removal, Rename, RenameMode, XattrMode};
pub use cluster::{Node, PlacementGroup, Pool, Replica, ReplicaChange, ReplicaState, Snapshot, SnapshotState};
pub use comparison::{Comparison, Suspicion};
pub use copy::{CopyOperation, FreedCopy, ShortCopy};
pub use errno::Errno;
pub use error::OperationError;
pub use error_kind::ErrorKind;
pub use extent::{
    BLOCK_LENGTH_MAX, Extent, INLINE_LENGTH_MAX, NewExtent, PublishedExtent, ReplicaSet, Run, Seek, TAIL_LENGTH_MAX,
    Tail,
};
pub use id::{
    BlockId, ClusterId, Digest, Epoch, Fence, Generation, Incarnation, JobId, Lin, NodeId, PgId, PgVersion, PolicyId,
    PoolId, RepositoryId, Revision, ScheduleId, SessionId, SetId, SiteId, SnapshotId, VolumeId,
};
pub use lock::{Lock, LockKind, LockMode, LockRange, TakenLock};
pub use name::{
    NAME_LENGTH_MAX, Name, NameError, SYMLINK_LENGTH_MAX, XATTR_CAPABILITY, XATTR_NAME_LENGTH_MAX,
    XATTR_VALUE_LENGTH_MAX, XATTRS_MAX,
};
pub use operation::{Batch, JobOperation, NewNode, Operation, Outcome, Registration, Request, RequestKey};
pub use policy::{Policy, PolicySpec, SetDefinition};
pub use quota::{Account, Limits, Quota, QuotaOperation, QuotaState, Resource};
pub use range::{Append, CLONE_ALIGNMENT, Clearing, CloneRange, Rewrite};
pub use refusal::{
    CloneFault, CommitPart, ExtentFault, JobStep, PhaseFault, Quantity, RecordKind, UnknownNumber, UseKind,
};
pub use schedule::{
    Health, Retention, RunFailure, Schedule, ScheduleOperation, ScheduleSpec, ScheduleState, ScheduledRun,
    ScheduledTask, SnapshotSchedule,
};
pub use site_settings::SiteSettings;
