//! The lifetimes of an inode's versions.

use types::{Lin, Revision, SnapshotId};

use super::history::revision_of;
use crate::database::Rows;
use crate::error::StoreError;
use crate::history::{Moment, split_history_key, version};
use crate::keys::{Key as _, KeyRange};
use crate::tables::{Inodes, Versioned as _};

/// All versions of one inode: at most one per snapshot, plus the head.
#[derive(Default)]
pub struct Lives {
    pub lin: Lin,
    /// Birth and death of each version, oldest first. The head has no death.
    versions: Vec<(Revision, Option<Revision>)>,
}

impl Lives {
    pub fn of(rows: &impl Rows, lin: Lin) -> Result<Self, StoreError> {
        let mut versions = Vec::new();
        for pair in rows.scan(Inodes::HISTORY, KeyRange::prefix(lin.encode())) {
            let (key, value) = pair?;
            let (_, birth) = split_history_key::<Inodes>(&key)?;
            versions.push((birth, Some(revision_of(Inodes::HISTORY, &key, &value)?)));
        }
        let head = version::<Inodes>(rows, Moment::Head, &lin)?;
        versions.extend(head.map(|head| (head.revision, None)));
        Ok(Self { lin, versions })
    }

    /// Returns whether the inode was updated by the operation at `change`. If so, the next live snapshot (or the head)
    /// sees a version at least that new, or none.
    pub fn was_saved_by(&self, change: Revision, live: &[SnapshotId]) -> bool {
        let next = live.get(live.partition_point(|snapshot| snapshot.0 < change.0));
        let at = next.map_or(u64::MAX, |snapshot| snapshot.0);
        let born = self.versions.partition_point(|(birth, _)| birth.0 <= at);
        let last = born.checked_sub(1).and_then(|last| self.versions.get(last));
        let seen = last.filter(|(_, death)| death.is_none_or(|death| at < death.0));
        seen.is_none_or(|(birth, _)| change <= *birth)
    }
}
