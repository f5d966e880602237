//! Key encodings.
//!
//! Integers are big-endian, so that byte order matches numeric order. Names are NUL-terminated, so that no key is a
//! prefix of another and a history key can be the head key followed by the birth revision.

mod account;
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
use types::{
    BlockId, FreedReplica, JobId, Lin, Name, NodeId, PgId, PolicyId, PoolId, Revision, ScheduleId, SessionId, SiteId,
    SnapshotId, TargetId,
};

use crate::schema::family::Family;

pub use file_audit::{EventBlockKey, FILE_AUDIT_START, SlotKey, Stream, SummaryKey};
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

struct KeyReader<'a>(&'a [u8]);

impl<'a> KeyReader<'a> {
    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    fn number(&mut self) -> Option<u64> {
        self.bytes().map(u64::from_be_bytes)
    }

    /// Consumes the remaining bytes as a NUL-terminated name.
    fn last_name(self) -> Option<&'a [u8]> {
        let (&zero, name) = self.0.split_last()?;
        (zero == 0 && !name.contains(&0)).then_some(name)
    }

    fn end<T>(self, key: T) -> Option<T> {
        self.0.is_empty().then_some(key)
    }
}

fn numbers(parts: &[u64]) -> Vec<u8> {
    parts.iter().flat_map(|part| part.to_be_bytes()).collect()
}

fn named(parts: &[u64], name: &[u8]) -> Vec<u8> {
    [&numbers(parts)[..], name, &[0]].concat()
}

macro_rules! number_key {
    ($inner:ty: $($name:ident)+) => {$(
        impl Key for $name {
            fn encode(&self) -> Vec<u8> {
                self.0.to_be_bytes().to_vec()
            }

            fn decode(bytes: &[u8]) -> Option<Self> {
                bytes.try_into().ok().map(|bytes| Self(<$inner>::from_be_bytes(bytes)))
            }
        }
    )+};
}

number_key!(u64: Lin Revision SnapshotId SessionId NodeId SiteId PolicyId JobId ScheduleId);
number_key!(u32: PgId PoolId);

impl Key for BlockId {
    fn encode(&self) -> Vec<u8> {
        self.to_bytes().to_vec()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self::from_bytes)
    }
}

/// The key of a directory entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryKey {
    pub parent: Lin,
    pub name: Name,
}

impl Key for EntryKey {
    fn encode(&self) -> Vec<u8> {
        named(&[self.parent.0], self.name.as_bytes())
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let parent = Lin(reader.number()?);
        let name = Name::new(Bytes::copy_from_slice(reader.last_name()?)).ok()?;
        Some(Self { parent, name })
    }
}

/// The key of a link: the reverse of a directory entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkKey {
    pub lin: Lin,
    pub parent: Lin,
    pub name: Name,
}

impl Key for LinkKey {
    fn encode(&self) -> Vec<u8> {
        named(&[self.lin.0, self.parent.0], self.name.as_bytes())
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let lin = Lin(reader.number()?);
        let parent = Lin(reader.number()?);
        let name = Name::new(Bytes::copy_from_slice(reader.last_name()?)).ok()?;
        Some(Self { lin, parent, name })
    }
}

/// One generation of a file's extents. Emptying a file starts a new generation and orphans the old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ContentKey {
    pub lin: Lin,
    /// The revision that started this generation.
    pub since: Revision,
}

impl Key for ContentKey {
    fn encode(&self) -> Vec<u8> {
        numbers(&[self.lin.0, self.since.0])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let key = Self { lin: Lin(reader.number()?), since: Revision(reader.number()?) };
        reader.end(key)
    }
}

/// The key of an extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExtentKey {
    pub content: ContentKey,
    /// The extent's offset in the file.
    pub offset: u64,
}

impl Key for ExtentKey {
    fn encode(&self) -> Vec<u8> {
        numbers(&[self.content.lin.0, self.content.since.0, self.offset])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let content = ContentKey { lin: Lin(reader.number()?), since: Revision(reader.number()?) };
        let key = Self { content, offset: reader.number()? };
        reader.end(key)
    }
}

/// The key of a truncation whose extents await deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrphanKey {
    pub content: ContentKey,
    /// The revision of the truncation.
    pub death: Revision,
}

impl Key for OrphanKey {
    fn encode(&self) -> Vec<u8> {
        numbers(&[self.content.lin.0, self.content.since.0, self.death.0])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let content = ContentKey { lin: Lin(reader.number()?), since: Revision(reader.number()?) };
        let key = Self { content, death: Revision(reader.number()?) };
        reader.end(key)
    }
}

