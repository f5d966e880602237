//! The replicated value of a restore job, and its transitions as pure functions.

mod convert;
mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use control::job::shared::{self, Listed, SharedJob};
use namespace::{StoreError, View};
use repo::{ExtentRecord, Omission};
pub use restore::{Counts, PathFailure, Report};
use serde::{Deserialize, Serialize};
use types::{
    ClusterRole, CommitTicket, Condition, Epoch, ErrorKind, ImportLock, Lin, Name, RecordUpdate, SetId, SnapshotId,
    Timestamp, WritePriority,
};
use wire::JobName;

pub use self::convert::{alerts, describe};
pub use self::queue::{PlanSummary, Queue, Worker};
use crate::download::Download;
use crate::in_place::{self, Differences};
use crate::plan::Item;
use crate::repeat::Attempts;
use crate::standby::Standby;

/// Warnings kept per job.
const WARNINGS_MAX: usize = 50;
/// LINs reserved for each source after the first, for inodes whose own LINs a newer backup has taken.
pub const SPARE_LINS: u64 = 1 << 20;
/// A unit of the recall has about this many inodes or bytes.
const RECALL_INODES: u64 = 4096;
const RECALL_BYTES: u64 = 64 << 20;

/// A restore job. `backup/src/restores.rs` reads some of its stored fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The number in its name.
    pub id: u64,
    pub scope: Scope,
    /// Where the repository is. A recovery fills in the generation and state with which it will add the site.
    pub site: types::Site,
    /// The commit that adopts the repository. It is recorded here before it is uploaded
    /// (docs/protocols/protection-repository.md#commit-protocol).
    pub adoption: Option<CommitTicket>,
    /// The backups to restore, in order.
    pub sources: Vec<Source>,
    /// The number of a commit that lists them, in case they expire while the job runs.
    pub commit: Option<u64>,
    /// What to add to the LINs of a plan; `None` until they are reserved.
    pub lin_offset: Option<u64>,
    /// Of a recovery: a number above the LINs of all sources. Its spare LINs start here.
    pub lins_end: u64,
    /// Of a recovery: the time of the backup whose configuration it restores.
    pub configuration_time: Option<Timestamp>,
    pub stage: Stage,
    /// The work of the current stage.
    pub queue: Queue,
    /// The results of the earlier stages.
    pub report: Report,
    pub bytes_by_node: BTreeMap<u64, u64>,
    pub warnings: Vec<String>,
    /// The latest error that a node is retrying.
    pub problem: Option<String>,
    /// The objects for which the last pass over the current stage had to leave out files.
    pub archived: BTreeSet<String>,
    /// Whether an instant recovery has made the cluster writable.
    pub is_serving: bool,
    /// When an instant recovery began to recall.
    pub recall_started: Option<Timestamp>,
    /// Whether it has failed because of a quota.
    pub is_over_quota: bool,
    /// Of a path: the directory of the destination.
    pub parent: Lin,
    /// Of an overwrite: the result of the comparison.
    pub differences: Option<Differences>,
    pub undo: Option<Undo>,
    /// Of a recovery that follows the repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<Standby>,
    /// Of a recovery that can be repeated, and of its repetitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<Attempts>,
    /// Of a path: whether permissions are restored even where that widens access.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub restores_permissions: bool,
    /// The recovery points with files that the job does not even try to restore.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub omissions: BTreeSet<Omission>,
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub download: Download,
    /// The result of a dry run. It is only displayed, so release 0.3.0 may drop it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub estimate: Option<restore::Estimate>,
}

/// The snapshot that an overwrite took before its first change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    pub snapshot: SnapshotId,
    pub name: String,
}

impl SharedJob for Job {
    fn held_records(&self) -> RecordUpdate {
        let mut held = RecordUpdate::default();
        if self.has_ended() {
            return held;
        }
        for lock in BTreeSet::from([self.lock(), self.step_lock()]) {
            held = held.put(&lock, &ImportLock, Condition::Any);
        }
        match self.role() {
            Some(role) => held.put(ClusterRole::NAME, &role, Condition::Any),
            None => held,
        }
    }

    /// A recovery that has begun leaves the cluster without some of its files or its configuration. If a repetition is
    /// cancelled, its predecessor still needs attention.
    fn must_finish(&self) -> bool {
        let has_begun = self.scope.is_recovery() && !self.sources.is_empty() && !self.is_repetition();
        has_begun && self.stage != Stage::Finished && (!self.is_serving || self.report.failed > 0)
    }
}

/// What a job restores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// The files of all policies under their original LINs, and the configuration.
    Cluster { adopt: bool, instant: bool, at: Option<Timestamp>, new_authority: bool, deleted: bool },
    /// One file or directory of a backup, as `destination`, whose components are `names`.
    Path { backup: Epoch, interval: Option<Timestamp>, path: Bytes, destination: Bytes, names: Vec<Name>, mode: Mode },
}

