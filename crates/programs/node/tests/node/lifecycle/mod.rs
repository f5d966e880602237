//! Nodes that start, join, stop, crash and lose their state.

mod address_changes;
mod bootstrap;
mod consistency;
mod corrupt_state;
mod joining;
mod kills;
mod missing_identity;
mod open_files;
mod paused_leader;
pub mod shutdown;
