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
//! | `session` | client sessions, open handles, advisory locks |
//! | `quota` | usage accounting and quota enforcement |
//! | `snapshot` | snapshots, pins, the change index |
//! | `blocks` | block publication, garbage collection, missing replicas |
//! | `topology` | nodes, placement groups, backfill |
//! | `fs` | file system operations |
//! | `backup` | sites, policies, schedules, jobs |
//! | `audit` | the audit log |
//! | `check` | the invariant checker (fsck) |
//! | `view` | the read API |
//! | `apply` | [`Store`]: log entries in, results out |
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

mod accounts;
mod allowance;
mod apply;
mod audit;
mod changes;
mod check;
mod comparison;
mod copies;
#[doc(hidden)]
pub mod damage;
mod database;
#[doc(hidden)]
pub mod decoders;
mod depth;
mod error;
mod extents;
mod family;
mod formats;
mod gaps;
mod genesis;
mod history;
mod holds;
mod index;
mod inode;
mod job;
mod joining;
mod keys;
mod known;
mod locks;
mod meta;
mod ops;
mod orphans;
mod overlay;
mod pins;
mod places;
mod publish;
mod quota_ways;
mod read;
mod rows;
mod scopes;
mod searches;
mod session;
mod store;
mod tables;
mod tails;
mod time;
mod transaction;
mod tree;
mod view;

pub use allowance::is_quick;
pub use changes::ChangeFlags;
pub use check::Fault;
pub use comparison::{Compared, LastComparison};
pub use error::{Failure, StoreError, Trouble};
pub use family::Family;
pub use formats::FORMATS;
pub use genesis::GENESIS;
pub use rows::Usage;
pub use session::LEASE_TICKS;
pub use store::{Applied, Entry, MembershipChange, Results, Store};
pub use time::{TIME_SLACK, TimeJump};
pub use view::{
    Backlog, Change, ChangeCursor, ChangePage, DirectoryEntry, File, NamedLock, Repair, Runs, Scan, SessionState,
    Sought, StoredContent, View,
};
