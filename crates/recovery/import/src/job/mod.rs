//! The replicated value of a restore job: what it restores ([`scope`]), and how far it has come ([`stage`]).

mod convert;
mod queue;
mod scope;
mod stage;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use control::job::shared::{self, Listed, SharedJob};
use namespace::{StoreError, View};
use repo::Omission;
pub use restore::{Counts, PathFailure, Report};
use roles::Role;
use serde::{Deserialize, Serialize};
use types::problem::Problem;
use types::{
    ClusterRole, Condition, Epoch, ErrorKind, ImportLock, Lin, RecordUpdate, SetId, SnapshotId, Timestamp,
    WritePriority,
};
use wire::JobName;

pub use self::convert::{alerts, describe};
pub use self::queue::{PlanSummary, Queue, Worker};
pub use self::scope::{PathRestore, Recovery, Scope, Undo};
pub use self::stage::{
    AfterTest, Cause, DetachStep, End, Handover, PathStage, PromotionStep, RecoveryStage, StandbyStage, Work,
};
use crate::download::Download;
use crate::plan::Item;
use crate::repeat::Attempts;
use crate::standby::Standby;

/// Warnings kept per job.
const WARNINGS_MAX: usize = 50;
/// LINs reserved for each source after the first, for inodes whose own LINs a newer backup has taken.
pub const SPARE_LINS: u64 = 1 << 20;

/// A restore job. `backup/src/restores.rs` reads some of its fields from the record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The number in its name.
    pub id: u64,
    /// What it restores, and its stage.
    pub scope: Scope,
    /// Where the repository is. A recovery fills in the generation and state with which it will add the site.
    pub site: types::Site,
    /// The backups to restore, in order.
    pub sources: Vec<Source>,
    /// The number of a commit that lists them, in case they expire while the job runs.
    pub commit: Option<u64>,
    /// What to add to the LINs of a plan; `None` until they are reserved.
    pub lin_offset: Option<u64>,
    /// A number above the LINs of all sources of a recovery. Its spare LINs start here.
    pub lins_end: u64,
    /// The time of the backup whose configuration a recovery restores.
    pub configuration_time: Option<Timestamp>,
    /// How it has ended; `None` while it runs, and after a cancellation.
    pub end: Option<End>,
    /// The work of the current stage.
    pub queue: Queue,
    /// The results of the earlier stages.
    pub report: Report,
    pub bytes_by_node: BTreeMap<u64, u64>,
    pub warnings: Vec<Problem>,
    /// The latest error that a node is retrying.
    pub problem: Option<Problem>,
    /// The objects for which the last pass over the current stage had to leave out files.
    pub archived: BTreeSet<String>,
    /// The recovery points with files that the job does not even try to restore.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub omissions: BTreeSet<Omission>,
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub download: Download,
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
        if let Some(role) = self.role_record() { held.put(ClusterRole::NAME, &role, Condition::Any) } else { held }
    }

    /// A recovery that has begun leaves the cluster without some of its files or its configuration. If a repetition is
    /// cancelled, its predecessor still needs attention.
    fn must_finish(&self) -> bool {
        let has_begun = self.scope.is_recovery() && !self.sources.is_empty() && !self.is_repetition();
        has_begun && !self.is_finished() && (!self.is_serving() || self.report.failed > 0)
    }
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
    /// When the backup's snapshot was taken. It is only displayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken: Option<Timestamp>,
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
    let has_finished = |job: &Listed<Job>| job.value.scope.adopts() && job.value.is_finished();
    Ok(jobs.iter().any(has_finished) && !jobs.iter().any(is_unfinished))
}

impl Job {
    pub fn new(scope: Scope, site: types::Site) -> Self {
        Self {
            id: 0,
            scope,
            site,
            sources: Vec::new(),
            commit: None,
            lin_offset: None,
            lins_end: 0,
            configuration_time: None,
            end: None,
            queue: Queue::default(),
            report: Report::default(),
            bytes_by_node: BTreeMap::new(),
            warnings: Vec::new(),
            problem: None,
            archived: BTreeSet::new(),
            omissions: BTreeSet::new(),
            download: Download::default(),
        }
    }

    pub fn standby(&self) -> Option<&Standby> {
        if let Scope::Standby(standby) = &self.scope { Some(standby) } else { None }
    }

    pub fn standby_mut(&mut self) -> Option<&mut Standby> {
        self.scope.standby_mut()
    }

    /// Returns the role that the job of a standby gives the cluster.
    pub fn role(&self) -> Option<Role> {
        self.standby().map(Standby::role)
    }

    pub const fn attempts(&self) -> Option<&Attempts> {
        if let Scope::Cluster(recovery) = &self.scope { recovery.attempts.as_ref() } else { None }
    }

