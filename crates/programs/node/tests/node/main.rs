//! Tests that run real daemons on loopback and drive them through the `client` crate.

#![expect(clippy::indexing_slicing, clippy::panic, clippy::unwrap_used, reason = "test helpers fail by panicking")]
#![expect(clippy::disallowed_methods, reason = "tests inspect real files and processes")]

mod api;
mod backup;
mod blocks;
mod files;
mod harness;
mod lifecycle;
mod proxy;