/// The key of an extended attribute.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct XattrKey {
    pub lin: Lin,
    /// Contains no NUL bytes.
    pub name: Bytes,
}

impl Key for XattrKey {
    fn encode(&self) -> Vec<u8> {
        named(&[self.lin.0], &self.name)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let lin = Lin(reader.number()?);
        Some(Self { lin, name: Bytes::copy_from_slice(reader.last_name()?) })
    }
}

/// The key of a change index row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangedKey {
    /// A revision at or before the LIN's last change, and after every snapshot that predates that change.
    pub revision: Revision,
    pub lin: Lin,
}

impl Key for ChangedKey {
    fn encode(&self) -> Vec<u8> {
        numbers(&[self.revision.0, self.lin.0])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let key = Self { revision: Revision(reader.number()?), lin: Lin(reader.number()?) };
        reader.end(key)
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
        let mut bytes = numbers(&[self.snapshot.0]);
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

impl Key for CachedResultKey {
    fn encode(&self) -> Vec<u8> {
        numbers(&[self.session.0, self.sequence])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let key = Self { session: SessionId(reader.number()?), sequence: reader.number()? };
        reader.end(key)
    }
}

/// The key of a missing replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnderReplicatedKey {
    pub pg: PgId,
    pub block: BlockId,
    pub node: NodeId,
}

impl Key for UnderReplicatedKey {
    fn encode(&self) -> Vec<u8> {
        let mut key = under_replicated_prefix(self.pg, self.block);
        key.extend_from_slice(&self.node.0.to_be_bytes());
        key
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let pg = PgId(u32::from_be_bytes(reader.bytes()?));
        let block = BlockId::from_bytes(reader.bytes()?);
        let key = Self { pg, block, node: NodeId(reader.number()?) };
        reader.end(key)
    }
}

/// Returns the key prefix of a block's missing replicas.
pub fn under_replicated_prefix(pg: PgId, block: BlockId) -> Vec<u8> {
    let mut key = pg.0.to_be_bytes().to_vec();
    key.extend_from_slice(&block.to_bytes());
    key
}

/// The key of a replica that a node must delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FreedKey {
    pub node: NodeId,
    pub replica: FreedReplica,
}

impl Key for FreedKey {
    fn encode(&self) -> Vec<u8> {
        let mut key = numbers(&[self.node.0, self.replica.since]);
        key.extend_from_slice(&self.replica.block.to_bytes());
        key
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let node = NodeId(reader.number()?);
        let replica = FreedReplica { since: reader.number()?, block: BlockId::from_bytes(reader.bytes()?) };
        reader.end(Self { node, replica })
    }
}

/// The key of an upload object reported for a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobObjectKey {
    pub job: JobId,
    /// The object's name in the repository.
    pub name: String,
}

impl Key for JobObjectKey {
    fn encode(&self) -> Vec<u8> {
        named(&[self.job.0], self.name.as_bytes())
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let job = JobId(reader.number()?);
        Some(Self { job, name: std::str::from_utf8(reader.last_name()?).ok()?.to_owned() })
    }
}

/// Indexes jobs by policy and site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PolicyJobKey {
    pub target: TargetId,
    pub job: JobId,
}

impl PolicyJobKey {
    /// Returns the keys of a target's jobs.
    pub fn of(target: TargetId) -> KeyRange {
        KeyRange::prefix(numbers(&[target.policy.0, target.site.0]))
    }
}

impl Key for PolicyJobKey {
    fn encode(&self) -> Vec<u8> {
        numbers(&[self.target.policy.0, self.target.site.0, self.job.0])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let target = TargetId { policy: PolicyId(reader.number()?), site: SiteId(reader.number()?) };
        let key = Self { target, job: JobId(reader.number()?) };
        reader.end(key)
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

/// The key of the name index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NameKey {
    pub named: Named,
    pub name: String,
}

impl Key for NameKey {
    fn encode(&self) -> Vec<u8> {
        let mut key = vec![self.named as u8];
        key.extend_from_slice(self.name.as_bytes());
        key.push(0);
        key
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let named = match reader.bytes()? {
            [b's'] => Named::Snapshot,
            [b't'] => Named::Site,
            [b'p'] => Named::Policy,
            [b'n'] => Named::Fingerprint,
            [b'r'] => Named::Request,
            _ => return None,
        };
        Some(Self { named, name: std::str::from_utf8(reader.last_name()?).ok()?.to_owned() })
    }
}

#[cfg(test)]
mod tests {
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