    const fn is_serving(&self) -> bool {
        matches!(&self.scope, Scope::Cluster(recovery) if recovery.is_serving())
    }

    /// Returns whether the job has finished or failed. It then keeps its last stage.
    pub const fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    /// Returns whether the job has completed all its stages. Some files may have failed nevertheless.
    pub const fn is_finished(&self) -> bool {
        matches!(self.end, Some(End::Finished))
    }

    /// Returns whether the job still imports files, and so needs its grant.
    pub const fn is_importing(&self) -> bool {
        !self.has_ended() && !self.is_serving()
    }

    /// Returns whether the job fetches what an earlier recovery has left out.
    pub const fn is_repetition(&self) -> bool {
        matches!(self.attempts(), Some(Attempts { repetitions: 1.., .. }))
    }

    /// Returns whether a repetition can follow, which requires that the configuration has been restored.
    pub const fn is_repeatable(&self) -> bool {
        self.is_repetition() || (self.attempts().is_some() && (self.is_serving() || self.is_finished()))
    }

    /// Returns whether the job ends with a recall.
    pub const fn recalls(&self) -> bool {
        matches!(&self.scope, Scope::Cluster(recovery) if recovery.recalls())
    }

    /// Returns how far the job may fill the volumes. No client writes during a recovery, unless it is instant or repeated.
    pub const fn priority(&self) -> WritePriority {
        let is_alone = self.scope.is_recovery() && !self.scope.is_instant() && !self.is_repetition();
        if is_alone { WritePriority::Repair } else { WritePriority::Background }
    }

    /// Translates a LIN of the plan into one of the cluster.
    pub fn lin(&self, planned: Lin) -> Lin {
        let relative = Lin(planned.0.saturating_add(self.lin_offset.unwrap_or_default()));
        match self.scope {
            Scope::Path(PathRestore { parent, .. }) if planned == Item::DESTINATION => parent,
            Scope::Path(_) => Item::existing(planned).unwrap_or(relative),
            Scope::Cluster(_) | Scope::Standby(_) => relative,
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
        if self.is_repetition() {
            format!("{}{}", ImportLock::REPETITION_PREFIX, self.id)
        } else if self.scope.is_recovery() && !self.is_serving() {
            ImportLock::RECOVERY.to_owned()
        } else {
            JobName::restore(self.id).to_string()
        }
    }

    /// Returns the name of the lock that the job's imports need. Each attempt of a standby has its own.
    pub fn step_lock(&self) -> String {
        let Some(Standby { attempt: attempt @ 1.., .. }) = self.standby() else { return self.lock() };
        format!("{}{}-{attempt}", ImportLock::STANDBY_PREFIX, self.id)
    }

    /// Returns the record that tells the namespace what the clients of a standby read.
    fn role_record(&self) -> Option<ClusterRole> {
        let standby = self.standby()?;
        if let StandbyStage::Test { since } = standby.stage {
            return Some(ClusterRole::Testing { since });
        }
        // A promotion that is given up in its last stage may have deleted the snapshot.
        let may_differ = self.work() == Work::Follow || !standby.is_settled;
        let served = standby.served.snapshot().filter(|_| may_differ);
        Some(ClusterRole::Standby { served, is_settled: standby.is_settled && standby.stage != StandbyStage::Copy })
    }

    /// Returns whether no error may end the job, because that would make a standby writable.
    pub fn never_fails(&self) -> bool {
        self.standby().is_some_and(|standby| !matches!(standby.stage, StandbyStage::Prepare | StandbyStage::Copy))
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

    /// Returns whether a request for `other` asks for this job.
    pub fn is_like(&self, other: &Self) -> bool {
        let has_same_scope = match (&self.scope, &other.scope) {
            (Scope::Standby(own), Scope::Standby(wanted)) => wanted.policy.is_empty() || wanted.policy == own.policy,
            (Scope::Standby(_), _) | (_, Scope::Standby(_)) => false,
            (own, wanted) => own.request() == wanted.request(),
        };
        has_same_scope && self.site.repository == other.site.repository
    }

    /// Records as one failure that files of a recovery point are missing, and how to fetch them.
    pub fn omit(&mut self, omission: Omission, reason: &str) {
        let what = format!("backup {} of policy {:?} at {}", omission.backup, omission.policy, omission.site);
        let advice = Problem::opaque(reason).remedy(omission.remedy());
        if self.omissions.insert(omission) {
            self.report.fail(&what, PathFailure::Rejected(ErrorKind::Conflict, advice));
        }
    }

    pub fn warn_all(&mut self, warnings: impl IntoIterator<Item: Into<Problem>>) {
        warnings.into_iter().for_each(|warning| self.warn(warning));
    }

    pub fn warn(&mut self, warning: impl Into<Problem>) {
        let warning = warning.into();
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}
