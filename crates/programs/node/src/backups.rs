//! Connects the `backup` crate to this node by implementing its traits.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use backup::jobs::{Prune, Rebuild, Rebuilder, Verify};
use backup::sites::Secrets;
use backup::{
    BackupContext, BackupMetrics, BlockExcerpt, BlockReadError, BlockSource, Options, PeerError, Peers, Runner, Work,
    WorkClient, WorkService,
};
use bytes::Bytes;
use cluster::data::BlockReader;
use cluster::net::Traffic;
use cluster::{ClusterError, ReplicatedState};
use control::TaskRunner;
use control::job::{self, JobKind};
use control::secrets::SharedSecret;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use import::Restorer;
use repo::ObjectOptions;
use rollback::{Rollback, SnapshotRestore, SnapshotRestorer};
use tiering::jobs::{Recall, Tier};
use types::Registration;
use types::{BlockLocation, BlockPart, BlockRange, ErrorKind, Extent, Incarnation, NodeId, Operation, Outcome};
use wire::{Connection, ErrorCode, Failure, JobName, peer, v1};

use crate::daemon::Platform;

const LIST_KEYS_TIMEOUT: Duration = Duration::from_secs(5);
/// Long, because the peer probes the site, which may be a hung mount.
const SITE_TEST_TIMEOUT: Duration = Duration::from_mins(2);
const RANSOMWARE_INTERVAL: Duration = Duration::from_secs(3);
const REGISTER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The parts of the node that backups use.
pub struct BackupHost {
    pub state: ReplicatedState,
    pub peers: cluster::net::Peers,
    pub reader: BlockReader,
    pub secrets: Arc<Secrets>,
    pub keyring: cluster::secrets::Keyring,
}

/// What the RPC services use of the backup runner.
pub struct BackupServices {
    pub maintainer: backup::Maintainer,
    pub rebuilder: Rebuilder,
    job_kinds: BTreeSet<&'static str>,
}

impl BackupServices {
    /// Fails unless there is a kind of job with this name.
    pub fn check_job_kind(&self, name: &str) -> Result<(), Failure> {
        if self.job_kinds.contains(name) {
            return Ok(());
        }
        let kinds = Vec::from_iter(self.job_kinds.iter().copied()).join(", ");
        Err(Failure::new(
            ErrorKind::InvalidRequest,
            ErrorCode::InvalidSetting,
            format!("unknown kind of job: use one of {kinds}"),
        ))
    }
}

/// The job runner, and the names of all kinds of job.
struct JobKinds {
    runner: job::Runner,
    names: BTreeSet<&'static str>,
}

impl JobKinds {
    fn new(backups: &Runner, restorer: Restorer) -> Self {
        Self {
            runner: restorer.register(backups.job_runner()),
            names: [JobName::BACKUP, JobName::RESTORE, Prune::NAME, Verify::NAME].into(),
        }
    }

    fn register<K: JobKind>(mut self, context: K::Context) -> Self {
        self.names.insert(K::NAME);
        Self { runner: self.runner.register::<K>(context), ..self }
    }
}

/// Registers this process's incarnation, name and address, then starts the backup runner and its `Work` service.
pub struct BackupLauncher {
    pub host: Arc<BackupHost>,
    pub platform: Platform,
    pub tasks: runtime::Tasks,
    pub cluster: types::ClusterId,
    pub name: String,
    pub address: String,
    pub scratch_dir: PathBuf,
    pub object_bytes: usize,
    pub service: WorkService,
    /// Set once the runner exists.
    pub services: Arc<OnceLock<BackupServices>>,
    pub member: Arc<crate::daemon::Member>,
    pub tiering: tiering::Tiering,
    pub snapshot_restorer: SnapshotRestorer,
}

