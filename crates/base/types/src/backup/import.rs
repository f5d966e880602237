//! Imports: the operations with which restore jobs write backed-up state into the cluster
//! (docs/protocols/protection-repository.md#repository-owner).
//!
//! Unlike a [`Change`](crate::Change), an import chooses its LINs, keeps every timestamp, and can be repeated.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Digest, Lin, Name, NewExtent, NewInode, PolicyId, Record, SessionId, Site, SnapshotId, Target, Timestamp};

/// A record that exists while a restore job runs. Deleting it fences the job's workers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ImportLock;

impl ImportLock {
    /// The name of a cluster recovery's lock. While it exists, clients cannot change files and no backup starts.
    pub const RECOVERY: &'static str = "recovery";
    /// Starts the names of the locks under which a standby applies its steps. They may create a LIN that has existed before.
    pub const STANDBY_PREFIX: &'static str = "standby-";
    /// Starts the names of the locks of repeated recoveries, which may do the same.
    pub const REPETITION_PREFIX: &'static str = "repetition-";
}

impl Record for ImportLock {
    const KIND: &'static str = "import lock";
}

/// One step of a restore job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// The name of the job's [`ImportLock`], which must exist.
    pub lock: String,
    /// The step.
    pub step: ImportStep,
    /// The blocks of the step's extents that are tiered from the start, and so need no replicas. The caller must keep
    /// prunes of their sites from running.
    pub tiered: Vec<(crate::BlockId, crate::CloudCopy)>,
    /// Whether a new name replaces a non-directory that has it. Quotas do not apply then, because the job has checked the
    /// usage at its end.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub overwrite: bool,
    /// The blocks of the step's extents that are coded from the start, each with its shards, which have another ID of the
    /// same session.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub coded: Vec<(crate::BlockId, crate::NewReplicas)>,
}

/// What an [`Import`] does. Each step returns [`Outcome::Done`](crate::Outcome::Done) unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportStep {
    /// Skips revisions, so that no other inode gets them as its LIN. Returns [`Outcome::Lin`](crate::Outcome::Lin) with
    /// the LIN just before the first.
    ReserveLins {
        /// The number of LINs.
        count: u64,
    },
    /// Creates an inode, unless it exists. For the root directory, sets its attributes.
    Create {
        /// A reserved LIN.
        lin: Lin,
        /// Its attributes and content.
        inode: NewInode,
        /// Its status change time.
        ctime: Timestamp,
        /// What keeps it alive.
        anchor: Anchor,
        /// Further extents of a regular file.
        #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
        shared: Vec<SharedExtent>,
    },
    /// Extends a file that has no name yet.
    Extend {
        /// The file.
        lin: Lin,
        /// Its current length in bytes. The step is rejected if that differs.
        from: u64,
        /// Its new length in bytes.
        to: u64,
        /// The data between the two.
        extents: Vec<NewExtent>,
        /// Further extents between the two.
        #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
        shared: Vec<SharedExtent>,
    },
    /// Adds the extended attributes that an inode lacks.
    AddXattrs {
        /// The inode.
        lin: Lin,
        /// Name-value pairs.
        xattrs: Vec<(Bytes, Bytes)>,
    },
    /// Adds a name to a non-directory, unless it has that name.
    Link {
        /// The inode.
        lin: Lin,
        /// Its complete length in bytes. A shorter file cannot get its first name.
        size: u64,
        /// The directory.
        parent: Lin,
        /// The name.
        name: Name,
    },
    /// Adds a site whose repository has a history, keeping [`Site::state`]. Returns
    /// [`Outcome::Site`](crate::Outcome::Site).
    AttachSite(Box<Site>),
    /// Makes an earlier backup the base of a policy that has none, and pins the snapshot. Without a snapshot, it only sets
    /// [`Target::needs_full`].
    SetBase {
        /// The policy.
        policy: PolicyId,
        /// Its new set and base at one site.
        target: Box<Target>,
        /// When that backup was taken.
        taken: Timestamp,
    },
    /// Changes what a standby has imported before.
    Standby(crate::StandbyStep),
}

/// An imported extent whose block another extent has. That may be a new one of the same step. The step is rejected with
/// [`RangeChanged`](crate::OperationError::RangeChanged) unless the source has a block with this digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedExtent {
    /// The offset in the file, in bytes.
    pub offset: u64,
    /// The length in bytes.
    pub length: u32,
    /// The offset within the block's uncompressed bytes. The source may use another part of the block.
    pub block_offset: u32,
    /// The digest of the whole block.
    pub digest: Digest,
    /// The other extent.
    pub source: ExtentSource,
}

/// Names a published extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtentSource {
    /// Its file.
    pub lin: Lin,
    /// The snapshot that sees it; `None` for the live file.
    pub snapshot: Option<SnapshotId>,
    /// The offset at which it starts, in bytes.
    pub offset: u64,
}

/// What keeps an imported inode alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Anchor {
    /// An entry in this directory.
    Entry(Lin, Name),
    /// An open handle of this session, as with `O_TMPFILE`. It is also opened if the file exists without a name.
    Handle(SessionId),
}
