//! Black-box tests of the state machine, in one binary so that RocksDB is linked once.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a test fails by panicking"
)]

mod audit;
mod backfill;
mod blocks;
mod budget;
mod changes;
mod clients;
mod clones;
mod cluster;
mod consistency_checks;
mod costs;
mod depths;
mod durability;
mod fixture;
mod format_doc;
mod handles;
mod histories;
mod holes;
mod large_histories;
mod leases;
mod limits;
mod locks;
mod model;
mod orphans;
mod patches;
mod pins;
mod quota_histories;
mod quotas;
mod rejections;
mod replica_histories;
mod replicas;
mod rules;
mod scale;
mod sessions;
mod snapshots;
mod tails;
mod times;
mod tree;
mod truncate;
