//! Snapshots of the file system.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Revision, SnapshotId, Timestamp};

/// A named, read-only view of the file system at one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The snapshot ID.
    pub id: SnapshotId,
    /// The name, unique among live snapshots.
    pub name: String,
    /// The last operation that it includes.
    pub revision: Revision,
    /// When it was created, in state time.
    pub created: Timestamp,
    /// Whether it can be read.
    pub state: SnapshotState,
    /// The number of jobs and sessions that pin it against deletion.
    pub pins: u32,
    /// The earliest time at which its lock ends, while it has one. It is computed when the snapshot is read.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub locked_until: Option<Timestamp>,
}

impl Snapshot {
    /// Starts the names of the snapshots that continuous protection takes and deletes by itself.
    pub const JOURNAL_PREFIX: &'static str = "backup-journal:";
    /// The longest lock. Nothing ends a lock early, so this limits how long a stolen credential can tie up space.
    pub const LOCK_MAX: Duration = Duration::from_hours(366 * 24);
    /// The longest lock that an operator may set.
    pub const OPERATOR_LOCK_MAX: Duration = Duration::from_hours(31 * 24);

    /// Returns whether clients may read it. The snapshots of backup jobs and journals are hidden: no admin chose to publish
    /// them, and they keep revoked permissions in effect.
    pub fn is_visible(&self) -> bool {
        let is_of_job = self.name.starts_with("backup-") && self.name.contains("-job-");
        self.state == SnapshotState::Live && !is_of_job && !self.name.starts_with(Self::JOURNAL_PREFIX)
    }
}

/// The lifecycle state of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotState {
    /// Readable.
    Live,
    /// Unreadable; its rows are being dropped in the background.
    Deleting,
}
