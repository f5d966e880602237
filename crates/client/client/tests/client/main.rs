//! Tests of the client against a fake cluster with fault injection.

#![expect(clippy::panic, clippy::unwrap_used, reason = "test helpers report failures by panicking")]

mod clone;
mod cluster;
mod large_changes;
mod placement;
mod publish;
mod put;
mod read;
mod sessions;
