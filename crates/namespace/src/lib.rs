//! The replicated state machine: the tree with its snapshots and its change index, and the cluster's own records.
//!
//! Every node feeds the same log to a [`Store`] and so has the same rows: nothing here reads a clock, draws a random
//! number or depends on the order of a hash map. Reads go through a [`View`], which does not move.
//!
//! # What it relies on
//! RocksDB's atomic batches, snapshots and `atomic_flush`; entries that come in the order of the log, each once; times
//! and keys that came in with the operations. It is not the log: it runs without a WAL.
//!
//! # Order of durable steps
//! One call of [`Store::apply`] is one batch in memory, or several if there is much work, or the state in between is to be
//! compared; how far it goes is a row of each batch. [`Store::flush`] makes all families durable at once, and gives the index up to which the
//! log may be purged then.
//!
//! # A crash
//! Before a flush has succeeded, the store comes back as the flush before it left it, and the log has the rest. In the
//! midst of a batch, nothing of the batch is there. While a checkpoint is made, its directory is incomplete and to be
//! removed by whoever wanted it.
//!
//! # Limits
//! A batch is held in memory twice. How many rows its entries may touch is bounded here; how many bytes they carry is the
//! caller's to bound. FORMAT.md beside this crate has the limits of
//! what is stored, and every key, row and invariant.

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
