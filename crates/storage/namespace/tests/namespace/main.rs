//! Black-box tests of the state machine, in one binary so that RocksDB is linked once.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a test fails by panicking"
)]

mod audit;
mod bounds;
mod clients;
mod cluster;
mod consistency_checks;
mod data;
mod durability;
mod file_audit;
mod fixture;
mod format_doc;
mod histories;
mod large_histories;
mod model;
mod quotas;
mod rejections;
mod sessions;
mod snapshots;
mod standby;
mod storage;
mod times;
mod tree;
