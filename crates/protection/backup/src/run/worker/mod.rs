//! Packs and uploads work units. Every node that has the repository's keys runs one worker per job.
//!
//! A worker pulls a unit through its [`client`] and runs it through the [`pipeline`]: [`diff`] finds the changes,
//! blocks that the repository lacks ([`dedup`](crate::run::dedup)) are read from the nearest replica and verified, and
//! the [`packer`] seals them into upload objects, bundling small files.
//! The [`uploader`] sends each full object, with its metadata tables in the footer, and reports it. A worker that fails
//! or misses heartbeats loses its units to other workers.

mod client;
pub(crate) mod diff;
mod error;
pub(crate) mod packer;
pub(crate) mod pipeline;
pub(crate) mod shared_blocks;
mod uploader;

pub use client::CoordinatorClient;
pub use error::WorkerError;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;
use repo::{MemberCodec, RepoError, Writer};
use tokio::sync::{OnceCell, mpsc};
use types::{Fence, Incarnation, Job, PolicyTarget};

use crate::plan::Membership;
use crate::rpc::PullResponse;
use crate::run::dedup::{Deduplicator, IndexCache, ResumedBlocks};
use crate::sites::OpenRepository;
use crate::{BackupContext, Options};
use diff::Differ;
use packer::{Packed, Packer};
use shared_blocks::SharedBlocks;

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
    ) -> Result<Self, WorkerError> {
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
    ) -> Result<Self, WorkerError> {
        let CoordinatorClient { context, options, .. } = client.clone();
        let level = policy.spec.compression_level;
        let objects = options.objects.with_compression_level(level);
        let packer = Packer::new(&repository, job.set, job.epoch, objects, context.seed.clone(), sequence);
        let OpenRepository { record: site_record, site, keys, .. } = repository.clone();
        let view = context.state.view()?;
        let (now, base) = Membership::of_job(&view, &job, policy)?;
        // A full backup, which starts a new set, depends on an earlier one only for blocks that have no other copy.
        let is_full = job.set != policy.target.next_set();
        let deduplicator = (site_record.state.head.is_some()
            && (!is_full || view.tiered_usage().map_err(crate::PlanError::from)?.contains_key(&job.site)))
        .then(|| Deduplicator::new(context.clone(), index, &job, site, keys).into());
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
    pub async fn run(self) -> Result<(), WorkerError> {
        let (sender, receiver) = mpsc::channel(1);
        let working = async { futures::try_join!(self.work(sender), self.upload_all(receiver)) };
        tokio::select! {
            result = working => result.map(drop),
            Err(error) = self.client.send_heartbeats() => Err(error),
        }
    }

    async fn work(&self, sender: mpsc::Sender<Packed>) -> Result<(), WorkerError> {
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
                        self.pack_unit(unit, self.writer(fence), resumed.as_ref(), &sender).await?;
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
    fn live_processes(&self) -> Result<HashSet<Incarnation>, WorkerError> {
        let nodes = self.context.state.peek(|view| view.nodes())?;
        Ok(nodes.iter().filter(|node| self.context.peers.is_alive(node.id)).map(|node| node.incarnation).collect())
    }

    /// Queues for upload the output that `take` returns, if any.
    async fn queue_upload(
        &self,
        take: impl FnOnce(&mut Packer) -> Result<Option<Packed>, RepoError> + Send + 'static,
        sender: &mpsc::Sender<Packed>,
    ) -> Result<(), WorkerError> {
        let packer = Arc::clone(&self.packer);
        let taken = runtime::blocking(move || take(&mut packer.lock())).await?;
        match taken {
            Some(packed) => sender.send(packed).await.map_err(|_| WorkerError::Stopped),
            None => Ok(()),
        }
    }

    fn writer(&self, fence: Fence) -> Writer {
        Writer {
            generation: self.repository.record.generation,
            epoch: self.job.epoch,
            fence,
            node: self.client.worker.node,
            incarnation: self.client.worker.incarnation,
            sequence: 0,
        }
    }
}
