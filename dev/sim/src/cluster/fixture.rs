//! The simulator's backend of the test cluster.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use testkit::cluster::interface::{self, Backend, Pace};

use super::{CLUSTERS, Cli, ClusterError, Daemon, patient, wait_for, world};
use crate::{Failure, Nodes};

/// Nodes on machines of their own, and a machine `admin`, on which `cli_without_cluster` runs.
///
/// The first cluster of a world works in the world's directory, and the second in `cluster2` below it.
pub type Cluster = interface::Cluster<Simulated>;

/// Runs nodes and commands as processes of the running test's world.
#[derive(Debug, Default)]
pub struct Simulated;

impl Backend for Simulated {
    type Cli = Cli;
    type Daemon = Daemon;
    type Error = Failure;

    fn prepare(count: usize) -> Result<Cluster, Failure> {
        let world = world();
        let number = CLUSTERS.with_borrow(Vec::len) + 1;
        let (prefix, dir) = match number {
            1 => (String::new(), world.dir().to_owned()),
            _ => (format!("cluster{number}/"), world.dir().join(format!("cluster{number}"))),
        };
        let nodes = Nodes::prepare_in(&world, &prefix, count, "");
        CLUSTERS
            .with_borrow_mut(|clusters| clusters.push((0..count).map(|index| nodes.machine(index).clone()).collect()));
        let daemons = (0..count).map(|index| Daemon::new(&world, &nodes, index)).collect::<Result<_, _>>()?;
        let admin = world.add_machine(&format!("{prefix}admin"));
        Ok(Cluster::new(Self, daemons, Cli::without_socket(&world, &admin).based_in(&dir)))
    }

    fn start(daemon: &mut Daemon) -> Result<(), Failure> {
        daemon.start()
    }

    fn connect(cli: &Cli, socket: &Path) -> Cli {
        cli.on(socket)
    }

    fn wait_for<T, E: Display>(
        pace: Pace,
        what: &str,
        deadline: Duration,
        poll: impl FnMut() -> Result<T, E>,
    ) -> Result<T, ClusterError> {
        match pace {
            Pace::Eager => wait_for(what, deadline, poll),
            Pace::Patient => patient::wait_for(what, deadline, poll),
        }
    }
}
