//! Runs the commands of a workload, one at a time, each on a random node.

use std::time::Duration;

use runtime::Seed;
use serde_json::Value;

use crate::cluster::{Cli, Command, Output};
use crate::{Failure, Run};

/// During the faults, a command is killed after this time. Its machine may have lost power.
const PATIENCE: Duration = Duration::from_secs(20);
/// For a command on a healthy cluster, including its repetitions.
const DEADLINE: Duration = Duration::from_mins(5);
const RETRY_DELAY: Duration = Duration::from_secs(2);
const EXIT_NOT_FOUND: i32 = 3;

/// A user at the nodes' admin sockets. All commands get `--json`.
pub(crate) struct Operator {
    run: Run,
    seed: Seed,
    /// The mean time between two commands.
    think_time: Duration,
    running: Option<Command>,
    /// When the running command is killed, or else when the next one is due.
    due: Duration,
}

impl Operator {
    pub(crate) fn new(run: &Run, name: &str, think_time: Duration) -> Self {
        let seed = run.world.seed(name).child("operator");
        Self { run: run.clone(), seed, think_time, running: None, due: Duration::ZERO }
    }

    /// Returns whether it is time to [`Self::begin`] a command.
    pub(crate) fn is_ready(&self) -> bool {
        self.running.is_none() && self.run.world.now() >= self.due
    }

    /// Starts a command without advancing the world.
    pub(crate) fn begin(&mut self, line: &str, input: &[u8]) {
        self.running = Some(self.start(line, input));
        self.due = self.run.world.now() + PATIENCE;
    }

    /// Returns the result of the command, once it has ended or is overdue. After an error, it may still take effect at any time.
    pub(crate) fn poll(&mut self) -> Option<Result<Output, Failure>> {
        self.poll_output().map(|output| Ok(output?.into_result()?))
    }

    /// Like [`Self::poll`], with any exit code.
    pub(crate) fn poll_output(&mut self) -> Option<Result<Output, Failure>> {
        let is_over = !self.running.as_ref()?.process().is_running() || self.run.world.now() >= self.due;
        if is_over { Some(self.take()?.wait(Duration::ZERO)) } else { None }
    }

    /// Like [`Self::poll`], but kills the command if it is still running.
    pub(crate) fn interrupt(&mut self) -> Option<Result<Output, Failure>> {
        Some(succeed(self.take()?, Duration::ZERO))
    }

    fn take(&mut self) -> Option<Command> {
        let command = self.running.take()?;
        self.due = self.run.world.now() + self.think_time * self.seed.below(200) as u32 / 100;
        Some(command)
    }

    /// Runs a command that must succeed.
    pub(crate) fn require(&self, line: &str) -> Result<Output, Failure> {
        succeed(self.start(line, &[]), DEADLINE)
    }

    /// Repeats a command until it succeeds. Right after the faults, a node may still be catching up.
    pub(crate) fn insist(&self, line: &str, input: &[u8]) -> Result<Output, Failure> {
        self.repeat(line, input, |output| output.code == Some(0))
    }

    /// Repeats a command that deletes something, until that is gone.
    pub(crate) fn delete(&self, line: &str) -> Result<(), Failure> {
        self.repeat(line, &[], |output| matches!(output.code, Some(0 | EXIT_NOT_FOUND))).map(drop)
    }

    /// Repeats a command until its output is as wanted.
    pub(crate) fn repeat(
        &self,
        line: &str,
        input: &[u8],
        is_wanted: impl Fn(&Output) -> bool,
    ) -> Result<Output, Failure> {
        let deadline = self.run.world.now() + DEADLINE;
        loop {
            self.run.supervise()?;
            let output = self.start(line, input).wait(DEADLINE)?;
            if is_wanted(&output) {
                return Ok(output);
            }
            if self.run.world.now() >= deadline {
                return Err(Failure::new("convergence", format!("after {DEADLINE:?}, {output}")));
            }
            self.run.world.advance(RETRY_DELAY);
        }
    }

    /// Returns a random node, if possible one that is up.
    pub(crate) fn any_node(&self) -> usize {
        let nodes = &self.run.nodes;
        let first = self.seed.below(nodes.count() as u64) as usize;
        let is_up = |index: &usize| nodes.is_running(*index) && nodes.machine(*index).is_powered();
        // A node may be paused for as long as its twin runs, and nothing would be written meanwhile.
        let has_no_twin = |index: &usize| self.run.twin_of(*index).is_none();
        (first..nodes.count()).chain(0..first).filter(has_no_twin).find(is_up).unwrap_or(first)
    }

    fn start(&self, line: &str, input: &[u8]) -> Command {
        let nodes = &self.run.nodes;
        let index = self.any_node();
        let cli = Cli::new(&self.run.world, nodes.machine(index), nodes.socket(index));
        cli.with_input(input).start(&format!("--json {line}"))
    }
}

/// Waits for a command, which must exit with 0.
pub(crate) fn succeed(command: Command, limit: Duration) -> Result<Output, Failure> {
    Ok(command.wait(limit)?.into_result()?)
}

/// Returns a string field of a row.
pub(crate) fn text<'a>(row: &'a Value, field: &str) -> &'a str {
    row.get(field).and_then(Value::as_str).expect("the row has this string")
}

/// Returns a numeric field of a row.
pub(crate) fn number(row: &Value, field: &str) -> u64 {
    row.get(field).and_then(Value::as_u64).expect("the row has this number")
}
