//! Nodes and disks: failures, growth, placement and monitoring.

mod alert_codes;
mod alerts;
mod billing;
mod damaged_metadata;
mod erasure;
mod failing_disk;
mod failover;
mod failures;
mod mail;
mod membership;
mod monitoring;
mod placement;
mod power;
mod rebalancing;
mod rollbacks;
mod runbooks;
mod scrub;
mod space;
mod take_back;
