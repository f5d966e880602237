//! Converts the restore jobs that release 0.4.0 has stored (docs/upgrades.md). No other module knows their shape.
//!
//! That release stored a job as one flat JSON object, with the fields of all scopes and stages. It stored a standby as a recovery
//! with a further field, and derived the role from several flags. The records that a job holds, which are its locks and the
//! cluster's role, have kept their shapes and stay as they are.

use bytes::Bytes;
use namespace::{StoreError, View};
use repo::Interval;
use restore::Estimate;
use roles::{Promotion, Role};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use thiserror::Error;
use types::{CommitTicket, Condition, Epoch, Lin, Name, RecordUpdate, RecordWrite, Revision, SnapshotId, Timestamp};
use wire::JobName;

use crate::in_place::Differences;
use crate::job::{
    AfterTest, Cause, DetachStep, End, Job, PathRestore, PathStage, PromotionStep, Recovery, RecoveryStage, Scope,
    StandbyStage, Undo,
};
use crate::repeat::Attempts;
use crate::standby::{Base, Damage, Head, LaggingFiles, Origin, Point, Served, Standby};

/// The kind of the records of all jobs, and the field in which such a record has the value of a restore job.
const JOB_KIND: &str = "job";
const VALUE_FIELD: &str = "parameters";
const ADVICE: &str = "continue with release 0.4.0, or recover a new cluster from the backup";

/// The reason why the restore jobs cannot be converted.
#[derive(Debug, Error)]
pub enum ConversionError {
    /// The replicated state cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A record does not have the shape that release 0.4.0 writes.
    #[error("the record of job {job} is malformed ({source}): {ADVICE}")]
    Malformed {
        /// The name of the job.
        job: String,
        /// What is wrong with the record.
        source: serde_json::Error,
    },
    /// A record has a combination of stage, scope, role and flags that no job can reach.
    #[error("the record of job {job} contradicts its stage {stage}: {ADVICE}")]
    IllegalStage {
        /// The name of the job.
        job: String,
        /// The stage that the record has.
        stage: String,
    },
}

/// Returns the unconditional puts that give all restore jobs their present shape. The result depends only on `view`, whose jobs
/// must not have been converted yet. Performs blocking I/O.
///
/// # Errors
/// The state cannot be read, or the record of a job is malformed or contradicts itself.
pub fn convert_records(view: &View) -> Result<RecordUpdate, ConversionError> {
    let prefix = format!("{}-", JobName::RESTORE);
    let mut update = RecordUpdate::default();
    for stored in view.raw_records(JOB_KIND, "") {
        let stored = stored?;
        if stored.name.starts_with(&prefix) {
            let value = Some(convert_record(&stored.name, &stored.value)?.to_string().into());
            update.writes.push(RecordWrite {
                kind: JOB_KIND.to_owned(),
                name: stored.name,
                condition: Condition::Any,
                value,
            });
        }
    }
    Ok(update)
}

/// Converts the value in the record of the job `name`, and keeps the fields that all kinds of jobs have.
fn convert_record(name: &str, json: &[u8]) -> Result<Value, ConversionError> {
    let malformed = |source| ConversionError::Malformed { job: name.to_owned(), source };
    let mut record: Map<String, Value> = serde_json::from_slice(json).map_err(malformed)?;
    let value = record.remove(VALUE_FIELD).unwrap_or_default();
    let old = OldJob::deserialize(&value).map_err(malformed)?;
    let illegal = || ConversionError::IllegalStage { job: name.to_owned(), stage: format!("{:?}", old.stage) };
    let scope = old.scope().ok_or_else(illegal)?;
    // The other fields of a job are unchanged, and decoding it drops those that it no longer has.
    let mut fields: Map<String, Value> = serde_json::from_value(value).map_err(malformed)?;
    fields.extend([("scope".to_owned(), json!(scope)), ("end".to_owned(), json!(old.end()))]);
    let job: Job = serde_json::from_value(Value::Object(fields)).map_err(malformed)?;
    record.insert(VALUE_FIELD.to_owned(), json!(job));
    Ok(Value::Object(record))
}

/// The fields of a job that have changed or moved.
#[derive(Deserialize)]
struct OldJob {
    scope: OldScope,
    stage: OldStage,
    adoption: Option<CommitTicket>,
    is_over_quota: bool,
    is_serving: bool,
    recall_started: Option<Timestamp>,
    attempts: Option<Attempts>,
    parent: Lin,
    #[serde(default)]
    restores_permissions: bool,
    differences: Option<Differences>,
    undo: Option<Undo>,
    estimate: Option<Estimate>,
    standby: Option<OldStandby>,
}

