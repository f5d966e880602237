//! What it costs the state machine to apply one operation of each kind.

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

/// Files that are there before anything is measured, so that no table fits into a single block of RocksDB.
const FILES: u64 = 20_000;
const BLOCK_LENGTH: u32 = 1 << 20;

/// A store with some files, and the number of the next operation.
struct World {
    store: Store,
    next: u64,
    node: NodeId,
    session: SessionId,
    /// The last request of the session.
    sequence: u64,
    /// A file that is there from the begin to the end.
    lasting: Lin,
    blocks: u64,
    replicas: u16,
    _dir: TempDir,
}

impl World {
    /// A store with one placement group of so many replicas; if there are several, one more node is there that has none.
    fn new(replicas: u16) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let (node, session, lasting) = (NodeId(0), SessionId(0), Lin::ROOT);
        let mut world = Self { store, next: 1, node, session, sequence: 0, lasting, blocks: 0, replicas, _dir: dir };
        let spare = u64::from(replicas > 1);
        let nodes: Vec<NodeId> = (0..u64::from(replicas) + spare).map(|_| world.add_node()).collect();
        world.node = *nodes.first().unwrap();
        let seated = nodes.iter().take(replicas.into()).copied().collect();
        let pool = Registration::FormPool { replicas, groups: 1, nodes: seated };
        world.apply(Operation::Register(pool));
        let Outcome::Session(session) = world.open_session() else { panic!("a session") };
        world.session = session;
        for _ in 0..FILES {
            world.file();
        }
        world.lasting = world.file().0.lin;
        world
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
        NewNode { address: "127.0.0.1:1".to_owned(), volumes: vec![VolumeId(Uuid::nil())], key_fingerprint }
    }

    fn view(&self) -> View {
        self.store.view().unwrap()
    }

    /// The next entry of the log, with one operation.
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

    /// Names the session where an operation is done in its name; the others cost what they cost on their own.
    fn key(&mut self, operation: &Operation) -> Option<RequestKey> {
        let Operation::Change(
            Change::Hold { .. }
            | Change::Release { .. }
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

    /// Makes a small file; gives it, and its name.
    fn file(&mut self) -> (Attributes, Name) {
        self.make(Content::Inline(Bytes::from_static(&[7; 200])), 200)
    }

    /// Makes a file of one block.
    fn file_of_a_block(&mut self) -> (Attributes, Name) {
        let content = self.extent();
        self.make(content, BLOCK_LENGTH.into())
    }

    fn make(&mut self, content: Content, size: u64) -> (Attributes, Name) {
        let name = self.name();
        let create = self.create(FileKind::File, content, size);
        let Outcome::Inode(attributes) = self.change(create) else { panic!("a file") };
        (attributes, name)
    }

    fn extent(&mut self) -> Content {
        Content::Extents(vec![self.new_extent()])
    }

    /// A block that the session has cut and put, as far as the state machine can know.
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

/// What is measured: one entry, mostly with one operation, none of which may be refused; gives what the last one gave.
fn run(store: &Store, entry: &Entry) -> Outcome {
    let results = store.apply(std::slice::from_ref(entry)).unwrap().remove(0);
    let mut outcomes: Vec<Outcome> = results.into_iter().map(Result::unwrap).collect();
    outcomes.pop().unwrap()
}

/// Makes what the operation needs, and the operation.
type Prepare = fn(&mut World) -> Operation;

fn apply(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    let mut world = World::new(1);
    measure(&mut group, &mut world, files::OPERATIONS);
    measure(&mut group, &mut world, cluster::OPERATIONS);
    // Last: from here on changes keep the rows before them.
    measure(&mut group, &mut world, snapshots::OPERATIONS);
    measure(&mut group, &mut world, backups::OPERATIONS);
    let mut world = replicas::world();
    measure(&mut group, &mut world, replicas::OPERATIONS);
    measure(&mut group, &mut world, cluster::QUOTAS);
    group.finish();
}

fn measure(group: &mut BenchmarkGroup<'_, WallTime>, world: &mut World, operations: &[(&str, Prepare)]) {
    for (name, prepare) in operations {
        let store = world.store.clone();
        // One at a time: entries are applied in their order.
        group.bench_function(*name, |bencher| {
            let prepared = || {
                let operation = prepare(world);
                world.entry(operation)
            };
            bencher.iter_batched(prepared, |entry| run(&store, &entry), BatchSize::PerIteration);
        });
    }
}

criterion_group!(benches, apply);
criterion_main!(benches);
