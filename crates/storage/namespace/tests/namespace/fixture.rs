//! The test fixture: a store with its own log, and helpers that build operations.

use bytes::Bytes;
use namespace::{Entry, Results, Store, View};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use tempfile::TempDir;
use types::{
    Append, AttributeChanges, Attributes, Batch, BlockId, Change, Content, Create, Digest, Extent, FileKind, Lin, Name,
    NewExtent, NewInode, NewNode, NodeId, Operation, OperationError, Outcome, PgId, PgVersion, Registration, Removal,
    Rename, RenameMode, ReplicaSet, Request, RequestKey, SessionId, Snapshot, SnapshotId, Timestamp, VolumeId,
};
use uuid::Uuid;

pub type OperationResult = Result<Outcome, OperationError>;

/// A store and its last log index.
pub struct Fixture {
    pub store: Store,
    pub dir: TempDir,
    index: u64,
}

impl Fixture {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        Self { store, dir, index: 0 }
    }

    /// Creates a store with three nodes, a three-replica pool of four placement groups, and a session.
    pub fn with_pool() -> (Self, SessionId) {
        let mut fixture = Self::new();
        let nodes: Vec<NodeId> = (1..=3).map(|number| fixture.add_node(number)).collect();
        fixture.run(Operation::Register(Registration::FormPool { replicas: 3, groups: 4, nodes })).unwrap();
        let session = fixture.open_session();
        (fixture, session)
    }

    pub fn view(&self) -> View {
        self.store.view().unwrap()
    }

    /// Applies one entry of several requests. Every second one is prepared first, so that all tests cover both ways.
    pub fn apply(&mut self, requests: Vec<Request>) -> Results {
        let entry = self.entry(requests);
        match entry.index.is_multiple_of(2).then(|| self.store.prepare(&entry)).flatten() {
            Some(prepared) => self.store.apply_prepared(prepared).unwrap().unwrap(),
            None => self.store.apply(&[entry]).unwrap().remove(0),
        }
    }

    /// Applies requests in as many entries as needed, re-proposing the remainder as a leader does.
    pub fn apply_all(&mut self, mut requests: Vec<Request>) -> Results {
        let mut results = Vec::with_capacity(requests.len());
        while !requests.is_empty() {
            let done = self.apply(requests.clone());
            assert!(!done.is_empty(), "an entry always applies its first request");
            requests.drain(..done.len());
            results.extend(done);
        }
        results
    }

    /// Returns the leader clock of the next entry.
    pub fn next_time(&self) -> Timestamp {
        Timestamp { seconds: i64::try_from(self.index).unwrap() + 1, nanoseconds: 0 }
    }

    /// Builds the next log entry.
    pub fn entry(&mut self, requests: Vec<Request>) -> Entry {
        self.entry_at(self.next_time(), requests)
    }

    /// Builds the next log entry with the given leader clock.
    pub fn entry_at(&mut self, proposed_at: Timestamp, requests: Vec<Request>) -> Entry {
        self.index += 1;
        let position = Bytes::from(self.index.to_string());
        let batch = Some(Batch { proposed_at, requests });
        Entry { index: self.index, position, membership: None, batch }
    }

    pub fn run(&mut self, operation: Operation) -> OperationResult {
        self.apply(vec![Request { key: None, author: None, operation }]).remove(0)
    }

    pub fn run_in(&mut self, key: RequestKey, operation: Operation) -> OperationResult {
        self.apply(vec![Request { key: Some(key), author: None, operation }]).remove(0)
    }

    pub fn change(&mut self, change: Change) -> OperationResult {
        self.run(Operation::Change(change))
    }

    /// Applies one entry of several changes.
    pub fn apply_changes(&mut self, changes: impl IntoIterator<Item = Change>) -> Results {
        let request = |change| Request { key: None, author: None, operation: Operation::Change(change) };
        self.apply(changes.into_iter().map(request).collect())
    }

    pub fn add_node(&mut self, number: u128) -> NodeId {
        let node = NewNode {
            name: "node".to_owned(),
            address: format!("n{number}:7000"),
            volumes: vec![VolumeId(Uuid::from_u128(number))],
            key_fingerprint: format!("{number:064x}"),
        };
        match self.run(Operation::Register(Registration::AddNode(node))) {
            Ok(Outcome::Node(node)) => node.id,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the first volume of a node.
    pub fn volume(&self, node: NodeId) -> types::NodeVolume {
        types::NodeVolume { node, volume: self.view().node(node).unwrap().volumes[0] }
    }

    pub fn open_session(&mut self) -> SessionId {
        match self.run(Operation::OpenSession { label: "test".into() }) {
            Ok(Outcome::Session(session)) => session,
            other => panic!("{other:?}"),
        }
    }

    /// Applies `ticks` ticks.
    pub fn tick(&mut self, ticks: u64) {
        let after = self.view().ticks();
        for after in after..after + ticks {
            self.run(Operation::Tick { after }).unwrap();
        }
    }

    pub fn make(&mut self, parent: Lin, name: &str, kind: FileKind) -> Lin {
        attributes(self.change(create(parent, name, kind))).lin
    }

    pub fn directory(&mut self, parent: Lin, name: &str) -> Lin {
        self.make(parent, name, FileKind::Directory)
    }

    pub fn file(&mut self, parent: Lin, name: &str) -> Lin {
        self.make(parent, name, FileKind::File)
    }

    pub fn remove(&mut self, parent: Lin, name: &str) -> OperationResult {
        self.change(Change::Remove { parent, name: self::name(name), expect: Removal::NotDirectory })
    }

    pub fn remove_directory(&mut self, parent: Lin, name: &str) -> OperationResult {
        self.change(Change::Remove { parent, name: self::name(name), expect: Removal::Directory })
    }

    pub fn rename(&mut self, from: (Lin, &str), to: (Lin, &str), mode: RenameMode) -> OperationResult {
        self.change(rename(from, to, mode))
    }

    pub fn write(&mut self, lin: Lin, content: Content) -> OperationResult {
        self.change(Change::Write { lin, content, mtime: None })
    }

    pub fn append(&mut self, lin: Lin, content: Content) -> OperationResult {
        self.change(Change::Append(Append { lin, content, mtime: None }))
    }

    pub fn snapshot(&mut self, name: &str) -> Snapshot {
        match self.change(Change::cluster_snapshot(name)) {
            Ok(Outcome::Snapshot(snapshot)) => snapshot,
            other => panic!("{other:?}"),
        }
    }

    pub fn directory_snapshot(&mut self, name: &str, path: &str) -> SnapshotId {
        let directory = types::RelativePath::parse(path.as_bytes()).unwrap();
        match self.change(Change::CreateSnapshot { name: name.to_owned(), directory }) {
            Ok(Outcome::Snapshot(snapshot)) => snapshot.id,
            other => panic!("{other:?}"),
        }
    }

    /// Deletes a snapshot, drops it in steps, and returns the number of steps.
    pub fn drop_snapshot(&mut self, snapshot: SnapshotId, rows_max: u32) -> usize {
        self.change(Change::DeleteSnapshot { snapshot }).unwrap();
        for step in 1.. {
            match self.change(Change::DropStep { snapshot, rows_max }) {
                Ok(Outcome::Remaining(0)) => return step,
                Ok(Outcome::Remaining(_)) => {}
                other => panic!("{other:?}"),
            }
        }
        unreachable!("dropping a snapshot terminates")
    }

    pub fn names(&self, view: &View, lin: Lin) -> Vec<String> {
        let entries = view.read_directory(lin, None, 1000).unwrap();
        entries.into_iter().map(|entry| entry.name.to_string()).collect()
    }

    /// Checks every invariant of the store.
    pub fn check(&self) {
        let inconsistencies = self.view().check().unwrap();
        assert!(inconsistencies.is_empty(), "{inconsistencies:#?}");
    }
}

pub fn name(text: &str) -> Name {
    Name::new(Bytes::copy_from_slice(text.as_bytes())).unwrap()
}

pub fn attributes(result: OperationResult) -> Attributes {
    match result {
        Ok(Outcome::Inode(attributes) | Outcome::Written { attributes, .. }) => attributes,
        other => panic!("{other:?}"),
    }
}

/// Removes from a result what the model does not predict: the previous revision, and the allocated bytes, which depend on
/// when orphans are dropped. The consistency check finds too low a count.
pub fn as_modelled(result: &OperationResult) -> OperationResult {
    match result {
        Ok(Outcome::Inode(attributes) | Outcome::Written { attributes, .. }) => {
            Ok(Outcome::Inode(Attributes { allocated: attributes.size, ..attributes.clone() }))
        }
        other => other.clone(),
    }
}

pub fn new_inode(kind: FileKind) -> NewInode {
    let target = if kind == FileKind::Symlink { Bytes::from_static(b"target") } else { Bytes::new() };
    NewInode { uid: 1, gid: 2, target, ..NewInode::new(kind, 0o644) }
}

pub fn create(parent: Lin, name: &str, kind: FileKind) -> Change {
    Change::Create(Create::new(parent, self::name(name), new_inode(kind)))
}

pub fn rename(from: (Lin, &str), to: (Lin, &str), mode: RenameMode) -> Change {
    let from_parent = from.0;
    let from_name = name(from.1);
    let to_parent = to.0;
    let to_name = name(to.1);
    Change::Rename(Rename { from_parent, from_name, to_parent, to_name, mode })
}

/// Returns an extent covering a full block, acknowledged by all three replicas.
pub fn extent(session: SessionId, sequence: u64, offset: u64, length: u32) -> NewExtent {
    part(session, sequence, offset, (0, length, length))
}

/// Returns an extent covering part of a block, given as (block offset, length, block length).
pub fn part(
    session: SessionId,
    sequence: u64,
    offset: u64,
    (block_offset, length, block_length): (u32, u32, u32),
) -> NewExtent {
    let block = BlockId { session, sequence };
    let mut digest = [0; 32];
    digest[..8].copy_from_slice(&sequence.to_be_bytes());
    let pg = PgId(1 + u32::try_from(sequence % 4).unwrap());
    let extent = Extent { offset, length, block, block_offset, block_length, digest: Digest(digest), pg };
    NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet(0b111) }
}

