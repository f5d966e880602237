//! Row types and their encoding: a version byte followed by [`types::encoding`].
//!
//! Field and variant order are part of the on-disk format.

mod block;
mod file_audit;
mod lease;
mod quota;

pub use block::{BlockRow, DigestPass};
pub use file_audit::{
    EventBlockRow, FileAuditRow, GapEnd, HandleRow, PackedEvent, PackedPlace, ShareRow, StreamCounts, SummaryRow,
};
pub use lease::{
    AllowanceRow, CooldownRow, Departure, HeldLeases, LeaseCounts, LeaseRow, QuotaShare, RecallRow, RemovedNames,
    ReplayRow, SessionLeases,
};
pub use quota::{AccountUsage, Charge, GidTracking, QuotaCounts, QuotaRow, RecountRow, inodes_max, xattr_length};

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::{
    Attributes, AuditTruncation, BlockId, ConsistencyCheck, Device, Digest, Extent, FileExtent, FileKind, Lin,
    LockMode, OperationError, Outcome, PgId, PublishedExtent, Revision, ScheduleId, Snapshot, SnapshotId, Tail,
    Timestamp, encoding,
};

use self::quota::{INODE_ALLOWANCE, NAME_CHARGE};
use crate::schema::change_flags::ChangeFlags;
use crate::schema::time::StateTime;

/// The first byte of every row.
pub const ROW_VERSION: u8 = 1;

/// Initial buffer capacity; avoids reallocation for nearly all rows.
const INITIAL_CAPACITY: usize = 128;

/// Encodes a row.
pub fn encode(row: &impl Serialize) -> Vec<u8> {
    encoding::append(&(ROW_VERSION, row), Vec::with_capacity(INITIAL_CAPACITY))
}

/// Decodes a row, or describes why it is invalid.
pub fn decode<R: DeserializeOwned>(bytes: &[u8]) -> Result<R, String> {
    encoding::decode(body(bytes)?).map_err(|error| error.to_string())
}

fn body(bytes: &[u8]) -> Result<&[u8], String> {
    match bytes.split_first() {
        Some((&ROW_VERSION, body)) => Ok(body),
        Some((version, _)) => Err(format!("unknown row version {version}")),
        None => Err("row is empty".to_owned()),
    }
}

/// Splits an encoded [`Stamped`] row into its revision and its undecoded body.
pub fn revision_and_rest(bytes: &[u8]) -> Result<(Revision, &[u8]), String> {
    let (stamp, rest) = encoding::take::<Stamped<()>>(body(bytes)?).map_err(|error| error.to_string())?;
    Ok((stamp.revision, rest))
}

/// Encodes a [`Stamped`] row from a revision and an already encoded body.
pub fn with_revision(revision: Revision, row: &[u8]) -> Vec<u8> {
    [&encode(&Stamped { revision, row: () }), row].concat()
}

/// A versioned row. It cannot gain fields, because `row` must come last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamped<R> {
    /// In the head, the revision that wrote the row; in the history, the one that replaced or removed it.
    pub revision: Revision,
    pub row: R,
}

/// A replicated record; see [`types::Stored`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRow {
    pub created: Revision,
    pub modified: Revision,
    pub value: Bytes,
}

/// An inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeRow {
    pub kind: FileKind,
    /// Permission, set-id and sticky bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The link count; for a directory, 2 plus its subdirectories.
    pub nlink: u32,
    /// Size in bytes; for a directory, the number of entries.
    pub size: u64,
    /// The number of extended attributes, stored to avoid scanning them.
    pub xattrs: u32,
    pub atime: Timestamp,
    pub mtime: Timestamp,
    pub ctime: Timestamp,
    /// The revision of this LIN's change index row.
    pub changed: Revision,
    pub body: Body,
    /// The total [`xattr_length`] of its extended attributes.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub xattrs_length: u64,
    /// The extents that operations have added, less those that they dropped at once. Orphans are never subtracted. Only
    /// its difference between two snapshots is used, by [`crate::View::changed_ranges`].
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub extents: i64,
    /// If a rewrite wrote this version, the revision of the last change that was not a rewrite.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub rewritten_from: Option<Revision>,
    /// Set in the history of a removed inode, if this version has other permissions.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub final_permissions: Option<Box<FinalPermissions>>,
    /// The revision that last granted a lock on it. A grant makes no new version.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub locked: Revision,
    /// The names that a directory has lost last.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub removed_names: RemovedNames,
    /// What the extents of a file cover. `None` if it has no extent map, or one from before format level 4.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub allocation: Option<Allocation>,
    /// The bytes that the defragmenter may still rewrite; see [`crate::fs::fragmentation`].
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub rewrite_budget: u64,
}

