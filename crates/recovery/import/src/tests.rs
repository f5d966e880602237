//! Restore jobs on one node, without Raft or a network.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use auth::Keystore;
use backup::sites::Secrets;
use backup::{BlockReadError, BlockSource};
use bytes::Bytes;
use cluster::ClusterError;
use cluster::data::Put;
use control::job::{self, RunnerOptions};
use control::secrets::SharedSecret;
use control::{LocalCluster, TaskRunner};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use repo::{
    BackupInfo, CoalesceContext, CoalesceOptions, CommitKind, EntryRecord, EntryRow, ExtentRecord, ExtentRow,
    InodeRecord, InodeRow, KeyObject, NewCommit, NewRepository, ObjectNumber, ObjectOptions, ObjectWriter,
    PassphraseCost, Repository, StoredBlock, Writer,
};
use runtime::{Clock, Files, Seed};
use site::Site;
use tiering::{CloudTier, Mover, TierContext, Tiering};
use types::{
    BlockId, ClusterId, Epoch, Extent, Fence, FileExtent, FileKind, Generation, Incarnation, Lin, Name, NewNode,
    NodeId, ObjectReport, Operation, PgId, Principal, Registration, ReplicaSet, RepositoryId, SetId, Timestamp,
    VolumeId,
};
use wire::JobName;
use wire::v1::{self, RestorePhase};

use crate::{Cleanup, Host, ImportContext, Restorer};

/// The files in the root directory of the backup. Each has one block, in an object of its own.
const FILES: [&str; 3] = ["first", "second", "third"];
const LENGTH: u32 = 10_000;
const SET: SetId = SetId(9);
const EPOCH: Epoch = Epoch(1);

fn content(name: &str) -> Vec<u8> {
    name.bytes().cycle().take(LENGTH as usize).collect()
}

/// A node that keeps its blocks in memory.
struct Node {
    keystore: Keystore,
    blocks: Mutex<BTreeMap<BlockId, Bytes>>,
}

impl Host for Node {
    fn topology(&self) -> BoxFuture<'_, Result<placement::Topology, ClusterError>> {
        Box::pin(async { Ok(placement::Topology::default()) })
    }

    fn store(&self, put: Put, _: types::WritePriority) -> BoxFuture<'_, Result<ReplicaSet, ClusterError>> {
        self.blocks.lock().extend(put.blocks.into_iter().map(|block| (block.id, block.stored)));
        Box::pin(async { Ok(ReplicaSet(1)) })
    }

    fn read_block(&self, extent: Extent) -> BoxFuture<'_, Result<Bytes, ClusterError>> {
        Box::pin(async move { Ok(self.blocks.lock()[&extent.block].clone()) })
    }

    fn check_growth(&self) -> Result<(), ClusterError> {
        Ok(())
    }

    fn recall_leases(&self) -> BoxFuture<'_, Result<(), ClusterError>> {
        self.flush_holders()
    }

    fn flush_holders(&self) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async { Ok(()) })
    }

    fn set_rule(&self, _: Lin, _: types::Constraint, _: bool) -> BoxFuture<'_, Result<(), ClusterError>> {
        panic!("the restore of a path sets no rule")
    }

    fn previous_blocks(&self) -> Option<&cluster::data::PreviousBlocks> {
        None
    }

    fn is_online(&self, _: NodeId) -> bool {
        true
    }

    fn distribute(&self, name: SharedSecret, bytes: Vec<u8>) -> BoxFuture<'_, Result<(), ClusterError>> {
        let SharedSecret::Grant(job) = name else { panic!("the restore of a path distributes {name}") };
        Box::pin(async move { Ok(self.keystore.put_grant(job, &bytes)?) })
    }

    fn request(&self, _: SharedSecret) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

impl BlockSource for Node {
    fn read(&self, _: &Extent) -> BoxFuture<'_, Result<Bytes, BlockReadError>> {
        panic!("a restore reads no replica")
    }
}

impl Mover for Node {
    fn room(&self) -> BoxFuture<'_, Result<u64, ClusterError>> {
        Box::pin(async { Ok(u64::MAX) })
    }

    fn recall<'a>(&'a self, _: PgId, _: &'a [BlockId]) -> BoxFuture<'a, Result<u64, ClusterError>> {
        panic!("the restore of a path recalls nothing")
    }
}

