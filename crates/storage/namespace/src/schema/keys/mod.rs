//! Key encodings.
//!
//! Integers are big-endian, so that byte order matches numeric order. Names are NUL-terminated, so that no key is a
//! prefix of another and a history key can be the head key followed by the birth revision.

mod account;
mod field;
mod file_audit;
mod handle;
mod lease;
mod lock;
mod mapping;
mod pin;
mod quota_ancestor;
mod range;
mod record;
mod repair;

use bytes::Bytes;
use types::{BlockId, FreedReplica, JobId, Lin, Name, NodeId, PgId, Revision, SessionId, SnapshotId, TargetId};

use self::field::{Field, KeyReader, composite_key};
use crate::schema::family::Family;

pub use file_audit::{EventBlockKey, FILE_AUDIT_START, ShareKey, SlotKey, Stream, SummaryKey};
pub use handle::{OpenKey, SessionHandleKey};
pub use lease::{RecallKey, SessionLeaseKey};
pub use lock::{LockKey, LockOwner, LockedKey, locks_of_file};
pub use mapping::MappingKey;
pub use pin::PinKey;
pub use quota_ancestor::QuotaAncestorKey;
pub use range::{KeyRange, next_key};
pub use record::RecordKey;
pub use repair::{GroupBlockKey, RepairKey, repair_prefix};

/// A typed key with a canonical encoding.
pub trait Key: Sized {
    fn encode(&self) -> Vec<u8>;
    /// Returns `None` if the bytes are not a valid key.
    fn decode(bytes: &[u8]) -> Option<Self>;
}

/// The key of a directory entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryKey {
    pub parent: Lin,
    pub name: Name,
}

composite_key!(EntryKey { parent, name });

/// The key of a link: the reverse of a directory entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkKey {
    pub lin: Lin,
    pub parent: Lin,
    pub name: Name,
}

composite_key!(LinkKey { lin, parent, name });

/// One generation of a file's extents. Emptying a file starts a new generation and orphans the old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ContentKey {
    pub lin: Lin,
    /// The revision that started this generation.
    pub since: Revision,
}

composite_key!(ContentKey { lin, since });

/// The key of an extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExtentKey {
    pub content: ContentKey,
    /// The extent's offset in the file.
    pub offset: u64,
}

composite_key!(ExtentKey { content, offset });

/// The key of a truncation whose extents await deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrphanKey {
    pub content: ContentKey,
    /// The revision of the truncation.
    pub death: Revision,
}

composite_key!(OrphanKey { content, death });

/// The key of an extended attribute.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct XattrKey {
    pub lin: Lin,
    /// Contains no NUL bytes.
    pub name: Bytes,
}

composite_key!(XattrKey { lin, name });

/// The key of a change index row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangedKey {
    /// A revision at or before the LIN's last change, and after every snapshot that predates that change.
    pub revision: Revision,
    pub lin: Lin,
}

composite_key!(ChangedKey { revision, lin });

/// A deadlist entry: a row that is retained only for snapshots.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeadKey {
    /// The newest snapshot that sees the row.
    pub snapshot: SnapshotId,
    /// A history family, or the change index for a tombstone.
    pub family: Family,
    /// The row's key without the birth suffix.
    pub key: Vec<u8>,
    /// The revision at which the row became visible.
    pub birth: Revision,
}

impl Key for DeadKey {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = self.snapshot.encode();
        bytes.push(self.family.tag());
        bytes.extend_from_slice(&self.key);
        bytes.extend_from_slice(&self.birth.0.to_be_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let snapshot = SnapshotId(reader.number()?);
        let [tag] = reader.bytes()?;
        let (key, birth) = reader.0.split_last_chunk::<8>()?;
        let birth = Revision(u64::from_be_bytes(*birth));
        Some(Self { snapshot, family: Family::from_tag(tag)?, key: key.to_vec(), birth })
    }
}

/// The key of a cached request result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CachedResultKey {
    pub session: SessionId,
    pub sequence: u64,
}

composite_key!(CachedResultKey { session, sequence });

/// A slot for an NFS client's removal or rename. These keys follow those of all sessions' results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemovalKey {
    tag: u8,
    /// A hash of the client's address.
    client: u8,
    slot: u32,
}

impl RemovalKey {
    pub const FIRST: Self = Self::new(0, 0);

    pub const fn new(client: u8, slot: u32) -> Self {
        Self { tag: 0xF0, client, slot }
    }
}

composite_key!(RemovalKey { tag, client, slot });

