//! Garbage collection of block replicas on this node.
//!
//! `freed` deletes the replicas that the replicated state lists as freed. `orphans` finds those on the volumes that
//! it does not list at all. Both wait out a quarantine first, except for the blocks of failed writes (`new_blocks`).
//! Neither deletes what a [hold](control::hold) covers. `revert` sets one if the metadata is older than the volumes.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

mod freed;
mod hold_meter;
mod new_blocks;
mod orphans;
mod revert;

pub use freed::FreedCollector;
pub use hold_meter::HoldMeter;
pub use orphans::{OrphanCollector, RemovalLocks};
pub use revert::{OnceChecked, RevertGuard};
pub(crate) use revert::{PLANTED_BUG as UNNOTICED_REVERT, Stamp, hold_for_diverged};

/// Records the outcome of a collector's pass.
fn report_pass(passes: &mut runtime::TaskReporter, failure: Option<String>) {
    match failure {
        Some(message) => _ = passes.failed(&message),
        None => passes.succeeded(),
    }
}
