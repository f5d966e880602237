//! Faults of the network.

use std::time::Duration;

use super::NodeFault;
use crate::{DEFAULT_LATENCY, Fault, Machine, Run};

/// One direction between two machines.
struct Link {
    from: Machine,
    to: Machine,
}

/// Returns the links from each machine in `from` to each other one in `to`.
fn links(from: &[Machine], to: &[Machine]) -> Vec<Link> {
    let all = from.iter().flat_map(|from| to.iter().map(move |to| Link { from: from.clone(), to: to.clone() }));
    all.filter(|link| link.from.name() != link.to.name()).collect()
}

fn both_ways(left: &[Machine], right: &[Machine]) -> Vec<Link> {
    links(left, right).into_iter().chain(links(right, left)).collect()
}

fn node_machines(run: &Run) -> Vec<Machine> {
    (0..run.nodes.count()).map(|node| run.nodes.machine(node).clone()).collect()
}

fn hold(run: &Run, links: &[Link]) {
    links.iter().for_each(|link| run.world.hold(&link.from, &link.to));
}

fn release(run: &Run, links: &[Link]) {
    links.iter().for_each(|link| run.world.release(&link.from, &link.to));
}

/// Separates some nodes from the others, in both directions or in one, or cuts a single link. Clients still reach all nodes.
#[derive(Default)]
pub struct Partition {
    held: Vec<Link>,
}

impl Fault for Partition {
    fn inject(&mut self, run: &Run) -> bool {
        let mut left = node_machines(run);
        left.rotate_left(run.any_node());
        let mut right = left.split_off(1 + run.seed.below(run.nodes.count() as u64 - 1) as usize);
        let shape = run.pick(&["partition", "partition", "one-way-partition", "cut-link"]);
        if shape == "cut-link" {
            left.truncate(1);
            right.truncate(1);
        }
        self.held = if shape == "one-way-partition" { links(&left, &right) } else { both_ways(&left, &right) };
        hold(run, &self.held);
        run.world.count(shape);
        true
    }

    fn heal(&mut self, run: &Run) {
        release(run, &self.held);
    }
}

/// Separates one node from the others. Clients still reach it.
pub struct Isolation;

impl Isolation {
    fn links(run: &Run, node: usize) -> Vec<Link> {
        both_ways(std::slice::from_ref(run.nodes.machine(node)), &node_machines(run))
    }
}

impl NodeFault for Isolation {
    fn begin(&mut self, run: &Run, node: usize) {
        hold(run, &Self::links(run, node));
        run.world.count("partition");
    }

    fn end(&mut self, run: &Run, node: usize) {
        release(run, &Self::links(run, node));
    }
}

/// Separates a client's machine from all nodes, or only holds their responses.
#[derive(Default)]
pub struct CutOffClient {
    held: Vec<Link>,
}

impl Fault for CutOffClient {
    fn inject(&mut self, run: &Run) -> bool {
        let clients = run.client_machines();
        if clients.is_empty() {
            return false;
        }
        let client = [run.pick(&clients)];
        let nodes = node_machines(run);
        self.held = if run.seed.below(3) == 0 { links(&nodes, &client) } else { both_ways(&nodes, &client) };
        hold(run, &self.held);
        run.world.count("cut-off-client");
        true
    }

    fn heal(&mut self, run: &Run) {
        release(run, &self.held);
    }
}

/// Delays all traffic of one machine.
#[derive(Default)]
pub struct SlowLink {
    slowed: Vec<Link>,
}

impl Fault for SlowLink {
    fn inject(&mut self, run: &Run) -> bool {
        let machines = [node_machines(run), run.client_machines()].concat();
        let latency = Duration::from_millis(run.pick(&[20, 150, 800]));
        self.slowed = both_ways(&[run.pick(&machines)], &machines);
        self.slowed.iter().for_each(|link| run.world.set_latency(&link.from, &link.to, latency));
        run.world.count("slow-link");
        true
    }

    fn heal(&mut self, run: &Run) {
        self.slowed.iter().for_each(|link| run.world.set_latency(&link.from, &link.to, DEFAULT_LATENCY));
    }
}
