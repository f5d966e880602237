//! Packs and uploads work units. Every node that has the repository's keys runs one worker per job.
//!
//! A worker pulls a unit through its [`client`] and runs it through the [`pipeline`]: [`diff`] finds the changes,
//! blocks that the repository lacks ([`dedup`](crate::run::dedup)) are read from the nearest replica and verified, and
//! the [`packer`] copies them into upload objects, bundling small files.
//! The worker seals and sends each full object, with its metadata tables in the footer, and reports it. A worker that fails
//! or misses heartbeats loses its units to other workers.

mod client;
pub(crate) mod diff;
pub(crate) mod packer;
pub(crate) mod pipeline;

pub use client::CoordinatorClient;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use control::StateError;
use futures::{StreamExt, TryStreamExt};
use namespace::Failure;
use parking_lot::Mutex;
use repo::names::Name;
use repo::{MemberCodec, RepoError, SealedObject};
use site::SiteError;
use thiserror::Error;
use tokio::sync::{OnceCell, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use types::problem::Problem;
use types::{ErrorKind, Incarnation, Job, ObjectReport, PolicyTarget};

use crate::plan::Membership;
use crate::rpc::{PeerError, PullResponse, Report};
use crate::run::dedup::{Deduplicator, IndexCache, ResumedBlocks};
use crate::run::is_long;
use crate::sites::{GrantedKey, OpenError, OpenRepository, TieringKey};
use crate::{BackupContext, Options};
use diff::Differ;
use packer::{Packed, Packer};
use pipeline::SharedBlocks;

/// A result whose error is a [`WorkerError`], unless it names another.
pub type Result<T, E = WorkerError> = std::result::Result<T, E>;

/// Default uploads in flight: one is sent while the other awaits its response.
const UPLOADS_DEFAULT: u32 = 2;

/// One node's worker for one job.
pub struct Worker {
    context: BackupContext,
    options: Options,
    job: Job,
    client: CoordinatorClient,
    differ: Arc<Mutex<Differ>>,
    packer: Arc<Mutex<Packer>>,
    shared_blocks: SharedBlocks,
    /// `None` if the job must not or cannot build on earlier backups.
    deduplicator: Option<futures::lock::Mutex<Deduplicator>>,
    /// Whether only the blocks that are tiered to the site are deduplicated.
    is_full: bool,
    /// Whether the policy tiers.
    tiers: bool,
    /// Whether the site has archived the first object as soon as it arrived.
    archives_at_once: OnceCell<bool>,
    repository: OpenRepository,
    /// Set after retries for an offline replica were exhausted, so that later blocks do not wait again.
    replicas_offline: AtomicBool,
}

impl Worker {
    /// Opens a job's repository and snapshots. `sequence` numbers the objects that this process writes.
    pub async fn open(
        client: CoordinatorClient,
        job: Job,
        sequence: Arc<AtomicU64>,
        index: IndexCache,
    ) -> Result<Self> {
        let (policy, site) = super::policy_and_site(&client.context, &job).await?;
        let repository = client.context.repositories(&client.options).open(&site).await?;
        runtime::blocking(move || Self::new(client, job, &policy, repository, sequence, index)).await
    }

    fn new(
        client: CoordinatorClient,
        job: Job,
        policy: &PolicyTarget,
        repository: OpenRepository,
        sequence: Arc<AtomicU64>,
        index: IndexCache,
    ) -> Result<Self> {
        let CoordinatorClient { context, options, .. } = client.clone();
        let level = policy.spec.compression_level;
        let objects = options.objects.with_compression_level(level);
        let packer = Packer::new(&repository, job.set, job.epoch, objects, context.seed.clone(), sequence);
        let view = context.state.view()?;
        let (now, base) = Membership::of_job(&view, &job, policy)?;
        // A full backup, which starts a new set, depends on an earlier one only for blocks that have no other copy.
        let is_full = job.set != policy.target.next_set();
        let deduplicator = (repository.record.state.head.is_some()
            && (!is_full || view.tiered_usage().map_err(crate::PlanError::from)?.contains_key(&job.site)))
        .then(|| Deduplicator::new(context.clone(), index, repository.clone()).into());
        Ok(Self {
            context,
            options,
            client,
            differ: Arc::new(Mutex::new(Differ::new(now, base, &policy.target.base_unreadable))),
            packer: Arc::new(Mutex::new(packer)),
            shared_blocks: SharedBlocks::new(if level.is_some() { MemberCodec::Plain } else { MemberCodec::Frames }),
            deduplicator,
            is_full,
            tiers: policy.spec.tiers(),
            archives_at_once: OnceCell::new(),
            repository,
            replicas_offline: AtomicBool::new(false),
            job,
        })
    }

    /// Runs until the job has no more units or stops packing.
    ///
    /// # Errors
    /// Packing, uploading or reporting failed. The coordinator requeues unreported units.
    pub async fn run(self) -> Result<()> {
        let (sender, receiver) = mpsc::channel(1);
        let working = async { futures::try_join!(self.work(sender), self.upload_all(receiver)) };
        tokio::select! {
            result = working => result.map(drop),
            Err(error) = self.client.send_heartbeats() => Err(error),
        }
    }

    async fn work(&self, sender: mpsc::Sender<Packed>) -> Result<()> {
        let mut packed = HashSet::new();
        let mut resumed = None;
        let mut processes = None;
        for number in 0.. {
            let Some((fence, pulled)) = self.client.pull(number).await? else { return Ok(()) };
            match pulled {
                PullResponse::Unit(unit) => {
                    let name = unit.name.clone();
                    // The unit may have been begun by an earlier worker here, or by one that has stopped since the last unit.
                    let live = self.live_processes()?;
                    if processes.replace(live.clone()).is_none_or(|before| !live.is_superset(&before)) {
                        resumed = Box::pin(ResumedBlocks::load(&self.context, &self.job, &self.repository)).await?;
                    }
                    // A requeued unit may be reassigned to this worker. Packing it again would duplicate row keys.
                    if packed.insert(name.clone()) {
                        let writer = self.context.writer(&self.repository.record, self.job.epoch, fence, 0);
                        self.pack_unit(unit, writer, resumed.as_ref(), &sender).await?;
                    }
                    self.queue_upload(move |packer| packer.complete_unit(name), &sender).await?;
                }
                PullResponse::Later => self.context.clock.sleep(self.options.poll_for_work()).await,
                PullResponse::Drain => {
                    self.queue_upload(Packer::take, &sender).await?;
                    self.context.clock.sleep(self.options.poll).await;
                }
                PullResponse::Finished => return Ok(()),
            }
        }
        Ok(())
    }

    /// Returns the incarnations of the live nodes, which are unique in the cluster.
    fn live_processes(&self) -> Result<HashSet<Incarnation>> {
        let nodes = self.context.state.peek(|view| view.nodes())?;
        Ok(nodes.iter().filter(|node| self.context.peers.is_alive(node.id)).map(|node| node.incarnation).collect())
    }

    /// Queues for upload the output that `take` returns, if any.
    async fn queue_upload(
        &self,
        take: impl FnOnce(&mut Packer) -> Option<Packed> + Send + 'static,
        sender: &mpsc::Sender<Packed>,
    ) -> Result<()> {
        let packer = Arc::clone(&self.packer);
        let timer = self.context.metrics.packing.clone();
        let taken = runtime::blocking(move || timer.time(|| take(&mut packer.lock()))).await;
        let Some(packed) = taken else { return Ok(()) };
        sender.send(packed).await.map_err(|_| WorkerError::Stopped)
    }

    /// Seals and uploads objects until the channel closes. Reports them in packing order, because a unit is complete only when all of
    /// its objects are durable.
    async fn upload_all(&self, packed: mpsc::Receiver<Packed>) -> Result<()> {
        let uploads = self.repository.record.settings.upload_concurrency.unwrap_or(UPLOADS_DEFAULT) as usize;
        let mut reports = ReceiverStream::new(packed).map(|packed| self.upload(packed)).buffered(uploads);
        while let Some(report) = reports.try_next().await? {
            let units = report.units.len() + report.object.as_ref().map_or(0, |object| object.units.len());
            self.context.metrics.units.inc_by(units as u64);
            self.client.report(report).await?;
        }
        Ok(())
    }

    /// Lets the nodes read an object that they are to tier to (docs/protocols/protection-backups.md#tiering-keys).
    async fn grant_key(&self, object: &SealedObject) -> Result<()> {
        let context = &self.context;
        let repository = self.repository.record.repository;
        let Some(key) = context.state.read(move |view| TieringKey::of(&view, repository)).await? else { return Ok(()) };
        Ok(GrantedKey::store(&*context.state, repository, &[object.wrap_key(&key.public, &context.seed)?]).await?)
    }

    /// Copies the footer of an object that may be archived before the merge (docs/protocols/protection-repository.md#checkpoints).
    async fn copy_footer(&self, object: &SealedObject) -> Result<()> {
        let site = &self.repository.site;
        let probe = || async { matches!(site.get_range(&object.name, 0..1).await, Err(SiteError::Archived { .. })) };
        if is_long(&self.context, &self.options, &self.job).await?
            || (!site.url().starts_with("file:") && *self.archives_at_once.get_or_init(probe).await)
        {
            site.put_same(&Name::Footer(object.writer).to_string(), object.bytes.slice(object.footer_offset..)).await?;
        }
        Ok(())
    }

    async fn upload(&self, mut packed: Packed) -> Result<Report> {
        let object = packed.seal().await?;
        let Packed { units, lins, unreadable, .. } = packed;
        let report = Report { units, lins, ..self.client.empty_report() };
        let Some(object) = object else { return Ok(report) };
        self.repository.site.put_same(&object.name, object.bytes.clone()).await?;
        Box::pin(self.copy_footer(&object)).await?;
        if self.tiers {
            Box::pin(self.grant_key(&object)).await?;
        }
        let metrics = &self.context.metrics;
        metrics.objects.inc();
        metrics.uploaded_bytes.inc_by(object.bytes.len() as u64);
        metrics.entries.inc_by(lins);
        let object = ObjectReport {
            name: object.name,
            size: object.bytes.len() as u64,
            hash: object.hash,
            node: self.client.worker.node,
            bytes_plain: object.bytes_plain,
            units: report.units.iter().map(ToString::to_string).collect(),
            unreadable,
        };
        Ok(Report { object: Some(object), units: Vec::new(), ..report })
    }
}

/// An error that stops a worker before its job finishes.
#[derive(Debug, Error)]
pub enum WorkerError {
    /// The tree cannot be read.
    #[error("cannot read the tree: {0}")]
    Tree(#[from] Failure),
    /// The state cannot be read.
    #[error(transparent)]
    State(#[from] StateError),
    /// The backup set cannot be evaluated.
    #[error(transparent)]
    Set(#[from] crate::PlanError),
    /// Packing failed.
    #[error(transparent)]
    Pack(#[from] RepoError),
    /// A request to the site failed.
    #[error(transparent)]
    Site(#[from] SiteError),
    /// The site is unreachable or holds a different repository.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The coordinator permanently rejected a request.
    #[error(transparent)]
    Coordinator(#[from] PeerError),
    /// Another pipeline stage stopped first.
    #[error("the worker was stopped")]
    Stopped,
}

impl WorkerError {
    /// Returns the error with its remedies.
    pub(crate) fn explain(&self) -> Problem {
        match self {
            Self::Set(error) => error.explain(),
            Self::Pack(error) => error.explain(),
            Self::Site(error) => error.explain(),
            Self::Open(error) => error.explain(),
            Self::Tree(_) | Self::State(_) | Self::Coordinator(_) | Self::Stopped => self.to_string().into(),
        }
    }

    /// Returns whether the site permanently rejected an upload.
    pub(crate) fn is_rejection(&self) -> bool {
        self.refusal().is_some()
            || matches!(self, Self::Site(SiteError::Request { kind, .. }) if *kind != ErrorKind::Unavailable)
    }

    /// Returns the site's error, if it refused a write for lack of space.
    pub(crate) const fn refusal(&self) -> Option<&SiteError> {
        match self {
            Self::Site(error) if error.is_full() => Some(error),
            _ => None,
        }
    }
}
