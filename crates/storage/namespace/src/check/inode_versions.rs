//! The lifetimes of an inode's versions.

use types::{Lin, Revision, SnapshotId};

use crate::error::StoreError;
use crate::schema::keys::{Key as _, KeyRange};
use crate::schema::tables::{Inodes, Versioned as _};
use crate::storage::database::Rows;
use crate::storage::history::{ReadPoint, revision_of, split_history_key, version};

/// All versions of one inode: at most one per snapshot, plus the head.
#[derive(Default)]
pub struct InodeVersions {
    pub lin: Lin,
    /// Birth and death of each version, oldest first. The head has no death.
    versions: Vec<(Revision, Option<Revision>)>,
}

impl InodeVersions {
    pub fn of(rows: &dyn Rows, lin: Lin) -> Result<Self, StoreError> {
        let mut versions = Vec::new();
        for pair in rows.scan(Inodes::HISTORY, KeyRange::prefix(lin.encode())) {
            let (key, value) = pair?;
            let (_, birth) = split_history_key::<Inodes>(&key)?;
            versions.push((birth, Some(revision_of(Inodes::HISTORY, &key, &value)?)));
        }
        let head = version::<Inodes>(rows, ReadPoint::Head, &lin)?;
        versions.extend(head.map(|head| (head.revision, None)));
        Ok(Self { lin, versions })
    }

    /// Returns whether the inode was updated by the operation at `change`. If so, the next live snapshot (or the head)
    /// sees a version at least that new, or none.
    pub fn was_updated_at(&self, change: Revision, live: &[SnapshotId]) -> bool {
        let next = live.get(live.partition_point(|snapshot| snapshot.0 < change.0));
        let at = next.map_or(u64::MAX, |snapshot| snapshot.0);
        let born = self.versions.partition_point(|(birth, _)| birth.0 <= at);
        let last = born.checked_sub(1).and_then(|last| self.versions.get(last));
        let seen = last.filter(|(_, death)| death.is_none_or(|death| at < death.0));
        seen.is_none_or(|(birth, _)| change <= *birth)
    }
}
