//! The backend of `testkit::cluster::interface` on virtual time. A call advances the world until it returns.
//!
//! A test moves here by importing these names, and wrapping its body in [`simulate`].

#![allow(clippy::panic, reason = "these helpers are assertions")]

mod command;
mod daemon;
mod executor;
mod fixture;
mod image;
pub mod patient;
mod runner;
mod tcp;
mod wait;

use std::cell::RefCell;

pub use testkit::cluster::{Arguments, ClusterError, Output, PASSPHRASE};

pub use self::command::Command;
pub use self::daemon::Daemon;
pub use self::executor::Runtime;
pub use self::fixture::Cluster;
pub use self::runner::Cli;
pub use self::tcp::{TcpStream, free_ports};
pub use self::wait::{eventually, sleep, wait_for};
use crate::services::Sites;
use crate::{Failure, Machine, World};

thread_local! {
    static CURRENT: RefCell<Option<World>> = const { RefCell::new(None) };
    /// The machines of the nodes of each cluster, oldest cluster first.
    static CLUSTERS: RefCell<Vec<Vec<Machine>>> = const { RefCell::new(Vec::new()) };
}

/// Runs a test in a world of its own, whose seed depends on the test's name and on `testkit::seed`.
///
/// # Panics
/// The test or a simulated process has panicked.
pub fn simulate(test: impl FnOnce() + Send) {
    // The first call reads the environment, and a simulated process does not see the real one.
    types::problem::is_wordless();
    let seed = testkit::seed().child(std::thread::current().name().unwrap_or_default()).u64();
    World::run(seed, |current| within(current, test));
}

/// Lets `script` use the helpers of this module in a new world.
pub(crate) fn within<T>(current: &World, script: impl FnOnce() -> T) -> T {
    struct Leave;
    impl Drop for Leave {
        fn drop(&mut self) {
            CURRENT.set(None);
            CLUSTERS.set(Vec::new());
        }
    }
    CURRENT.set(Some(current.clone()));
    let _leave = Leave;
    Sites::install(current);
    script()
}

/// Returns the world of the running test, for faults and for further machines.
///
/// # Panics
/// The caller is not inside [`simulate`].
pub fn world() -> World {
    CURRENT.with_borrow(Clone::clone).expect("the test runs inside `simulate`")
}

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        Self::new("command", error)
    }
}
