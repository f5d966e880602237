//! Helpers that tests of several areas use. The cluster fixture and the CLI's helpers are in `testkit::cluster`.

#![allow(dead_code, unused_imports, reason = "real and simulated tests each use a part of the same helpers")]

pub mod accounts;
mod clocks;
mod common;
mod lease_holder;
mod lossy_disk;
mod webhook;

// Only the simulator has a separate way to wait for a state that lasts.
use testkit::cluster::{self as patient, Cli, Cluster, eventually, free_ports, wait_for};
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

pub use clocks::nodes_with_clocks;
pub use common::{
    Certificate, Holder, PROMPT_ALERTS, assert_complete, assert_same, create, credentials, failing_disk, files_under,
    nfs, plant_dangling_xattr, recovery, repository, runbooks, snapshots, write_random,
};
pub use lossy_disk::LossyDisk;
pub use webhook::Webhook;

async fn open_channel(endpoint: Endpoint) -> Channel {
    endpoint.connect().await.unwrap()
}
