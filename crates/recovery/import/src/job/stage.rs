//! The stages of a restore job, and the transitions between them as pure functions.

use std::mem::discriminant;

use roles::{Event, Refusal, Role};
use serde::{Deserialize, Serialize};
use types::CommitTicket;
use wire::JobName;

use super::{Job, PathFailure, PathRestore, PlanSummary, Queue, Report, Scope};

/// A unit of the recall has about this many inodes or bytes.
const RECALL_INODES: u64 = 4096;
const RECALL_BYTES: u64 = 64 << 20;

/// The stage of a job. Indices refer to [`Job::sources`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    Prepare,
    /// Uploads the commit that adopts the repository, which must be recorded first
    /// (docs/protocols/protection-repository.md#commit-protocol). An instant rehearsal has none, and only adds the site.
    Adopt(#[serde(skip)] Option<CommitTicket>),
    Compare,
    Copy(usize),
    Snapshot(usize),
    Configure,
    RecallFiles,
    RecallRest,
    Finished,
    Failed(Cause),
    Follow,
    Revert,
    Promote,
    Test,
    EndTest,
}

/// Why a job has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Cause {
    pub reason: String,
    #[serde(skip)]
    pub is_over_quota: bool,
}

impl Job {
    /// The table of transitions. Returns `None` after the last stage of the job, or of a standby's role.
    fn next_stage(&self, adoption: Option<CommitTicket>) -> Option<Stage> {
        use Scope::{Cluster, Path, Standby};

        Some(match (&self.scope, &self.stage) {
            (Path(PathRestore { undo: Some(_), .. }), Stage::Compare) => Stage::Copy(0),

            (Cluster(recovery), Stage::Prepare) if adoption.is_some() || recovery.instant => Stage::Adopt(adoption),
            (Cluster(_), Stage::Prepare | Stage::Adopt(_)) => Stage::Copy(0),
            (Cluster(_), Stage::Copy(index)) => Stage::Snapshot(*index),
            (Cluster(_), Stage::Snapshot(index)) if index + 1 < self.sources.len() => Stage::Copy(index + 1),
            (Cluster(_), Stage::Snapshot(_)) => Stage::Configure,
            (Cluster(_), Stage::Configure) if self.recalls() => Stage::RecallFiles,
            (Cluster(_), Stage::RecallFiles) => Stage::RecallRest,

            (Standby(standby), stage) => match (&standby.role, stage) {
                (Role::Copying, Stage::Prepare) => Stage::Copy(0),
                (Role::Copying, Stage::Copy(_)) | (Role::Returning, Stage::Prepare) => Stage::Follow,
                (Role::Promoting(_), Stage::Follow | Stage::Revert) => Stage::Promote,
                (Role::Promoting(_), Stage::Promote) => Stage::Adopt(adoption),
                (Role::Promoting(_), Stage::Adopt(_)) | (Role::Detaching { .. }, Stage::Revert) => Stage::Configure,
                _ => return None,
            },
            _ => return None,
        })
    }

    /// Changes the role of a standby, and enters the first stage of the new role. A job that ends keeps its last role.
    pub fn apply(&mut self, event: &Event) -> Result<(), Refusal> {
        let job = Some(JobName::restore(self.id).to_string());
        let Scope::Standby(standby) = &mut self.scope else { return Ok(()) };
        if self.stage == Stage::Finished {
            return Err(Refusal { job, ..Refusal::of(standby.role.settled()) });
        }
        let role = standby.role.after(event).map_err(|refusal| Refusal { job, ..refusal })?;
        let stage = match role {
            _ if discriminant(&role) == discriminant(&standby.role) => self.stage.clone(),
            Role::Copying | Role::Returning => Stage::Prepare,
            Role::Following | Role::Promoting(_) => Stage::Follow,
            Role::Detaching { .. } | Role::StartingTest => Stage::Revert,
            Role::Testing => Stage::Test,
            Role::EndingTest { .. } => Stage::EndTest,
            Role::Primary | Role::Detached | Role::Demoting | Role::Demoted | Role::Superseded(_) => Stage::Finished,
        };
        if stage != Stage::Finished {
            standby.role = role;
        }
        if stage != self.stage {
            self.problem = None;
            self.enter(stage);
        }
        Ok(())
    }

    /// Handles an error that retrying cannot overcome. One policy's damaged tables do not stop a recovery.
    pub fn fail(&mut self, cause: Cause, is_damage: bool) {
        let source = match (&self.scope, &self.stage) {
            (Scope::Cluster(_) | Scope::Standby(_), Stage::Copy(index)) if is_damage => self.sources.get_mut(*index),
            _ => None,
        };
        let Some(source) = source else { return self.enter(Stage::Failed(cause)) };
        source.is_skipped = true;
        let what = format!("backup {} of policy {:?}", source.epoch, source.policy);
        self.queue.report.fail(&what, PathFailure::Damaged(cause.reason));
        self.advance();
    }

    /// Moves to the next stage.
    pub fn advance(&mut self) {
        self.advance_with(None);
    }

    /// Moves to the next stage, after one that may have prepared the commit of an `adoption`.
    pub fn advance_with(&mut self, adoption: Option<CommitTicket>) {
        let Report { failed, extents_recovered, .. } = self.queue.report;
        // The next backup must not build on one whose site has lost some of its data.
        let is_exact = self.queue.plan.is_some_and(|plan| plan.is_exact) && failed == 0 && extents_recovered == 0;
        if extents_recovered > 0 {
            let url = &self.site.url;
            self.warn(format!("extents that came from other sites, because {url} lacks them: {extents_recovered}"));
        }
        if let Stage::Copy(index) = self.stage
            && let Some(source) = self.sources.get_mut(index)
        {
            source.is_exact = is_exact;
        }
        if let Some(count) = self.queue.plan.map(|plan| plan.left_behind).filter(|count| *count > 0) {
            self.warn(format!(
                "paths restored where they were backed up, although their directories have since moved into another \
                 policy whose backup lacks them: {count}; they had been moved elsewhere or deleted"
            ));
        }
        self.problem = None;
        match self.next_stage(adoption) {
            Some(stage) => self.enter(stage),
            // A role that only a command ends refuses this, and so stays in its stage.
            None if self.standby().is_some() => return self.apply(&Event::Done).unwrap_or_default(),
            None => self.enter(Stage::Finished),
        }
        match (&mut self.scope, &self.stage) {
            (Scope::Standby(standby), Stage::Follow) => (standby.is_settled, self.commit) = (false, None),
            (Scope::Cluster(recovery), Stage::RecallFiles) => {
                let counts = self.report.restored;
                let units = (counts.inodes() / RECALL_INODES).max(counts.bytes / RECALL_BYTES).min(self.lins_end) + 1;
                (self.queue, recovery.is_serving) = (Queue::new(PlanSummary { units, ..PlanSummary::default() }), true);
            }
            _ => {}
        }
    }

    /// Leaves the current stage, unless the job has ended.
    pub fn enter(&mut self, stage: Stage) {
        if !self.has_ended() {
            self.report.add(&std::mem::take(&mut self.queue).report);
            self.archived.clear();
            self.download.thaw_due = None;
            self.stage = stage;
        }
    }
}
