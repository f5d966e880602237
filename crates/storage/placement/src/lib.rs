//! Placement policy: decides which volumes store which data. Pure and deterministic; performs no I/O.
//!
//! - [`spread()`] lays out the placement groups of the first pool.
//! - [`PlacementMap`] chooses the placement group for new blocks.
//! - [`excluded_members()`] tells which members of a group may not receive them.
//! - [`Topology`] describes the cluster. From it follow the next replica moves ([`Topology::plan`]), the redundancy of
//!   the data ([`Topology::redundancy`]) and the usable space ([`Topology::usable_space`]).
//! - [`choose_sites()`] chooses the sites for the copies of a backup.

mod classes;
mod exclusion;
mod map;
mod plan;
mod redundancy;
mod sites;
mod spread;
mod topology;

pub use classes::Classes;
pub use exclusion::excluded_members;
pub use map::{Group, PlacementKey, PlacementMap, SmallFileStripes};
pub use plan::{Division, DrainError, Plan, SizeFloor};
pub use redundancy::{LocationRisk, Redundancy};
pub use sites::{FailureDomain, SiteConflict, choose_sites};
pub use spread::spread;
pub use topology::{Disposition, Shortfall, Space, Topology, Volume};