/// What the restore of a path does with existing files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// There must be none.
    Create,
    Overwrite,
    /// It only reports what an overwrite would change.
    DryRun,
}

/// A backup that a job restores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub policy: String,
    pub set: SetId,
    pub epoch: Epoch,
    /// The interval up to which its journal must be replayed over it.
    pub interval: Option<repo::Interval>,
    /// The time of the interval that is restored, whether it is replayed or has become this backup.
    pub time: Option<Timestamp>,
    /// What its set selected, if that is known.
    pub definition: Option<types::SetDefinition>,
    /// Whether the job gave up on it because its tables are damaged.
    pub is_skipped: bool,
    /// The snapshot taken right after it was restored.
    pub snapshot: Option<SnapshotId>,
    /// Whether the set in that snapshot equals the backup, so that the next backup may build on it.
    pub is_exact: bool,
    /// Of a recovery from a journal: the files with higher LINs were created after the journal's anchor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anchor_lin: Option<Lin>,
    /// When the backup's snapshot was taken. It is only displayed, so release 0.3.0 may drop it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken: Option<Timestamp>,
}

/// The stage of a job. Indices refer to [`Job::sources`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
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
}

impl Scope {
    /// Returns what is written to, for people.
    pub fn subject(&self) -> String {
        match self {
            Self::Path { destination, mode, .. } => in_place::subject(destination, *mode == Mode::DryRun),
            Self::Cluster { .. } => "the whole cluster".to_owned(),
        }
    }

    pub const fn is_recovery(&self) -> bool {
        matches!(self, Self::Cluster { .. })
    }

    pub const fn adopts(&self) -> bool {
        matches!(self, Self::Cluster { adopt: true, .. })
    }

    pub const fn overwrites(&self) -> bool {
        matches!(self, Self::Path { mode: Mode::Overwrite | Mode::DryRun, .. })
    }

    /// Returns whether a path is restored to where it was backed up from.
    pub fn is_to_own_path(&self) -> bool {
        let Self::Path { path, destination, .. } = self else { return false };
        types::path_components(path).eq(types::path_components(destination))
    }

    pub const fn is_instant(&self) -> bool {
        matches!(self, Self::Cluster { instant: true, .. })
    }

    pub const fn uses_deleted(&self) -> bool {
        matches!(self, Self::Cluster { deleted: true, .. })
    }

    pub const fn has_new_authority(&self) -> bool {
        matches!(self, Self::Cluster { new_authority: true, .. })
    }

    /// Returns the time to recover to, unless it is the latest.
    pub const fn until(&self) -> Option<Timestamp> {
        if let Self::Cluster { at, .. } = self { *at } else { None }
    }

    /// Returns whether an extent's block is imported as tiered. A prune would not keep one that only a journal has.
    pub fn defers(&self, extent: &ExtentRecord) -> bool {
        self.is_instant() && !extent.location.object.is_replayed()
    }

    /// Returns the uncompressed bytes that the copy stage downloads for an extent.
    pub fn download_length(&self, extent: &ExtentRecord) -> u64 {
        if self.defers(extent) { 0 } else { extent.length.into() }
    }
}

impl Source {
    pub fn of(backup: &repo::BackupInfo) -> Self {
        let taken = Some(backup.snapshot_time);
        Self { policy: backup.policy.clone(), set: backup.set, epoch: backup.epoch, taken, ..Self::default() }
    }
}

/// Returns the jobs that have work left. Performs blocking I/O.
pub fn running(view: &View) -> Result<Vec<Job>, StoreError> {
    let mut jobs = control::job::open_values::<Job>(view, JobName::RESTORE)?;
    jobs.retain(|job| !job.has_ended());
    Ok(jobs)
}

/// Returns whether a recovery of the whole cluster is running. Blocks.
pub fn is_recovering(view: &View) -> Result<bool, StoreError> {
    Ok(running(view)?.iter().any(|job| job.scope.is_recovery()))
}

/// Returns whether a recovery other than a rehearsal has finished, and any files that it lacks have been given up. Blocks.
pub fn is_recovered(view: &View) -> Result<bool, StoreError> {
    let jobs = shared::list::<Job>(view)?;
    let is_unfinished = |job: &Listed<Job>| job.value.scope.is_recovery() && (job.is_open || job.needs_attention);
    let has_finished = |job: &Listed<Job>| job.value.scope.adopts() && job.value.stage == Stage::Finished;
    Ok(jobs.iter().any(has_finished) && !jobs.iter().any(is_unfinished))
}