/// Totals over the head extents of a content generation, including its tails and the orphans that are not dropped yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allocation {
    /// The sum of their lengths.
    pub bytes: u64,
    /// Their number.
    pub extents: u64,
}

/// The permissions that an inode had when it lost its last name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalPermissions {
    /// Permission, set-ID and sticky bits.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The owning group.
    pub gid: u32,
    /// The encoded access ACL.
    pub access_acl: Option<Bytes>,
    /// The encoded default ACL of a directory.
    pub default_acl: Option<Bytes>,
}

/// The kind-specific content of an inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// A directory; its entries are separate rows.
    Directory,
    /// The target of a symbolic link.
    Target(Bytes),
    /// A file without extents. Any size beyond these bytes is a hole.
    Inline(Bytes),
    /// A file whose extents belong to the content generation started at this revision. Uncovered ranges are holes.
    Extents(Revision),
    /// A FIFO or socket.
    Nothing,
    /// A character or block device.
    Device(Device),
}

impl InodeRow {
    /// Returns the revision that started the file's content generation, if it has an extent map.
    pub const fn generation(&self) -> Option<Revision> {
        if let Body::Extents(since) = self.body { Some(since) } else { None }
    }

    /// Returns the inode's contribution to usage.
    pub const fn charge(&self) -> Charge {
        let data = if matches!(self.kind, FileKind::File) { self.size } else { 0 };
        let target = if matches!(self.kind, FileKind::Symlink) { self.size } else { 0 };
        let further_names = if matches!(self.kind, FileKind::Directory) { 0 } else { self.nlink.saturating_sub(1) };
        let metadata = self.xattrs_length + target + further_names as u64 * NAME_CHARGE;
        Charge { uid: self.uid, gid: self.gid, bytes: data + metadata.saturating_sub(INODE_ALLOWANCE) }
    }

    /// Returns the inode if it is a regular file.
    pub fn expect_file(self, lin: Lin) -> Result<Self, OperationError> {
        match self.kind {
            FileKind::File => Ok(self),
            FileKind::Directory => Err(OperationError::IsDirectory { lin }),
            kind => Err(OperationError::WrongKind { lin, kind }),
        }
    }

    /// Returns the attributes of the version that `revision` wrote.
    pub const fn attributes(&self, lin: Lin, revision: Revision) -> Attributes {
        let Self { kind, mode, uid, gid, nlink, size, atime, mtime, ctime, xattrs, .. } = *self;
        let allocated = match self.allocation {
            Some(Allocation { bytes, .. }) if size > types::SPARSE_SIZE_MIN && bytes < size => bytes,
            _ => size,
        };
        Attributes { lin, kind, mode, uid, gid, nlink, size, allocated, atime, mtime, ctime, revision, xattrs }
    }
}

/// A directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRow {
    pub lin: Lin,
    pub kind: FileKind,
}

/// The empty value of an index row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Present;

/// An upper estimate of an extent's stored size, including its key and its block's row.
const EXTENT_LENGTH: usize = 256;

/// Converts bytes to weight: the apply cost, measured in extents.
pub const fn weight_of(length: usize) -> usize {
    length / EXTENT_LENGTH
}

/// A range of file data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExtentRow {
    /// Data stored in a block.
    Block(BlockExtentRow),
    /// Appended or patched data, stored in the row until the defragmenter flushes it to a block: 1 to
    /// [`crate::fs::tails::ROW_LENGTH_MAX`] bytes.
    Tail(Bytes),
}

impl ExtentRow {
    pub const fn length(&self) -> u64 {
        match self {
            Self::Block(extent) => extent.length as u64,
            Self::Tail(bytes) => bytes.len() as u64,
        }
    }

