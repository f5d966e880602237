//! Random runs on timed disks of mixed kinds, which become slow, fail and are rebuilt or replaced while nodes crash.

use std::time::Duration;

use super::pick;
use super::plan::{self, NewWorkload};
use super::random::inject_faults;
use crate::checkers::consistent;
use crate::cluster::Cli;
use crate::disk::{Timing, VOLUME};
use crate::faults::{Kill, OnNode, PowerLoss};
use crate::workloads::operator::{Operator, succeed};
use crate::workloads::{Files, Snapshots};
use crate::{Failure, Fault, Nodes, Run, Trouble, World};

/// The disks of each node.
const VOLUMES: [&str; 3] = ["volume/1", "volume/2", "volume/3"];
/// The disk that may replace one of them.
const NEW_VOLUME: &str = "volume/new";
/// How long the workloads run before a disk fails, and afterwards.
const PHASE: Duration = Duration::from_secs(12);

/// Performs the run with timed, slow and failing disks that the world's seed chooses.
///
/// # Errors
/// A checker has found a broken promise, or a process has panicked.
pub fn disks(world: &World) -> Result<(), Failure> {
    let seed = world.seed("disks");
    let nodes = Nodes::prepare(world, pick(&seed, &[3, 3, 4]), &plan::tables(&seed));
    (0..nodes.count()).for_each(|node| add_volumes(world, &nodes, node));
    let run = Run::form_from(world, nodes)?;
    let operator = Operator::new(&run, "disks", Duration::ZERO);
    operator.insist(&format!("pool set default --recovery-share {}", pick(&seed, &[5, 30, 100])), &[])?;
    if run.nodes.count() > 3 {
        operator.insist("pool set default --erasure 2+2 --erasure-after 0s", &[])?;
    }
    set_classes(&run, &operator)?;
    let chosen: [NewWorkload; 2] = [|run| Box::new(Files::new(run)), |run| Box::new(Snapshots::new(run))];
    let mut workloads = chosen.map(|create| create(&run));
    workloads.iter_mut().try_for_each(|workload| workload.start(&run))?;

    inject_faults(&run, PHASE, faults(), &mut workloads)?;
    consistent::converge(&run)?;
    set_classes(&run, &operator)?;
    let is_replaced = run.pick(&[true, false]);
    let disk = choose_disk(&run, !is_replaced || run.pick(&[true, false]));
    if is_replaced {
        start_replacement(&run, &disk)?;
    } else {
        operator.insist(&format!("disk remove {disk} --detach"), &[])?;
    }
    inject_faults(&run, PHASE, faults(), &mut workloads)?;
    if is_replaced {
        operator.insist("job wait disk-replace-1", &[])?;
    } else {
        operator.delete(&format!("disk remove {disk}"))?;
    }

    consistent::converge(&run)?;
    workloads.iter_mut().try_for_each(|workload| workload.check(&run))?;
    consistent::check(&run)
}

fn add_volumes(world: &World, nodes: &Nodes, node: usize) {
    let machine = nodes.machine(node);
    for volume in VOLUMES.into_iter().chain([NEW_VOLUME]) {
        std::fs::create_dir_all(machine.dir().join(volume)).expect("the machine's directory is writable");
        machine.device(volume).set_timing(usual_timing(world, node, volume));
    }
    nodes.reconfigure(node, &format!("{:?}", [VOLUME]), &format!("{VOLUMES:?}"));
}

/// Returns the timing of a disk while it has no fault.
fn usual_timing(world: &World, node: usize, volume: &str) -> Timing {
    // The workloads write little, so only a low rate makes a rebuild last until the next fault.
    pick(&world.seed(&format!("{volume} of node {node}")), &[Timing::SSD, Timing::HDD, Timing::HDD.with_rate(4 << 20)])
}

fn faults() -> Vec<Box<dyn Fault>> {
    vec![Box::new(SlowVolume::default()), Box::new(OnNode::new(Kill)), Box::new(OnNode::new(PowerLoss))]
}

/// Gives each disk a class, which is often wrong, and may set a rule that too few nodes can meet.
fn set_classes(run: &Run, operator: &Operator) -> Result<(), Failure> {
    let mut class = "";
    for node in 0..run.nodes.count() {
        for volume in VOLUMES {
            class = run.pick(&["ssd", "hdd"]);
            let dir = run.nodes.machine(node).dir().join(volume);
            run_on(run, node, &format!("disk add {} --class {class}", dir.display()))?;
        }
    }
    if run.pick(&[true, false, false]) {
        operator.insist(&format!("placement set / --class {class} --best-effort"), &[])?;
        run.world.count("class-rule");
    }
    Ok(())
}

/// Returns the arguments that name a disk. If it `fails`, all operations on it do until its node loses power.
fn choose_disk(run: &Run, fails: bool) -> String {
    let node = run.fragile_node();
    let dir = run.pick(&VOLUMES);
    run.drive(node).set_trouble(fails.then_some(Trouble::Errors { dir, one_in: 1 }));
    let machine = run.nodes.machine(node);
    format!("{} {}", machine.name(), machine.dir().join(dir).display())
}

fn start_replacement(run: &Run, disk: &str) -> Result<(), Failure> {
    let node = run.fragile_node();
    let dir = run.nodes.machine(node).dir().join(NEW_VOLUME);
    run.world.count("disk-replacement");
    run_on(run, node, &format!("disk replace {disk} {} --class {} --detach", dir.display(), run.pick(&["ssd", "hdd"])))
}

/// Runs a command that needs a node's own admin socket.
fn run_on(run: &Run, node: usize, line: &str) -> Result<(), Failure> {
    let cli = Cli::new(&run.world, run.nodes.machine(node), run.nodes.socket(node));
    succeed(cli.start(line), Duration::from_mins(1)).map(drop)
}

/// Makes one disk of a node slow.
#[derive(Default)]
struct SlowVolume {
    node: usize,
    volume: &'static str,
}

impl Fault for SlowVolume {
    fn inject(&mut self, run: &Run) -> bool {
        *self = Self { node: run.any_node(), volume: run.pick(&VOLUMES) };
        run.nodes.machine(self.node).device(self.volume).set_timing(Timing::SLOW);
        run.world.count("slow-disk");
        true
    }

    fn heal(&mut self, run: &Run) {
        run.nodes.machine(self.node).device(self.volume).set_timing(usual_timing(&run.world, self.node, self.volume));
    }
}
