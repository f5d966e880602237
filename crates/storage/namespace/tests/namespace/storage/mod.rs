//! Where blocks are: publication, replicas, placement and garbage collection.

mod backfill;
mod blocks;
mod digests;
mod erasure;
mod orphans;
mod replica_histories;
mod replicas;
mod rules;
