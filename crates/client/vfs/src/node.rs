//! Inodes of the live file system and of its snapshots.

use rustix::io::Errno;
use types::{Lin, SnapshotId};

use crate::Result;

/// The hidden entry of every directory that lists its snapshots.
pub const SNAPSHOT_DIRECTORY: &[u8] = b".snapshot";
/// The name under which a real entry named [`SNAPSHOT_DIRECTORY`] is shown, so that it can be used but cannot forge snapshots.
pub const SNAPSHOT_ALIAS: &[u8] = b".snapshot (stored)";

/// An inode in one version of the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// The inode.
    pub lin: Lin,
    /// The version.
    pub view: View,
}

/// A version of the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum View {
    /// The live file system, the only writable view.
    Head,
    /// A snapshot.
    Snapshot(SnapshotId),
    /// The virtual `.snapshot` directory inside the directory [`Node::lin`].
    SnapshotList,
}

impl Node {
    /// Returns an inode of the live file system.
    pub const fn head(lin: Lin) -> Self {
        Self { lin, view: View::Head }
    }

    pub(crate) const fn snapshot(self) -> Option<SnapshotId> {
        if let View::Snapshot(id) = self.view { Some(id) } else { None }
    }

    /// Returns the LIN, or `EROFS` outside the live file system.
    pub fn writable(self) -> Result<Lin> {
        if self.view == View::Head { Ok(self.lin) } else { Err(Errno::ROFS.into()) }
    }
}
