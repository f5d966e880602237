//! Nodes and disks: failures, growth, placement and monitoring.

mod clocks;
mod failures;
mod fsck;
mod idle;
mod membership;
