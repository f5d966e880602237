//! Measures the cost of applying one operation of each kind.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs, reason = "a bench fails by panicking")]

mod backups;
mod cluster;
mod files;
mod replicas;
mod snapshots;

use bytes::Bytes;
use criterion::measurement::WallTime;
use criterion::{BatchSize, BenchmarkGroup, Criterion, criterion_group, criterion_main};
use namespace::{Entry, Store, View};
use tempfile::TempDir;
use types::{
    Attributes, Batch, BlockId, Change, Content, Create, Digest, Extent, FileKind, Lin, Name, NewExtent, NewInode,
    NewNode, NodeId, Operation, Outcome, PgId, PgVersion, Registration, ReplicaSet, Request, RequestKey, SessionId,
    Timestamp, VolumeId,
};
use uuid::Uuid;

/// Files created up front, so that no table fits in a single RocksDB block.
const FILES: u64 = 20_000;
const BLOCK_LENGTH: u32 = 1 << 20;

/// A populated store and its next log index.
struct Fixture {
    store: Store,
    next: u64,
    node: NodeId,
    session: SessionId,
    /// The session's last sequence number.
    sequence: u64,
    /// A file that is never removed.
    long_lived: Lin,
    blocks: u64,
    replicas: u16,
    _dir: TempDir,
}

impl Fixture {
    /// Creates a store with one placement group, plus a spare node if `replicas > 1`.
    fn new(replicas: u16) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let node = NodeId(0);
        let session = SessionId(0);
        let long_lived = Lin::ROOT;
        let mut fixture =
            Self { store, next: 1, node, session, sequence: 0, long_lived, blocks: 0, replicas, _dir: dir };
        let spare = u64::from(replicas > 1);
        let nodes: Vec<NodeId> = (0..u64::from(replicas) + spare).map(|_| fixture.add_node()).collect();
        fixture.node = *nodes.first().unwrap();
        let members = nodes.iter().take(replicas.into()).copied().collect();
        let pool = Registration::FormPool { replicas, groups: 1, nodes: members };
        fixture.apply(Operation::Register(pool));
        let Outcome::Session(session) = fixture.open_session() else { panic!("a session") };
        fixture.session = session;
        for _ in 0..FILES {
            fixture.file();
        }
        fixture.long_lived = fixture.file().0.lin;
        fixture
    }

    fn add_node(&mut self) -> NodeId {
        let node = self.new_node();
        let Outcome::Node(node) = self.apply(Operation::Register(Registration::AddNode(node))) else {
            panic!("a node")
        };
        node.id
    }

    fn new_node(&self) -> NewNode {
        let key_fingerprint = format!("{:064x}", self.next);
        NewNode {
            name: "node".to_owned(),
            address: "127.0.0.1:1".to_owned(),
            volumes: vec![VolumeId(Uuid::nil())],
            key_fingerprint,
        }
    }

    fn view(&self) -> View {
        self.store.view().unwrap()
    }

    /// Builds the next log entry, with one operation.
    fn entry(&mut self, operation: Operation) -> Entry {
        self.entry_of(vec![operation])
    }

    fn entry_of(&mut self, operations: Vec<Operation>) -> Entry {
        let index = self.next;
        self.next += 1;
        let request = |operation: Operation| Request { key: self.key(&operation), author: None, operation };
        let requests = operations.into_iter().map(request).collect();
        let batch = Some(Batch { proposed_at: Timestamp::default(), requests });
        Entry { index, position: Bytes::from_static(b"position"), membership: None, batch }
    }

    /// Returns a request key only for operations that need a session, so that others exclude its overhead.
    fn key(&mut self, operation: &Operation) -> Option<RequestKey> {
        let Operation::Change(
            Change::OpenHandle { .. }
            | Change::CloseHandle { .. }
            | Change::Lock { .. }
            | Change::Unlock { .. }
            | Change::PinSnapshot { .. }
            | Change::UnpinSnapshot { .. },
        ) = operation
        else {
            return None;
        };
        self.sequence += 1;
        Some(RequestKey { session: self.session, sequence: self.sequence, low_water: self.sequence })
    }

    fn apply(&mut self, operation: Operation) -> Outcome {
        let entry = self.entry(operation);
        run(&self.store, &entry)
    }

    fn change(&mut self, change: Change) -> Outcome {
        self.apply(Operation::Change(change))
    }

    fn open_session(&mut self) -> Outcome {
        self.apply(Operation::OpenSession { label: "bench".to_owned() })
    }

    fn name(&self) -> Name {
        Name::new(format!("a name of usual length {}", self.next)).unwrap()
    }

    fn create(&self, kind: FileKind, content: Content, size: u64) -> Change {
        self.create_in(Lin::ROOT, kind, content, size)
    }

    fn create_in(&self, parent: Lin, kind: FileKind, content: Content, size: u64) -> Change {
        let inode = NewInode { content, size, ..NewInode::new(kind, 0o644) };
        Change::Create(Create::new(parent, self.name(), inode))
    }

    /// Creates a small inline file.
    fn file(&mut self) -> (Attributes, Name) {
        self.create_file(Content::Inline(Bytes::from_static(&[7; 200])), 200)
    }

    /// Creates a one-block file.
    fn file_of_a_block(&mut self) -> (Attributes, Name) {
        let content = self.extent();
        self.create_file(content, BLOCK_LENGTH.into())
    }

    fn create_file(&mut self, content: Content, size: u64) -> (Attributes, Name) {
        let name = self.name();
        let create = self.create(FileKind::File, content, size);
        let Outcome::Inode(attributes) = self.change(create) else { panic!("a file") };
        (attributes, name)
    }

    fn extent(&mut self) -> Content {
        Content::Extents(vec![self.new_extent()])
    }

    /// Returns an extent for a new, fully acknowledged block.
    fn new_extent(&mut self) -> NewExtent {
        self.blocks += 1;
        let extent = Extent {
            offset: 0,
            length: BLOCK_LENGTH,
            block: self.last_block(),
            block_offset: 0,
            block_length: BLOCK_LENGTH,
            digest: Digest([9; 32]),
            pg: PgId(1),
        };
        let acknowledged = (0..usize::from(self.replicas)).fold(ReplicaSet::default(), ReplicaSet::with);
        NewExtent { extent, pg_version: PgVersion(1), acknowledged }
    }

    fn last_block(&self) -> BlockId {
        BlockId { session: self.session, sequence: self.blocks }
    }
}

