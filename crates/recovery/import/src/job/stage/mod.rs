//! The stages of a restore job, and the transitions between them as pure functions.
//!
//! Each [`Scope`] has its own type of stage, in which a stage carries the data that only it has. A standby's stage also
//! determines the cluster's role. So a job cannot be in a stage that its scope or role lacks.

use roles::{Event, Promotion, Refusal, Role, Takeover};
use serde::{Deserialize, Serialize};
use types::problem::Problem;
use types::{ClusterId, CommitTicket, Generation, Revision};
use wire::JobName;

use super::{Job, PathFailure, PlanSummary, Queue, Recovery, Report, Scope, Undo};

/// A unit of the recall has about this many inodes or bytes.
const RECALL_INODES: u64 = 4096;
const RECALL_BYTES: u64 = 64 << 20;

/// The stage of a recovery. Indices refer to [`Job::sources`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStage {
    /// Chooses the backups, and fences the repository's owner unless this is a rehearsal.
    #[default]
    Prepare,
    /// Uploads the commit that adopts the repository, which must be recorded first
    /// (docs/protocols/protection-repository.md#commit-protocol). An instant rehearsal has none, and only adds the site.
    Adopt(Option<CommitTicket>),
    Copy(usize),
    Snapshot(usize),
    Configure,
    /// Downloads the data of the files that an instant recovery has imported as tiered. Clients can write from here on.
    RecallFiles,
    /// Downloads the blocks that the previous stage has not reached through a file.
    RecallRest,
}

/// The stage of the restore of a path. It also says what happens to existing files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathStage {
    /// Copies to a destination that does not exist.
    #[default]
    Create,
    /// Reports what an overwrite would change.
    DryRun,
    /// Finds what an overwrite has to change.
    Compare,
    /// Copies over the files that differ.
    Overwrite(Undo),
}

/// The stage of a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyStage {
    /// A new cluster chooses the backup of its first copy.
    #[default]
    Prepare,
    /// A new cluster copies that backup.
    Copy,
    /// A new cluster follows the repository, but has no recovery point to serve yet.
    FirstStep,
    /// A former primary keeps its files in a snapshot, and gives up its site.
    StepDown,
    /// A former primary follows the repository, but still serves its own files.
    Return,
    /// It serves a recovery point, and applies the later ones.
    Follow,
    /// It adopts the repository, and becomes the primary.
    Promote { promotion: Promotion, step: PromotionStep },
    /// It becomes writable without contacting any site.
    Detach { new_authority: bool, step: DetachStep },
    /// It makes its head equal to what clients read, and saves its settings.
    StartTest,
    /// It has been writable `since` this revision.
    Test { since: Revision },
    /// It discards the changes `since` a revision. That is `None` if the test was ended before it became writable.
    EndTest { since: Option<Revision>, then: AfterTest },
}

/// How far a promotion has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PromotionStep {
    /// Applies the last changes of the fenced primary.
    CatchUp,
    /// Makes the head equal to what clients read. It is skipped unless the last changes cannot be applied.
    Revert,
    /// Builds the commit that adopts the repository.
    Prepare,
    /// Uploads that commit.
    Adopt(CommitTicket),
    Configure,
}

/// How far a promotion without an adoption has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DetachStep {
    /// Makes the head equal to what clients read.
    Revert,
    Configure,
}

/// What a standby does once it has discarded the changes of a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AfterTest {
    Follow,
    Promote(Promotion),
    Detach { new_authority: bool },
}

/// How a job has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    Finished,
    Failed(Cause),
}

/// Why a job has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    pub reason: Problem,
    pub is_over_quota: bool,
}

/// What the nodes have to do in a stage. Stages of different scopes and roles share these. It is derived, and never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Prepare,
    Adopt,
    Compare,
    /// Copy the source with this index.
    Copy(usize),
    /// Take the snapshot that follows the source with this index.
    Snapshot(usize),
    Configure,
    RecallFiles,
    RecallRest,
    StepDown,
    Follow,
    Revert,
    Promote,
    Detach,
    Test,
    EndTest,
    /// The job has ended.
    Nothing,
}

/// What a completed stage hands to the next one.
#[derive(Clone, Debug)]
pub enum Handover {
    Nothing,
    /// The commit that adopts the repository.
    Adoption(CommitTicket),
    /// The snapshot that undoes an overwrite.
    Undo(Undo),
    /// The revision at which a test begins.
    TestStart(Revision),
}

/// Where a transition leads.
enum Next<S> {
    Stage(S),
    Finished,
}

