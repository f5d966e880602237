//! Black-box tests of a volume, through its public API and its files.

#![allow(clippy::indexing_slicing, clippy::print_stdout, clippy::unwrap_used, reason = "test code")]

mod basics;
mod compaction;
mod compaction_crash;
mod crash;
mod damage;
mod full_disk;
mod index;
mod model;
mod power;
mod reconciliation;
mod streams;
mod support;