impl BackupLauncher {
    /// Retries until Raft assigns an incarnation, which the names of upload objects contain.
    pub async fn run(self) {
        let shutdown = self.tasks.shutdown();
        let state = &self.host.state;
        let restorer = Restorer::new(self.member.imports(), self.scratch_dir.join("restore")).await;
        let register = || {
            state.propose(Operation::Register(Registration::StartNode {
                node: state.node,
                name: self.name.clone(),
                address: self.address.clone(),
            }))
        };
        while let Some(result) = shutdown.unless_cancelled(register()).await {
            match result {
                Ok(Outcome::Incarnation(incarnation)) => return self.start(incarnation, restorer),
                Ok(other) => tracing::error!(?other, "unexpected outcome of registering the incarnation"),
                Err(error) => tracing::info!(%error, "failed to register the incarnation; retrying"),
            }
            shutdown.unless_cancelled(self.platform.clock.sleep(REGISTER_RETRY_DELAY)).await;
        }
    }

    fn start(&self, incarnation: Incarnation, restorer: Restorer) {
        tracing::info!(%incarnation, "registered incarnation");
        let host = &self.host;
        let platform = self.platform.clone();
        let context = BackupContext {
            cluster: self.cluster,
            node: host.state.node,
            incarnation,
            state: Arc::new(host.state.clone()),
            peers: host.clone(),
            blocks: host.clone(),
            keys: host.secrets.clone(),
            sites: host.secrets.clone(),
            clock: platform.clock,
            seed: platform.seed,
            files: platform.files,
            metrics: BackupMetrics::new(&platform.metrics),
            dir: self.scratch_dir.clone(),
        };
        let objects = ObjectOptions { capacity: self.object_bytes, ..ObjectOptions::default() };
        let ransomware_interval = Some(RANSOMWARE_INTERVAL);
        let runner = Runner::new(context, Options { objects, ransomware_interval, ..Options::default() });
        let rebuilder = runner.rebuilder();
        self.service.start(runner.work());
        let tasks = TaskRunner { tasks: self.tasks.clone(), clock: self.platform.clock.clone() };
        runner.maintainer().schedule_verifications(&tasks, &platform.metrics);
        let jobs = JobKinds::new(&runner, restorer)
            .register::<Rebuild>(rebuilder.clone())
            .register::<Tier>(self.tiering.clone())
            .register::<Recall>(self.tiering.clone())
            .register::<crate::rotation::Rotation>(Arc::clone(&self.member))
            .register::<crate::scrub::Scrub>(Arc::clone(&self.member))
            .register::<exports::EditTree>(Arc::clone(&self.member.exports))
            .register::<Rollback>(self.snapshot_restorer.clone())
            .register::<SnapshotRestore>(self.snapshot_restorer.clone());
        self.services.get_or_init(|| BackupServices {
            maintainer: runner.maintainer(),
            rebuilder,
            job_kinds: jobs.names,
        });
        jobs.runner.spawn(&self.tasks);
        runner.spawn(self.tasks.child("backup"));
    }
}

impl Peers for BackupHost {
    fn work(&self, node: NodeId) -> Result<Box<dyn Work>, PeerError> {
        Ok(Box::new(WorkClient { node, connection: self.connection(node)? }))
    }

    fn has_keys(&self, node: NodeId, site: types::Site) -> BoxFuture<'_, Result<bool, PeerError>> {
        async move {
            let mut client = self.connection(node)?.keys();
            let response = self.peers.call(node, LIST_KEYS_TIMEOUT, client.list(peer::ListKeysRequest {})).await;
            let keys = response.map_err(|failure| PeerError::new(node, failure))?.keys;
            let name = SharedSecret::Repository(site.repository).to_string();
            Ok(keys.iter().any(|key| key.name == name && key.fingerprint == site.keys_fingerprint[..]))
        }
        .boxed()
    }

    fn site_problem(&self, node: NodeId, site: types::Site) -> BoxFuture<'_, Result<Option<String>, PeerError>> {
        async move {
            let mut client = self.connection(node)?.sites();
            let response =
                self.peers.call(node, SITE_TEST_TIMEOUT, client.test(v1::TestSiteRequest { site: site.id.0 })).await;
            let tests = response.map_err(|failure| PeerError::new(node, failure))?.nodes;
            let untested = || {
                PeerError::new(node, Failure::new(ErrorKind::Unavailable, ErrorCode::NoAnswer, "no site test result"))
            };
            let test = tests.into_iter().find(|test| test.node == node.0).ok_or_else(untested)?;
            Ok(Some(test.problem).filter(|problem| !problem.is_empty()))
        }
        .boxed()
    }

    fn secret(&self, name: SharedSecret) -> BoxFuture<'_, Option<Vec<u8>>> {
        self.keyring.read(name).boxed()
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.peers.is_online(node)
    }
}

