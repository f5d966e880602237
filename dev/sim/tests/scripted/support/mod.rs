//! Helpers that tests of several areas use. The cluster fixture and the CLI's helpers are in `sim::cluster`.

#![allow(dead_code, unused_imports, reason = "real and simulated tests each use a part of the same helpers")]

mod certificate;
mod clocks;
#[path = "../../../../../integration-tests/tests/support/common.rs"]
mod common;
mod lease_holder;
mod webhook;

use sim::cluster::{Cli, wait_for};

pub use certificate::Certificate;
pub use clocks::{WallClock, cluster_with_clocks, nodes_with_clocks};
pub use common::{
    PROMPT_ALERTS, assert_complete, assert_same, create, files_under, plant_dangling_xattr, snapshots, write_random,
};
pub use lease_holder::Holder;
pub use webhook::Webhook;
