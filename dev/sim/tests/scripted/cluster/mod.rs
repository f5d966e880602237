//! Nodes and disks: failures, growth, placement and monitoring.

pub mod alert_codes;
mod alerts;
mod billing;
mod block_digests;
mod clocks;
mod clones;
pub mod damaged_metadata;
mod disk_commands;
mod diverged;
mod erasure;
mod failing_disk;
mod failures;
pub mod format_level;
mod fsck;
mod holds;
mod idle;
mod membership;
mod placement;
mod power;
mod rebuild;
pub mod rollbacks;
pub mod runbooks;
mod scrub;
mod space;
mod status;
mod streams;
mod take_back;