#[derive(Deserialize)]
enum OldScope {
    Cluster(OldRecovery),
    Path(OldPathRestore),
}

#[derive(Clone, Copy, Deserialize)]
struct OldRecovery {
    adopt: bool,
    instant: bool,
    at: Option<Timestamp>,
    new_authority: bool,
    deleted: bool,
}

#[derive(Deserialize)]
struct OldPathRestore {
    backup: Epoch,
    interval: Option<Timestamp>,
    path: Bytes,
    destination: Bytes,
    names: Vec<Name>,
    mode: OldMode,
}

#[derive(Clone, Copy, Deserialize)]
enum OldMode {
    Create,
    Overwrite,
    DryRun,
}

#[derive(Debug, Deserialize)]
enum OldStage {
    Prepare,
    Adopt,
    Compare,
    Copy(usize),
    Snapshot(usize),
    Configure,
    RecallFiles,
    RecallRest,
    Finished,
    Failed(String),
    Follow,
    Revert,
    Promote,
    Test,
    EndTest,
}

#[derive(Deserialize)]
struct OldStandby {
    policy: String,
    #[serde(default)]
    policies: Vec<String>,
    attempt: u64,
    salt: u64,
    is_settled: bool,
    served: Option<OldServed>,
    base: Option<Base>,
    damage: Option<Damage>,
    #[serde(default)]
    lagging: LaggingFiles,
    obstacle: Option<String>,
    caught_up: Option<Timestamp>,
    unsent: Option<String>,
    test_start: Option<Revision>,
    test_snapshot: Option<String>,
    head: Option<Point>,
    pending: Option<Interval>,
    /// The fingerprint of the grant of a promotion.
    promotion: Option<[u8; 32]>,
    #[serde(default)]
    is_forced: bool,
    /// The role, unless the other fields imply it.
    role: Option<Role>,
}

#[derive(Clone, Copy, Deserialize)]
struct OldServed {
    snapshot: SnapshotId,
    /// The time of its recovery point; `None` for the files of a former primary.
    time: Option<Timestamp>,
}

// The conversions of scopes return `None` for an illegal combination. An ended job did not record its last stage, so it gets one
// that says as much about it: whether clients could write, whether it has overwritten files, and which role it had.
impl OldJob {
    fn end(&self) -> Option<End> {
        if let OldStage::Failed(reason) = &self.stage {
            return Some(End::Failed(Cause { reason: reason.clone().into(), is_over_quota: self.is_over_quota }));
        }
        matches!(self.stage, OldStage::Finished).then_some(End::Finished)
    }

    fn scope(&self) -> Option<Scope> {
        match (&self.scope, &self.standby) {
            (OldScope::Cluster(recovery), None) => self.recovery(*recovery).map(Scope::Cluster),
            (OldScope::Path(restore), None) => self.path_restore(restore).map(Scope::Path),
            (OldScope::Cluster(recovery), Some(standby)) => {
                let stage = self.standby_stage(standby, self.role(standby, recovery.new_authority))?;
                Some(Scope::Standby(Box::new(standby.in_stage(stage))))
            }
            (OldScope::Path(_), Some(_)) => None,
        }
    }

    fn recovery(&self, OldRecovery { adopt, instant, at, new_authority, deleted }: OldRecovery) -> Option<Recovery> {
        let stage = match (&self.stage, self.is_serving) {
            (OldStage::Prepare | OldStage::Failed(_), false) => RecoveryStage::Prepare,
            (OldStage::Adopt, false) => RecoveryStage::Adopt(self.adoption.clone()),
            (OldStage::Copy(index), false) => RecoveryStage::Copy(*index),
            (OldStage::Snapshot(index), false) => RecoveryStage::Snapshot(*index),
            (OldStage::Configure | OldStage::Finished, false) => RecoveryStage::Configure,
            (OldStage::RecallFiles | OldStage::Failed(_), true) => RecoveryStage::RecallFiles,
            (OldStage::RecallRest | OldStage::Finished, true) => RecoveryStage::RecallRest,
            _ => return None,
        };
        let (recall_started, attempts) = (self.recall_started, self.attempts.clone());
        Some(Recovery { adopt, instant, at, new_authority, deleted, stage, recall_started, attempts })
    }

