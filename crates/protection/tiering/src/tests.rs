//! Recalls, pins and the search for cold files on the replicated state alone, without Raft, a network or a site.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use backup::{BlockReadError, BlockSource, Keys, Sites};
use bytes::Bytes;
use cluster::ClusterError;
use cluster::membership::{NodeState, NodeStates};
use control::LocalCluster;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use runtime::{Clock, Files, Seed};
use types::{
    BlockId, BlockLocation, Change, CloudCopy, CommitReference, Content, Create, DiskClass, Epoch, ErrorKind, Extent,
    FileKind, Generation, JobOperation, Lin, MaintenanceStep, Name, NewExtent, NewInode, NewLocation, NewNode,
    NewReplicas, Operation, Outcome, PgId, PolicySpec, Registration, ReleasedBase, Relocation, Rename, RenameMode,
    ReplicaSet, RepositoryId, SessionId, SetId, SiteId, SnapshotId, Target, Timestamp, VolumeId,
};
use wire::{ErrorCode, Failure, v1};

use crate::age::AgeCursor;
use crate::policy::Scope;
use crate::{CloudTier, Mover, TierContext, Tiering, Totals, set_pin};

const LENGTH: u32 = 1 << 20;

/// A node whose recalls change the state as real ones do, but copy nothing.
struct Node {
    cluster: LocalCluster,
    session: SessionId,
    site: SiteId,
    sequence: AtomicU64,
    /// The blocks that the site has lost.
    lost: Mutex<BTreeSet<BlockId>>,
    /// How many more recalls fail for lack of a quorum.
    outages: AtomicU64,
    /// The placement group of each recall.
    recalls: Mutex<Vec<PgId>>,
}

impl Node {
    fn start() -> (Arc<Self>, Tiering) {
        Self::with_layout(1, 4)
    }

    fn with_layout(volumes: usize, groups: u32) -> (Arc<Self>, Tiering) {
        let cluster = LocalCluster::default();
        let seed = Seed::fixed(1);
        let register = |registration| cluster.apply(None, Operation::Register(registration)).unwrap();
        let volumes = (0..volumes).map(|_| VolumeId(seed.uuid())).collect();
        let new = NewNode { name: "n1".into(), address: "n1:1".into(), volumes, key_fingerprint: "1".into() };
        register(Registration::AddNode(new));
        let node = cluster.view().nodes().unwrap()[0].id;
        register(Registration::FormPool { replicas: 1, groups, nodes: vec![node] });
        let site = types::Site::proposed(
            "cold".into(),
            "file:///cold".into(),
            RepositoryId(seed.uuid()),
            Generation::READ_ONLY,
        );
        register(Registration::AddSite(site.into()));
        let site = cluster.view().sites().unwrap()[0].id;
        let head = Some(CommitReference { number: 1, name: "commit".into() });
        let step =
            MaintenanceStep::Adopt { generation: Generation(1), credentials: None, epoch: Epoch(1), head, place: None };
        cluster.apply(None, JobOperation::Maintain { site, step }.into()).unwrap();
        let Ok(Outcome::Session(session)) = cluster.apply(None, Operation::OpenSession { label: "test".into() }) else {
            panic!("no session")
        };
        let state = cluster.state(node.0);
        let node = Arc::new(Self {
            cluster,
            session,
            site,
            sequence: AtomicU64::new(1),
            lost: Mutex::default(),
            outages: AtomicU64::new(0),
            recalls: Mutex::default(),
        });
        let cloud = CloudTier::new(TierContext {
            state: state.clone(),
            blocks: node.clone(),
            keys: node.clone(),
            sites: node.clone(),
            clock: Clock::real(),
            files: Files::real(),
            dir: "/nonexistent".into(),
            cache_bytes: 0,
        });
        (node.clone(), Tiering { state, cloud: Arc::new(cloud), mover: node })
    }

    fn apply(&self, operation: Operation) -> Outcome {
        self.cluster.apply(None, operation).unwrap()
    }

