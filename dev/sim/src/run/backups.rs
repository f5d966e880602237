//! Random runs of the backup workload alone, with tiering, moves or archiving.

use std::time::Duration;

use super::random::{form, inject_faults};
use super::{pick, plan};
use crate::checkers::consistent;
use crate::faults::{Kill, OnNode, PowerLoss};
use crate::services::Sites;
use crate::workloads::Backups;
use crate::{Bug, Failure, Nodes, Workload, World};

/// Each ends with a check, because retention soon removes a damaged backup.
const ROUNDS: usize = 3;
const ROUND_TIME: Duration = Duration::from_secs(30);
/// A cached block would hide the loss of its only copy.
const NO_CACHE: &str = "[tiering]\ncache_mib = 0\n";
/// Jobs of seconds then do what jobs of days do.
const LONG_JOBS: &str = "[backup]\ncheckpoint_seconds = 1\nfresh_snapshot_seconds = 4\nobject_mib = 1\n";
/// Lets several backups pass between the two marks of a prune, as in a large repository.
const SLOW_MARK: &str = "slow-mark";

/// Performs the run that the world's seed chooses, with `bug` planted.
///
/// # Errors
/// A checker has found a broken promise, or a process has panicked.
pub fn backups(world: &World, bug: Option<Bug>) -> Result<(), Failure> {
    let seed = world.seed("plan");
    let sites = Sites::install(world);
    let tables = plan::tables(&seed) + NO_CACHE + pick(&seed, &["", LONG_JOBS]);
    let run = form(world, Nodes::prepare(world, pick(&seed, &[1, 1, 3]), &tables), bug)?;
    let mut workload: Box<dyn Workload> = Box::new(match seed.below(4) {
        0 => Backups::new(&run).with_moves(&sites),
        1 => Backups::new(&run).with_archiving(&sites),
        2 => Backups::new(&run).with_tiering().with_moves(&sites),
        _ if world.seed("object lock").below(2) == 0 => Backups::new(&run).with_tiering().with_object_lock(&sites),
        _ => Backups::new(&run).with_tiering(),
    });
    workload.start(&run)?;
    for _ in 0..ROUNDS {
        let mut faults = plan::site_faults(&sites);
        faults.push(Box::new(OnNode::new(Kill)));
        faults.push(Box::new(OnNode::new(PowerLoss)));
        // Races between jobs need a cluster that mostly works.
        faults.retain(|_| seed.below(5) == 0);
        world.enable_fault_point(SLOW_MARK, pick(&seed, &[0, 1, 1]));
        inject_faults(&run, ROUND_TIME, faults, std::slice::from_mut(&mut workload))?;
        world.enable_fault_point(SLOW_MARK, 0);
        consistent::converge(&run)?;
        workload.check(&run)?;
    }
    consistent::check(&run)
}
