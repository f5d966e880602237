//! Clusters of real `holdfastd` processes on loopback.
//!
//! Each node has a temporary directory with its configuration, data, volume, admin socket and log. Dropping the
//! [`Cluster`] kills all processes and, if the test failed, prints the end of each log.
//!
//! Tests wait for conditions with a deadline ([`wait_for`]), never for a fixed time.
//!
//! Whatever does not depend on real processes is in [`interface`], which the simulator implements too.

mod cli;
mod daemon;
mod error;
pub mod interface;
mod ports;
mod processes;
mod programs;
mod wait;

pub use cli::Cli;
pub use daemon::Daemon;
pub use error::ClusterError;
pub use interface::{Arguments, Output, PASSPHRASE};
pub use ports::free_ports;
pub use processes::Cluster;
pub use programs::Programs;
pub use wait::{eventually, wait_for, wait_until_stopped};
