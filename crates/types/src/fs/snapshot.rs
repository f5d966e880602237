//! Snapshots of the file system.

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
}

impl Snapshot {
    /// Returns whether clients may read it. The snapshots of backup jobs are hidden: no admin chose to publish them, and they
    /// keep revoked permissions in effect.
    #[must_use]
    pub fn is_visible(&self) -> bool {
        self.state == SnapshotState::Live && !(self.name.starts_with("backup-") && self.name.contains("-job-"))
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
