//! The replicated state of a policy's journal.

use std::collections::BTreeMap;

use bytes::Bytes;
use control::{By, StateError};
use namespace::{StoreError, View};
use repo::{Interval, JournalId, ObjectSummary};
use serde::{Deserialize, Serialize};
use types::problem::Problem;
use types::{Lin, PolicyTarget, Record, SetDefinition, SnapshotId, Target, TargetId, Timestamp};

use crate::BackupContext;

/// The journals of one policy whose checksums are kept. A verification has to read the entries of older ones.
const CHECKSUMS_MAX: usize = 64;

/// The state of a policy's journal at one site. The record's name is the ID of that target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Journal {
    /// What the site is known to hold.
    pub position: Option<Position>,
    /// The next entry. It is recorded before it is uploaded, so that every writer uploads the same bytes.
    pub prepared: Option<Prepared>,
    /// While an interval is being written: the last time at which nothing had changed.
    pub unprotected_since: Option<Timestamp>,
    /// Why the last attempt failed.
    pub failure: Option<Problem>,
    /// The next interval, if an attempt has uploaded a part of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<Unfinished>,
    /// The last [`Position::checksum`] of this journal and of earlier ones, by [`JournalId::revision`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub checksums: BTreeMap<u64, u64>,
}

/// What has been uploaded of an interval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfinished {
    pub journal: JournalId,
    /// The snapshot at the start of the interval.
    pub from: SnapshotId,
    /// The snapshot at its end.
    pub to: SnapshotId,
    /// In packing order.
    pub objects: Vec<ObjectSummary>,
    /// The differences that those objects hold.
    pub packed: Prefix,
    /// The extents among them that could not be read, by file and offset.
    pub unreadable: Vec<(Lin, u64)>,
}

/// Identifies the first differences between two snapshots, in the order in which they were found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prefix {
    pub length: u64,
    /// A hash chain over the set's definition and the keys of the differences.
    pub hash: [u8; 32],
}

/// The end of a journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub journal: JournalId,
    /// The snapshot of the anchor. Unlike the anchor's epoch, it differs between sites.
    pub anchor: SnapshotId,
    /// The last interval, and the hash of its entry. `None` while only files outside the set have changed.
    pub last: Option<(Interval, [u8; 32])>,
    /// The set as of that interval.
    pub point: Point,
    /// The [checksum](repo::JournalEntry::checksum) of the journal's objects. A journal that an earlier release began
    /// may have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<u64>,
}

/// A backup set in a snapshot, of which the site has a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub snapshot: SnapshotId,
    pub definition: SetDefinition,
    /// The number of inodes in the set.
    pub lins: u64,
    /// The extents that the copy lacks, by file and offset.
    pub unreadable: Vec<(Lin, u64)>,
}

/// A sealed entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    pub name: String,
    pub bytes: Bytes,
    /// The position once it is uploaded.
    pub position: Position,
}

impl Record for Journal {
    const KIND: &'static str = "journal";
}

impl Unfinished {
    /// The most objects that are recorded: up to 64 GiB of data, in a record of about 1 MiB.
    const OBJECTS_MAX: usize = 4096;
    /// Stands in for the progress of an interval with more objects, which therefore cannot be resumed.
    pub const TOO_LARGE: Prefix = Prefix { length: u64::MAX, hash: [0; 32] };

    /// Returns the progress of an interval of which nothing is uploaded yet.
    pub fn new(journal: JournalId, from: SnapshotId, to: SnapshotId) -> Self {
        Self { journal, from, to, objects: Vec::new(), packed: Prefix::default(), unreadable: Vec::new() }
    }

    /// Returns what to record of this progress.
    pub fn recorded(&self) -> Option<Self> {
        if self.objects.len() > Self::OBJECTS_MAX {
            return Some(Self { objects: Vec::new(), packed: Self::TOO_LARGE, unreadable: Vec::new(), ..*self });
        }
        (!self.objects.is_empty()).then(|| self.clone())
    }
}

impl Point {
    /// Returns the point of a policy's newest backup.
    pub fn of_base(policy: &PolicyTarget) -> Option<Self> {
        let Target { base_snapshot, base_lins: lins, ref base_unreadable, .. } = policy.target;
        let definition = policy.target.base_definition.clone()?;
        Some(Self { snapshot: base_snapshot?, definition, lins, unreadable: base_unreadable.clone() })
    }
}

impl Journal {
    /// Reads a target's record, or returns an empty one.
    pub fn of(view: &View, target: TargetId) -> Result<Self, StoreError> {
        Ok(view.record::<Self>(&target.to_string())?.map(|stored| stored.value).unwrap_or_default())
    }

    /// Changes a target's record, repeating `change` if another node has changed it meanwhile.
    pub async fn update<T: Send>(
        context: &BackupContext,
        target: TargetId,
        change: impl Fn(&mut Self) -> T + Send + Sync,
    ) -> Result<T, StateError> {
        context.state.update(&target.to_string(), By::NODE, change).await
    }

    /// Returns the next record, once the site holds everything up to `position`, with no interval in progress.
    pub fn at(&self, position: Option<Position>) -> Self {
        let mut checksums = self.checksums.clone();
        checksums.extend(position.iter().filter_map(|position| Some((position.journal.revision, position.checksum?))));
        if checksums.len() > CHECKSUMS_MAX {
            checksums.pop_first();
        }
        Self { position, checksums, ..Self::default() }
    }

    /// Returns the position, if it is a later recovery point than the policy's newest backup.
    pub fn ahead_of_base(&self, view: &View, policy: &PolicyTarget) -> Option<&Position> {
        let base = policy.target.last_snapshot()?;
        self.position.as_ref().filter(|Position { point, .. }| point.snapshot > base && view.at(point.snapshot).is_ok())
    }

    /// Returns the position that the next interval continues. Without one, a new journal starts at the newest backup.
    pub fn resumable(&self, view: &View, policy: &PolicyTarget) -> Option<&Position> {
        let arrival = view.site(policy.target.site).ok()?.state.arrival;
        self.ahead_of_base(view, policy)
            .filter(|position| Some(position.anchor) == policy.target.last_snapshot())
            .filter(|position| position.journal.generation >= arrival)
    }
}

#[cfg(test)]
mod tests {
    use types::{Epoch, Generation, Incarnation, NodeId};

    use super::*;

    #[test]
    fn record_of_an_interval_is_bounded() {
        let journal = JournalId { generation: Generation(1), anchor: Epoch(1), revision: 1 };
        let writer = journal.writer(NodeId(1), Incarnation(1));
        let object = ObjectSummary { writer, size: 16 << 20, hash: [255; 32], bytes_plain: 16 << 20 };
        for count in [1, Unfinished::OBJECTS_MAX, 100_000] {
            let progress = Unfinished {
                journal,
                from: SnapshotId(1),
                to: SnapshotId(2),
                objects: vec![object; count],
                packed: Prefix::default(),
                unreadable: Vec::new(),
            };
            let recorded = progress.recorded().unwrap();
            assert!(serde_json::to_vec(&recorded).unwrap().len() < 2 << 20, "{count} objects");
            assert_eq!(recorded == progress, count <= Unfinished::OBJECTS_MAX);
            assert_eq!(recorded == progress, recorded.packed != Unfinished::TOO_LARGE);
        }
    }
}
