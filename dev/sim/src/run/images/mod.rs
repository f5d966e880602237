//! Runs in which an administrator reverts and clones machines, and mixes up their disks.
//!
//! A node that forgets what it has acknowledged counts as lost, and the cluster promises to survive only one such loss at a time.
//! So these faults follow one another, and no other fault of a node overlaps them. Mounts and buckets still have theirs.

mod all_nodes;
mod one_node;
mod staggered;

use std::time::Duration;

use runtime::Seed;

use super::pick;
use super::plan::{self, NewWorkload};
use super::random::{TICK, form};
use crate::checkers::consistent;
use crate::checkers::replicas::Replicas;
use crate::checkers::survival;
use crate::services::{SiteProblem, Sites};
use crate::workloads::operator::Operator;
use crate::workloads::{Backups, Files, Registers, Snapshots};
use crate::{Bug, Failure, Nodes, Run, Workload, World};

/// Lets blocks pass the quarantine within seconds. The faults of [`Files`] would outlast it.
const SHORT_LEASE: &str = "[sessions]\nlease_seconds = 12\n";
/// Enough for an inspection of the disks.
const AFTERMATH: Duration = survival::DETECTION_TIME.saturating_add(Duration::from_secs(5));
const WRONG_ANSWER_PERCENT: u64 = 10;

/// A cluster and its running workloads.
struct Load {
    run: Run,
    workloads: Vec<Box<dyn Workload>>,
}

/// Performs the run with reverts, clones and swapped disks that the world's seed chooses, with `bug` planted.
///
/// # Errors
/// A checker has found a broken promise, or a process has panicked.
pub fn images(world: &World, bug: Option<Bug>) -> Result<(), Failure> {
    let seed = world.seed("images");
    // These two lose changes by design, so they cannot share a run with the workloads.
    if seed.below(4) == 0 {
        return all_nodes::run(&form(world, Nodes::prepare(world, pick(&seed, &[1, 1, 3]), SHORT_LEASE), bug)?);
    }
    if world.seed("staggered images").below(3) == 1 {
        return staggered::run(&form(world, Nodes::prepare(world, pick(&seed, &[2, 3, 3]), SHORT_LEASE), bug)?);
    }
    let mut load = Load::start(world, &seed, bug)?;
    for _ in 0..pick(&seed, &[1, 1, 2]) {
        load.work_for_one_of(&[1, 4])?;
        pick(&seed, one_node::FAULTS)(&mut load)?;
        load.work(AFTERMATH)?;
        consistent::converge(&load.run)?;
    }
    load.check()
}

impl Load {
    fn start(world: &World, seed: &Seed, bug: Option<Bug>) -> Result<Self, Failure> {
        // Until they are collected, the replicas of a coded block make up for a missing shard.
        let is_coded = seed.below(2) == 0;
        let tables = if is_coded { SHORT_LEASE.to_owned() } else { plan::tables(seed) };
        let mut chosen: Vec<NewWorkload> = vec![|run| Box::new(Replicas::eager(run))];
        if is_coded {
            chosen.push(|run| Box::new(Snapshots::new(run)));
        } else {
            chosen.push(|run| Box::new(Files::new(run)));
            chosen.extend((seed.below(2) == 0).then_some::<NewWorkload>(|_| Box::new(Registers::default())));
        }
        let sites = Sites::install(world);
        if seed.below(3) == 0 {
            chosen.push(|run| Box::new(Backups::new(run)));
        }
        let nodes = Nodes::prepare(world, pick(seed, &[3, 3, 3, 4]), &tables);
        one_node::add_second_volume(&nodes);
        let run = form(world, nodes, bug)?;
        if is_coded {
            let line = "pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup";
            Operator::new(&run, "erasure", Duration::ZERO).insist(line, &[])?;
        }
        consistent::converge(&run)?;
        run.shared.busy_until.set(Duration::ZERO);
        let mut workloads: Vec<_> = chosen.into_iter().map(|create| create(&run)).collect();
        workloads.iter_mut().try_for_each(|workload| workload.start(&run))?;
        // They last through the restores of the final check.
        sites.set_problem(SiteProblem::WrongStatus, WRONG_ANSWER_PERCENT);
        sites.set_problem(SiteProblem::WrongBytes, WRONG_ANSWER_PERCENT);
        Ok(Self { run, workloads })
    }

    fn work(&mut self, time: Duration) -> Result<(), Failure> {
        let end = self.run.world.now() + time;
        while self.run.world.now() < end {
            self.run.world.advance(TICK);
            self.run.supervise()?;
            self.workloads.iter_mut().try_for_each(|workload| workload.tick(&self.run))?;
        }
        Ok(())
    }

    /// Returns within a burst, so that the next step of a fault interrupts operations.
    fn work_for_one_of(&mut self, seconds: &[u64]) -> Result<(), Failure> {
        self.work(Duration::from_secs(self.run.pick(seconds)))?;
        self.work(self.run.begin_burst().saturating_sub(self.run.world.now()))
    }

    fn check(self) -> Result<(), Failure> {
        let Self { run, mut workloads } = self;
        workloads.iter_mut().for_each(|workload| workload.heal(&run));
        // The check of the replicas waits, so the other workloads end first.
        workloads.iter_mut().rev().try_for_each(|workload| workload.check(&run))?;
        consistent::check(&run)
    }
}
