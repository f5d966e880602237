//! The parts of a node that restore jobs use, and access to job records.

use std::sync::Arc;

use auth::Keystore;
use cluster::ClusterError;
use cluster::data::{PreviousBlocks, Put};
use control::secrets::SharedSecret;
use control::{By, State, StateError};
use futures::future::BoxFuture;
use namespace::View;
use placement::Topology;
use runtime::{Clock, Files, Seed};
use types::{
    ClusterId, ClusterRole, Condition, Constraint, ErrorKind, Import, ImportLock, ImportStep, Lin, NodeId, Operation,
    OperationError, Outcome, RecordUpdate, ReplicaSet, Stored, Timestamp, WritePriority,
};
use wire::JobName;

use crate::ImportError;
use crate::job::Job;

/// The services of a node that involve other nodes or its disks.
pub trait Host: Send + Sync + 'static {
    /// See [`cluster::data::BlockWriter::store`].
    fn store(&self, put: Put, priority: WritePriority) -> BoxFuture<'_, Result<ReplicaSet, ClusterError>>;

    /// Returns the pools, and the space on the volumes.
    fn topology(&self) -> BoxFuture<'_, Result<Topology, ClusterError>>;

    /// Fails if the disk of the replicated state is too full for it to grow.
    fn check_growth(&self) -> Result<(), ClusterError>;

    /// Waits until mounts have sent the changes that they have buffered.
    fn flush_holders(&self) -> BoxFuture<'_, Result<(), ClusterError>>;

    /// Sets a directory's placement rule, if the nodes can meet it or it is best effort.
    fn set_rule(
        &self,
        directory: Lin,
        constraint: Constraint,
        best_effort: bool,
    ) -> BoxFuture<'_, Result<(), ClusterError>>;

    /// Returns the blocks that a lost cluster has left on the volumes, unless the host has no volumes.
    fn previous_blocks(&self) -> Option<&PreviousBlocks>;

    /// Returns whether another node has responded recently.
    fn is_online(&self, node: NodeId) -> bool;

    /// Stores a secret on this node and all reachable ones.
    fn distribute(&self, name: SharedSecret, bytes: Vec<u8>) -> BoxFuture<'_, Result<(), ClusterError>>;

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
    /// The time source.
    pub clock: Clock,
    /// The randomness source.
    pub seed: Seed,
    /// The local file system.
    pub files: Files,
}

impl ImportContext {
    /// Returns a linearizable view.
    pub(crate) async fn view(&self) -> Result<View, ImportError> {
        Ok(self.state.latest().await?)
    }

    pub(crate) async fn job(&self, id: u64) -> Result<Job, ImportError> {
        let stored = self.state.read(move |view| view.record::<Job>(&id.to_string())).await?;
        Ok(stored.ok_or_else(|| missing(id))?.value)
    }

    /// Changes a job on this node's own behalf.
    pub(crate) async fn update<T: Send>(
        &self,
        id: u64,
        change: impl Fn(&mut Job) -> T + Send + Sync,
    ) -> Result<(Job, T), ImportError> {
        self.update_by(By::NODE, id, change).await
    }

    /// Changes a job atomically. `change` runs again after a concurrent change. A job that ends loses its lock.
    pub(crate) async fn update_by<T: Send>(
        &self,
        by: By,
        id: u64,
        change: impl Fn(&mut Job) -> T + Send + Sync,
    ) -> Result<(Job, T), ImportError> {
        let read = move |view: &View| Ok::<_, StateError>((view.record::<Job>(&id.to_string())?, view.state_time()));
        let plan = |(stored, now): (Option<Stored<Job>>, Timestamp)| {
            let stored = stored.ok_or_else(|| missing(id))?;
            let mut job = stored.value.clone();
            let result = change(&mut job);
            if job == stored.value {
                return Ok((RecordUpdate::default(), (job, result)));
            }
            if job.is_serving {
                job.recall_started.get_or_insert(now);
            }
            if job.has_ended() && !stored.value.has_ended() {
                job.finished = Some(now);
            }
            let update = derived_records(&stored.value, &job);
            Ok((update.put(&stored.name, &job, Condition::Unchanged(stored.modified)), (job, result)))
        };
        self.state.transact(by, read, plan).await
    }

    /// Reserves LINs, and returns the number just before the first.
    pub(crate) async fn reserve_lins(&self, job: &Job, count: u64) -> Result<u64, ImportError> {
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

/// Returns the changes to the locks and to the role of the cluster that follow from a change of a job.
fn derived_records(before: &Job, after: &Job) -> RecordUpdate {
    let mut update = RecordUpdate::default();
    for lock in before.locks().difference(&after.locks()) {
        update = update.delete::<ImportLock>(lock, Condition::Any);
    }
    for lock in after.locks().difference(&before.locks()) {
        update = update.put(lock, &ImportLock, Condition::Any);
    }
    match after.role() {
        role if role == before.role() => update,
        Some(role) => update.put(ClusterRole::NAME, &role, Condition::Any),
        None => update.delete::<ClusterRole>(ClusterRole::NAME, Condition::Any),
    }
}

fn missing(id: u64) -> ImportError {
    ImportError::rejected(ErrorKind::NotFound, JobName::restore(id).not_found().message)
}

/// Returns the operation that applies a step for as long as the job runs.
pub fn import(job: &Job, step: ImportStep) -> Operation {
    Operation::Import(Box::new(Import {
        lock: job.step_lock(),
        step,
        tiered: Vec::new(),
        overwrite: false,
        coded: Vec::new(),
    }))
}