    /// Returns the apply cost; a long tail counts as several extents.
    pub const fn weight(&self) -> usize {
        match self {
            Self::Block(_) => 1,
            Self::Tail(bytes) => 1 + weight_of(bytes.len()),
        }
    }

    /// Converts the row to an extent at a file offset.
    pub fn at(self, offset: u64) -> FileExtent {
        match self {
            Self::Block(extent) => FileExtent::Block(extent.at(offset).extent),
            Self::Tail(bytes) => FileExtent::Tail(Tail { offset, bytes }),
        }
    }
}

/// Returns an extent's end offset in the file.
pub const fn end_of(offset: u64, row: &ExtentRow) -> u64 {
    offset.saturating_add(row.length())
}

/// A range of a block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockExtentRow {
    /// Length in bytes.
    pub length: u32,
    pub block: BlockId,
    /// Offset of the range within the block.
    pub block_offset: u32,
    /// Uncompressed length of the block.
    pub block_length: u32,
    /// Digest of the uncompressed block.
    pub digest: Digest,
    pub pg: PgId,
    /// The revision at which the block was first published; inherited by splits and clones
    /// (docs/protocols/storage-data.md#birth-revisions).
    pub block_born: Revision,
}

impl BlockExtentRow {
    /// Converts an extent to a row; its file offset goes in the key.
    pub const fn new(extent: &Extent, block_born: Revision) -> Self {
        let Extent { length, block, block_offset, block_length, digest, pg, .. } = *extent;
        Self { length, block, block_offset, block_length, digest, pg, block_born }
    }

    /// Returns the bytes of the block that the extent uses.
    pub const fn part(&self) -> Range<u32> {
        self.block_offset..self.block_offset.saturating_add(self.length)
    }

    /// Converts the row to an extent at a file offset.
    pub const fn at(&self, offset: u64) -> PublishedExtent {
        let Self { length, block, block_offset, block_length, digest, pg, block_born } = *self;
        PublishedExtent { extent: Extent { offset, length, block, block_offset, block_length, digest, pg }, block_born }
    }
}

/// A change index row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedRow {
    /// The bits of [`ChangeFlags`].
    pub flags: u8,
    /// The session that created the file or last changed its data.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub session: Option<types::SessionId>,
    /// The user on whose behalf it did so, if an export confines the session.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub uid: Option<u32>,
    /// The revision at which a standby created the LIN again, if a snapshot saw its earlier inode. That one has a tombstone.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub recreated: Option<Revision>,
}

impl ChangedRow {
    /// Returns whether the row stands for a removed inode.
    pub fn is_tombstone(self) -> bool {
        ChangeFlags::from_bits(self.flags).contains(ChangeFlags::REMOVED)
    }
}

/// A snapshot and its internal state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRow {
    pub snapshot: Snapshot,
    /// Whether its creator has released it; it is then deleted with its last session pin, or when its lock ends.
    pub is_released: bool,
    /// The snapshot schedule that took it, and whose retention applies to it.
    pub schedule: Option<ScheduleId>,
    /// Its date for retention and in backups: its creation time, unless state time was ahead of a corrected clock.
    pub date: Timestamp,
    pub circumstances: types::Circumstances,
    /// The measured time at which its lock ends (docs/protocols/storage-data.md#snapshot-locks).
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub lock_end: Duration,
}

impl SnapshotRow {
    pub fn is_locked(&self, time: &StateTime) -> bool {
        self.lock_end > time.measured
    }

    /// Returns the snapshot, with the end of its lock.
    pub fn at(self, time: &StateTime) -> Snapshot {
        let end = time.confirmed.plus(self.lock_end.saturating_sub(time.measured));
        Snapshot { locked_until: self.is_locked(time).then_some(end), ..self.snapshot }
    }
}

/// The cursor of a truncation whose extents await deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanRow {
    /// The offset of the first extent not yet dropped.
    pub from: u64,
}

/// One of several mappings of a block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReferenceRow {
    /// The bytes of the block beyond which no extent uses the mapping, from format level 4. `None` if any may be used.
    pub part: Option<Range<u32>>,
}