/// Returns the rows, including tombstones, that `work` iterates over.
pub fn rows_scanned(work: impl FnOnce()) -> u64 {
    counted(&[PerfMetric::NextOnMemtableCount, PerfMetric::PrevOnMemtableCount], work)
}

/// Returns the iterator seeks that `work` performs.
pub fn iterator_seeks(work: impl FnOnce()) -> u64 {
    counted(&[PerfMetric::SeekOnMemtableCount], work)
}

/// Returns the point lookups that `work` performs in families that have unflushed rows.
pub fn point_lookups(work: impl FnOnce()) -> u64 {
    counted(&[PerfMetric::GetFromMemtableCount], work)
}

fn counted(metrics: &[PerfMetric], work: impl FnOnce()) -> u64 {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    context.reset();
    work();
    let count = metrics.iter().map(|&metric| context.metric(metric)).sum();
    set_perf_stats(PerfStatsLevel::Disable);
    count
}

/// Returns (offset, length, block sequence, block offset) for each extent.
pub fn layout(fixture: &Fixture, lin: Lin) -> Vec<(u64, u32, u64, u32)> {
    let extents = fixture.view().extents(lin, 0, usize::MAX).unwrap();
    let fields = |extent: Extent| (extent.offset, extent.length, extent.block.sequence, extent.block_offset);
    extents.into_iter().map(|published| fields(published.extent)).collect()
}

