//! An in-memory FUSE file system that loses unsynced data on simulated power loss.
//!
//! Real processes, including RocksDB, run on it. Its disk can be cloned at any moment, and [`testkit::power`] computes
//! what a power loss would leave.

mod mount;

pub use mount::{Mount, MountError};
