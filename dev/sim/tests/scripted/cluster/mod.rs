//! Nodes and disks: failures, growth, placement and monitoring.

mod failures;
mod fsck;
mod membership;
mod placement;
mod power;
mod rollbacks;
mod runbooks;
mod scrub;
mod space;
mod take_back;
