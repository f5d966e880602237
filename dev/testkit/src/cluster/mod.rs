//! Clusters of real `holdfastd` processes on loopback.
//!
//! Each node has a temporary directory with its configuration, data, volume, admin socket and log. Dropping the
//! [`Cluster`] kills all processes and, if the test failed, prints the end of each log.
//!
//! Tests wait for conditions with a deadline ([`wait_for`]), never for a fixed time.

mod cli;
mod daemon;
mod dir;
mod error;
mod ports;
mod processes;
mod programs;
mod wait;

pub use cli::{Arguments, Cli, Output, PASSPHRASE};
pub use daemon::Daemon;
pub use error::ClusterError;
pub use ports::free_ports;
pub use processes::Cluster;
pub use programs::Programs;
pub use wait::{eventually, wait_for};
