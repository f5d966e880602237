//! Raft snapshot transfer for members whose next entry has been purged.
//!
//! A snapshot is a RocksDB checkpoint ([`crate::state::Checkpoint`]), sent file by file. The leader caches the newest
//! one ([`cache`]) and retains the log after it ([`lagging`]); the follower stores and verifies it ([`receiver`]).

mod bare;
mod cache;
mod lagging;
mod receiver;

pub use bare::{BareSnapshot, BareState};
pub(crate) use cache::SnapshotCache;
pub(crate) use lagging::LaggingMembers;
pub(crate) use receiver::{Chunk, SnapshotReceiver};

/// The snapshot chunk size: small enough for any transport, large enough to amortize the round trip.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;
