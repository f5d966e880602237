//! Tests that run real daemons on loopback and drive them through the `client` crate.
//!
//! A test that needs no real process belongs in `dev/sim/tests/node`.

#![expect(clippy::indexing_slicing, clippy::panic, clippy::unwrap_used, reason = "test helpers fail by panicking")]
#![expect(clippy::disallowed_methods, reason = "tests inspect real files and processes")]

mod api;
mod blocks;
mod harness;
mod lifecycle;