    fn new_block(&self) -> BlockId {
        BlockId { session: self.session, sequence: self.sequence.fetch_add(1, Ordering::Relaxed) }
    }

    fn create(&self, parent: Lin, name: &str, inode: NewInode) -> Lin {
        let create = Create::new(parent, Name::new(name.to_owned()).unwrap(), inode);
        let Outcome::Inode(created) = self.apply(Operation::Change(Change::Create(create))) else { panic!("no inode") };
        created.lin
    }

    fn directory(&self, name: &str) -> Lin {
        self.create(Lin::ROOT, name, NewInode::new(FileKind::Directory, 0o700))
    }

    /// Creates a file of one block.
    fn file(&self, parent: Lin, name: &str) -> (Lin, Extent) {
        let group = self.cluster.view().placement_groups().unwrap().remove(0);
        let block = self.new_block();
        let digest = block::digest(name.as_bytes());
        let extent =
            Extent { offset: 0, length: LENGTH, block, block_offset: 0, block_length: LENGTH, digest, pg: group.id };
        let content = Content::Extents(vec![NewExtent {
            extent: extent.clone(),
            pg_version: group.version,
            acknowledged: ReplicaSet(1),
        }]);
        (
            self.create(
                parent,
                name,
                NewInode { content, size: LENGTH.into(), ..NewInode::new(FileKind::File, 0o600) },
            ),
            extent,
        )
    }

    fn tiered_file(&self, parent: Lin, name: &str) -> (Lin, BlockId) {
        let (lin, Extent { block, digest, pg, .. }) = self.file(parent, name);
        let copy = CloudCopy { site: self.site, digest, length: LENGTH, address: Bytes::new() };
        let from = BlockLocation::Replicas { pg, id: block };
        let relocation = Relocation { block, from, to: NewLocation::Cloud { copy, commit: 1 } };
        assert_eq!(self.apply(Operation::Relocate(vec![relocation])), Outcome::Remaining(0));
        (lin, block)
    }

    fn tiered(&self) -> Vec<BlockId> {
        self.cluster.view().tiered_blocks(None, 100).unwrap().blocks.into_iter().map(|(block, _)| block).collect()
    }
}

impl Mover for Node {
    fn room(&self) -> BoxFuture<'_, Result<u64, ClusterError>> {
        Box::pin(async { Ok(u64::MAX) })
    }

    fn recall<'a>(&'a self, pg: PgId, blocks: &'a [BlockId]) -> BoxFuture<'a, Result<u64, ClusterError>> {
        Box::pin(async move {
            self.recalls.lock().push(pg);
            if self.outages.load(Ordering::Relaxed) > 0 {
                self.outages.fetch_sub(1, Ordering::Relaxed);
                return Err(Failure::new(ErrorKind::Unavailable, ErrorCode::from_name("no_quorum"), "no quorum").into());
            }
            let view = self.cluster.view();
            let pg_version = view.placement_group(pg).unwrap().version;
            let (lost, intact): (Vec<BlockId>, Vec<_>) =
                blocks.iter().partition(|block| self.lost.lock().contains(block));
            for &block in &intact {
                let from = view.block_location(block).unwrap().unwrap();
                let new =
                    NewReplicas { id: self.new_block(), length: LENGTH, pg, pg_version, acknowledged: ReplicaSet(1) };
                self.apply(Operation::Relocate(vec![Relocation { block, from, to: NewLocation::Replicas(new) }]));
            }
            if lost.is_empty() {
                Ok(intact.len() as u64)
            } else {
                Err(Failure::new(ErrorKind::Corrupt, ErrorCode::Site, "lost").into())
            }
        })
    }
}

impl BlockSource for Node {
    fn read(&self, _: &Extent) -> BoxFuture<'_, Result<Bytes, BlockReadError>> {
        panic!("no test reads a replica")
    }
}

impl Keys for Node {
    fn writer_keys(&self, _: RepositoryId) -> Option<repo::WriterKeys> {
        None
    }

    fn tiering_key(&self, _: u64) -> Option<repo::PrivateKey> {
        None
    }

