//! Helpers that tests of several areas use. The cluster fixture and the CLI's helpers are in `sim::cluster`.

#![allow(dead_code, unused_imports, reason = "real and simulated tests each use a part of the same helpers")]

mod certificate;
mod clocks;
#[path = "../../../../../integration-tests/tests/support/common/mod.rs"]
mod common;
mod lease_holder;
mod webhook;

use sim::cluster::{Cli, Cluster, Runtime, eventually, free_ports, patient, wait_for};

use certificate::open_channel;
pub use clocks::{WallClock, cluster_with_clocks, nodes_with_clocks};
pub use common::{
    Certificate, Holder, PROMPT_ALERTS, assert_complete, assert_same, create, credentials, failing_disk, files_under,
    nfs, plant_dangling_xattr, recovery, repository, runbooks, snapshots, write_random,
};
pub use webhook::Webhook;
