//! The course of a random run: start the workloads, inject faults, heal them, wait for convergence, and check.

use std::time::Duration;

use super::plan::{self, EAGER_DIVISION, FAULT_POINTS, Plan};
use super::{images, lost_quorum};
use crate::checkers::consistent;
use crate::faults::OlderMetadata;
use crate::world::STALL;
use crate::{Bug, Failure, Fault, Nodes, Run, Workload, World};

const FAULT_TIME: Duration = Duration::from_secs(120);
const BRIEF_FAULT_TIME: Duration = Duration::from_secs(15);
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Upper bounds of a fault's duration: within an election timeout, beyond it, and beyond a directory lease.
const DURATIONS_MS: [u64; 3] = [1000, 8000, 30_000];
/// Upper bounds of the delay of all disks. Slow ones widen the windows of races throughout a run.
const DISK_DELAYS_MS: [u64; 4] = [0, 0, 20, 100];

/// How long a run lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    /// Two minutes of faults, for a search.
    Full,
    /// 15 s of faults and no wait for the quarantine, for CI.
    Brief,
}

/// A fault of this run.
struct Scheduled {
    fault: Box<dyn Fault>,
    /// When it will be injected, if it has been chosen.
    due: Option<Duration>,
    /// When it will be healed, if it is active.
    until: Option<Duration>,
}

/// Performs the run that the world's seed chooses, with `bug` planted.
///
/// # Errors
/// A checker has found a broken promise, or a process has panicked.
pub fn random(world: &World, length: Length, bug: Option<Bug>) -> Result<(), Failure> {
    if length == Length::Full && world.seed("has-images").below(4) == 0 {
        return images(world, bug);
    }
    let seed = world.seed("plan");
    // This loses data by design, so it cannot share a run with the workloads.
    if seed.below(12) == 0 {
        return lost_quorum::run(&form(world, Nodes::prepare(world, lost_quorum::NODES, &plan::tables(&seed)), bug)?);
    }
    let Plan { nodes, tables, workloads, faults } = Plan::draw(world, &seed);
    let run = form(world, Nodes::prepare(world, nodes, &tables), bug)?;
    let mut workloads: Vec<_> = workloads.into_iter().map(|create| create(&run)).collect();
    workloads.iter_mut().try_for_each(|workload| workload.start(&run))?;
    let time = if length == Length::Full { FAULT_TIME } else { BRIEF_FAULT_TIME };
    run.set_disk_delay(Duration::from_millis(run.pick(&DISK_DELAYS_MS)));
    inject_faults(&run, time, faults, &mut workloads)?;
    run.set_disk_delay(Duration::ZERO);
    world.record(format_args!("all faults are healed"));
    consistent::converge(&run)?;
    if seed.below(5) == 0 {
        roll_back(&run)?;
    }
    workloads.iter_mut().try_for_each(|workload| workload.check(&run))?;
    consistent::check(&run)?;
    // The quarantine takes minutes, so most runs leave it out.
    if length == Length::Full && seed.below(4) == 0 { reclaim(&run, &mut workloads) } else { Ok(()) }
}

pub(crate) fn form(world: &World, nodes: Nodes, bug: Option<Bug>) -> Result<Run, Failure> {
    if let Some(bug) = bug {
        bug.prepare(&nodes);
    }
    let run = Run::form_from(world, nodes)?;
    if let Some(bug) = bug {
        bug.plant(&run);
    }
    Ok(run)
}

pub(super) fn inject_faults(
    run: &Run,
    time: Duration,
    faults: Vec<Box<dyn Fault>>,
    workloads: &mut [Box<dyn Workload>],
) -> Result<(), Failure> {
    let mut faults: Vec<_> = faults.into_iter().map(|fault| Scheduled { fault, due: None, until: None }).collect();
    FAULT_POINTS.iter().for_each(|name| run.world.enable_fault_point(name, run.pick(&[0, 0, 20, 200])));
    // It has a seed of its own, so that it does not change the other choices.
    run.world.enable_fault_point(EAGER_DIVISION, super::pick(&run.world.seed(EAGER_DIVISION), &[0, 1, 3]));
    run.world.enable_fault_point(STALL, run.pick(&[0, 2, 2, 4]));
    let ticks_per_fault = run.pick(&[20, 50, 100]);
    let end = run.world.now() + time;
    run.shared.busy_until.set(Duration::ZERO);
    while run.world.now() < end {
        faults.iter_mut().for_each(|fault| fault.heal_if_due(run, run.world.now()));
        let chosen = run.seed.below(faults.len() as u64 * ticks_per_fault) as usize;
        let is_stalled = workloads.iter().any(|workload| workload.is_stalled(run));
        if let Some(fault) = faults.get_mut(chosen).filter(|_| !is_stalled) {
            fault.choose(run);
        }
        faults.iter_mut().for_each(|fault| fault.inject_if_due(run));
        run.world.advance(TICK);
        run.supervise()?;
        workloads.iter_mut().try_for_each(|workload| workload.tick(run))?;
    }
    FAULT_POINTS.iter().for_each(|name| run.world.enable_fault_point(name, 0));
    run.world.enable_fault_point(EAGER_DIVISION, 0);
    run.world.enable_fault_point(STALL, 0);
    faults.iter_mut().for_each(|fault| fault.heal_if_due(run, Duration::MAX));
    workloads.iter_mut().for_each(|workload| workload.heal(run));
    Ok(())
}

impl Scheduled {
    fn choose(&mut self, run: &Run) {
        if self.due.is_none() && self.until.is_none() {
            self.due = Some(run.begin_burst());
        }
    }

    fn inject_if_due(&mut self, run: &Run) {
        if self.due.take_if(|due| *due <= run.world.now()).is_some() && self.fault.inject(run) {
            let duration = Duration::from_millis(run.seed.below(run.pick(&DURATIONS_MS)));
            self.until = Some(run.world.now() + duration.max(self.fault.min_duration()));
        }
    }

    fn heal_if_due(&mut self, run: &Run, now: Duration) {
        if self.until.take_if(|until| *until <= now).is_some() {
            self.fault.heal(run);
        }
    }
}

/// Gives a node older metadata, while the workloads continue.
fn roll_back(run: &Run) -> Result<(), Failure> {
    let mut fault = OlderMetadata::default();
    fault.inject(run);
    run.world.advance(Duration::from_secs(run.pick(&[5, 20])));
    consistent::converge(run)?;
    fault.heal(run);
    consistent::converge(run)
}

fn reclaim(run: &Run, workloads: &mut [Box<dyn Workload>]) -> Result<(), Failure> {
    for workload in workloads {
        if !workload.remove_data(run)? {
            return Ok(());
        }
    }
    consistent::check_no_block_remains(run)
}
