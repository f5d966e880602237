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
pub mod digests;
pub mod event_cache;
mod gaps;
pub mod genesis;
pub mod hasher;
pub mod history;
pub mod inode;
mod link_hints;
pub mod list_cache;
pub mod meta;
pub mod overlay;
pub mod read;
mod read_ahead;
pub mod record_cache;
pub mod transaction;
pub mod tree;
