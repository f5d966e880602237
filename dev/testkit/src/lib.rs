//! Shared test utilities.
//!
//! - [`tree`] generates and modifies directory trees with awkward cases: non-UTF-8 names, holes, hard links, set-id
//!   bits and times before 1970.
//! - [`compare`] compares two trees, including metadata and holes.
//! - [`cluster`] runs clusters of `holdfastd` processes on loopback.
//! - [`cloud`] runs object stores on loopback and injects faults in front of them.
//! - [`power`] simulates power loss on a disk.
//!
//! Except for [`power`], which hooks into `runtime`, this crate uses real files, processes and clocks directly, because
//! it checks what the operating system ends up with.

#![allow(clippy::disallowed_methods, reason = "tests use real files, processes and clocks")]

pub mod cloud;
pub mod cluster;
pub mod compare;
mod error;
mod inode;
mod messages;
pub mod power;
mod seeds;
mod skip;
mod small_disk;
mod tasks;
pub mod tree;

pub use error::{FileOperation, TestkitError};
pub use messages::{record_message, says};
pub use seeds::{noise, number, rounds, seed, seeds, steps, uses_fixed_seeds};
pub use skip::skip;
pub use small_disk::SmallDisk;
pub use tasks::tasks;
