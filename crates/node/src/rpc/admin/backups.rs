//! The `Backups` service: starts, lists, watches and cancels backup jobs.

use std::time::Duration;

use cluster::{ClusterError, ReplicatedState};
use runtime::OnError;
use runtime::{Clock, Shutdown};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::{ErrorKind, Job, JobId, JobOperation, Operation, Outcome, PolicyId, Principal, Shrinkage};
use wire::v1::backups_server::Backups;
use wire::{Failure, v1};

use crate::rpc::{idempotency_key, principal, service};

/// Updates buffered for a slow watcher.
const WATCH_QUEUE: usize = 4;
/// Shortest interval between two reads of a watched job. A busy file system changes the state far more often.
const WATCH_INTERVAL: Duration = Duration::from_millis(5);
/// Jobs per response.
const JOBS_MAX: u32 = 1024;

service!(BackupsService);

impl BackupsService {
    async fn propose_job(
        &self,
        principal: Principal,
        step: &'static str,
        operation: JobOperation,
    ) -> Result<Response<v1::Job>, Status> {
        match self.daemon.member()?.state.propose_for(principal, Operation::Job(operation)).await? {
            Outcome::Job(job) => Ok(Response::new(job.into())),
            other => Err(ClusterError::unexpected(step, &other).into()),
        }
    }
}

#[tonic::async_trait]
impl Backups for BackupsService {
    type WatchStream = ReceiverStream<Result<v1::Job, Status>>;

    /// The node that receives the request coordinates the job, since it is known to be alive.
    async fn run(&self, request: Request<v1::RunBackupRequest>) -> Result<Response<v1::Job>, Status> {
        let key = idempotency_key(&request.get_ref().request_id)?;
        let (member, principal) = (self.daemon.member()?, principal(&request)?);
        let v1::RunBackupRequest { policy, accept_shrunk, full, .. } = request.into_inner();
        let (coordinator, policy) = (member.node(), PolicyId(policy));
        let shrinkage = if accept_shrunk { Shrinkage::Accept } else { Shrinkage::Reject };
        // The state machine would reject this too, but without the reasons. It reports an unknown policy.
        let destinations = member.state.read(move |view| view.destinations(policy)).await.ok();
        let is_hopeless = |sites: &namespace::Destinations| {
            sites.eligible().is_empty() && sites.all.iter().any(|to| to.site.state.kit_exported)
        };
        if let Some(reason) = destinations.filter(is_hopeless).and_then(|sites| sites.shortfall()) {
            return Err(Failure::new(ErrorKind::Conflict, "too_few_sites", reason).into());
        }
        member.state.flush_holders().await?;
        let start = JobOperation::Start { policy, coordinator, shrinkage, full };
        key.scope(self.propose_job(principal, "Start", start)).await
    }

    async fn watch(&self, request: Request<v1::WatchBackupRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let member = self.daemon.member()?;
        let id = JobId(request.into_inner().job);
        // Report an unknown job as an error of the RPC, not of the stream.
        member.state.read(move |view| view.job(id)).await?;
        let (sender, states) = mpsc::channel(WATCH_QUEUE);
        let watching =
            watch(member.state.clone(), member.platform.clock.clone(), member.background.shutdown(), id, sender);
        member.background.spawn("watch job", OnError::Log, watching);
        Ok(Response::new(ReceiverStream::new(states)))
    }

    async fn list(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> Result<Response<v1::ListBackupsResponse>, Status> {
        let v1::ListBackupsRequest { policy, limit } = request.into_inner();
        let limit = limit.clamp(1, JOBS_MAX) as usize;
        let policy = policy.map(PolicyId);
        let jobs = self.daemon.member()?.state.read(move |view| newest_jobs(&view, policy, limit)).await?;
        Ok(Response::new(v1::ListBackupsResponse { jobs: jobs.into_iter().map(Into::into).collect() }))
    }

    async fn cancel(&self, request: Request<v1::CancelBackupRequest>) -> Result<Response<v1::Job>, Status> {
        let principal = principal(&request)?;
        self.propose_job(principal, "Cancel", JobOperation::Cancel { job: JobId(request.into_inner().job) }).await
    }
}

/// Sends the job's current state and every change until it finishes.
async fn watch(
    state: ReplicatedState,
    clock: Clock,
    shutdown: Shutdown,
    id: JobId,
    states: mpsc::Sender<Result<v1::Job, Status>>,
) {
    let mut sent: Option<Job> = None;
    loop {
        let (index, job) = match state.read_local(move |view| view.job(id).map(|job| (view.applied_index(), job))).await
        {
            Ok(read) => read,
            Err(error) => {
                let _gone = states.send(Err(error.into())).await;
                return;
            }
        };
        if sent.as_ref() != Some(&job) {
            if states.send(Ok(job.clone().into())).await.is_err() || job.is_finished() {
                return;
            }
            sent = Some(job);
        }
        let changed = futures::future::join(clock.sleep(WATCH_INTERVAL), state.consensus.wait_applied(index + 1));
        tokio::select! {
            _ = changed => {}
            () = states.closed() => return,
            () = shutdown.cancelled() => return,
        }
    }
}

/// Returns the newest `limit` jobs, newest first.
fn newest_jobs(view: &namespace::View, policy: Option<PolicyId>, limit: usize) -> Result<Vec<Job>, ClusterError> {
    let mut newest = std::collections::VecDeque::with_capacity(limit);
    let records = view.policies()?;
    let name = |id| records.iter().find(|record| record.id == id).map(|record| &record.spec.name);
    for job in view.jobs() {
        let job = job?;
        if policy.is_none_or(|policy| name(job.policy) == name(policy)) {
            if newest.len() == limit {
                newest.pop_front();
            }
            newest.push_back(job);
        }
    }
    Ok(newest.into_iter().rev().collect())
}