struct Fixture {
    cluster: LocalCluster,
    node: Arc<Node>,
    context: ImportContext,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn idle() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let seed = Seed::from_os();
        let cluster = LocalCluster::default();
        let register = |registration| cluster.apply(None, Operation::Register(registration)).unwrap();
        let volumes = vec![VolumeId(seed.uuid())];
        let new = NewNode { name: "n1".into(), address: "n1:1".into(), volumes, key_fingerprint: "1".into() };
        register(Registration::AddNode(new));
        let id = cluster.view().nodes().unwrap()[0].id;
        register(Registration::FormPool { replicas: 1, groups: 4, nodes: vec![id] });
        let keystore = Keystore::open(Files::real(), dir.path().join("keys")).unwrap();
        let node = Arc::new(Node { keystore: keystore.clone(), blocks: Mutex::default() });
        let state = cluster.state(id.0);
        let secrets = Arc::new(Secrets::new(state.clone(), keystore.clone(), Clock::real()));
        let cloud = CloudTier::new(TierContext {
            state: state.clone(),
            blocks: node.clone(),
            keys: secrets.clone(),
            sites: secrets,
            clock: Clock::real(),
            files: Files::real(),
            dir: dir.path().join("tier"),
            cache_bytes: 0,
        });
        let context = ImportContext {
            meter: backup::Meter::default(),
            cluster: ClusterId(seed.uuid()),
            tiering: Tiering { state: state.clone(), cloud: Arc::new(cloud), mover: node.clone() },
            state,
            node: id,
            host: node.clone(),
            keystore,
            clock: Clock::real(),
            seed,
            files: Files::real(),
        };
        Self { cluster, node, context, dir }
    }

    async fn start() -> Self {
        let fixture = Self::idle();
        fixture.run_jobs().await;
        fixture
    }

    async fn run_jobs(&self) {
        let tasks = TaskRunner { tasks: testkit::tasks(), clock: Clock::real() };
        tasks.spawn("cleanup", Cleanup::new(self.context.clone()));
        let tick = Duration::from_millis(10);
        let options = RunnerOptions { poll: tick, progress: tick, restart_pause: tick, offline_grace: tick };
        let runner = job::Runner::new(self.context.jobs(), options, |_| true);
        Restorer::new(self.context.clone(), self.path("scratch")).await.register(runner).spawn(&tasks.tasks);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts to restore the whole backup as `/restored`.
    async fn restore(&self, source: &v1::RepositoryGrant, fallbacks: &[v1::RepositoryGrant]) {
        let path = v1::RestorePath {
            backup: EPOCH.0,
            path: "/".into(),
            destination: "/restored".into(),
            ..Default::default()
        };
        let request = v1::StartRestoreRequest {
            url: source.url.clone(),
            repository: source.repository.clone(),
            private_key: source.private_key.clone(),
            scope: Some(v1::start_restore_request::Scope::Path(path)),
            fallbacks: fallbacks.to_vec(),
            ..Default::default()
        };
        Box::pin(self.context.start(Principal::User(0), request)).await.unwrap();
    }

    async fn wait(&self, is_reached: impl Fn(&v1::RestoreJob) -> bool) -> v1::RestoreJob {
        let clock = &self.context.clock;
        let poll = async {
            loop {
                let view = self.cluster.view();
                let now = Timestamp::default();
                if let Some(mut job) = job::get(&view, &JobName::restore(1), now).unwrap() {
                    crate::describe(&view, &mut job, now).unwrap();
                    if let Some(details) = job.unpack().filter(&is_reached) {
                        return details;
                    }
                }
                clock.sleep(Duration::from_millis(10)).await;
            }
        };
        clock.timeout(Duration::from_mins(2), Box::pin(poll)).await.unwrap()
    }

    async fn finish(&self) -> v1::RestoreJob {
        let job = self.wait(|job| job.finished.is_some()).await;
        assert_eq!(job.phase(), RestorePhase::Finished, "{:?}", job.problem);
        job
    }

    /// Returns the names of the restored files, after checking their contents.
    fn restored(&self) -> Vec<String> {
        let view = self.cluster.view();
        assert_eq!(view.check().unwrap(), []);
        let directory = view.lookup(Lin::ROOT, &Name::new("restored").unwrap()).unwrap().lin;
        let mut names = Vec::new();
        for entry in view.read_directory(directory, None, usize::MAX).unwrap() {
            let name = entry.name.to_string();
            let extents = view.list_extents(entry.lin, 0, usize::MAX).unwrap().extents;
            let [FileExtent::Block(extent)] = extents.as_slice() else { panic!("{name} has {extents:?}") };
            assert!(block::decode(&self.node.blocks.lock()[&extent.block], &extent.digest).unwrap() == content(&name));
            names.push(name);
        }
        names.sort();
        names
    }
}

