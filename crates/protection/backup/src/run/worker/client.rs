//! A worker's client for its job's coordinator.
//!
//! The client looks up the coordinator before each request and retries during a failover, so packed work survives a
//! change of coordinator.

use std::convert::Infallible;

use control::{StateError, optional};
use types::problem::Problem;
use types::{Epoch, ErrorKind, Fence, JobId, JobPhase, NodeId};

use super::Result;
use crate::rpc::{PeerError, PullRequest, PullResponse, Report, Work, WorkerId};
use crate::run::coordinator::Dispatchers;
use crate::{BackupContext, Options};

/// Sends a worker's requests to the current coordinator.
#[derive(Clone)]
pub struct CoordinatorClient {
    pub context: BackupContext,
    pub options: Options,
    /// Requests go directly to these while this node is the coordinator.
    pub dispatchers: Dispatchers,
    pub job: JobId,
    /// The epoch that the worker packs. Its units and rows mean nothing to the coordinator of another.
    pub epoch: Epoch,
    pub worker: WorkerId,
}

impl CoordinatorClient {
    /// Requests a unit and returns it with the coordinator's fencing token, or `None` once the job has stopped packing.
    /// `number` identifies the request across retries.
    pub async fn pull(&self, number: u64) -> Result<Option<(Fence, PullResponse)>> {
        let Self { job, worker, .. } = *self;
        let pull = |work: Box<dyn Work>, fence| async move {
            Ok((fence, work.pull(PullRequest { job, fence, worker, number }).await?))
        };
        self.call(pull).await
    }

    /// Sends a report, retrying until it is recorded or the job has stopped packing.
    pub async fn report(&self, report: Report) -> Result<()> {
        let report = &report;
        self.call(|work, fence| async move { work.report(Report { fence, ..report.clone() }).await }).await.map(drop)
    }

    /// Sends a request to the current coordinator, retrying transient errors. Returns `None` once the job has stopped
    /// packing.
    async fn call<T, F>(&self, send: impl Fn(Box<dyn Work>, Fence) -> F) -> Result<Option<T>>
    where
        F: Future<Output = Result<T, PeerError>>,
    {
        while let Some((coordinator, fence)) = self.coordinator().await? {
            let result = match self.connect(coordinator) {
                Ok(work) => send(work, fence).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(response) => return Ok(Some(response)),
                Err(error) => self.pause_if_transient(error).await?,
            }
        }
        Ok(None)
    }

    fn connect(&self, node: NodeId) -> Result<Box<dyn Work>, PeerError> {
        if node == self.context.node { Ok(Box::new(self.dispatchers.clone())) } else { self.context.peers.work(node) }
    }

    /// Sends heartbeats until dropped.
    pub async fn send_heartbeats(&self) -> Result<Infallible> {
        loop {
            self.context.clock.sleep(self.options.heartbeat_interval).await;
            self.report(self.empty_report()).await?;
        }
    }

    /// Reports why the worker failed or could not start.
    pub async fn report_failure(&self, reason: Problem, rejected: bool) {
        let report = Report { failure: Some(reason), rejected, ..self.empty_report() };
        if let Err(error) = self.report(report).await {
            tracing::debug!(job = %self.job, error = %error, "cannot report a worker failure");
        }
    }

    /// Returns an empty report. The fencing token is filled in when it is sent.
    pub fn empty_report(&self) -> Report {
        Report { job: self.job, worker: self.worker, ..Report::default() }
    }

    async fn coordinator(&self) -> Result<Option<(NodeId, Fence)>, StateError> {
        let id = self.job;
        // A deleted job is finished, but a read error must propagate, or a report would be dropped.
        let job = self.context.state.read_local(move |view| optional(view.job(id))).await?;
        let packing = job.filter(|job| job.phase == JobPhase::Packing && job.epoch == self.epoch);
        Ok(packing.map(|job| (job.coordinator, job.fence)))
    }

    /// Pauses before a retry if the error is transient, and returns it otherwise.
    async fn pause_if_transient(&self, error: PeerError) -> Result<()> {
        use ErrorKind::{Conflict, Internal, NoSpace, NotLeader, Unavailable};
        tracing::debug!(job = %self.job, node = %error.node, error = %error, "request to the coordinator failed");
        // A connection that breaks mid-request surfaces as `Internal`.
        if !matches!(error.kind, Unavailable | NotLeader | Conflict | NoSpace | Internal) {
            return Err(error.into());
        }
        self.context.clock.sleep(self.options.poll_for_work()).await;
        Ok(())
    }
}
