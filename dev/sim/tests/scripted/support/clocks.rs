//! Nodes whose wall clocks a test sets.

use std::cell::Cell;

use sim::Machine;
use sim::cluster::Cluster;

const NANOSECONDS_PER_HOUR: i64 = 3_600_000_000_000;

/// The wall clock of a node's machine, which the commands on that machine read too.
pub struct WallClock {
    machine: Machine,
    hours: Cell<i32>,
}

impl WallClock {
    /// Offsets the clock from the world's time.
    pub fn set_offset(&self, hours: i32) {
        self.machine.jump_clock(i64::from(hours - self.hours.replace(hours)) * NANOSECONDS_PER_HOUR);
    }
}

/// Forms a cluster of three nodes, and returns it with their clocks.
pub fn cluster_with_clocks() -> (Cluster, Vec<WallClock>) {
    nodes_with_clocks(3, "")
}

/// Like [`cluster_with_clocks`], with any number of nodes, and TOML tables appended to their configurations.
pub fn nodes_with_clocks(nodes: usize, tables: &str) -> (Cluster, Vec<WallClock>) {
    let cluster = Cluster::formed_with(nodes, tables).unwrap();
    let clocks = cluster.nodes().iter().map(|node| WallClock { machine: node.machine().clone(), hours: Cell::new(0) });
    let clocks = clocks.collect();
    (cluster, clocks)
}
