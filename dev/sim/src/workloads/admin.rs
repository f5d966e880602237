//! An admin who keeps changing the cluster: quotas, exports, drains, erasure coding and scrubs.
//!
//! Any command may fail during the faults. The other workloads show whether it has done harm.

use std::time::Duration;

use runtime::Seed;

use super::operator::Operator;
use crate::checkers::exclusive;
use crate::services::Inbox;
use crate::{Failure, Run, Workload};

const PATH: &str = "/admin";
/// The nodes that 2+2 needs. One parity shard would not survive what three replicas do.
const ERASURE_NODES: usize = 4;

/// The workload.
pub struct Admin {
    operator: Operator,
    seed: Seed,
    /// The node that may be drained. It is the same throughout, so that the others keep a quorum.
    drained: String,
    /// Why that node could not be resumed.
    failure: Option<Failure>,
}

impl Admin {
    /// Creates the workload.
    pub fn new(run: &Run) -> Self {
        let seed = run.world.seed("admin");
        let drained = run.nodes.machine(seed.below(run.nodes.count() as u64) as usize).name().to_owned();
        Self { operator: Operator::new(run, "admin", Duration::from_secs(2)), seed, drained, failure: None }
    }

    fn next_command(&self, run: &Run) -> String {
        let has_spare_node = run.nodes.count() >= ERASURE_NODES;
        match self.seed.below(if has_spare_node { 12 } else { 7 }) {
            // These cover the files of all workloads, and are never reached.
            0 => format!("quota set / --bytes {}GiB", 10 + self.seed.below(10)),
            1 => "quota delete /".to_owned(),
            2 => format!("export create spare {PATH}"),
            3 => "export update spare --read-only".to_owned(),
            4 => "export delete spare".to_owned(),
            5 => "pool scrub --detach".to_owned(),
            6 => format!("node resume {}", self.drained),
            7 => format!("node drain {} --detach", self.drained),
            8 => "pool set default --erasure off".to_owned(),
            _ => "pool set default --erasure 2+2 --erasure-after 0s".to_owned(),
        }
    }
}

impl Workload for Admin {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        Inbox::install(&run.world);
        self.operator.require("notify create ops --webhook https://ops.example.org/alerts")?;
        self.operator.require(&format!("fs mkdir -p {PATH}")).map(drop)
    }

    fn tick(&mut self, run: &Run) -> Result<(), Failure> {
        if self.operator.poll().is_some_and(|result| result.is_ok_and(|output| output.line.contains("node drain"))) {
            run.world.count("drain");
        }
        if self.operator.is_ready() {
            let line = self.next_command(run);
            self.operator.begin(&line, &[]);
        }
        Ok(())
    }

    /// Ends the drain, which the remaining nodes may be too few to finish.
    fn heal(&mut self, _: &Run) {
        self.operator.interrupt();
        self.failure = self.operator.insist(&format!("node resume {}", self.drained), &[]).err();
    }

    fn check(&mut self, _: &Run) -> Result<(), Failure> {
        self.failure.take().map_or_else(|| exclusive::jobs_end(&self.operator), Err)
    }

    fn remove_data(&mut self, _: &Run) -> Result<bool, Failure> {
        Ok(true)
    }
}
