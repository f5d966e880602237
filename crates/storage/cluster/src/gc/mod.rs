//! Garbage collection of block replicas on this node.
//!
//! `freed` deletes the replicas that the replicated state lists as freed. `orphans` finds those on the volumes that
//! it does not list at all. Both wait out a quarantine first, except for the blocks of failed writes (`new_blocks`).
//! `revert` suspends both while the metadata is older than the volumes.

mod freed;
mod new_blocks;
mod orphans;
mod revert;

pub use freed::FreedCollector;
pub use orphans::{OrphanCollector, RemovalLocks};
pub use revert::{RevertGuard, RevisionRecorder, UnlessReverted, accept_revert, revert_alert};
