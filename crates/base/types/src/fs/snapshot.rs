//! Snapshots of the file system.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Lin, RelativePath, Revision, SnapshotId, Timestamp, path_components};

/// A named, read-only view of the file system, or of one directory, at one revision.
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
    /// The directory that it covers, or `None` if it covers the whole cluster.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub root: Option<Box<SnapshotRoot>>,
}

/// The directory of a directory snapshot, as it was when the snapshot was taken
/// (docs/protocols/storage-data.md#directory-snapshots).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRoot {
    /// The directory.
    pub lin: Lin,
    /// Its path, which is never that of the file system's root.
    pub path: RelativePath,
    /// The directory that contains each component of the path, starting with the file system's root.
    pub ancestors: Vec<Lin>,
}

impl Snapshot {
    /// Starts the names of the snapshots that continuous protection takes and deletes by itself.
    pub const JOURNAL_PREFIX: &'static str = "backup-journal:";
    /// Schedules take no snapshot once there are this many, so that one without retention cannot prevent backups.
    pub const SCHEDULED_MAX: usize = 9_000;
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

    /// Returns the path of the directory that it covers, which is the root for a snapshot of the whole cluster.
    pub fn path(&self) -> RelativePath {
        self.root.as_ref().map(|root| root.path.clone()).unwrap_or_default()
    }

    /// Returns the directory that it covers.
    pub fn directory(&self) -> Lin {
        self.root.as_ref().map_or(Lin::ROOT, |root| root.lin)
    }

    /// Returns whether it has everything that was at and below an absolute path when it was taken.
    pub fn covers(&self, path: &[u8]) -> bool {
        let Some(root) = &self.root else { return true };
        crate::path_is_within(path, &root.path.absolute()) && path_components(path).all(|name| name != b"..")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_snapshot_covers_whole_components_at_and_below_its_root() {
        let root = SnapshotRoot { lin: Lin(3), path: RelativePath::parse(b"/a/b").unwrap(), ancestors: Vec::new() };
        let snapshot = Snapshot {
            id: SnapshotId(9),
            name: "s".to_owned(),
            revision: Revision(9),
            created: Timestamp::default(),
            state: SnapshotState::Live,
            pins: 0,
            locked_until: None,
            root: Some(Box::new(root)),
        };
        for path in ["/a/b", "/a//b/", "/a/b/c"] {
            assert!(snapshot.covers(path.as_bytes()), "{path}");
        }
        for path in ["/", "/a", "/a/bc", "/b", "/a/b/../c"] {
            assert!(!snapshot.covers(path.as_bytes()), "{path}");
        }
    }
}