    fn read_key(&self, _: RepositoryId) -> Option<repo::PrivateKey> {
        None
    }
}

impl Sites for Node {
    fn open(&self, _: &types::Site) -> Result<site::Site, site::SiteError> {
        panic!("no test opens a site")
    }
}

fn totals() -> Totals {
    Totals::new(v1::MoveReport::default())
}

#[tokio::test]
async fn a_recall_covers_its_tree_and_tries_another_group_after_a_failure() {
    let (node, tiering) = Node::start();
    let directory = node.directory("wanted");
    node.tiered_file(directory, "first");
    node.tiered_file(directory, "second");
    node.file(directory, "local");
    let (_, outside) = node.tiered_file(Lin::ROOT, "outside");
    node.outages.store(1, Ordering::Relaxed);
    let totals = totals();
    Box::pin(tiering.recall(directory, None, &totals)).await.unwrap();
    assert_eq!(node.tiered(), [outside]);
    assert_eq!(totals.borrow().moved_bytes, 2 * u64::from(LENGTH));
    assert_eq!(node.recalls.lock().len(), 2, "both blocks are one batch");
}

#[tokio::test]
async fn a_lost_block_fails_only_its_file() {
    let (node, tiering) = Node::start();
    let (damaged, lost) = node.tiered_file(Lin::ROOT, "damaged");
    let (intact, _) = node.tiered_file(Lin::ROOT, "intact");
    node.lost.lock().insert(lost);
    let failed = Box::pin(tiering.recall_files(vec![damaged, intact])).await.unwrap();
    assert_eq!(Vec::from_iter(failed.into_keys()), [damaged]);
    assert_eq!(node.tiered(), [lost]);
    assert_eq!(node.recalls.lock().len(), 1, "another group cannot help");
}

#[tokio::test]
async fn a_pinned_directory_keeps_its_blocks_from_every_site() {
    let (node, tiering) = Node::start();
    let directory = node.directory("pinned");
    node.file(directory, "file");
    let tier = async || {
        let batch = crate::scan::Scan::new(vec![Lin::ROOT], None).next(&*tiering.state).await.unwrap().unwrap();
        let totals = totals();
        let result = Box::pin(tiering.tier_batch(&[node.site], batch, &totals)).await;
        result.map(|_| totals.borrow().pinned_bytes)
    };
    node.apply(set_pin(&node.cluster.view(), directory, true).unwrap().into());
    assert_eq!(tier().await.unwrap(), u64::from(LENGTH));
    node.apply(set_pin(&node.cluster.view(), directory, false).unwrap().into());
    assert!(tier().await.unwrap_err().to_string().contains("lacks the keys"));
}

/// The passes by age of a policy for `/data`. Everything is pinned, so a pass counts the cold files that it finds and is done
/// with them.
struct Passes {
    node: Arc<Node>,
    tiering: Tiering,
    data: Lin,
    cursor: AgeCursor,
}

impl Passes {
    fn start() -> Self {
        let (node, tiering) = Node::start();
        let data = node.directory("data");
        node.apply(set_pin(&node.cluster.view(), Lin::ROOT, true).unwrap().into());
        Self { node, tiering, data, cursor: AgeCursor::default() }
    }

    fn snapshot(&self) -> SnapshotId {
        let name = format!("backup-{}", self.node.cluster.view().revision().0);
        let created = self.node.apply(Operation::Change(Change::cluster_snapshot(name)));
        let Outcome::Snapshot(snapshot) = created else { panic!("no snapshot") };
        snapshot.id
    }

    /// Returns a target whose last backup is of the present state.
    fn back_up(&self, set: u64) -> Target {
        Target { base_snapshot: Some(self.snapshot()), ..Target::new(self.node.site, SetId(set)) }
    }

    fn scope(&self, targets: &[Target]) -> Scope {
        let spec = PolicySpec::new("cold", self.node.site, &["/data"]);
        Scope::of(&self.node.cluster.view(), &spec, targets).unwrap().unwrap()
    }