/// A row without a part is empty, as all rows of release 0.4.0 are. A struct would begin with the list of its fields.
impl Serialize for ReferenceRow {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.part {
            Some(part) => part.serialize(serializer),
            None => serializer.serialize_unit(),
        }
    }
}

impl<'de> Deserialize<'de> for ReferenceRow {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self { part: Range::deserialize(deserializer).ok() })
    }
}

/// The cursor of a search for remaining uses of a block mapping.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchRow {
    pub pg: PgId,
    /// Uncompressed length of the block, which bounds the search.
    pub block_length: u32,
    /// The table being searched.
    pub searched: SearchTable,
    /// The key to resume from; empty at the start of a table.
    pub from: Vec<u8>,
    /// The birth of the block, from format level 4.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub block_born: Option<Revision>,
    /// See [`ReferenceRow::part`].
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub part: Option<Range<u32>>,
}

/// The extent tables, in search order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SearchTable {
    Head,
    History,
}

/// A client session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRow {
    /// Identifies the client to admins.
    pub label: String,
    /// State time when the session was opened.
    pub opened: Timestamp,
    /// State time when `low_water` or the change log last advanced.
    pub used: Timestamp,
    /// The tick of the last lease renewal.
    pub renewed: u64,
    /// Results of requests below this sequence number have been discarded.
    pub low_water: u64,
    /// All blocks below this sequence number are published or abandoned.
    pub block_mark: u64,
    /// Number of open handles.
    pub handles: u64,
    /// Number of locks.
    pub locks: u64,
    /// Pinned snapshots, sorted.
    pub pins: Vec<SnapshotId>,
    /// Published blocks above the mark, as sorted, disjoint, half-open ranges.
    pub published: Vec<(u64, u64)>,
    /// Who opened the session.
    pub owner: Option<types::Principal>,
    pub leases: SessionLeases,
    /// Whether its changes may exceed quotas.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub is_quota_exempt: bool,
    /// Whether its requests are rejected.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub is_fenced: bool,
    /// The IP address from which it last asked for leases.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub address: Option<String>,
    /// For an NFS client, the node through which it took its latest lock, and which buffers its writes.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub gateway: Option<types::NodeId>,
    /// By how many ticks its lease is shorter than usual.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub shortened_by: u64,
}

/// A result cached for retries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedResultRow {
    pub result: Result<Outcome, OperationError>,
}

/// A removal or rename by an NFS client that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovalRow {
    pub request_id: String,
    /// The state time from which a request with the same ID counts as new.
    pub expires: Timestamp,
}

/// A replica to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreedRow {
    pub pg: PgId,
    /// The revision at which the block died.
    pub revision: Revision,
    /// Uncompressed length of the block.
    pub length: u32,
}

/// The size of a node's repair queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BacklogRow {
    pub replicas: u64,
    /// State time since which the queue has been non-empty.
    pub since: Timestamp,
    /// Whether the node has reported a lost replica since then.
    pub has_losses: bool,
}

/// A missing replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingRow {
    /// The urgency under which it is in the repair queue: the replicas that the block had when the row was written.
    pub replicas_left: u8,
}

/// The apply position and global counters, written with every batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressRow {
    /// The last applied log index.
    pub index: u64,
    /// The log id of that entry, opaque to this crate.
    pub position: Option<Bytes>,
    /// The last Raft membership, opaque to this crate.
    pub membership: Option<Bytes>,
    /// The revision of the last operation.
    pub revision: Revision,
    pub time: StateTime,
    /// Chained hash of all writes of all entries.
    pub digest: [u8; 32],
    /// Total file system usage.
    pub usage: Usage,
    /// Rows in `orphan`.
    pub orphans: u64,
    /// Rows in `search`.
    pub searches: u64,
    /// Ticks so far; session leases are measured in these.
    pub ticks: u64,
    pub quotas: QuotaCounts,
    pub last_ids: LastIds,
    pub leases: LeaseCounts,
    /// The revision that last created, changed or removed an inode.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub last_change: Revision,
    /// `None` until the file audit starts. A rollback does not restore it.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub file_audit: Option<FileAuditRow>,
    /// Only entries of release 0.4.0 advance it. A rollback does not restore it.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub digest_pass: DigestPass,
    /// The revision that last gave up a block, unless an earlier release did. A rollback does not restore it.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub last_loss: Revision,
    /// No later revision has cloned extents into a content generation that had rows in the history. `None` if that is unknown.
    /// A rollback does not restore it.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub last_clone_over_history: Option<Revision>,
}

