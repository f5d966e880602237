//! The roles of the two clusters that share a repository, and the steps with which a standby follows it
//! (docs/protocols/protection-standby.md).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    AccessLists, AccountHistory, Blocklist, CloneRange, ClusterId, Condition, Content, DomainMember, Export, FormerId,
    ImportLock, Lin, LocalGroup, LocalUser, Name, Record, RecordUpdate, Revision, SnapshotId, Timestamp,
};

/// The role of a cluster that is not a primary. The record exists only together with [`ImportLock::RECOVERY`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterRole {
    /// It follows a repository.
    Standby {
        /// The snapshot that clients read instead of the head; `None` during the first copy.
        served: Option<SnapshotId>,
        /// Whether the head equals what clients read, so that others may take a snapshot of it.
        is_settled: bool,
    },
    /// It still accepts changes, but grants no leases.
    Demoting,
    /// An administrator has made it read-only. It still runs backups.
    Demoted,
    /// It is read-only, because it has found that a standby was promoted.
    Superseded {
        /// The name of the site at which it found that.
        site: String,
        /// The cluster that owns that site's repository.
        owner: ClusterId,
    },
    /// It is a standby that accepts changes, and will discard them.
    Testing {
        /// The revision at which the test began. Older snapshots cannot be deleted.
        since: Revision,
    },
}

impl Record for ClusterRole {
    const KIND: &'static str = "cluster role";
}

impl ClusterRole {
    /// The name of the only record.
    pub const NAME: &'static str = "cluster";
    /// The kinds of records that a standby keeps equal to those of the primary's last backup, like its quotas.
    pub const MIRRORED_KINDS: [&'static str; 9] = [
        LocalGroup::KIND,
        LocalUser::KIND,
        DomainMember::KIND,
        FormerId::KIND,
        AccountHistory::KIND,
        Blocklist::KIND,
        AccessLists::KIND,
        Export::KIND,
        "share link",
    ];

    /// Returns the update that gives a cluster this role, if its lock meets `lock` and its present role meets `role`.
    pub fn assume(&self, lock: Condition, role: Condition) -> RecordUpdate {
        RecordUpdate::default().put(ImportLock::RECOVERY, &ImportLock, lock).put(Self::NAME, self, role)
    }
}

/// Written when a standby's test ends, before its sessions are closed. The record has the name [`ClusterRole::NAME`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct EndedTest;

impl Record for EndedTest {
    const KIND: &'static str = "ended test";
}

/// A change that only a standby imports. It changes no timestamp that it does not name, and can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyStep {
    /// Renames an entry within its directory, unless it is missing.
    Rename {
        /// The directory.
        parent: Lin,
        /// The present name.
        from: Name,
        /// A free name.
        to: Name,
    },
    /// Moves a directory from wherever it is. One that is open but was removed returns.
    MoveDirectory {
        /// The directory.
        lin: Lin,
        /// Its new parent.
        parent: Lin,
        /// A free name.
        name: Name,
    },
    /// Removes an entry, unless it is missing. A directory must be empty.
    Remove {
        /// The directory that has the entry.
        parent: Lin,
        /// The name.
        name: Name,
    },
    /// Sets the attributes of an inode. A file that is open but was removed also loses its data.
    Update {
        /// The inode.
        lin: Lin,
        /// Permission, set-id and sticky bits.
        mode: u32,
        /// Owner.
        uid: u32,
        /// Group.
        gid: u32,
        /// The length in bytes. It applies only to a regular file.
        size: u64,
        /// Access time.
        atime: Timestamp,
        /// Modification time.
        mtime: Timestamp,
        /// Status change time.
        ctime: Timestamp,
    },
    /// Sets extended attributes, and removes those without a value.
    SetXattrs {
        /// The inode.
        lin: Lin,
        /// Names and values.
        xattrs: Vec<(Bytes, Option<Bytes>)>,
    },
    /// Replaces whole extents of a file, so that their offsets remain those of the repository.
    Write {
        /// The file, which already has its final length.
        lin: Lin,
        /// The offsets at which no extent starts any more.
        dropped: Vec<u64>,
        /// New extents, which replace all that they overlap, or the entire content.
        content: Content,
        /// Further extents, which also replace all that they overlap.
        #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
        shared: Vec<crate::SharedExtent>,
    },
    /// Takes a snapshot, even if the head is not settled. Returns [`Outcome::Snapshot`](crate::Outcome::Snapshot).
    Snapshot {
        /// An unused name.
        name: String,
    },
    /// Gives a file back one of the block extents that it has in a snapshot.
    RestoreExtent {
        /// The file, which already has its final length.
        lin: Lin,
        /// The snapshot.
        snapshot: SnapshotId,
        /// The extent's offset in bytes.
        offset: u64,
        /// Its length in bytes.
        length: u32,
    },
    /// Like [`Self::Write`], with one block extent of another file. The range need not be aligned.
    CloneExtent(CloneRange),
}
