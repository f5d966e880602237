//! The replicated state machine: the file system tree, its snapshots, and the cluster's own records.
//!
//! Every node applies the same Raft log to a [`Store`] and so holds identical rows. Nothing here reads a clock, uses
//! randomness or depends on hash map order. Reads go through an immutable [`View`].
//!
//! # Layout
//! Each module imports only from those listed above it.
//!
//! | module | contents |
//! | --- | --- |
//! | `schema` | column families, keys and rows |
//! | `storage` | RocksDB access, versioned reads, the apply transaction and its budget |
//! | `session` | client sessions, open handles, advisory locks, directory leases, change logs |
//! | `quota` | usage accounting, quota enforcement, allowances |
//! | `snapshot` | snapshots, pins, the change index |
//! | `blocks` | block publication, garbage collection, missing replicas |
//! | `rules` | the placement rules of directories |
//! | `topology` | nodes, placement groups, backfill |
//! | `fs` | file system operations |
//! | `access` | permission checks for the clients of exports; conflicts with leases |
//! | `backup` | sites, policies, schedules, jobs |
//! | `audit` | the audit log |
//! | `file_audit` | who changed, read or was denied which file; guarded changes |
//! | `check` | the invariant checker (fsck) |
//! | `view` | the read API |
//! | `apply` | [`Store`]: log entries in, results out |
//! | `closed` | [`ClosedStore`]: verifying a store that no one writes |
//!
//! # Durability
//! The store runs without a WAL and relies on RocksDB's atomic batches and `atomic_flush`. Each write batch includes
//! the applied index. [`Store::flush`] makes all families durable together and returns the index up to which the log
//! may be purged. After a crash the store reverts to the last completed flush, and the log supplies the rest. A
//! checkpoint interrupted by a crash is incomplete, and its creator must remove it.
//!
//! # Limits
//! A batch is held in memory twice. This crate bounds the rows that an entry may touch; the caller must bound its size
//! in bytes. FORMAT.md lists all keys, rows, limits and invariants.

mod access;
mod apply;
mod audit;
mod backup;
mod blocks;
mod check;
mod closed;
mod error;
mod file_audit;
mod fs;
#[cfg(feature = "fuzzing")]
#[path = "../tests/internal/fuzzing.rs"]
pub mod fuzzing;
mod quota;
mod record;
mod rules;
mod schema;
mod session;
mod snapshot;
mod storage;
mod topology;
mod view;

pub use access::{Accessor, Need};
pub use apply::{Applied, Entry, MembershipChange, PendingCheck, Prepared, Results, Store};
pub use audit::AuditRetention;
pub use backup::destinations::{Destination, Destinations};
pub use check::{CheckReport, Inconsistency};
pub use closed::{ClosedStore, TableSize};
pub use error::{DatabaseFault, Failure, StoreError};
pub use fs::fragmentation::{FragmentedRegion, Region, WINDOW_LENGTH, window_of};
pub use quota::allowance::Coverage;
pub use rules::InheritedRule;
pub use schema::change_flags::ChangeFlags;
pub use schema::family::Family;
pub use schema::rows::{FinalPermissions, HeldLeases, LastConsistencyCheck, LeaseCounts, Usage};
pub use schema::time::{CLOCK_SKEW_MAX, TIME_SLACK, TimeJump};
pub use session::leases::SMB_SERVER_LABEL;
pub use session::{DEFRAGMENTER_LABEL, GATEWAY_LABEL, LEASE_TICKS};
pub use storage::budget::{is_bounded_by_size, is_quick};
#[doc(hidden)]
pub use storage::damage;
pub use storage::database::CACHE_BYTES;
pub use storage::genesis::GENESIS;
pub use storage::write_feed::{RecentWrites, WrittenWindow};
pub use view::{
    Allowance, Backlog, Change, ChangeCursor, ChangePage, DirectoryEntry, ExtentSearch, File, FileExtents, Lease,
    MisplacedBlock, MovedPage, NamedLock, OutstandingRecall, PathChange, PlacementWalk, Repair, ReplicaCursor,
    RetainedSpace, Scan, SeekResult, SessionState, SpaceWalk, StoredContent, TieredPage, UncodedBlock, UsageWalk, View,
    Writer,
};
pub use view::{
    CandidatePage, FileAuditStatus, FileEventPage, GivenUpSearch, GroupSearch, Losses, LostCount, LostExtent, LostFile,
    LostPage, LostSample, OpenHandle, PlacedBlock, RangeExtents,
};

/// The names and versions of this crate's on-disk formats, for `--version`.
pub const FORMATS: [(&str, u32); 2] =
    [("state store", storage::meta::FORMAT), ("state row", schema::rows::ROW_VERSION as u32)];
