//! An admin who replaces the CA again and again. Every second rotation is cancelled, so that the next meets what it has left.

use std::collections::BTreeSet;
use std::time::Duration;

use super::operator::{Operator, text};
use crate::checkers::exclusive;
use crate::{Failure, Run, Workload};

const ROTATE: &str = "cluster rotate-ca";
/// Puts a cancellation into the first phases of a rotation.
const THINK_TIME: Duration = Duration::from_millis(300);
/// A rotation takes a few seconds.
const STALL_TIME: Duration = Duration::from_secs(15);
/// A node may miss only five rotations (docs/access.md). It may have missed some before it is seen to lag.
const LEAD_MAX: u32 = 2;

/// The workload.
pub struct Rotations {
    operator: Operator,
    step: Step,
    /// How many rotations have been requested since all nodes had the same root.
    lead: u32,
    /// When the last rotation has succeeded.
    rotated: Duration,
}

enum Step {
    Complete,
    Detach,
    Cancel { job: String },
}

impl Rotations {
    /// Creates the workload.
    pub fn new(run: &Run) -> Self {
        let operator = Operator::new(run, "rotations", THINK_TIME);
        Self { operator, step: Step::Complete, lead: 0, rotated: run.world.now() }
    }

    fn begin(&mut self, run: &Run) {
        let line = match &self.step {
            Step::Complete => ROTATE.to_owned(),
            Step::Detach => format!("{ROTATE} --detach"),
            Step::Cancel { job } => return self.operator.begin(&format!("job cancel {job}"), &[]),
        };
        self.lead = if have_one_root(run) { 0 } else { self.lead + 1 };
        if self.lead <= LEAD_MAX {
            self.operator.begin(&line, &[]);
        }
    }
}

fn have_one_root(run: &Run) -> bool {
    let root = |node| std::fs::read(run.nodes.machine(node).dir().join("data/keystore/authority.crt")).ok();
    (0..run.nodes.count()).map(root).collect::<BTreeSet<_>>().len() == 1
}

impl Workload for Rotations {
    fn start(&mut self, _: &Run) -> Result<(), Failure> {
        Ok(())
    }

    fn tick(&mut self, run: &Run) -> Result<(), Failure> {
        if let Some(result) = self.operator.poll() {
            self.step = match (&self.step, result) {
                (Step::Complete, Ok(_)) => {
                    run.world.count("ca-rotation");
                    self.rotated = run.world.now();
                    Step::Detach
                }
                (Step::Detach, Ok(output)) => Step::Cancel { job: text(&output.last_row(), "job").to_owned() },
                _ => Step::Complete,
            };
        }
        if self.operator.is_ready() {
            self.begin(run);
        }
        Ok(())
    }

    fn is_stalled(&self, run: &Run) -> bool {
        run.world.now() >= self.rotated + STALL_TIME
    }

    fn check(&mut self, _: &Run) -> Result<(), Failure> {
        self.operator.interrupt();
        exclusive::jobs_end(&self.operator)?;
        // Only a voter accepts it, and only if the key has survived.
        self.operator.insist(ROTATE, &[]).map(drop)
    }

    fn remove_data(&mut self, _: &Run) -> Result<bool, Failure> {
        Ok(true)
    }
}