/// Applies one entry and returns its last outcome. Panics on any rejection.
fn run(store: &Store, entry: &Entry) -> Outcome {
    let results = store.apply(std::slice::from_ref(entry)).unwrap().remove(0);
    let mut outcomes: Vec<Outcome> = results.into_iter().map(Result::unwrap).collect();
    outcomes.pop().unwrap()
}

/// Sets up an operation's preconditions and returns the operation.
type Prepare = fn(&mut Fixture) -> Operation;

fn apply(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    let mut fixture = Fixture::new(1);
    measure(&mut group, &mut fixture, files::OPERATIONS);
    measure(&mut group, &mut fixture, cluster::OPERATIONS);
    // From here on, changes also write history rows.
    measure(&mut group, &mut fixture, snapshots::OPERATIONS);
    measure(&mut group, &mut fixture, backups::OPERATIONS);
    let mut fixture = replicas::fixture();
    measure(&mut group, &mut fixture, replicas::OPERATIONS);
    measure(&mut group, &mut fixture, cluster::QUOTAS);
    group.finish();
}

fn measure(group: &mut BenchmarkGroup<'_, WallTime>, fixture: &mut Fixture, operations: &[(&str, Prepare)]) {
    for (name, prepare) in operations {
        let store = fixture.store.clone();
        // One input at a time, because entries must be applied in order.
        group.bench_function(*name, |bencher| {
            let prepared = || {
                let operation = prepare(fixture);
                fixture.entry(operation)
            };
            bencher.iter_batched(prepared, |entry| run(&store, &entry), BatchSize::PerIteration);
        });
    }
}

criterion_group!(benches, apply);
criterion_main!(benches);