impl<S> Next<S> {
    /// Replaces `stage`, or returns the end of the job. A job that ends keeps its last stage.
    fn enter(self, stage: &mut S) -> Option<End> {
        match self {
            Self::Stage(next) => *stage = next,
            Self::Finished => return Some(End::Finished),
        }
        None
    }
}

impl Recovery {
    /// The transitions of a recovery that has so many `sources`.
    fn next_stage(&self, sources: usize, handover: Handover) -> Next<RecoveryStage> {
        use RecoveryStage::{Adopt, Configure, Copy, Prepare, RecallFiles, RecallRest, Snapshot};

        Next::Stage(match (&self.stage, handover) {
            (Prepare, Handover::Adoption(ticket)) => Adopt(Some(ticket)),
            (Prepare, _) if self.instant => Adopt(None),
            (Prepare | Adopt(_), _) => Copy(0),
            (Copy(index), _) => Snapshot(*index),
            (Snapshot(index), _) if index + 1 < sources => Copy(index + 1),
            (Snapshot(_), _) => Configure,
            (Configure, _) if self.recalls() => RecallFiles,
            (RecallFiles, _) => RecallRest,
            (Configure | RecallRest, _) => return Next::Finished,
        })
    }
}

impl RecoveryStage {
    const fn work(&self) -> Work {
        match self {
            Self::Prepare => Work::Prepare,
            Self::Adopt(_) => Work::Adopt,
            Self::Copy(index) => Work::Copy(*index),
            Self::Snapshot(index) => Work::Snapshot(*index),
            Self::Configure => Work::Configure,
            Self::RecallFiles => Work::RecallFiles,
            Self::RecallRest => Work::RecallRest,
        }
    }
}

impl PathStage {
    /// The transitions of the restore of a path. A comparison that finds no difference takes no snapshot, and ends the job.
    fn next(&self, handover: Handover) -> Next<Self> {
        match (self, handover) {
            (Self::Compare, Handover::Undo(undo)) => Next::Stage(Self::Overwrite(undo)),
            (Self::Create | Self::DryRun | Self::Compare | Self::Overwrite(_), _) => Next::Finished,
        }
    }

    const fn work(&self) -> Work {
        match self {
            Self::DryRun | Self::Compare => Work::Compare,
            Self::Create | Self::Overwrite(_) => Work::Copy(0),
        }
    }
}

impl StandbyStage {
    /// Returns the role that the cluster has in this stage.
    pub fn role(&self) -> Role {
        match *self {
            Self::Prepare | Self::Copy | Self::FirstStep => Role::Copying,
            Self::StepDown | Self::Return => Role::Returning,
            Self::Follow => Role::Following,
            Self::Promote { promotion, .. } => Role::Promoting(promotion),
            Self::Detach { new_authority, .. } => Role::Detaching { new_authority },
            Self::StartTest => Role::StartingTest,
            Self::Test { .. } => Role::Testing,
            Self::EndTest { then, .. } => Role::EndingTest { then: Box::new(then.role()) },
        }
    }

    /// Returns the revision at which the cluster became writable for a test, until its changes have been discarded.
    pub const fn test_start(&self) -> Option<Revision> {
        if let Self::Test { since } | Self::EndTest { since: Some(since), .. } = self { Some(*since) } else { None }
    }

    /// The transitions within a role. A stage runs again if it has not handed over what its successor needs.
    fn next(&self, handover: Handover) -> Next<Self> {
        // A role that only a command ends refuses the event, and so stays in its stage.
        let end_role = || self.after(&Event::Done).unwrap_or_else(|_| Next::Stage(self.clone()));
        Next::Stage(match self {
            Self::Prepare => Self::Copy,
            Self::Copy => Self::FirstStep,
            Self::StepDown => Self::Return,
            Self::Promote { promotion, step } => {
                let step = match (step, handover) {
                    (PromotionStep::Prepare, Handover::Adoption(ticket)) => PromotionStep::Adopt(ticket),
                    (PromotionStep::CatchUp | PromotionStep::Revert | PromotionStep::Prepare, _) => {
                        PromotionStep::Prepare
                    }
                    (PromotionStep::Adopt(_), _) => PromotionStep::Configure,
                    (PromotionStep::Configure, _) => return end_role(),
                };
                Self::Promote { promotion: *promotion, step }
            }
            Self::Detach { new_authority, step: DetachStep::Revert } => {
                Self::Detach { new_authority: *new_authority, step: DetachStep::Configure }
            }
            Self::StartTest => {
                if let Handover::TestStart(since) = handover {
                    Self::Test { since }
                } else {
                    Self::StartTest
                }
            }
            Self::FirstStep
            | Self::Return
            | Self::Follow
            | Self::Detach { step: DetachStep::Configure, .. }
            | Self::Test { .. }
            | Self::EndTest { .. } => return end_role(),
        })
    }

