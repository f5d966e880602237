//! Tests that run real daemons on loopback and drive them through the `client` crate.

#![expect(clippy::indexing_slicing, clippy::panic, clippy::unwrap_used, reason = "test helpers fail by panicking")]
#![expect(clippy::disallowed_methods, reason = "tests inspect real files and processes")]

mod address_changes;
mod appending;
mod audit;
mod backups;
mod bootstrap;
mod consistency;
mod corrupt_state;
mod failed_volumes;
mod fetching;
mod files;
mod full_disk;
mod grpcurl;
mod harness;
mod idempotency;
mod joining;
mod kills;
mod leases;
mod listeners;
mod low_space;
mod missing_identity;
mod open_files;
mod orphans;
mod overwriting;
mod paused_leader;
mod placement;
mod proxy;
mod quotas;
mod rejections;
mod repair;
mod replica_writes;
mod requests;
mod routing;
mod secrets;
mod sessions;
mod shutdown;
mod sites;
mod snapshots;
mod space;
mod two_volumes;
mod updates;