impl Job {
    pub fn new(scope: Scope, site: types::Site) -> Self {
        Self {
            id: 0,
            stage: match scope {
                Scope::Cluster { .. } => Stage::Prepare,
                Scope::Path { mode: Mode::Create, .. } => Stage::Copy(0),
                Scope::Path { .. } => Stage::Compare,
            },
            scope,
            site,
            adoption: None,
            sources: Vec::new(),
            commit: None,
            lin_offset: None,
            lins_end: 0,
            configuration_time: None,
            queue: Queue::default(),
            report: Report::default(),
            bytes_by_node: BTreeMap::new(),
            warnings: Vec::new(),
            problem: None,
            archived: BTreeSet::new(),
            is_serving: false,
            recall_started: None,
            is_over_quota: false,
            parent: Lin::ROOT,
            differences: None,
            undo: None,
            standby: None,
            attempts: None,
            restores_permissions: false,
            omissions: BTreeSet::new(),
            download: Download::default(),
            estimate: None,
        }
    }

    /// Returns whether no work is left. A cancelled job keeps its last stage.
    pub const fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Finished | Stage::Failed(_))
    }

    /// Returns whether the job still imports files, and so needs its grant.
    pub const fn is_importing(&self) -> bool {
        !self.has_ended() && !self.is_serving
    }

    /// Returns whether the job fetches what an earlier recovery has left out.
    pub const fn is_repetition(&self) -> bool {
        matches!(self.attempts, Some(Attempts { repetitions: 1.., .. }))
    }

    /// Returns whether a repetition can follow, which requires that the configuration has been restored.
    pub const fn is_repeatable(&self) -> bool {
        self.is_repetition() || (self.attempts.is_some() && (self.is_serving || matches!(self.stage, Stage::Finished)))
    }

    /// Returns whether the job ends with a recall.
    pub const fn recalls(&self) -> bool {
        self.scope.is_instant() || matches!(self.attempts, Some(Attempts { recalls: true, .. }))
    }

    /// Returns how far the job may fill the volumes. No client writes during a recovery, unless it is instant or repeated.
    pub const fn priority(&self) -> WritePriority {
        if matches!(self.scope, Scope::Cluster { instant: false, .. }) && !self.is_repetition() {
            WritePriority::Repair
        } else {
            WritePriority::Background
        }
    }

    /// Translates a LIN of the plan into one of the cluster.
    pub fn lin(&self, planned: Lin) -> Lin {
        let relative = Lin(planned.0.saturating_add(self.lin_offset.unwrap_or_default()));
        match self.scope {
            Scope::Path { .. } if planned == Item::DESTINATION => self.parent,
            Scope::Path { .. } => Item::existing(planned).unwrap_or(relative),
            Scope::Cluster { .. } => relative,
        }
    }

    /// Returns the spare LINs of the source with this index.
    pub const fn spare_lins(&self, index: usize) -> Range<u64> {
        let end = self.lins_end + index as u64 * SPARE_LINS;
        if index == 0 { end..end } else { end - SPARE_LINS..end }
    }

    /// Returns the LINs whose files a unit of the recall covers.
    pub fn recall_range(&self, unit: u64) -> Range<u64> {
        let length = self.lins_end.div_ceil(self.queue.units());
        unit * length..(unit + 1) * length
    }

    /// Returns the name of the job's [`ImportLock`].
    pub fn lock(&self) -> String {
        match self.scope {
            _ if self.is_repetition() => format!("{}{}", ImportLock::REPETITION_PREFIX, self.id),
            Scope::Cluster { .. } if !self.is_serving => ImportLock::RECOVERY.to_owned(),
            Scope::Cluster { .. } | Scope::Path { .. } => JobName::restore(self.id).to_string(),
        }
    }

    /// Returns the name of the lock that the job's imports need. Each attempt of a standby has its own.
    pub fn step_lock(&self) -> String {
        match &self.standby {
            Some(Standby { attempt: attempt @ 1.., .. }) => {
                format!("{}{}-{attempt}", ImportLock::STANDBY_PREFIX, self.id)
            }
            _ => self.lock(),
        }
    }

    /// Returns the role that the job gives the cluster.
    fn role(&self) -> Option<ClusterRole> {
        let standby = self.standby.as_ref()?;
        let served = standby
            .served
            .filter(|_| matches!(self.stage, Stage::Follow | Stage::Revert))
            .map(|served| served.snapshot);
        Some(ClusterRole::Standby { served, is_settled: standby.is_settled && !matches!(self.stage, Stage::Copy(_)) })
    }

    /// Returns whether no error may end the job, because that would make a standby writable.
    pub const fn never_fails(&self) -> bool {
        let is_first_copy = matches!(self.stage, Stage::Prepare | Stage::Copy(_));
        matches!(&self.standby, Some(standby) if standby.unsent.is_some() || !is_first_copy)
    }

    /// Returns whether unit numbers still mean what they did in an earlier copy of the record.
    pub fn has_same_units(&self, earlier: &Self) -> bool {
        self.stage == earlier.stage && self.queue.plan == earlier.queue.plan
    }

    /// Records a copied unit, and ends the stage after the last one, unless files wait for archived objects.
    pub fn complete(&mut self, worker: Worker, unit: u64, report: &Report) {
        if self.queue.complete(unit, report) {
            *self.bytes_by_node.entry(worker.node.0).or_default() += report.restored.bytes;
            self.problem = None;
        }
        match (self.queue.is_done(), self.queue.report.archived) {
            (true, 0) => self.advance(),
            (true, _) => self.archived.clone_from(&self.queue.report.archived_objects),
            (false, _) => {}
        }
    }

    /// Handles an error that retrying cannot overcome. One policy's damaged tables do not stop a recovery.
    pub fn fail(&mut self, reason: &str, is_damage: bool) {
        let source = match (&self.scope, &self.stage) {
            (Scope::Cluster { .. }, Stage::Copy(index)) if is_damage => self.sources.get_mut(*index),
            _ => None,
        };
        let Some(source) = source else { return self.enter(Stage::Failed(reason.to_owned())) };
        source.is_skipped = true;
        let what = format!("backup {} of policy {:?}", source.epoch, source.policy);
        self.queue.report.fail(&what, PathFailure::Damaged(reason.to_owned()));
        self.advance();
    }

    /// Moves to the next stage.
    pub fn advance(&mut self) {
        let Report { failed, extents_recovered, .. } = self.queue.report;
        // The next backup must not build on one whose site has lost some of its data.
        let is_exact = self.queue.plan.is_some_and(|plan| plan.is_exact) && failed == 0 && extents_recovered == 0;
        if extents_recovered > 0 {
            self.warn(format!(
                "extents that came from other sites, because {} lacks them: {extents_recovered}",
                self.site.url
            ));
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
        if let Some(standby) = &mut self.standby {
            let next = match self.stage {
                Stage::Prepare if standby.unsent.is_none() => Stage::Copy(0),
                Stage::Prepare | Stage::Copy(_) => Stage::Follow,
                Stage::Follow | Stage::Revert if standby.promotion.is_some() => Stage::Promote,
                Stage::Promote => Stage::Adopt,
                Stage::Adopt => Stage::Configure,
                _ => Stage::Finished,
            };
            if next == Stage::Follow {
                (standby.is_settled, self.commit) = (false, None);
            }
            return self.enter(next);
        }
        self.enter(match (&self.stage, &self.scope) {
            (Stage::Prepare, _) if self.adoption.is_some() || self.scope.is_instant() => Stage::Adopt,
            (Stage::Prepare | Stage::Adopt, _) => Stage::Copy(0),
            (Stage::Compare, _) if self.undo.is_some() => Stage::Copy(0),
            (Stage::Copy(index), Scope::Cluster { .. }) => Stage::Snapshot(*index),
            (Stage::Snapshot(index), _) if index + 1 < self.sources.len() => Stage::Copy(index + 1),
            (Stage::Snapshot(_), _) => Stage::Configure,
            (Stage::Configure, _) if self.recalls() => Stage::RecallFiles,
            (Stage::RecallFiles, _) => Stage::RecallRest,
            _ => Stage::Finished,
        });
        if self.stage == Stage::RecallFiles {
            let counts = self.report.restored;
            let units = (counts.inodes() / RECALL_INODES).max(counts.bytes / RECALL_BYTES).min(self.lins_end) + 1;
            (self.queue, self.is_serving) = (Queue::new(PlanSummary { units, ..PlanSummary::default() }), true);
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

    /// Returns whether a request for `other` asks for this job.
    pub fn is_like(&self, other: &Self) -> bool {
        let has_same_policy = match (&self.standby, &other.standby) {
            (Some(own), Some(wanted)) => wanted.policy.is_empty() || wanted.policy == own.policy,
            (own, wanted) => own.is_none() && wanted.is_none(),
        };
        self.scope == other.scope
            && self.restores_permissions == other.restores_permissions
            && self.site.repository == other.site.repository
            && has_same_policy
    }

    /// Records as one failure that files of a recovery point are missing, and how to fetch them.
    pub fn omit(&mut self, omission: Omission, reason: &str) {
        let what = format!("backup {} of policy {:?} at {}", omission.backup, omission.policy, omission.site);
        let advice = format!(
            "{reason}: fetch each missing path with `holdfast restore --kit KIT {} --path PATH --to-cluster PATH`; for a \
             directory, --overwrite --dry-run lists what it lacks",
            omission.selector()
        );
        if self.omissions.insert(omission) {
            self.report.fail(&what, PathFailure::Rejected(ErrorKind::Conflict, advice));
        }
    }

    pub fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}
