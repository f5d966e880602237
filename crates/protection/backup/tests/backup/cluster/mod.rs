//! Three in-process nodes that share one state store, one volume and one directory repository.

mod files;
mod node;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use backup::{BackupContext, BackupMetrics, Options, Runner};
use blockstore::{BlockStore, BlockStoreMetrics, Context};
use namespace::{Store, View};
use parking_lot::Mutex;
use repo::{KeyObject, NewRepository, PassphraseCost, Repository};
use runtime::{Clock, Files, Metrics, Seed, Tasks};
use site::{Backend, Site};
use types::{
    Change, ClusterId, Generation, Incarnation, Job, JobOperation, JobPhase, Lin, NewNode, NodeId, Operation, Outcome,
    Policy, PolicySpec, Registration, RepositoryId, SessionId, Shrinkage, VolumeId,
};
use uuid::Uuid;

use crate::faults::Faults;
use node::{Handle, Node};

pub use node::Shared;

pub const REPOSITORY: RepositoryId = RepositoryId(Uuid::from_u128(0xb0b));

pub struct Cluster {
    pub dir: tempfile::TempDir,
    pub shared: Arc<Shared>,
    pub nodes: Vec<NodeId>,
    pub site_record: types::Site,
    pub seed: Seed,
    session: SessionId,
    sequence: u64,
    starts: u64,
    pub metrics: Metrics,
    backup_metrics: BackupMetrics,
    tasks: Tasks,
    running: Vec<(NodeId, Tasks)>,
}

