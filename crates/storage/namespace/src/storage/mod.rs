//! The storage engine beneath the state machine.
//!
//! Operations write to a [`transaction`], which buffers one write batch in an [`overlay`] on the [`database`]. Views
//! read a RocksDB snapshot instead. Both implement [`database::Rows`], on which [`read`], [`history`] and [`tree`]
//! build typed, versioned and path-level lookups.

mod ancestors;
pub mod budget;
pub mod cache;
#[doc(hidden)]
pub mod damage;
pub mod database;
pub mod event_cache;
mod gaps;
pub mod genesis;
pub mod hasher;
pub mod history;
pub mod inode;
pub mod keepers;
pub mod meta;
pub mod overlay;
pub mod read;
mod read_ahead;
pub mod record_cache;
pub mod shared_caches;
pub mod transaction;
pub mod tree;
pub mod write_feed;

pub use database::{Database, DbSnapshot, Direction, Pair, Pairs, Rows};
pub use history::{
    HISTORIES, KeyAndVersion, ReadPoint, Version, history_key, revision_of, split_history_key, version, versions,
    versions_down,
};
pub use inode::Inode;
pub use read::{Read, count, decode_key, decode_row};
pub use shared_caches::access_lists;
pub use transaction::{ApplyState, PendingUsage, Retired, Transaction, Writes};
