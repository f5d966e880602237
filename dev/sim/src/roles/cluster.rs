//! One of the clusters, as its administrator sees it.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::Source;
use super::buckets::Uplink;
use super::drill::Drill;
use super::files::Files;
use crate::cluster::{Cli, Command, Output};
use crate::workloads::operator::text;
use crate::{Failure, Run};

/// How long the administrator waits for a command before interrupting it. Some wait for as long as their job retries.
const PATIENCE: Duration = Duration::from_secs(15);
/// For a command that must succeed.
const DEADLINE: Duration = Duration::from_mins(1);

/// The roles that `holdfast status` tells apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    /// It is writable, and has no policies.
    New,
    Recovering,
    Primary,
    /// It is writable, and knows that it does not own one of its sites.
    Detached,
    Demoted,
    Superseded,
    /// This includes the first copy, a return, and a promotion that has not ended.
    Standby,
    Testing,
}

impl Role {
    /// Returns whether the cluster has policies, and keeps the changes of its users.
    pub(super) const fn is_in_service(self) -> bool {
        matches!(self, Self::Primary | Self::Detached)
    }
}

/// The output of `holdfast status`.
pub(super) struct Status(Value);

impl Status {
    fn list(&self, field: &str) -> &[Value] {
        self.0.get(field).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn role(&self) -> Role {
        let has = |code: &str| self.list("alerts").iter().any(|alert| text(alert, "code") == code);
        let signs = [
            (has("standby_testing"), Role::Testing),
            (has("cluster_standby"), Role::Standby),
            (has("cluster_superseded"), Role::Superseded),
            (has("cluster_demoted"), Role::Demoted),
            (self.runs("restore"), Role::Recovering),
            (self.list("policies").is_empty(), Role::New),
            (has("site_not_owned"), Role::Detached),
        ];
        signs.into_iter().find(|(is_shown, _)| *is_shown).map_or(Role::Primary, |(_, role)| role)
    }

    /// Returns whether a job of this kind has not ended.
    pub(super) fn runs(&self, kind: &str) -> bool {
        self.list("jobs").iter().any(|job| text(job, "kind") == kind && job.get("finished") == Some(&Value::Null))
    }

    /// Returns what the alerts and the jobs say.
    pub(super) fn messages(&self) -> String {
        let fields = ["summary", "remedy", "problems"];
        let rows = self.list("alerts").iter().chain(self.list("jobs"));
        let values = rows.flat_map(|row| fields.map(|field| row.get(field))).flatten();
        values.map(Value::to_string).collect::<Vec<_>>().join(" ")
    }
}

pub(super) struct Cluster {
    /// Counts from 1, and is not reused.
    pub(super) number: usize,
    pub(super) run: Run,
    pub(super) uplink: Arc<Uplink>,
    /// What it follows when it is a standby.
    pub(super) source: Cell<Source>,
    /// Whether it has had a complete set of files. Until then, it may be advised to cancel its first copy.
    pub(super) has_served: Cell<bool>,
    /// The last test, until its end has been checked.
    pub(super) drill: RefCell<Option<Drill>>,
}

impl Cluster {
    /// Starts a command on the first node.
    pub(super) fn start(&self, line: &str, input: &[u8]) -> Command {
        let Run { world, nodes, .. } = &self.run;
        Cli::new(world, nodes.machine(0), nodes.socket(0)).with_input(input).start(line)
    }

    /// Returns what a command has printed when it ends, or when the administrator interrupts it.
    pub(super) fn finish(&self, command: Command) -> Result<Output, Failure> {
        let _maybe_overdue = self.run.world.advance_until("a command", PATIENCE, || !command.is_running());
        command.kill();
        command.wait(Duration::ZERO)
    }

    /// Runs a command that may fail.
    pub(super) fn attempt(&self, line: &str, input: &[u8]) -> Result<Output, Failure> {
        self.start(line, input).wait(DEADLINE)
    }

    /// Runs a command that must succeed, with `--json`.
    pub(super) fn require(&self, line: &str) -> Result<Output, Failure> {
        Ok(self.attempt(&format!("--json {line}"), &[])?.into_result()?)
    }

    pub(super) fn status(&self) -> Result<Status, Failure> {
        self.run.supervise()?;
        let output = self.attempt("--json status", &[])?;
        let status = output.rows().pop().filter(|status| status.get("policies").is_some_and(Value::is_array));
        status.map(Status).ok_or_else(|| Failure::new("command", output))
    }

    pub(super) fn files(&self) -> Result<Files, Failure> {
        let copied = self.require("fs get -r / DIR/copy");
        copied.and(Files::take(&self.run.world.dir().join("copy")))
    }

    /// Returns whether the cluster accepts a change. It leaves an empty directory, which [`Files`] ignores.
    pub(super) fn is_writable(&self) -> Result<bool, Failure> {
        let line = format!("fs mkdir /probe-{}", self.run.world.now().as_millis());
        Ok(self.attempt(&line, &[])?.code == Some(0))
    }

    /// Kills all nodes, starts them, and waits for them.
    pub(super) fn reboot(&self) -> Result<(), Failure> {
        (0..self.run.nodes.count()).for_each(|node| self.run.reboot(node));
        self.wait_until_ready()
    }

    pub(super) fn wait_until_ready(&self) -> Result<(), Failure> {
        (0..self.run.nodes.count()).try_for_each(|node| self.run.nodes.wait_until_ready(node))
    }
}