/// Writes a repository with its own keys, whose backup lacks the objects of the files `lost`.
async fn repository(dir: &Path, lost: &[&str]) -> v1::RepositoryGrant {
    let files = Files::real();
    files.create_dirs(dir).unwrap();
    let site = Site::open(&format!("file://{}", dir.display())).unwrap();
    let seed = Seed::from_os();
    let repository = RepositoryId(seed.uuid());
    let new = KeyObject::create(repository, "a long passphrase", PassphraseCost::MIN, &seed).unwrap();
    let keys = &new.keys.writer;
    let generation = Generation(1);
    let creation = NewRepository { repository, cluster: ClusterId(seed.uuid()), generation, keys: new.object.clone() };
    Repository::create(&site, &creation).await.unwrap();
    let node = NodeId(1);
    let writer = Writer { generation, epoch: EPOCH, fence: Fence(1), node, incarnation: Incarnation(1), sequence: 0 };
    let seq = ObjectNumber::OWN;
    let inode = |lin, kind, size| {
        let time = Timestamp::default();
        let inode = InodeRecord {
            kind,
            mode: 0o700,
            uid: 0,
            gid: 0,
            nlink: 1,
            size,
            atime: time,
            mtime: time,
            ctime: time,
            target: Bytes::new(),
            xattrs: Vec::new(),
        };
        InodeRow { set: SET, lin, from: EPOCH, seq, inode: Some(inode) }
    };
    let mut reports = Vec::new();
    for (number, name) in (0..).zip(FILES) {
        let writer = writer.with_sequence(number);
        let mut object = ObjectWriter::new(writer, repository, keys, &seed, ObjectOptions::default()).unwrap();
        if number == 0 {
            object.add_inode(inode(Lin::ROOT, FileKind::Directory, FILES.len() as u64));
        }
        let lin = Lin(10 + number);
        object.add_inode(inode(lin, FileKind::File, LENGTH.into()));
        let entry = Some(EntryRecord { lin, kind: FileKind::File });
        object.add_entry(EntryRow {
            set: SET,
            parent: Lin::ROOT,
            name: Name::new(name).unwrap(),
            from: EPOCH,
            seq,
            entry,
        });
        let encoded = block::encode(&content(name)).unwrap();
        let location = object.add_block(&StoredBlock::new(encoded.digest, LENGTH, &encoded.stored), false).unwrap();
        let extent = ExtentRecord { length: LENGTH, digest: keys.keyed(&encoded.digest), block_offset: 0, location };
        object.add_extent(ExtentRow { set: SET, lin, offset: 0, from: EPOCH, seq, extent: Some(extent) });
        let sealed = object.finish().unwrap();
        site.put_same(&sealed.name, sealed.bytes.clone()).await.unwrap();
        reports.push(ObjectReport {
            name: sealed.name,
            size: sealed.bytes.len() as u64,
            hash: sealed.hash,
            node,
            bytes_plain: sealed.bytes_plain,
            unreadable: Vec::new(),
            units: Vec::new(),
        });
    }
    let scratch = dir.with_extension("merge");
    let context = CoalesceContext { site: &site, repository, keys, seed: &seed, files: &files, dir: &scratch };
    let merged = Box::pin(repo::coalesce(context, writer.with_sequence(10), &reports, CoalesceOptions::default()))
        .await
        .unwrap();
    let mut commit =
        NewCommit::after(None, repository, writer.with_sequence(100), CommitKind::Backup, Timestamp::default());
    commit.add_backup(BackupInfo { set: SET, policy: "data".into(), totals: merged.totals, ..BackupInfo::default() });
    commit.manifest.runs = merged.runs;
    let ticket = commit.prepare(&site, keys, &seed).await.unwrap();
    repo::mirror::put(&site, &ticket.commit.name, ticket.bytes).await.unwrap();
    for (_, report) in FILES.iter().zip(&reports).filter(|(name, _)| lost.contains(name)) {
        files.remove(&dir.join(&report.name)).unwrap();
    }
    v1::RepositoryGrant {
        url: site.url().to_owned(),
        repository: repository.to_string(),
        private_key: new.keys.private.expose().to_vec().into(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_files_that_every_site_has_lost_fail() {
    let fixture = Fixture::start().await;
    let source = Box::pin(repository(&fixture.path("a"), &["second", "third"])).await;
    let other = Box::pin(repository(&fixture.path("b"), &["first", "third"])).await;
    fixture.restore(&source, &[other]).await;
    let job = fixture.finish().await;
    assert_eq!(fixture.restored(), ["first", "second"]);
    assert_eq!((job.failed, job.damaged), (1, 1));
    assert!(job.failures[0].to_string().starts_with("/restored/third: "), "{:?}", job.failures);
    assert!(job.warnings[0].to_string().contains("from other sites"), "{:?}", job.warnings);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_is_not_needed_may_be_down() {
    let fixture = Fixture::start().await;
    let source = Box::pin(repository(&fixture.path("a"), &[])).await;
    let other = v1::RepositoryGrant { url: format!("file://{}", fixture.path("missing").display()), ..source.clone() };
    fixture.restore(&source, &[other]).await;
    assert!(fixture.finish().await.warnings.is_empty());
    assert_eq!(fixture.restored(), FILES);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_waits_for_a_site_that_may_have_a_lost_block() {
    let fixture = Fixture::start().await;
    let source = Box::pin(repository(&fixture.path("a"), &["second"])).await;
    let other = Box::pin(repository(&fixture.path("b"), &[])).await;
    Files::real().rename(&fixture.path("b"), &fixture.path("unmounted")).unwrap();
    fixture.restore(&source, &[other]).await;
    let waiting = fixture.wait(|job| job.problem.is_some() || job.finished.is_some()).await;
    assert_eq!(waiting.phase(), RestorePhase::Copying, "{waiting:?}");
    Files::real().rename(&fixture.path("unmounted"), &fixture.path("b")).unwrap();
    assert_eq!(fixture.finish().await.failed, 0);
    assert_eq!(fixture.restored(), FILES);
}
