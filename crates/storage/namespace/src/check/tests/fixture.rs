//! The store that the tests corrupt.

use bytes::Bytes;
use tempfile::TempDir;
use types::{
    Action, Append, AuditEvent, Author, Batch, BlockId, CLONE_ALIGNMENT, Change, CloneRange, Content, Create, Device,
    Digest, Extent, FileKind, Lin, Lock, LockKind, LockMode, LockRange, Name, NewExtent, NewInode, NewNode, NodeId,
    Operation, Outcome, PgId, PgVersion, Principal, Registration, Removal, ReplicaSet, Request, RequestKey, Revision,
    SessionId, SnapshotId, Timestamp, VolumeId, XattrMode,
};
use uuid::Uuid;

use crate::apply::{Entry, Store};
use crate::check::check;
use crate::schema::family::Family;
use crate::schema::keys::{ChangedKey, DeadKey, EntryKey, ExtentKey, Key as _, KeyRange, MappingKey};
use crate::schema::rows::{BlockExtentRow, ExtentRow, ProgressRow, SessionRow, Stamped, encode};
use crate::schema::tables::{Deadlist, Entries, Extents, Inodes, References, Sessions, Table, Versioned};
use crate::storage::cache::RowCache;
use crate::storage::database::Database;
use crate::storage::history::{ReadPoint, history_key, version, versions};
use crate::storage::meta;
use crate::storage::overlay::Overlay;
use crate::storage::read::Read as _;

/// A closed store with at least one of each kind of row.
pub(super) struct Fixture {
    _dir: TempDir,
    pub(super) database: Database,
    pub(super) session: SessionId,
    pub(super) directory: Lin,
    /// A subdirectory of `directory`.
    pub(super) below: Lin,
    /// A two-block file whose second block was partly overwritten after the first snapshot. Lock owner 7 has a shared
    /// lock on bytes 10..20.
    pub(super) file: Lin,
    /// A clone of `file`'s first block.
    pub(super) clone: Lin,
    /// An unlinked file that the session has open.
    pub(super) held: Lin,
    /// A removed directory that the session has open.
    pub(super) removed: Lin,
    /// A file with two tails, of 4096 and 911 bytes.
    pub(super) tailed: Lin,
    /// Pinned by the session.
    pub(super) first: SnapshotId,
    pub(super) second: SnapshotId,
}

/// The special files in `directory`.
pub(super) const SPECIAL: [(&str, FileKind); 5] = [
    ("link", FileKind::Symlink),
    ("pipe", FileKind::Pipe),
    ("socket", FileKind::Socket),
    ("terminal", FileKind::CharDevice),
    ("disk", FileKind::BlockDevice),
];

struct Driver {
    store: Store,
    index: u64,
}

impl Driver {
    fn request(&mut self, key: Option<RequestKey>, operation: Operation) -> Outcome {
        self.send(Request { key, author: None, operation })
    }

    fn send(&mut self, request: Request) -> Outcome {
        self.index += 1;
        let proposed_at = Timestamp { seconds: i64::try_from(self.index).unwrap(), nanoseconds: 0 };
        let batch = Some(Batch { proposed_at, requests: vec![request] });
        let entry = Entry { index: self.index, position: Bytes::from_static(b"1"), membership: None, batch };
        self.store.apply(&[entry]).unwrap().remove(0).remove(0).unwrap()
    }

    fn run(&mut self, operation: Operation) -> Outcome {
        self.request(None, operation)
    }

    fn change(&mut self, change: Change) -> Outcome {
        self.run(Operation::Change(change))
    }

    fn create(&mut self, parent: Lin, text: &str, kind: FileKind) -> Lin {
        let target = if kind == FileKind::Symlink { Bytes::from_static(b"target") } else { Bytes::new() };
        let content = if kind.is_device() { Content::Device(Device::default()) } else { Content::Empty };
        let inode = NewInode { uid: 1, gid: 2, target, content, ..NewInode::new(kind, 0o644) };
        match self.change(Change::Create(Create::new(parent, name(text), inode))) {
            Outcome::Inode(created) => created.lin,
            other => panic!("{other:?}"),
        }
    }

    fn write(&mut self, lin: Lin, content: Content) {
        self.change(Change::Write { lin, content, mtime: None });
    }

    fn snapshot(&mut self, name: &str) -> SnapshotId {
        match self.change(Change::cluster_snapshot(name)) {
            Outcome::Snapshot(taken) => taken.id,
            other => panic!("{other:?}"),
        }
    }

    /// Records an audit note under a request id.
    fn note(&mut self, request: &str) {
        let author =
            Author { principal: Principal::User(0), node: NodeId(1), request_id: Some(request.into()), origin: None };
        let event = AuditEvent { action: Action::CreateTokens, resource: "0a1b2c3d".into() };
        self.send(Request { key: None, author: Some(author), operation: Operation::Audit(event) });
    }

