//! The code that real and simulated clusters share, and the traits that each of these two backends implements.
//!
//! Tests import nothing from here. A backend's `Cluster` is an alias of [`Cluster`], its `Cli` dereferences to
//! `dyn` [`Runner`], and its `Daemon` to `dyn` [`Node`]. Each backend can thus add methods of its own, such as signals
//! or machines.

mod cluster;
mod node;
mod output;
mod runner;

pub use cluster::{Backend, Cluster, Pace};
pub use node::{CONSOLE_OFF, Node, configuration};
pub use output::Output;
pub use runner::{Arguments, PASSPHRASE, Runner};