/// Returns the sequence numbers of the freed blocks, which must be the same on all nodes.
pub fn freed(fixture: &Fixture) -> Vec<u64> {
    let view = fixture.view();
    let replicas = view.freed(NodeId(1), None, usize::MAX).unwrap();
    for node in view.nodes().unwrap() {
        assert_eq!(view.freed(node.id, None, usize::MAX).unwrap(), replicas, "all nodes must free the same blocks");
    }
    replicas.into_iter().map(|replica| replica.block.sequence).collect()
}

pub fn count_freed(fixture: &Fixture) -> usize {
    fixture.view().freed(NodeId(1), None, usize::MAX).unwrap().len()
}

pub fn set_level(fixture: &mut Fixture, level: u32) {
    let (kind, name) = ("format level".to_owned(), "cluster".to_owned());
    let value = Some(Bytes::from(format!(r#"{{"level":{level}}}"#)));
    let writes = vec![types::RecordWrite { kind, name, condition: types::Condition::Any, value }];
    fixture.run(types::RecordUpdate { writes, audit: None }.into()).unwrap();
}

pub fn resize(fixture: &mut Fixture, lin: Lin, size: u64) {
    let changes = AttributeChanges { size: Some(size), ..AttributeChanges::default() };
    fixture.change(Change::SetAttributes { lin, changes }).unwrap();
}

pub fn request(operation: Operation) -> Request {
    Request { key: None, author: None, operation }
}