    /// Moves an entry of the root directory into `/data`.
    fn move_in(&self, name: &str) {
        let name = Name::new(name.to_owned()).unwrap();
        self.node.apply(Operation::Change(Change::Rename(Rename {
            from_parent: Lin::ROOT,
            from_name: name.clone(),
            to_parent: self.data,
            to_name: name,
            mode: RenameMode::Replace,
        })));
    }

    /// Runs a pass, and returns the number of files that it found.
    async fn run(&mut self, scope: Scope) -> u64 {
        let totals = Box::pin(self.tiering.follow_changes(scope, Duration::ZERO, &mut self.cursor)).await.unwrap();
        let bytes = totals.borrow().pinned_bytes;
        bytes / u64::from(LENGTH)
    }
}

#[tokio::test]
async fn a_file_that_changed_while_the_base_was_released_is_found() {
    for is_same_site in [true, false] {
        let mut passes = Passes::start();
        passes.node.file(Lin::ROOT, "file");
        let idle = Target::new(passes.node.site, SetId(3));
        let first = passes.back_up(1);
        let snapshot = first.base_snapshot.unwrap();
        let base = ReleasedBase { snapshot, created: Timestamp::default(), next_set: SetId(2) };
        let released = Target { base_snapshot: None, released: Some(base), ..first.clone() };
        assert_eq!(passes.run(passes.scope(&[first, idle.clone()])).await, 0);

        passes.node.apply(Operation::Change(Change::DeleteSnapshot { snapshot }));
        passes.move_in("file");
        let targets = if is_same_site { [passes.back_up(2), idle] } else { [released, passes.back_up(3)] };
        assert_eq!(passes.run(passes.scope(&targets)).await, 1);
        assert_eq!(passes.run(passes.scope(&targets)).await, 0, "the cursor starts over once");
    }
}

#[tokio::test]
async fn a_moved_directory_that_changed_after_its_backup_is_walked() {
    let mut passes = Passes::start();
    let directory = passes.node.directory("moved");
    passes.node.file(directory, "file");
    assert_eq!(passes.run(passes.scope(&[passes.back_up(1)])).await, 0);

    passes.move_in("moved");
    let target = passes.back_up(1);
    passes.node.create(directory, "new", NewInode::new(FileKind::Directory, 0o700));
    assert_eq!(passes.run(passes.scope(&[target])).await, 1);
    assert_eq!(passes.run(passes.scope(&[passes.back_up(1)])).await, 0, "it is walked once");
}

#[tokio::test]
async fn a_file_whose_ctime_is_ahead_of_its_backup_waits_for_the_next() {
    let mut passes = Passes::start();
    passes.node.file(passes.data, "file");
    let mut behind = passes.scope(&[passes.back_up(1)]);
    behind.changed_by = Timestamp::default();
    assert_eq!(passes.run(behind).await, 0);
    assert_eq!(passes.run(passes.scope(&[passes.back_up(1)])).await, 1);
}

#[tokio::test]
async fn recall_avoids_the_groups_for_small_files() {
    let (node, tiering) = Node::with_layout(2, 8);
    let view = node.cluster.view();
    let record = view.nodes().unwrap().remove(0);
    let mut state = NodeState::default();
    for (volume, class) in record.volumes.into_iter().zip([DiskClass::Hdd, DiskClass::Ssd]) {
        state.disks.entry(volume).or_default().class = Some(class);
    }
    node.apply(NodeStates::default().update(record.id, &state).into());
    let classes = NodeStates::read(&node.cluster.view()).unwrap().classes();
    let small = classes.small_file_groups(&view.pools().unwrap(), &view.placement_groups().unwrap());
    for number in 0..64 {
        let (lin, _) = node.tiered_file(Lin::ROOT, &number.to_string());
        Box::pin(tiering.recall(lin, None, &totals())).await.unwrap();
    }
    let used = BTreeSet::from_iter(node.recalls.lock().clone());
    assert!(small.len() == 1 && used.len() == 7 && used.is_disjoint(&small), "{used:?} beside {small:?}");
}
