//! The mechanisms that background work shares: access to the replicated [`State`], and long-running [`job`]s.
//!
//! Nothing here depends on Raft or the network, so code that builds on it can be tested without a cluster.

#[cfg(test)]
mod fixture;
pub mod job;
pub mod secrets;
mod state;

pub use state::{By, State, StateError};
