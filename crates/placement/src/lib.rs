//! Placement policy: decides which volumes store which data. Pure and deterministic; performs no I/O.
//!
//! - [`spread()`] lays out the placement groups of a new pool.
//! - [`PlacementMap`] chooses the placement group for new blocks.
//! - [`reassign()`] chooses new volumes for lost replicas.
//! - [`choose_sites()`] chooses the sites for the copies of a backup.

mod map;
mod reassign;
mod sites;
mod spread;

pub use map::{Group, PlacementKey, PlacementMap};
pub use reassign::{Candidate, Reassignment, reassign};
pub use sites::{FailureDomain, SiteConflict, choose_sites};
pub use spread::spread;
