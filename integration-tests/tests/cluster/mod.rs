//! Nodes and disks: failures, growth, placement and monitoring.

mod alert_codes;
mod alerts;
mod damaged_metadata;
mod erasure;
mod failing_disk;
mod failover;
mod failures;
mod mail;
mod monitoring;
mod placement;
mod power;
mod rebalancing;
mod runbooks;
