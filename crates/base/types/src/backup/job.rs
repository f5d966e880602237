//! Backup jobs and their progress.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::problem::Problem;
use crate::{Epoch, Fence, JobId, Lin, NodeId, PolicyId, SetDefinition, SetId, SiteId, SnapshotId, Timestamp};

/// A commit in a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitReference {
    /// The commit number: its parent's plus one.
    pub number: u64,
    /// The object name within the repository.
    pub name: String,
}

/// A backup job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The job ID.
    pub id: JobId,
    /// The policy that it runs.
    pub policy: PolicyId,
    /// The site that it writes to.
    pub site: SiteId,
    /// The backup set.
    pub set: SetId,
    /// The policy's definition of the set when the job started; later updates do not affect a running job.
    pub definition: SetDefinition,
    /// The number of the backup that it creates.
    pub epoch: Epoch,
    /// The current coordinator's fencing token.
    pub fence: Fence,
    /// The node that coordinates it.
    pub coordinator: NodeId,
    /// The number of coordinator changes. It cannot be derived from `fence`, which is shared by all jobs of a site.
    pub takeovers: u32,
    /// The snapshot being backed up.
    pub snapshot: SnapshotId,
    /// The epoch that this backup is incremental to; `None` for a full backup.
    pub base: Option<Epoch>,
    /// The snapshot of that epoch.
    pub base_snapshot: Option<SnapshotId>,
    /// What to do if the backup set has shrunk sharply.
    pub shrinkage: Shrinkage,
    /// The current phase.
    pub phase: JobPhase,
    /// Progress counters.
    pub totals: JobTotals,
    /// When it started, in state time.
    pub started: Timestamp,
    /// When it finished, in state time.
    pub finished: Option<Timestamp>,
    /// The snapshot with which its run began, if it has moved to a fresh one (docs/protocols/protection-backups.md#fresh-snapshots).
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub first_snapshot: Option<SnapshotId>,
}

impl Job {
    /// Identifies the run of its policy that it belongs to, by that run's first snapshot.
    pub fn run(&self) -> SnapshotId {
        self.first_snapshot.unwrap_or(self.snapshot)
    }

    /// Returns the target of its policy that it writes to.
    pub const fn target(&self) -> crate::TargetId {
        crate::TargetId { policy: self.policy, site: self.site }
    }

    /// Returns whether the job has succeeded, failed or been cancelled.
    pub const fn is_finished(&self) -> bool {
        match self.phase {
            JobPhase::Packing | JobPhase::Coalescing | JobPhase::Committing(_) => false,
            JobPhase::Succeeded(_) | JobPhase::Failed(_) | JobPhase::Cancelled => true,
        }
    }

    /// Returns whether the job committed a backup that lacks the content of some files.
    pub const fn is_partial(&self) -> bool {
        matches!(self.phase, JobPhase::Succeeded(_)) && self.totals.files_unreadable > 0
    }

    /// Returns the name of the phase as it is shown to users, which distinguishes a partial backup from a success.
    pub const fn phase_name(&self) -> &'static str {
        match self.phase {
            JobPhase::Packing => "packing",
            JobPhase::Coalescing => "coalescing",
            JobPhase::Committing(_) => "committing",
            JobPhase::Succeeded(_) if self.is_partial() => "partial",
            JobPhase::Succeeded(_) => "succeeded",
            JobPhase::Failed(_) => "failed",
            JobPhase::Cancelled => "cancelled",
        }
    }
}

/// What a job does if its set has shrunk beyond a threshold since the previous backup
/// (docs/protocols/protection-backups.md#set-membership).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shrinkage {
    /// Fail before committing, in case the files were removed by mistake.
    #[default]
    Reject,
    /// Continue: an administrator has confirmed that the removal is intended.
    Accept,
}

/// The phase of a backup job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobPhase {
    /// Work units are being planned, packed and uploaded.
    Packing,
    /// All objects are uploaded; their footers are being merged into sorted runs.
    Coalescing,
    /// The commit is prepared and has yet to be uploaded and confirmed.
    Committing(CommitTicket),
    /// The commit is in the repository.
    Succeeded(CommitReference),
    /// The job failed for this reason and committed nothing.
    Failed(Problem),
    /// An administrator cancelled the job.
    Cancelled,
}

/// A prepared commit. Its name and bytes are recorded in Raft before the upload, so that every coordinator writes the
/// same object (docs/protocols/protection-repository.md#commit-protocol).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitTicket {
    /// The commit's number and name.
    pub commit: CommitReference,
    /// The encrypted commit object.
    pub bytes: Bytes,
    /// The backups that retention removes in this commit; at most [`JobTotals::EXPIRED_MAX`].
    pub expired: Vec<Epoch>,
}

/// The progress counters of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTotals {
    /// Inodes that the change index reported as possibly changed.
    pub lins_nominated: u64,
    /// Inodes recorded in this backup.
    pub lins_changed: u64,
    /// Inodes in the backup set, known once planning is complete.
    pub lins_in_set: u64,
    /// Uncompressed bytes packed.
    pub bytes_plain: u64,
    /// Bytes uploaded.
    pub bytes_uploaded: u64,
    /// Objects uploaded.
    pub objects: u64,
    /// Work units completed.
    pub units_done: u64,
    /// Work units planned.
    pub units: u64,
    /// Uncompressed bytes packed by each node.
    pub bytes_by_node: Vec<(NodeId, u64)>,
    /// Files whose content could not be read completely.
    pub files_unreadable: u64,
    /// Their unreadable extents, by file and offset, sorted. Passed on to the policy; not sent to clients.
    pub unreadable: Vec<(Lin, u64)>,
    /// Problems that need attention but did not fail the job. Add to it with [`JobTotals::warn`].
    pub warnings: Vec<Problem>,
    /// The backups that expired when the job committed, oldest first.
    pub expired: Vec<Epoch>,
    /// When the uploads should end under the bandwidth limits, in wall clock time. Not sent to clients.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub expected_end: Option<Timestamp>,
}

impl JobTotals {
    /// Maximum number of expired backups that a job lists.
    pub const EXPIRED_MAX: usize = 1000;
    /// Maximum number of warnings per job. Job records are replicated, and listed by the hundred.
    pub const WARNINGS_MAX: usize = 20;
    /// Maximum length of a warning, in bytes.
    pub const WARNING_LENGTH_MAX: usize = 512;

    /// Records a warning, truncated if necessary. Duplicates and warnings beyond the limit are dropped.
    pub fn warn(&mut self, warning: impl Into<Problem>) {
        let warning = warning.into().truncated(Self::WARNING_LENGTH_MAX);
        if self.warnings.len() < Self::WARNINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

/// A worker's report of an object that it has uploaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectReport {
    /// The object name within the repository.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
    /// BLAKE3 of the whole object.
    pub hash: [u8; 32],
    /// The node that uploaded it.
    pub node: NodeId,
    /// Uncompressed bytes of the blocks in it.
    pub bytes_plain: u64,
    /// The names of the work units that this object completes.
    pub units: Vec<String>,
    /// Extents that belong in it but could not be read, by file and offset.
    pub unreadable: Vec<(Lin, u64)>,
}
