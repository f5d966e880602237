//! Key encodings.
//!
//! Integers are big-endian, so that byte order matches numeric order. Names are NUL-terminated, so that no key is a
//! prefix of another and a history key can be the head key followed by the birth revision.

mod block;
mod field;
mod file_audit;
mod quota;
mod range;
mod session;

use bytes::Bytes;
use types::{BlockId, FreedReplica, JobId, Lin, Name, NodeId, PgId, Record, Revision, SessionId, SnapshotId, TargetId};

use self::field::{Field, KeyReader, composite_key, composite_keys};
use crate::schema::family::Family;

pub use block::{GroupBlockKey, MappingKey, RepairKey, repair_prefix};
pub use file_audit::{EventBlockKey, FILE_AUDIT_START, ShareKey, SlotKey, Stream, SummaryKey};
pub use quota::QuotaAncestorKey;
pub use range::{KeyRange, next_key};
pub use session::{
    LockKey, LockOwner, LockedKey, OpenKey, PinKey, RecallKey, SessionHandleKey, SessionLeaseKey, locks_of_file,
};

/// A typed key with a canonical encoding.
pub trait Key: Sized {
    fn encode(&self) -> Vec<u8>;
    /// Returns `None` if the bytes are not a valid key.
    fn decode(bytes: &[u8]) -> Option<Self>;
}

composite_keys! {
    /// The key of a directory entry.
    pub struct EntryKey {
        pub parent: Lin,
        pub name: Name,
    }

    /// The key of a link: the reverse of a directory entry.
    pub struct LinkKey {
        pub lin: Lin,
        pub parent: Lin,
        pub name: Name,
    }

    /// One generation of a file's extents. Emptying a file starts a new generation and orphans the old one.
    #[derive(Copy)]
    pub struct ContentKey {
        pub lin: Lin,
        /// The revision that started this generation.
        pub since: Revision,
    }

    /// The key of an extent.
    #[derive(Copy)]
    pub struct ExtentKey {
        pub content: ContentKey,
        /// The extent's offset in the file.
        pub offset: u64,
    }

    /// The key of a truncation whose extents await deletion.
    #[derive(Copy)]
    pub struct OrphanKey {
        pub content: ContentKey,
        /// The revision of the truncation.
        pub death: Revision,
    }

    /// The key of an extended attribute.
    pub struct XattrKey {
        pub lin: Lin,
        /// Contains no NUL bytes.
        pub name: Bytes,
    }

    /// The key of a change index row.
    #[derive(Copy)]
    pub struct ChangedKey {
        /// A revision at or before the LIN's last change, and after every snapshot that predates that change.
        pub revision: Revision,
        pub lin: Lin,
    }

    /// The key of a cached request result.
    #[derive(Copy)]
    pub struct CachedResultKey {
        pub session: SessionId,
        pub sequence: u64,
    }

    /// A slot for an NFS client's removal or rename. These keys follow those of all sessions' results.
    #[derive(Copy)]
    pub struct RemovalKey {
        tag: u8,
        /// A hash of the client's address.
        client: u8,
        slot: u32,
    }

    /// The key of a missing replica.
    #[derive(Copy)]
    pub struct UnderReplicatedKey {
        pub pg: PgId,
        pub block: BlockId,
        pub node: NodeId,
    }

    /// The key of a replica that a node must delete.
    #[derive(Copy)]
    pub struct FreedKey {
        pub node: NodeId,
        pub replica: FreedReplica,
    }

    /// The key of an upload object reported for a job.
    pub struct JobObjectKey {
        pub job: JobId,
        /// The object's name in the repository.
        pub name: String,
    }

    /// Indexes jobs by policy and site.
    #[derive(Copy)]
    pub struct PolicyJobKey {
        pub target: TargetId,
        pub job: JobId,
    }

    /// The key of the name index.
    pub struct NameKey {
        pub named: Named,
        pub name: String,
    }

    /// A record's kind and name. Neither contains NUL.
    pub struct RecordKey {
        pub kind: String,
        pub name: String,
    }
}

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
        [&self.snapshot.0.to_be_bytes()[..], &[self.family.tag()], &self.key, &self.birth.0.to_be_bytes()].concat()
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

impl RemovalKey {
    pub const FIRST: Self = Self::new(0, 0);

    pub const fn new(client: u8, slot: u32) -> Self {
        Self { tag: 0xF0, client, slot }
    }
}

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

impl Named {
    pub fn key(self, name: &str) -> NameKey {
        NameKey { named: self, name: name.to_owned() }
    }
}

impl Field for Named {
    fn put(&self, key: &mut Vec<u8>) {
        key.push(*self as u8);
    }

    fn take(reader: &mut KeyReader<'_>) -> Option<Self> {
        let [letter] = reader.bytes()?;
        let all = [Self::Snapshot, Self::Site, Self::Policy, Self::Fingerprint, Self::Request];
        all.into_iter().find(|named| *named as u8 == letter)
    }
}

impl RecordKey {
    pub fn of<R: Record>(name: impl Into<String>) -> Self {
        Self { kind: R::KIND.to_owned(), name: name.into() }
    }

    /// Returns the keys of a kind whose names start with `prefix`.
    pub fn range(kind: &str, prefix: &str) -> KeyRange {
        KeyRange::prefix(format!("{kind}\0{prefix}"))
    }
}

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