    /// The transitions between roles, which [`Role::after`] decides. A new role begins with its first stage, and one that only
    /// gets other options keeps its progress.
    fn after(&self, event: &Event) -> Result<Next<Self>, Refusal> {
        Ok(Next::Stage(match (self, self.role().after(event)?) {
            // No command leads to these roles from another role of a standby.
            (_, Role::Copying | Role::Returning | Role::Testing) => self.clone(),
            (_, Role::Following) => Self::Follow,
            (Self::Promote { step, .. }, Role::Promoting(promotion)) => Self::Promote { promotion, step: step.clone() },
            (_, Role::Promoting(promotion)) => Self::Promote { promotion, step: PromotionStep::CatchUp },
            (Self::Detach { step, .. }, Role::Detaching { new_authority }) => {
                Self::Detach { new_authority, step: *step }
            }
            (_, Role::Detaching { new_authority }) => Self::Detach { new_authority, step: DetachStep::Revert },
            (_, Role::StartingTest) => Self::StartTest,
            (_, Role::EndingTest { then }) => Self::EndTest { since: self.test_start(), then: AfterTest::of(&then) },
            (_, Role::Primary | Role::Detached | Role::Demoting | Role::Demoted | Role::Superseded(_)) => {
                return Ok(Next::Finished);
            }
        }))
    }

    const fn work(&self) -> Work {
        match self {
            Self::Prepare => Work::Prepare,
            Self::Copy => Work::Copy(0),
            Self::StepDown => Work::StepDown,
            Self::FirstStep | Self::Return | Self::Follow => Work::Follow,
            Self::Promote { step: PromotionStep::CatchUp, .. } => Work::Follow,
            Self::Promote { step: PromotionStep::Revert, .. } => Work::Revert,
            Self::Promote { step: PromotionStep::Prepare, .. } => Work::Promote,
            Self::Promote { step: PromotionStep::Adopt(_), .. } => Work::Adopt,
            Self::Promote { step: PromotionStep::Configure, .. } => Work::Configure,
            Self::Detach { step: DetachStep::Revert, .. } | Self::StartTest => Work::Revert,
            Self::Detach { step: DetachStep::Configure, .. } => Work::Detach,
            Self::Test { .. } => Work::Test,
            Self::EndTest { .. } => Work::EndTest,
        }
    }
}

impl AfterTest {
    /// Returns what leads to the role that follows a test, which is following, promoting or detaching.
    pub const fn of(role: &Role) -> Self {
        if let Role::Promoting(promotion) = role {
            Self::Promote(*promotion)
        } else if let Role::Detaching { new_authority } = role {
            Self::Detach { new_authority: *new_authority }
        } else {
            Self::Follow
        }
    }

    const fn role(self) -> Role {
        match self {
            Self::Follow => Role::Following,
            Self::Promote(promotion) => Role::Promoting(promotion),
            Self::Detach { new_authority } => Role::Detaching { new_authority },
        }
    }
}

impl Job {
    /// Returns what the nodes have to do now.
    pub fn work(&self) -> Work {
        match &self.scope {
            _ if self.has_ended() => Work::Nothing,
            Scope::Cluster(recovery) => recovery.stage.work(),
            Scope::Path(restore) => restore.stage.work(),
            Scope::Standby(standby) => standby.stage.work(),
        }
    }

    /// Returns the commit that the current stage has to upload, if there is one.
    pub fn adoption(&self) -> Option<&CommitTicket> {
        if let Scope::Cluster(Recovery { stage: RecoveryStage::Adopt(ticket), .. }) = &self.scope {
            return ticket.as_ref();
        }
        let StandbyStage::Promote { step: PromotionStep::Adopt(ticket), .. } = &self.standby()?.stage else {
            return None;
        };
        Some(ticket)
    }

    /// Returns whether unit numbers still mean what they did in an earlier copy of the record.
    pub fn has_same_units(&self, earlier: &Self) -> bool {
        let has_same_stage = match (&self.scope, &earlier.scope) {
            (Scope::Cluster(own), Scope::Cluster(other)) => own.stage == other.stage,
            (Scope::Path(own), Scope::Path(other)) => own.stage == other.stage,
            (Scope::Standby(own), Scope::Standby(other)) => own.stage == other.stage,
            _ => false,
        };
        has_same_stage && self.end == earlier.end && self.queue.plan == earlier.queue.plan
    }