    /// Registers three nodes and a pool, and opens a session.
    fn bootstrap(&mut self) -> SessionId {
        let nodes = (1..=3_u128).map(|number| {
            let address = format!("n{number}:1");
            let volumes = vec![VolumeId(Uuid::from_u128(number))];
            let node = NewNode { name: "node".to_owned(), address, volumes, key_fingerprint: number.to_string() };
            match self.run(Operation::Register(Registration::AddNode(node))) {
                Outcome::Node(node) => node.id,
                other => panic!("{other:?}"),
            }
        });
        let nodes: Vec<NodeId> = nodes.collect();
        self.run(Operation::Register(Registration::FormPool { replicas: 3, groups: 2, nodes }));
        match self.run(Operation::OpenSession { label: "test".into() }) {
            Outcome::Session(session) => session,
            other => panic!("{other:?}"),
        }
    }
}

pub(super) fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

/// Returns an extent covering a full block whose third replica is missing.
fn extent(session: SessionId, sequence: u64, offset: u64, length: u32) -> NewExtent {
    let block = BlockId { session, sequence };
    let digest = Digest([u8::try_from(sequence).unwrap(); 32]);
    let extent = Extent { offset, length, block, block_offset: 0, block_length: length, digest, pg: PgId(1) };
    NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet(0b011) }
}

impl Fixture {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let mut driver = Driver { store: Store::open(&path).unwrap(), index: 0 };
        let session = driver.bootstrap();
        let directory = driver.create(Lin::ROOT, "d", FileKind::Directory);
        let below = driver.create(directory, "below", FileKind::Directory);
        let file = driver.create(directory, "f", FileKind::File);
        driver.write(file, Content::Extents(vec![extent(session, 1, 0, 5000), extent(session, 2, 5000, 100)]));
        driver.change(Change::Link { lin: file, parent: Lin::ROOT, name: name("second") });
        let xattr = Bytes::from_static(b"user.x");
        let mode = XattrMode::Any;
        driver.change(Change::SetXattr { lin: file, name: xattr.clone(), value: Bytes::new(), mode });
        driver.change(Change::SetXattr { lin: directory, name: xattr.clone(), value: Bytes::new(), mode });
        for (text, kind) in SPECIAL {
            driver.create(directory, text, kind);
        }
        let inline = driver.create(directory, "inline", FileKind::File);
        driver.write(inline, Content::Inline(Bytes::from_static(b"hello")));
        driver.create(directory, "gone", FileKind::File);
        let first = driver.snapshot("first");
        driver.write(file, Content::Extents(vec![extent(session, 3, 5010, 10)]));
        driver.change(Change::RemoveXattr { lin: file, name: xattr });
        let remove = |text| Change::Remove { parent: directory, name: name(text), expect: Removal::NotDirectory };
        driver.change(remove("gone"));
        let second = driver.snapshot("second");
        let freed = driver.create(directory, "freed", FileKind::File);
        driver.write(freed, Content::Extents(vec![extent(session, 4, 0, 10)]));
        driver.change(remove("freed"));
        let clone = driver.create(directory, "clone", FileKind::File);
        let from_offset = 0;
        let to_offset = 0;
        let length = CLONE_ALIGNMENT;
        let range = CloneRange { from: file, snapshot: None, from_offset, to: clone, to_offset, length, mtime: None };
        driver.change(Change::Clone(range));
        let tailed = driver.create(directory, "tailed", FileKind::File);
        for bytes in [vec![b'x'; 5000], vec![b'y'; 7]] {
            driver.change(Change::Append(Append { lin: tailed, content: Content::Inline(bytes.into()), mtime: None }));
        }
        let key = RequestKey { session, sequence: 1, low_water: 1 };
        driver.request(Some(key), Operation::Change(remove("inline")));
        let held = driver.create(directory, "held", FileKind::File);
        let key = RequestKey { sequence: 2, ..key };
        driver.request(Some(key), Operation::Change(Change::OpenHandle { lin: held }));
        driver.change(remove("held"));
        let range = LockRange { start: 10, end: 20 };
        let lock = Lock { kind: LockKind::Range, owner: 7, range, mode: LockMode::Shared };
        let key = RequestKey { sequence: 3, ..key };
        driver.request(Some(key), Operation::Change(Change::Lock { lin: file, lock }));
        let pin = Change::PinSnapshot { snapshot: first, label: "reader".into() };
        driver.request(Some(RequestKey { sequence: 4, ..key }), Operation::Change(pin));
        let removed = driver.create(directory, "removed", FileKind::Directory);
        driver.request(Some(RequestKey { sequence: 5, ..key }), Operation::Change(Change::OpenHandle { lin: removed }));
        driver.change(Change::Remove { parent: directory, name: name("removed"), expect: Removal::Directory });
        driver.note("noted");
        drop(driver);
        let database = Database::open(&path).unwrap();
        assert_eq!(check(&database).unwrap(), []);
        Self { _dir: dir, database, session, directory, below, file, clone, held, removed, tailed, first, second }
    }

    /// Applies raw writes and asserts that the check reports `reason` in `family`.
    pub(super) fn assert_detects(&self, what: impl FnOnce(&mut Rows<'_>), family: Family, reason: &str) {
        let mut rows = Rows(Overlay::new(&self.database, RowCache::default()));
        what(&mut rows);
        let inconsistencies = check(&rows.0).unwrap();
        let named = inconsistencies.iter().any(|found| found.family == family && found.reason.contains(reason));
        assert!(named, "no inconsistency in {} matches {reason:?}: {inconsistencies:#?}", family.name());
    }

    pub(super) fn block(&self, sequence: u64) -> BlockId {
        BlockId { session: self.session, sequence }
    }

    pub(super) fn entry(&self, text: &str) -> EntryKey {
        EntryKey { parent: self.directory, name: name(text) }
    }

    /// Looks up a name in `directory`.
    pub(super) fn lin(&self, text: &str) -> Lin {
        version::<Entries>(&self.database, ReadPoint::Head, &self.entry(text)).unwrap().unwrap().row.lin
    }

    /// Returns a file's extents, including orphans.
    pub(super) fn extents(&self, lin: Lin) -> Vec<(ExtentKey, Stamped<ExtentRow>)> {
        versions::<Extents>(&self.database, ReadPoint::Head, KeyRange::prefix(lin.encode()))
            .map(Result::unwrap)
            .collect()
    }

    /// Returns the first deadlist entry for a family.
    pub(super) fn dead(&self, family: Family) -> DeadKey {
        let all = self.database.rows::<Deadlist>(KeyRange::all()).map(|row| row.unwrap().0);
        all.into_iter().find(|dead| dead.family == family).unwrap()
    }

    /// Returns a LIN's change index key.
    pub(super) fn changed(&self, lin: Lin) -> ChangedKey {
        let inode = version::<Inodes>(&self.database, ReadPoint::Head, &lin).unwrap().unwrap();
        ChangedKey { revision: inode.row.changed, lin }
    }

    /// Returns the mapping of the cloned block in a file.
    pub(super) fn mapping(&self, lin: Lin) -> MappingKey {
        let mappings: Vec<_> = self.database.rows::<References>(KeyRange::all()).map(|row| row.unwrap().0).collect();
        mappings.into_iter().find(|mapping| mapping.content.lin == lin).unwrap()
    }
}