/// The key of a missing replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnderReplicatedKey {
    pub pg: PgId,
    pub block: BlockId,
    pub node: NodeId,
}

composite_key!(UnderReplicatedKey { pg, block, node });

/// Returns the key prefix of a block's missing replicas.
pub fn under_replicated_prefix(pg: PgId, block: BlockId) -> Vec<u8> {
    GroupBlockKey { pg, block }.encode()
}

/// The key of a replica that a node must delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FreedKey {
    pub node: NodeId,
    pub replica: FreedReplica,
}

composite_key!(FreedKey { node, replica });

/// The key of an upload object reported for a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobObjectKey {
    pub job: JobId,
    /// The object's name in the repository.
    pub name: String,
}

composite_key!(JobObjectKey { job, name });

/// Indexes jobs by policy and site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PolicyJobKey {
    pub target: TargetId,
    pub job: JobId,
}

impl PolicyJobKey {
    /// Returns the keys of a target's jobs.
    pub fn of(target: TargetId) -> KeyRange {
        KeyRange::prefix(target.encode())
    }
}

composite_key!(PolicyJobKey { target, job });

/// The kind of record that a name index row refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Named {
    /// A live snapshot.
    Snapshot = b's',
    Site = b't',
    Policy = b'p',
    /// The fingerprint of a node's key.
    Fingerprint = b'n',
    /// An admin request id, mapped to its audit record.
    Request = b'r',
}

impl Field for Named {
    fn put(&self, key: &mut Vec<u8>) {
        key.push(*self as u8);
    }

    fn take(reader: &mut KeyReader<'_>) -> Option<Self> {
        let [letter] = reader.bytes()?;
        [Self::Snapshot, Self::Site, Self::Policy, Self::Fingerprint, Self::Request]
            .into_iter()
            .find(|named| *named as u8 == letter)
    }
}

/// The key of the name index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NameKey {
    pub named: Named,
    pub name: String,
}

composite_key!(NameKey { named, name });

#[cfg(test)]
mod tests {
    use types::{PolicyId, SiteId};

    use super::*;

    fn assert_round_trip<K: Key + PartialEq + std::fmt::Debug>(key: &K) {
        assert_eq!(K::decode(&key.encode()).as_ref(), Some(key));
    }

    #[test]
    fn keys_round_trip() {
        let name = Name::new("a\u{1}b").unwrap();
        let block = BlockId { session: SessionId(7), sequence: u64::MAX };
        assert_round_trip(&Lin(3));
        assert_round_trip(&PgId(9));
        assert_round_trip(&EntryKey { parent: Lin(1), name: name.clone() });
        assert_round_trip(&LinkKey { lin: Lin(1), parent: Lin(2), name });
        let content = ContentKey { lin: Lin(1), since: Revision(9) };
        assert_round_trip(&content);
        assert_round_trip(&ExtentKey { content, offset: 1 << 40 });
        assert_round_trip(&OrphanKey { content, death: Revision(10) });
        assert_round_trip(&block);
        assert_round_trip(&XattrKey { lin: Lin(1), name: Bytes::from_static(b"user.x") });
        assert_round_trip(&ChangedKey { revision: Revision(4), lin: Lin(5) });
        let key = b"any".to_vec();
        assert_round_trip(&DeadKey { snapshot: SnapshotId(4), family: Family::ExtentHistory, key, birth: Revision(2) });
        assert_round_trip(&CachedResultKey { session: SessionId(4), sequence: 8 });
        assert_round_trip(&UnderReplicatedKey { pg: PgId(1), block, node: NodeId(3) });
        assert_round_trip(&FreedKey { node: NodeId(3), replica: FreedReplica { since: 5, block } });
        assert_round_trip(&JobObjectKey { job: JobId(3), name: "objects/0".into() });
        assert_round_trip(&PolicyJobKey { target: TargetId { policy: PolicyId(3), site: SiteId(5) }, job: JobId(9) });
        assert_round_trip(&NameKey { named: Named::Policy, name: "daily".into() });
    }

    #[test]
    fn rejects_truncated_and_overlong_keys() {
        let key = ContentKey { lin: Lin(1), since: Revision(2) }.encode();
        assert_eq!(ContentKey::decode(&key[..15]), None);
        assert_eq!(ContentKey::decode(&[&key[..], &[0]].concat()), None);
        assert_eq!(EntryKey::decode(&[0, 0, 0, 0, 0, 0, 0, 1, b'a']), None);
    }
}