impl BackupHost {
    /// Returns the node's access to tiered blocks. The host's reader must not read those itself.
    pub fn into_cloud_tier(self, platform: &Platform, dir: PathBuf, cache_bytes: u64) -> tiering::CloudTier {
        let host = Arc::new(self);
        tiering::CloudTier::new(tiering::TierContext {
            state: Arc::new(host.state.clone()),
            blocks: host.clone(),
            keys: host.secrets.clone(),
            sites: host.secrets.clone(),
            clock: platform.clock.clone(),
            files: platform.files.clone(),
            dir,
            cache_bytes,
        })
    }

    fn connection(&self, node: NodeId) -> Result<Connection, PeerError> {
        let unknown = || {
            Failure::new(ErrorKind::Unavailable, ErrorCode::NoNode, format!("node {node} is not registered here yet"))
        };
        let known = self.peers.registry.node(node).ok_or_else(|| PeerError::new(node, unknown()))?;
        let channel = self.peers.channel(&known, Traffic::Log);
        channel.map_err(|error| PeerError::new(node, error))
    }
}

/// Tells erasure coding which files have a verified backup.
#[derive(Default)]
pub struct VerifiedBackups(backup::VerifiedCoverage);

impl cluster::erasure::BackedUp for VerifiedBackups {
    fn observe(&self, view: &namespace::View) -> Result<Vec<types::Revision>, ClusterError> {
        self.0.observe(view).map_err(|error| coverage_failure(&error))
    }

    fn contains(&self, view: &namespace::View, lin: types::Lin) -> Result<bool, ClusterError> {
        self.0.contains(view, lin).map_err(|error| coverage_failure(&error))
    }
}

fn coverage_failure(error: &backup::PlanError) -> ClusterError {
    Failure::new(error.kind(), ErrorCode::Backup, error.to_string()).into()
}

impl BlockSource for BackupHost {
    fn read(&self, extent: &Extent) -> BoxFuture<'_, Result<Bytes, BlockReadError>> {
        let pg = extent.pg;
        let block = extent.block;
        let reader = self.reader.expecting(extent.digest);
        async move {
            let read = reader.read(pg, block.into()).await;
            let failed = |error: ClusterError| BlockReadError { block, kind: error.kind(), reason: error.to_string() };
            Ok(read.map_err(failed)?.stored)
        }
        .boxed()
    }

    fn excerpt(&self, extent: &Extent, length: u32) -> BoxFuture<'_, Option<BlockExcerpt>> {
        let offset = extent.block_offset;
        let pg = extent.pg;
        let id = extent.block;
        async move {
            // Reading a tiered block would cost a download.
            let location = self.state.read_local(move |view| view.block_location(id)).await.ok()?;
            location.filter(|location| !matches!(location, BlockLocation::Cloud(_)))?;
            let part = BlockPart { id, range: Some(BlockRange { offset, length }) };
            let excerpt = self.reader.read(pg, part).await.ok()?.stored;
            let stored_length = block::FrameTable::parse(&excerpt).ok()?.stored_length();
            Some(BlockExcerpt { bytes: block::decode_excerpt(&excerpt, offset, length).ok()?, stored_length })
        }
        .boxed()
    }
}
