//! The parts of a node that restore jobs use, and access to job records.

use std::sync::Arc;

use auth::Keystore;
use bytes::Bytes;
use cluster::ClusterError;
use cluster::data::{PreviousBlocks, Put};
use control::job::Jobs;
use control::secrets::SharedSecret;
use control::{By, State, StateError};
use futures::future::BoxFuture;
use namespace::View;
use placement::Topology;
use runtime::{Clock, Files, Seed};
use types::{
    Change, ClusterId, Constraint, ErrorKind, Extent, Import, ImportStep, Lin, NodeId, Operation, OperationError,
    Outcome, ReplicaSet, RepositoryId, SessionId, Site, SnapshotId, WritePriority,
};

use crate::job::{Job, Scope};
use crate::{ImportError, Result};

type Reply<'a, T> = BoxFuture<'a, Result<T, ClusterError>>;

/// The services of a node that involve other nodes or its disks.
pub trait Host: Send + Sync + 'static {
    /// See [`cluster::data::BlockWriter::store`].
    fn store(&self, put: Put, priority: WritePriority) -> Reply<'_, ReplicaSet>;

    /// Reads the whole block of an extent, in its stored encoding.
    fn read_block(&self, extent: Extent) -> Reply<'_, Bytes>;

    /// Returns the pools, and the space on the volumes.
    fn topology(&self) -> Reply<'_, Topology>;

    /// Fails if the disk of the replicated state is too full for it to grow.
    fn check_growth(&self) -> Result<(), ClusterError>;

    /// Waits until mounts have sent the changes that they have buffered.
    fn flush_holders(&self) -> Reply<'_, ()>;

    /// Recalls all leases while none can be granted, and waits until their holders have stopped using them.
    fn recall_leases(&self) -> Reply<'_, ()>;

    /// Sets a directory's placement rule, if the nodes can meet it or it is best effort.
    fn set_rule(&self, directory: Lin, constraint: Constraint, best_effort: bool) -> Reply<'_, ()>;

    /// Returns the blocks that a lost cluster has left on the volumes, unless the host has no volumes.
    fn previous_blocks(&self) -> Option<&PreviousBlocks>;

    /// Returns whether another node has responded recently.
    fn is_online(&self, node: NodeId) -> bool;

    /// Stores a secret on this node and all reachable ones.
    fn distribute(&self, name: SharedSecret, bytes: Vec<u8>) -> Reply<'_, ()>;

    /// Fetches a secret into the keystore, if any online node has it.
    fn request(&self, name: SharedSecret) -> BoxFuture<'_, ()>;
}

/// Everything that restore jobs need from their node.
#[derive(Clone)]
pub struct ImportContext {
    /// This cluster.
    pub cluster: ClusterId,
    /// The replicated state.
    pub state: Arc<dyn State>,
    /// This node.
    pub node: NodeId,
    /// Its services.
    pub host: Arc<dyn Host>,
    /// Recalls of tiered blocks.
    pub tiering: tiering::Tiering,
    /// This node's secrets.
    pub keystore: Keystore,
    /// Counts requests to sites.
    pub meter: backup::Meter,
    /// The time source.
    pub clock: Clock,
    /// The randomness source.
    pub seed: Seed,
    /// The local file system.
    pub files: Files,
}

impl ImportContext {
    /// Returns a linearizable view.
    pub(crate) async fn view(&self) -> Result<View> {
        Ok(self.state.latest().await?)
    }

    /// Returns the cluster's site that has a repository.
    pub(crate) async fn site_of(&self, repository: RepositoryId) -> Result<Option<Site>> {
        Ok(self.state.read(|view| view.sites()).await?.into_iter().find(|site| site.repository == repository))
    }

    pub(crate) fn jobs(&self) -> Jobs {
        Jobs { node: self.node, state: Arc::clone(&self.state), clock: self.clock.clone() }
    }

    /// Reads a job that is open.
    pub(crate) async fn job(&self, id: u64) -> Result<Job> {
        Ok(self.update(id, |_| ()).await?.0)
    }

    /// Changes a job on this node's own behalf.
    pub(crate) async fn update<T: Send>(&self, id: u64, change: impl Fn(&mut Job) -> T + Sync) -> Result<(Job, T)> {
        self.update_by(By::NODE, id, change).await
    }

    /// Changes an open job atomically. `change` runs again after a concurrent change.
    pub(crate) async fn update_by<T: Send>(
        &self,
        by: By,
        id: u64,
        change: impl Fn(&mut Job) -> T + Sync,
    ) -> Result<(Job, T)> {
        let jobs = self.jobs();
        let now = jobs.now();
        let change = |job: &mut Job| {
            let result = change(job);
            if let Scope::Cluster(recovery) = &mut job.scope
                && recovery.is_serving()
            {
                recovery.recall_started.get_or_insert(now);
            }
            result
        };
        jobs.update(by, id, change).await?.ok_or(ImportError::Superseded)
    }

    /// Proposes an operation that the job can do without, and ignores a rejection.
    pub(crate) async fn try_propose(&self, operation: Operation) -> Result<()> {
        match self.state.propose(operation).await {
            Ok(_) | Err(StateError::Rejected(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Proposes an operation, and ignores an error of the kind that is `harmless`.
    pub(crate) async fn propose_ignoring(&self, harmless: ErrorKind, operation: Operation) -> Result<()> {
        match self.state.propose(operation).await {
            Err(error) if error.kind() != harmless => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(crate) async fn open_session(&self, label: String) -> Result<SessionId> {
        match self.state.propose(Operation::OpenSession { label }).await? {
            Outcome::Session(id) => Ok(id),
            other => Err(ClusterError::unexpected("OpenSession", &other).into()),
        }
    }

    /// Returns the snapshot of that name, and takes it unless an earlier attempt has.
    pub(crate) async fn ensure_snapshot(&self, name: String) -> Result<SnapshotId> {
        let create = Change::cluster_snapshot(name.clone());
        self.propose_ignoring(ErrorKind::AlreadyExists, Operation::Change(create)).await?;
        Ok(self.state.read(move |view| view.snapshot_by_name(&name)).await?.id)
    }

    /// Returns a number of LINs to skip. It is random, because two standbys of one primary start from the same number.
    pub(crate) fn random_gap(&self, least: u64) -> u64 {
        least + self.seed.below(2 * least)
    }

    /// Reserves LINs, and returns the number just before the first.
    pub(crate) async fn reserve_lins(&self, job: &Job, count: u64) -> Result<u64> {
        match self.state.propose(import(job, ImportStep::ReserveLins { count })).await {
            Ok(Outcome::Lin(before)) => Ok(before.0),
            Ok(other) => Err(ClusterError::unexpected("ReserveLins", &other).into()),
            Err(StateError::Rejected(error @ OperationError::OutOfRange { .. })) => {
                Err(ImportError::rejected(ErrorKind::Corrupt, error.to_string()))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the operation that applies a step for as long as the job runs.
pub fn import(job: &Job, step: ImportStep) -> Operation {
    let lock = job.step_lock();
    Operation::Import(Box::new(Import { lock, step, tiered: Vec::new(), overwrite: false, coded: Vec::new() }))
}
