//! Turns the difference between two snapshots into work units.
//!
//! [`membership`] decides which inodes are in the backup set, the [`planner`] nominates those that may have changed,
//! and the [`unit_builder`] groups them into units. Large files are split by range, and each unit prefers the node that
//! stores its blocks. Units wait in a [`spool`] until a worker pulls them.

mod error;
mod membership;
mod pieces;
mod planner;
mod replica_map;
mod roots;
pub mod spool;
mod unit;
mod unit_builder;
mod walk;

pub use error::PlanError;
pub use membership::{Membership, left_out_files, members};
pub use pieces::{Piece, Pieces, inode_record, piece_fingerprint};
pub use planner::{PlanTotals, Planner};
use replica_map::ReplicaMap;
pub(crate) use roots::{is_within, path_of, resolve_roots};
pub use spool::{SpoolPosition, SpoolReader, UnitSpool};
pub use unit::{Item, Unit, UnitName};
pub use unit_builder::UnitOptions;
use unit_builder::{Nomination, UnitBuilder};
pub(crate) use walk::{Descent, Visit, walk};
