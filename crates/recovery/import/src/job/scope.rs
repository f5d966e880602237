//! The kinds of restore jobs, each with its request and the state that only it has.

use bytes::Bytes;
use repo::ExtentRecord;
use serde::{Deserialize, Serialize};
use types::{Epoch, Lin, Name, SnapshotId, Timestamp};

use super::{PathStage, RecoveryStage};
use crate::in_place::{self, Differences};
use crate::repeat::Attempts;
use crate::standby::Standby;

/// What a job restores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    Cluster(Recovery),
    Path(PathRestore),
    Standby(Box<Standby>),
}

/// The restore of the files of all policies under their original LINs, and of the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    pub adopt: bool,
    pub instant: bool,
    pub at: Option<Timestamp>,
    pub new_authority: bool,
    pub deleted: bool,
    pub stage: RecoveryStage,
    /// When an instant recovery began to recall.
    pub recall_started: Option<Timestamp>,
    /// What a repetition needs. It is `None` until the sources are chosen, and in some recoveries by earlier releases.
    pub attempts: Option<Attempts>,
}

/// The restore of one file or directory of a backup as `destination`, whose components are `names`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathRestore {
    pub backup: Epoch,
    pub interval: Option<Timestamp>,
    pub path: Bytes,
    pub destination: Bytes,
    pub names: Vec<Name>,
    pub stage: PathStage,
    /// The directory that contains the destination.
    pub parent: Lin,
    /// Whether permissions are restored even where that widens access.
    pub restores_permissions: bool,
    /// Whether an overwrite only adds what is missing.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub skips_existing: bool,
    /// The result of the comparison with which an overwrite begins.
    pub differences: Option<Differences>,
    /// What a dry run has found that the restore would download.
    pub estimate: Option<restore::Estimate>,
}

/// The snapshot that an overwrite took before its first change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    pub snapshot: SnapshotId,
    pub name: String,
}

impl Recovery {
    /// Returns whether it ends with a recall, because it is instant or repeats a recovery that was.
    pub const fn recalls(&self) -> bool {
        self.instant || matches!(self.attempts, Some(Attempts { recalls: true, .. }))
    }

    /// Returns whether it has made the cluster writable before its end, which only a recall does.
    pub const fn is_serving(&self) -> bool {
        matches!(self.stage, RecoveryStage::RecallFiles | RecoveryStage::RecallRest)
    }
}

impl PathRestore {
    /// Returns whether the destination may exist. That includes a dry run.
    pub const fn overwrites(&self) -> bool {
        !matches!(self.stage, PathStage::Create)
    }

    pub const fn is_dry_run(&self) -> bool {
        matches!(self.stage, PathStage::DryRun)
    }

    /// Returns the snapshot that undoes an overwrite, once that has begun to change files.
    pub const fn undo(&self) -> Option<&Undo> {
        if let PathStage::Overwrite(undo) = &self.stage { Some(undo) } else { None }
    }
}

impl Scope {
    /// Returns whether the job leaves all existing files as they are, although its destination may exist.
    pub const fn skips_existing(&self) -> bool {
        matches!(self, Self::Path(restore) if restore.skips_existing)
    }

    /// Returns what is written to, for people.
    pub fn subject(&self) -> String {
        match self {
            Self::Path(restore) => in_place::subject(&restore.destination, restore.is_dry_run()),
            Self::Cluster(_) | Self::Standby(_) => "the whole cluster".to_owned(),
        }
    }

    pub const fn path(&self) -> Option<&PathRestore> {
        if let Self::Path(restore) = self { Some(restore) } else { None }
    }

    pub fn standby_mut(&mut self) -> Option<&mut Standby> {
        if let Self::Standby(standby) = self { Some(standby) } else { None }
    }

    pub const fn is_recovery(&self) -> bool {
        matches!(self, Self::Cluster(_) | Self::Standby(_))
    }

    pub fn adopts(&self) -> bool {
        matches!(self, Self::Cluster(Recovery { adopt: true, .. }))
            || matches!(self, Self::Standby(standby) if standby.role().promotion().is_some())
    }

    pub const fn overwrites(&self) -> bool {
        matches!(self, Self::Path(restore) if restore.overwrites())
    }

    /// Returns whether this is an overwrite that has yet to compare, or that has found files which cannot be read.
    pub fn replaces_unreadable(&self) -> bool {
        let differences = self.path().and_then(|restore| restore.differences.as_ref());
        self.overwrites() && differences.is_none_or(|differences| differences.unreadable > 0)
    }

    /// Returns whether a path is restored to where it was backed up from.
    pub fn is_to_own_path(&self) -> bool {
        let Self::Path(PathRestore { path, destination, .. }) = self else { return false };
        types::path_components(path).eq(types::path_components(destination))
    }

    pub const fn is_instant(&self) -> bool {
        matches!(self, Self::Cluster(Recovery { instant: true, .. }))
    }

    pub const fn uses_deleted(&self) -> bool {
        matches!(self, Self::Cluster(Recovery { deleted: true, .. }))
    }

    pub fn has_new_authority(&self) -> bool {
        matches!(self, Self::Cluster(Recovery { new_authority: true, .. }))
            || matches!(self, Self::Standby(standby) if standby.role().has_new_authority())
    }

    /// Returns the time to recover to, unless it is the latest.
    pub const fn until(&self) -> Option<Timestamp> {
        if let Self::Cluster(Recovery { at, .. }) = self { *at } else { None }
    }

    /// Returns whether an extent's block is imported as tiered. A prune would not keep one that only a journal has.
    pub fn defers(&self, extent: &ExtentRecord) -> bool {
        self.is_instant() && !extent.location.object.is_replayed()
    }

    /// Returns whether a file gets only those bytes of its blocks that it uses. Clients read whole blocks, whose other bytes may be
    /// overwritten ones or those of another file, and at another path the file may have other readers.
    pub fn trims_blocks(&self) -> bool {
        !self.is_recovery() && !self.is_to_own_path()
    }

    /// Returns the uncompressed bytes that the copy stage downloads for the block of an extent.
    pub fn download_length(&self, extent: &ExtentRecord) -> u64 {
        if self.defers(extent) { 0 } else { extent.location.plain_length.into() }
    }
}