/// Raw write access that bypasses the operations.
pub(super) struct Rows<'a>(pub(super) Overlay<'a>);

impl Rows<'_> {
    pub(super) fn edit<T: Versioned>(&mut self, key: &T::Key, what: impl FnOnce(&mut Stamped<T::Row>)) {
        let mut version = version::<T>(&self.0, ReadPoint::Head, key).unwrap().unwrap();
        what(&mut version);
        self.0.write(T::FAMILY, key.encode(), Some(encode(&version)));
    }

    pub(super) fn put_head<T: Versioned>(&mut self, key: &T::Key, birth: Revision, row: T::Row) {
        self.0.write(T::FAMILY, key.encode(), Some(encode(&Stamped { revision: birth, row })));
    }

    pub(super) fn put_old<T: Versioned>(&mut self, key: &T::Key, (birth, death): (u64, u64), row: T::Row) {
        let key = history_key(&key.encode(), Revision(birth));
        self.0.write(T::HISTORY, key, Some(encode(&Stamped { revision: Revision(death), row })));
    }

    pub(super) fn edit_extent(&mut self, key: ExtentKey, what: impl FnOnce(&mut BlockExtentRow)) {
        self.edit::<Extents>(&key, |version| match &mut version.row {
            ExtentRow::Block(extent) => what(extent),
            tail @ ExtentRow::Tail(_) => panic!("{tail:?}"),
        });
    }

    pub(super) fn edit_progress(&mut self, what: impl FnOnce(&mut ProgressRow)) {
        let mut progress = meta::progress(&self.0).unwrap();
        what(&mut progress);
        self.0.write(Family::Meta, meta::PROGRESS_KEY.to_vec(), Some(encode(&progress)));
    }

    pub(super) fn edit_session(&mut self, id: SessionId, what: impl FnOnce(&mut SessionRow)) {
        let mut session = self.0.row::<Sessions>(&id).unwrap().unwrap();
        what(&mut session);
        self.put::<Sessions>(&id, &session);
    }

    pub(super) fn put<T: Table>(&mut self, key: &T::Key, row: &T::Row) {
        self.0.write(T::FAMILY, key.encode(), Some(encode(row)));
    }

    pub(super) fn delete<T: Table>(&mut self, key: &T::Key) {
        self.0.write(T::FAMILY, key.encode(), None);
    }
}