    /// Changes the role of a standby. Does nothing to other jobs.
    pub fn apply(&mut self, event: &Event) -> Result<(), Refusal> {
        let job = Some(JobName::restore(self.id).to_string());
        let Some(standby) = self.standby() else { return Ok(()) };
        if self.is_finished() {
            return Err(Refusal { job, ..Refusal::of(standby.role().settled()) });
        }
        let next = standby.stage.after(event).map_err(|refusal| Refusal { job, ..refusal })?;
        let work = self.work();
        self.transition(|scope| next.enter(&mut scope.standby_mut()?.stage));
        if self.work() != work {
            self.problem = None;
        }
        Ok(())
    }

    /// Drops a promotion that `owner` has fenced before it began to restore the configuration, and follows again.
    pub fn yield_to(&mut self, owner: ClusterId) {
        let takeover = Takeover { site: self.site.url.clone(), owner };
        if self.apply(&Event::Supersede(takeover)).is_err() {
            return;
        }
        (self.site.generation, self.commit, self.configuration_time) = (Generation::READ_ONLY, None, None);
        // A forced promotion has given up changes, which the follower may still get.
        self.omissions.clear();
        let Report { restored, bytes_fetched, .. } = self.report;
        self.report = Report { restored, bytes_fetched, ..Report::default() };
        self.warn(format!("cluster {owner} took over the site during a promotion, so this cluster went on following"));
    }

    /// Makes a promotion continue with another step than the next one. Does nothing to other jobs.
    pub fn continue_promotion_at(&mut self, next: PromotionStep) {
        self.transition(|scope| {
            if let StandbyStage::Promote { step, .. } = &mut scope.standby_mut()?.stage {
                *step = next;
            }
            None
        });
    }

    /// Handles an error that retrying cannot overcome. One policy's damaged tables do not stop a recovery.
    pub fn fail(&mut self, cause: Cause, is_damage: bool) {
        let source = match self.work() {
            Work::Copy(index) if is_damage && self.scope.is_recovery() => self.sources.get_mut(index),
            _ => None,
        };
        let Some(source) = source else { return self.transition(|_| Some(End::Failed(cause))) };
        source.is_skipped = true;
        let what = format!("backup {} of policy {:?}", source.epoch, source.policy);
        self.queue.report.fail(&what, PathFailure::Damaged(cause.reason.to_string()));
        self.advance();
    }

    /// Moves to the next stage, after one that hands nothing over.
    pub fn advance(&mut self) {
        self.advance_with(Handover::Nothing);
    }

    /// Moves to the next stage.
    pub fn advance_with(&mut self, handover: Handover) {
        self.note_results();
        self.problem = None;
        let sources = self.sources.len();
        self.transition(|scope| match scope {
            Scope::Cluster(recovery) => recovery.next_stage(sources, handover).enter(&mut recovery.stage),
            Scope::Path(restore) => restore.stage.next(handover).enter(&mut restore.stage),
            Scope::Standby(standby) => standby.stage.next(handover).enter(&mut standby.stage),
        });
        if let Scope::Standby(standby) = &mut self.scope
            && matches!(standby.stage, StandbyStage::FirstStep | StandbyStage::Return)
        {
            (standby.is_settled, self.commit) = (false, None);
        }
        if self.work() == Work::RecallFiles {
            let counts = self.report.restored;
            let units = (counts.inodes() / RECALL_INODES).max(counts.bytes / RECALL_BYTES).min(self.lins_end) + 1;
            self.queue = Queue::new(PlanSummary { units, ..PlanSummary::default() });
        }
    }

    /// Records whether the stage that ends has made an exact copy, and warns about what it has done otherwise.
    fn note_results(&mut self) {
        let Report { failed, extents_recovered, .. } = self.queue.report;
        // The next backup must not build on one whose site has lost some of its data.
        let is_exact = self.queue.plan.is_some_and(|plan| plan.is_exact) && failed == 0 && extents_recovered == 0;
        if extents_recovered > 0 {
            let url = &self.site.url;
            self.warn(format!("extents that came from other sites, because {url} lacks them: {extents_recovered}"));
        }
        if let Work::Copy(index) = self.work()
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
    }

    /// Lets `change` replace the stage or return the job's end, unless the job has ended already. The queue is kept if the work
    /// stays the same, so that the follower of a standby keeps its claim when the role changes.
    fn transition(&mut self, change: impl FnOnce(&mut Scope) -> Option<End>) {
        if self.has_ended() {
            return;
        }
        let work = self.work();
        self.end = change(&mut self.scope);
        if self.work() != work {
            self.report.add(&std::mem::take(&mut self.queue).report);
            self.archived.clear();
            self.download.thaw_due = None;
        }
    }
}

#[cfg(test)]
mod tests;
