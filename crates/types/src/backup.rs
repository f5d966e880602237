//! Sites, policies and jobs as the cluster's state knows them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    Epoch, Fence, Generation, JobId, Lin, NodeId, PolicyId, RepositoryId, SetDefinition, SetId, SiteId, SnapshotId,
    Timestamp,
};

/// A place that keeps backups, and the repository there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// Its number.
    pub id: SiteId,
    /// Its name, unique in the cluster.
    pub name: String,
    /// Where it is: an `s3://`, `az://`, `gs://` or `file://` URL.
    pub url: String,
    /// How to reach and use the store.
    pub settings: Box<crate::SiteSettings>,
    /// The random ID of its current credentials in the keystores; `None` for a directory.
    pub credentials: Option<u64>,
    /// The organisation that runs it.
    pub organisation: String,
    /// Where it stands.
    pub location: String,
    /// The repository at the site.
    pub repository: RepositoryId,
    /// The number of this cluster as the repository's owner.
    pub generation: Generation,
    /// The public half of the repository's data key (X25519).
    pub data_key_public: [u8; 32],
    /// BLAKE3 of the metadata and digest keys, so that a node can tell whether its keystore has the right ones.
    pub keys_fingerprint: [u8; 32],
    /// Numbers given out and the newest commit.
    pub state: SiteState,
}

/// What changes at a site with each job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteState {
    /// The last epoch given to a job.
    pub epoch: Epoch,
    /// The last fence given to an owner of a job.
    pub fence: Fence,
    /// The newest commit that is known to be in the repository.
    pub head: Option<CommitReference>,
    /// The commit whose name and bytes are fixed and which is not confirmed yet; it is never given up (rule P22).
    pub pending: Option<JobId>,
    /// Whether the recovery kit was exported: before that, no backup starts (rule P28).
    pub kit_exported: bool,
}

/// A commit in a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitReference {
    /// Its number: one more than its parent's.
    pub number: u64,
    /// Its object's name within the repository.
    pub name: String,
}

/// A backup job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Its number.
    pub id: JobId,
    /// The policy that it runs.
    pub policy: PolicyId,
    /// The site that it writes to.
    pub site: SiteId,
    /// The backup set.
    pub set: SetId,
    /// The policy's definition of the set when the job started; later updates do not affect a running job.
    pub definition: SetDefinition,
    /// The number of the backup that it makes.
    pub epoch: Epoch,
    /// The number of its owner.
    pub fence: Fence,
    /// The node that owns it.
    pub coordinator: NodeId,
    /// How often the coordinator has changed. The fence does not tell: it counts across all jobs of the site.
    pub takeovers: u32,
    /// What it backs up.
    pub snapshot: SnapshotId,
    /// The epoch that it builds on; `None` takes everything.
    pub base: Option<Epoch>,
    /// The snapshot of that epoch.
    pub base_snapshot: Option<SnapshotId>,
    /// What becomes of it if its set shrank.
    pub shrinkage: Shrinkage,
    /// How far it is.
    pub phase: JobPhase,
    /// What it did so far.
    pub totals: JobTotals,
    /// State time of its start.
    pub started: Timestamp,
    /// State time of its end.
    pub finished: Option<Timestamp>,
}

impl Job {
    /// Whether it has ended.
    #[must_use]
    pub const fn is_over(&self) -> bool {
        match self.phase {
            JobPhase::Packing | JobPhase::Coalescing | JobPhase::Committing(_) => false,
            JobPhase::Succeeded(_) | JobPhase::Failed(_) | JobPhase::Cancelled => true,
        }
    }

    /// Whether it committed a backup that lacks the content of some files.
    #[must_use]
    pub const fn is_partial(&self) -> bool {
        matches!(self.phase, JobPhase::Succeeded(_)) && self.totals.files_unreadable > 0
    }
}

/// What becomes of a job whose set shrank by more than a set share since its base (rule P17).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shrinkage {
    /// It fails before its commit: what is gone may be gone by mistake.
    #[default]
    Refuse,
    /// It goes on: an admin has said that it is meant.
    Accept,
}

/// How far a job is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobPhase {
    /// Work units are found, packed and uploaded.
    Packing,
    /// All objects are uploaded and the epoch's runs are being made.
    Coalescing,
    /// Name and bytes of the commit are fixed; it has to be put and confirmed.
    Committing(CommitTicket),
    /// The commit is in the repository.
    Succeeded(CommitReference),
    /// It ended without a commit, for this reason.
    Failed(String),
    /// An admin ended it.
    Cancelled,
}

/// A commit whose name and bytes Raft has fixed (rule P22).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitTicket {
    /// Number and name.
    pub commit: CommitReference,
    /// The sealed bytes: every owner of the job puts exactly these.
    pub bytes: Bytes,
}

/// What a job did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTotals {
    /// LINs that the change index nominated.
    pub lins_nominated: u64,
    /// Files, directories and links whose rows went into the epoch.
    pub lins_changed: u64,
    /// Files, directories and links in the set, known once the plan is complete.
    pub lins_in_set: u64,
    /// Plain bytes of the blocks that were packed.
    pub bytes_plain: u64,
    /// Bytes of the upload objects.
    pub bytes_uploaded: u64,
    /// Upload objects.
    pub objects: u64,
    /// Work units that are done.
    pub units_done: u64,
    /// Work units in all.
    pub units: u64,
    /// Plain bytes by the node that packed them.
    pub bytes_by_node: Vec<(NodeId, u64)>,
    /// Files whose content could not be read completely.
    pub files_unreadable: u64,
    /// Their unreadable extents, by file and offset, sorted. Moves to the policy when the job ends; not sent to clients.
    pub unreadable: Vec<(Lin, u64)>,
    /// Problems that need attention but did not fail the job. Add to it with [`JobTotals::warn`].
    pub warnings: Vec<String>,
}

impl JobTotals {
    /// Maximum number of warnings per job. Job records are replicated, and listed by the hundred.
    pub const WARNINGS_MAX: usize = 20;
    /// Maximum length of a warning, in bytes.
    pub const WARNING_LENGTH_MAX: usize = 512;

    /// Records a warning, truncated if necessary. Duplicates and warnings beyond the limit are dropped.
    pub fn warn(&mut self, mut warning: String) {
        warning.truncate(warning.floor_char_boundary(Self::WARNING_LENGTH_MAX));
        if self.warnings.len() < Self::WARNINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

/// An upload object that is in the repository, as its worker reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectReport {
    /// Its name within the repository.
    pub name: String,
    /// Its length in bytes.
    pub size: u64,
    /// BLAKE3 of the whole object.
    pub hash: [u8; 32],
    /// Who made it.
    pub node: NodeId,
    /// Plain bytes of the blocks in it.
    pub bytes_plain: u64,
    /// The work units that are complete once this object is reported, by their names.
    pub units: Vec<String>,
    /// Extents that belong in it but could not be read, by file and offset.
    pub unreadable: Vec<(Lin, u64)>,
}
