//! Helpers that tests of several areas use. The cluster fixture and the CLI's helpers are in `testkit::cluster`.

#![allow(dead_code, unused_imports, reason = "real and simulated tests each use a part of the same helpers")]

pub mod accounts;
mod clocks;
mod common;
mod lease_holder;
mod lossy_disk;
mod webhook;

use testkit::cluster::{Cli, wait_for};

pub use clocks::{WallClock, cluster_with_clocks, nodes_with_clocks};
pub use common::{
    PROMPT_ALERTS, assert_complete, assert_same, create, files_under, plant_dangling_xattr, snapshots, write_random,
};
pub use lease_holder::Holder;
pub use lossy_disk::LossyDisk;
pub use webhook::Webhook;
