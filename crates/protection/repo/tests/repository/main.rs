//! Integration tests for writing and reading repositories.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "clippy allows these in test functions, but not in shared helpers"
)]

mod check;
mod damage;
mod export;
#[path = "../../../site/tests/faulty/mod.rs"]
mod faulty;
mod fixture;
mod invalid;
mod joins;
mod keys;
mod limits;
mod merging;
mod model;
mod rebuild;
mod requests;
mod rereads;
mod round_trip;
mod size;
mod sweep;
