//! Garbage collection of block replicas on this node.
//!
//! `freed` deletes the replicas that the replicated state lists as freed. `orphans` finds those on the volumes that
//! it does not list at all. Both wait out a quarantine first, except for the blocks of failed writes (`new_blocks`).

mod freed;
mod new_blocks;
mod orphans;

pub use freed::FreedCollector;
pub use orphans::{OrphanCollector, RemovalLocks};