    fn path_restore(&self, old: &OldPathRestore) -> Option<PathRestore> {
        use OldStage::{Compare, Copy, Failed, Finished};

        let stage = match (old.mode, &self.stage, &self.undo) {
            (OldMode::Create, Copy(0) | Finished | Failed(_), None) => PathStage::Create,
            (OldMode::DryRun, Compare | Finished | Failed(_), None) => PathStage::DryRun,
            (OldMode::Overwrite, Compare | Finished | Failed(_), None) => PathStage::Compare,
            (OldMode::Overwrite, Copy(0) | Finished | Failed(_), Some(undo)) => PathStage::Overwrite(undo.clone()),
            _ => return None,
        };
        Some(PathRestore {
            backup: old.backup,
            interval: old.interval,
            path: old.path.clone(),
            destination: old.destination.clone(),
            names: old.names.clone(),
            stage,
            parent: self.parent,
            restores_permissions: self.restores_permissions,
            skips_existing: false,
            differences: self.differences.clone(),
            estimate: self.estimate,
        })
    }

    /// Returns the role of a standby as release 0.4.0 derives it.
    fn role(&self, standby: &OldStandby, new_authority: bool) -> Role {
        match (&standby.role, standby.promotion, &self.stage) {
            (Some(role), ..) => role.clone(),
            (None, Some(grant), _) => Role::Promoting(Promotion { grant, is_forced: standby.is_forced, new_authority }),
            (None, None, OldStage::Revert | OldStage::Configure | OldStage::Finished) => {
                Role::Detaching { new_authority }
            }
            _ if standby.served.is_some_and(|served| served.time.is_some()) => Role::Following,
            _ if standby.unsent.is_some() => Role::Returning,
            _ => Role::Copying,
        }
    }

    fn standby_stage(&self, standby: &OldStandby, role: Role) -> Option<StandbyStage> {
        let stage = match (&role, &self.stage) {
            (Role::Copying, OldStage::Prepare | OldStage::Failed(_)) => StandbyStage::Prepare,
            (Role::Copying, OldStage::Copy(0)) => StandbyStage::Copy,
            (Role::Copying, OldStage::Follow) => StandbyStage::FirstStep,
            (Role::Returning, OldStage::Prepare) => StandbyStage::StepDown,
            (Role::Returning, OldStage::Follow) => StandbyStage::Return,
            (Role::Following, OldStage::Follow) => StandbyStage::Follow,
            (&Role::Promoting(promotion), _) => StandbyStage::Promote { promotion, step: self.promotion_step()? },
            (&Role::Detaching { new_authority }, OldStage::Revert) => {
                StandbyStage::Detach { new_authority, step: DetachStep::Revert }
            }
            (&Role::Detaching { new_authority }, OldStage::Configure | OldStage::Finished) => {
                StandbyStage::Detach { new_authority, step: DetachStep::Configure }
            }
            (Role::StartingTest, OldStage::Revert) => StandbyStage::StartTest,
            (Role::Testing, OldStage::Test) => StandbyStage::Test { since: standby.test_start? },
            (Role::EndingTest { then }, OldStage::EndTest) => {
                StandbyStage::EndTest { since: standby.test_start, then: AfterTest::of(then) }
            }
            _ => return None,
        };
        (stage.role() == role && stage.test_start() == standby.test_start).then_some(stage)
    }

    fn promotion_step(&self) -> Option<PromotionStep> {
        Some(match self.stage {
            OldStage::Follow => PromotionStep::CatchUp,
            OldStage::Revert => PromotionStep::Revert,
            OldStage::Promote => PromotionStep::Prepare,
            OldStage::Adopt => PromotionStep::Adopt(self.adoption.clone()?),
            OldStage::Configure | OldStage::Finished => PromotionStep::Configure,
            _ => return None,
        })
    }
}

impl OldStandby {
    fn in_stage(&self, stage: StandbyStage) -> Standby {
        Standby {
            stage,
            origin: self.unsent.clone().map_or(Origin::NewCluster, |unsent| Origin::FormerPrimary { unsent }),
            policy: self.policy.clone(),
            policies: self.policies.clone(),
            head: match (self.head, self.pending) {
                (None, _) => Head::Unknown,
                (Some(point), None) => Head::At(point),
                (Some(from), Some(to)) => Head::Stepping { from, to },
            },
            attempt: self.attempt,
            salt: self.salt,
            is_settled: self.is_settled,
            served: match self.served {
                None => Served::Nothing,
                Some(OldServed { snapshot, time: None }) => Served::OwnFiles(snapshot),
                Some(OldServed { snapshot, time: Some(time) }) => Served::RecoveryPoint { snapshot, time },
            },
            base: self.base,
            damage: self.damage.clone(),
            lagging: self.lagging.clone(),
            obstacle: self.obstacle.clone(),
            caught_up: self.caught_up,
            test_snapshot: self.test_snapshot.clone(),
        }
    }
}

#[cfg(test)]
mod tests;
