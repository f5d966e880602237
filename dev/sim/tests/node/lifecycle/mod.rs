//! Nodes that start, join, stop, crash and lose their state.

mod address_changes;
mod bit_flips;
mod bootstrap;
mod consistency;
mod joining;
mod missing_identity;
mod paused_leader;
pub mod shutdown;
