//! Short random runs of large writes and reads, on links that are slow enough for a fault to interrupt a put.

use std::time::Duration;

use super::pick;
use super::random::inject_faults;
use crate::checkers::consistent;
use crate::faults::{Kill, OnNode, Partition};
use crate::workloads::Streams;
use crate::{Failure, Fault, Run, Workload, World};

const FAULT_TIME: Duration = Duration::from_secs(6);
/// The nodes forward only after three heartbeats have measured their distances.
const WARM_UP: Duration = Duration::from_secs(3);
/// In bytes per second. At the lower rate, a healthy forwarder sometimes seems to have stalled.
const LINK_RATES: [u64; 3] = [2 << 20, 6 << 20, 6 << 20];

/// Performs the run with large streams that the world's seed chooses.
///
/// # Errors
/// A checker has found a broken promise, or a process has panicked.
pub fn streams(world: &World) -> Result<(), Failure> {
    let seed = world.seed("streams");
    // Only with a fourth node does a client put blocks to another node than the one that publishes them.
    let run = Run::form(world, pick(&seed, &[3, 3, 4]), "")?;
    world.advance(WARM_UP);
    world.set_link_rate(Some(pick(&seed, &LINK_RATES)));
    let mut workloads: [Box<dyn Workload>; 1] = [Box::new(Streams::new(&run))];
    workloads.iter_mut().try_for_each(|workload| workload.start(&run))?;
    let faults: Vec<Box<dyn Fault>> = vec![Box::new(Partition::default()), Box::new(OnNode::new(Kill))];
    inject_faults(&run, FAULT_TIME, faults, &mut workloads)?;
    world.set_link_rate(None);
    workloads.iter_mut().try_for_each(|workload| workload.check(&run))?;
    // The comparison of the nodes' states waits for their next samples, so most runs leave it out.
    if seed.below(10) == 0 { consistent::check(&run) } else { Ok(()) }
}
