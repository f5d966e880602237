//! Tests of the simulator itself. Each uses a seed of its own, because runs of one seed wait for each other.

#![cfg(test)]
#![allow(clippy::disallowed_methods, reason = "these tests check what the replaced calls return")]

mod determinism;
mod network;
mod processes;
mod random;

use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
