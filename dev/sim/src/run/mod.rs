//! Random runs: a seed picks a cluster, workloads and faults. After the faults are healed, the workloads check their results.

use crate::{Failure, Nodes, World};

/// A formed cluster, on which workloads and faults act.
#[derive(Clone)]
pub struct Run {
    /// The world that holds the cluster.
    pub world: World,
    /// The nodes.
    pub nodes: Nodes,
}

/// Something that goes wrong for a while. Its methods run between steps, outside any process.
pub trait Fault {
    /// Begins the fault, and returns whether it could. Calls [`World::count`] once the fault takes effect.
    ///
    /// [`Fault::heal`] is called before the next injection, and only if this returned `true`.
    fn inject(&mut self, run: &Run) -> bool;

    /// Ends the fault.
    fn heal(&mut self, run: &Run);
}

/// Clients that use the cluster during the faults. Its methods run between steps, outside any process.
pub trait Workload {
    /// Sets up on the healthy cluster, and starts the processes that run during the faults.
    ///
    /// # Errors
    /// The setup has failed.
    fn start(&mut self, run: &Run) -> Result<(), Failure>;

    /// Runs every 100 ms of virtual time during the faults. It must not advance the world.
    ///
    /// # Errors
    /// An invariant is violated.
    fn tick(&mut self, _run: &Run) -> Result<(), Failure> {
        Ok(())
    }

    /// Stops the workload's processes and checks their results. All faults are healed, and the cluster is ready.
    ///
    /// # Errors
    /// A promise was broken.
    fn check(&mut self, run: &Run) -> Result<(), Failure>;
}