impl Cluster {
    pub async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let seed = Seed::from_os();
        let tasks = testkit::tasks();
        let store = Store::open(dir.path().join("state")).unwrap();
        let site_dir = dir.path().join("site");
        std::fs::create_dir(&site_dir).unwrap();
        let site = Site::open(&format!("file://{}", site_dir.display())).unwrap();
        let keys = KeyObject::create(REPOSITORY, "a long passphrase", PassphraseCost::MIN, &seed).unwrap();
        let other_keys = KeyObject::create(REPOSITORY, "another passphrase", PassphraseCost::MIN, &seed).unwrap();
        let new = NewRepository {
            repository: REPOSITORY,
            cluster: ClusterId(Uuid::from_u128(2)),
            generation: Generation(1),
            keys: keys.object.clone(),
        };
        Repository::create(&site, &new).await.unwrap();
        let options = blockstore::Options { reserve_bytes: 0, ..blockstore::Options::new(dir.path().join("volume")) };
        let metrics = Metrics::new();
        let context = Context {
            files: Files::real(),
            tasks: tasks.child("volume"),
            seed: seed.clone(),
            metrics: BlockStoreMetrics::new(&metrics),
            cache: blockstore::Cache::default(),
        };
        let blocks = BlockStore::open(options, context).await.unwrap();
        let shared = Shared {
            store,
            applied: Mutex::new(0),
            blocks,
            keys,
            other_keys,
            leader: AtomicU64::new(0),
            dead: Mutex::default(),
            handles: Mutex::default(),
            lags: AtomicBool::new(false),
            lagging: Mutex::new(None),
            fetched: AtomicU64::new(0),
            site: Mutex::new(site.clone()),
            sites_of: Mutex::default(),
            snapshots: Mutex::default(),
            faults: Faults::default(),
        };
        let mut proposed = types::Site::proposed("offsite".into(), site.url().into(), REPOSITORY, Generation(1));
        proposed.settings.soft_delete_seconds = Some(0);
        proposed.data_key_public = shared.keys.keys.writer.data_public;
        proposed.keys_fingerprint = shared.keys.keys.writer.fingerprint();
        let mut cluster = Self {
            dir,
            shared: Arc::new(shared),
            nodes: Vec::new(),
            site_record: proposed.clone(),
            seed,
            session: SessionId(0),
            sequence: 0,
            starts: 0,
            backup_metrics: BackupMetrics::new(&metrics),
            metrics,
            tasks,
            running: Vec::new(),
        };
        cluster.register(proposed);
        cluster
    }

    /// Registers the nodes, their placement groups, the site and a session.
    fn register(&mut self, site: types::Site) {
        for number in 0..3_u128 {
            let node = NewNode {
                name: format!("n{}", number + 1),
                address: format!("node-{number}:1"),
                volumes: vec![VolumeId(Uuid::from_u128(100 + number))],
                key_fingerprint: number.to_string(),
            };
            match self.apply(Operation::Register(Registration::AddNode(node))) {
                Outcome::Node(node) => self.nodes.push(node.id),
                other => panic!("{other:?}"),
            }
        }
        self.shared.leader.store(self.nodes[0].0, Ordering::Relaxed);
        let nodes = self.nodes.clone();
        self.apply(Operation::Register(Registration::FormPool { replicas: 3, groups: 4, nodes }));
        match self.apply(Operation::Register(Registration::AddSite(site.into()))) {
            Outcome::Site(site) => self.site_record = site,
            other => panic!("{other:?}"),
        }
        let site = self.site_record.id;
        self.apply(Operation::Register(Registration::KitExported { site }));
        match self.apply(Operation::OpenSession { label: "test".into() }) {
            Outcome::Session(session) => self.session = session,
            other => panic!("{other:?}"),
        }
    }

    pub fn apply(&self, operation: Operation) -> Outcome {
        self.shared.try_apply(operation).unwrap()
    }

    pub fn change(&self, change: Change) -> Outcome {
        self.apply(Operation::Change(change))
    }

    pub fn view(&self) -> View {
        self.shared.view()
    }

    /// Makes the nodes' local views lag behind the leader.
    pub fn enable_lag(&self) {
        self.shared.lags.store(true, Ordering::Relaxed);
    }

    /// Wraps the site's backend for all nodes.
    pub fn decorate_site(&self, decorate: impl FnOnce(Arc<dyn Backend>) -> Arc<dyn Backend>) {
        let mut site = self.shared.site.lock();
        *site = Site::over(site.url(), decorate(site.backend()));
    }

    /// Makes one node see a different site at the same URL.
    pub fn replace_site_of(&self, node: NodeId, site: Site) {
        self.shared.sites_of.lock().insert(node, site);
    }

    /// Returns the number of block reads so far.
    pub fn blocks_fetched(&self) -> u64 {
        self.shared.fetched.load(Ordering::Relaxed)
    }

    pub fn policy(&self, name: &str, roots: &[(Lin, &str)]) -> Policy {
        let paths: Vec<_> = roots.iter().map(|(_, path)| *path).collect();
        let create = Registration::CreatePolicy(PolicySpec::new(name, self.site_record.id, &paths));
        match self.apply(Operation::Register(create)) {
            Outcome::Policy(policy) => policy,
            other => panic!("{other:?}"),
        }
    }

    pub fn update_policy(&self, policy: &Policy, change: impl FnOnce(&mut PolicySpec)) {
        let Policy { mut spec, modified, .. } = self.view().policy(policy.id).unwrap();
        change(&mut spec);
        self.apply(Operation::Register(Registration::UpdatePolicy { spec, modified }));
    }

    /// Starts the runner of a node.
    pub fn start(&mut self, node: NodeId, options: Options) {
        self.starts += 1;
        let context = self.context(node, Incarnation(self.starts));
        let runner = Runner::new(context.clone(), options);
        let handle = Handle { context, maintainer: runner.maintainer(), options, work: runner.work() };
        let mut handles = self.shared.handles.lock();
        handles.retain(|(id, _)| *id != node);
        handles.push((node, handle));
        drop(handles);
        let tasks = self.tasks.child(&format!("node-{node}"));
        runner.job_runner().spawn(&tasks);
        runner.spawn(tasks.child("jobs"));
        self.running.push((node, tasks));
    }

    /// Grants the nodes the keys of all objects that hold `extents`, as `fs tier --kit` does.
    pub async fn grant_keys(&self, extents: &[types::Extent]) -> Result<(), repo::RepoError> {
        let keys = &self.shared.keys.keys;
        let public = self.shared.other_keys.keys.private.public();
        let record = backup::sites::TieringKey { public, versions: vec![1] };
        let update = types::RecordUpdate::default().put(&REPOSITORY.to_string(), &record, types::Condition::Any);
        self.shared.try_apply(update.into()).unwrap();
        let Some(head) = self.view().site(self.site_record.id).unwrap().state.head else { return Ok(()) };
        let site = Site::open(&self.site_record.url).unwrap();
        let inventory = Box::pin(repo::Inventory::open(&site, REPOSITORY, &keys.writer, Some(&head.name))).await?;
        let digests = extents.iter().map(|extent| keys.writer.keyed(&extent.digest)).collect();
        let mut granted = BTreeMap::new();
        for row in Box::pin(inventory.find_blocks(&digests)).await?.into_values().flatten() {
            let Some(address) = inventory.address(row.location).await? else { continue };
            let key =
                Box::pin(address.slot_key(&site)).await?.rewrap(REPOSITORY, &keys.private, &public, &self.seed)?;
            granted.insert((key.holder, key.salt), key);
        }
        for key in granted.into_values() {
            self.shared.try_apply(backup::sites::GrantedKey::put(REPOSITORY, &[key]).into()).unwrap();
        }
        Ok(())
    }

    /// Returns access to tiered blocks with empty caches, and its scratch directory.
    pub fn cloud(&self) -> (tiering::CloudTier, tempfile::TempDir) {
        Node { id: self.nodes[0], shared: Arc::clone(&self.shared) }.cloud()
    }

    /// Builds a node's backup context.
    pub fn context(&self, node: NodeId, incarnation: Incarnation) -> BackupContext {
        let host = Arc::new(Node { id: node, shared: Arc::clone(&self.shared) });
        BackupContext {
            traffic: backup::Traffic::default(),
            cluster: ClusterId(Uuid::from_u128(2)),
            node,
            incarnation,
            state: host.clone(),
            peers: host.clone(),
            blocks: host.clone(),
            keys: host.clone(),
            sites: host,
            clock: Clock::real(),
            seed: self.seed.clone(),
            files: Files::real(),
            metrics: self.backup_metrics.clone(),
            dir: self.dir.path().join(format!("spool-{node}")),
        }
    }

    pub fn start_all(&mut self, options: Options) {
        self.nodes.clone().into_iter().for_each(|node| self.start(node, options));
    }

    /// Simulates a crash: stops the runner and makes the node unreachable.
    pub async fn kill(&mut self, node: NodeId) {
        self.shared.dead.lock().insert(node);
        self.stop_node(node).await;
        let alive = self.nodes.iter().find(|id| !self.shared.dead.lock().contains(id)).copied();
        self.shared.leader.store(alive.unwrap().0, Ordering::Relaxed);
    }

    /// Restarts a runner without the node appearing offline.
    pub async fn restart(&mut self, node: NodeId, options: Options) {
        self.stop_node(node).await;
        self.start(node, options);
    }

    /// Starts a node that was killed.
    pub fn revive(&mut self, node: NodeId, options: Options) {
        self.shared.dead.lock().remove(&node);
        self.start(node, options);
    }

    pub async fn stop_node(&mut self, node: NodeId) {
        let at = self.running.iter().position(|(id, _)| *id == node).unwrap();
        let (_, tasks) = self.running.remove(at);
        tasks.close(Duration::from_secs(20)).await.unwrap();
    }

    /// Starts a job of a policy.
    pub fn start_job(&self, policy: &Policy, coordinator: NodeId) -> Job {
        self.start_job_with(policy, coordinator, Shrinkage::Reject)
    }

    pub fn start_job_with(&self, policy: &Policy, coordinator: NodeId, shrinkage: Shrinkage) -> Job {
        match self.apply(Operation::Job(JobOperation::Start { policy: policy.id, coordinator, shrinkage, full: false }))
        {
            Outcome::Job(job) => job,
            other => panic!("{other:?}"),
        }
    }

    /// Waits until a job satisfies a condition.
    pub async fn wait(&self, job: &Job, condition: impl Fn(&Job) -> bool) -> Job {
        let clock = Clock::real();
        for _ in 0..6000 {
            let job = self.view().job(job.id).unwrap();
            if condition(&job) {
                return job;
            }
            clock.sleep(Duration::from_millis(10)).await;
        }
        panic!("timed out waiting for job {}: {:?}", job.id, self.view().job(job.id));
    }

    pub fn maintainer(&self, node: NodeId) -> backup::Maintainer {
        self.shared.handle(node).unwrap().maintainer
    }

    /// Waits until no job is open and the site is not locked.
    pub async fn wait_until_idle(&self) {
        let state =
            || (self.view().open_jobs().unwrap(), self.view().site(self.site_record.id).unwrap().state.maintenance);
        for _ in 0..6000 {
            if state() == (Vec::new(), None) {
                return;
            }
            Clock::real().sleep(Duration::from_millis(10)).await;
        }
        panic!("timed out waiting for {:?}", state());
    }

    /// Waits for a job to finish and asserts that it succeeded.
    pub async fn succeed(&self, job: &Job) -> Job {
        let job = self.wait(job, Job::is_finished).await;
        assert!(matches!(job.phase, JobPhase::Succeeded(_)), "{:?}", job.phase);
        job
    }

    /// Waits for a job to fail and returns the reason.
    pub async fn fail(&self, job: &Job) -> String {
        match self.wait(job, Job::is_finished).await.phase {
            JobPhase::Failed(reason) => reason.for_shell(),
            other => panic!("{other:?}"),
        }
    }

    /// Runs a job and asserts that it succeeds.
    pub async fn back_up(&self, policy: &Policy) -> Job {
        let job = self.succeed(&self.start_job(policy, self.nodes[0])).await;
        self.check_rows().await;
        job
    }

    /// Checks the rows of all backups for consistency.
    pub async fn check_rows(&self) {
        let dir = self.dir.path().join("check");
        let options = repo::CheckOptions::new(repo::CheckDepth::Structure, Files::real(), dir);
        let mut report = self.repository().await.check(&options).await.unwrap();
        report.findings.retain(|finding| matches!(finding, repo::Finding::Rows(_)));
        assert!(report.findings.is_empty(), "{:?}", report.findings);
    }

    pub async fn repository(&self) -> Repository {
        let site = self.shared.site.lock().clone();
        let unlock = repo::Unlock::PrivateKey(self.shared.keys.keys.private.clone());
        Repository::open(&site, unlock).await.unwrap().list().await.unwrap()
    }

    /// Reads the cluster configuration saved with a job's backup.
    pub async fn configuration(&self, job: &Job) -> Vec<u8> {
        let repository = self.repository().await;
        let backup = repository.at(job.set, job.epoch).unwrap();
        repository.read_state(backup.info().state.unwrap()).await.unwrap()
    }

    /// Stops all nodes.
    pub async fn stop(self) {
        self.tasks.close(Duration::from_secs(20)).await.unwrap();
        // The handles refer back to `shared`. With that cycle, RocksDB would still be running while the process exits.
        self.shared.handles.lock().clear();
    }
}