/// The last ids allocated from the sequences that users see. Each sequence starts at 1 and never reuses an id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastIds {
    pub node: u64,
    pub job: u64,
    pub pool: u32,
    pub group: u32,
}

impl ProgressRow {
    /// Returns whether orphans or block searches are pending.
    pub const fn has_deferred_work(&self) -> bool {
        self.orphans > 0 || self.searches > 0
    }
}

/// The counters of one class of audit records, used for retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditCounts {
    /// Rows in `audit`.
    pub records: u64,
    /// Total bytes of their keys and values.
    pub bytes: u64,
    /// Summary of the pruned records.
    pub forgotten: AuditTruncation,
    /// No record of the class remains at or before this revision.
    pub searched: Revision,
}

/// A session's pin on a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinRow {
    /// The purpose of the pin, shown to admins.
    pub label: String,
}

/// A lock; its start offset is in the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRow {
    /// The exclusive end offset.
    pub end: u64,
    pub mode: LockMode,
}

/// Total usage of the file system at the head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Inodes of all kinds.
    pub inodes: u64,
    /// Total bytes that they are charged, holes included, modulo 2⁶⁴.
    pub bytes: u64,
}

/// The most recent consistency check. It is replicated state, so it survives restarts and Raft snapshot installs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastConsistencyCheck {
    /// The log index of the request, or 0 if there has been none.
    pub index: u64,
    /// The request.
    pub check: ConsistencyCheck,
}

#[cfg(test)]
mod tests {
    use types::Quantity;

    use super::*;

    #[test]
    fn rows_round_trip_and_report_decode_errors() {
        let row = EntryRow { lin: Lin(7), kind: FileKind::File };
        let bytes = encode(&row);
        assert_eq!(decode::<EntryRow>(&bytes), Ok(row));
        assert_eq!(decode::<EntryRow>(&[]), Err("row is empty".to_owned()));
        assert_eq!(decode::<EntryRow>(&[9, 1]), Err("unknown row version 9".to_owned()));
        assert_eq!(decode::<EntryRow>(&[&bytes[..], &[0]].concat()), Err("1 trailing bytes".to_owned()));
        assert!(decode::<EntryRow>(&bytes[..2]).is_err());
    }

    #[test]
    fn reference_without_a_part_is_an_empty_row() {
        assert_eq!(encode(&ReferenceRow::default()), encode(&Present));
        for row in [ReferenceRow::default(), ReferenceRow { part: Some(0..4096) }] {
            assert_eq!(decode(&encode(&row)), Ok(row));
        }
    }

    #[test]
    fn cached_rejection_uses_numeric_codes() {
        let rejection = OperationError::OutOfRange { what: Quantity::FileLength, value: 9, limit: 8 };
        let row = CachedResultRow { result: Err(rejection) };
        let mut bytes = encode(&row);
        assert_eq!(bytes, [ROW_VERSION, 0b1, 1, 10, 0b111, Quantity::FileLength.number(), 9, 8]);
        assert_eq!(decode::<CachedResultRow>(&bytes), Ok(row));
        bytes[5] = 200;
        assert!(decode::<CachedResultRow>(&bytes).is_err());
    }

    #[test]
    fn revision_is_replaced_without_decoding() {
        let row = EntryRow { lin: Lin(7), kind: FileKind::File };
        let bytes = encode(&Stamped { revision: Revision(300), row });
        let (birth, rest) = revision_and_rest(&bytes).unwrap();
        assert_eq!(birth, Revision(300));
        let moved: Stamped<EntryRow> = decode(&with_revision(Revision(1 << 40), rest)).unwrap();
        assert_eq!(moved, Stamped { revision: Revision(1 << 40), row });
    }
}
