//! The `Backups` service: starts and lists backup jobs.

use cluster::ClusterError;
use tonic::{Request, Response};
use types::{ErrorKind, Job, JobId, JobOperation, Outcome, PolicyId, Shrinkage};
use wire::v1::backups_server::Backups;
use wire::{ErrorCode, Failure, Page, RpcResult, v1};

use crate::rpc::admin::redaction::Redaction;
use crate::rpc::{AdminService, idempotency_key};

#[tonic::async_trait]
impl Backups for AdminService {
    /// The node that receives the request coordinates the job, since it is known to be alive.
    async fn run(&self, request: Request<v1::RunBackupRequest>) -> RpcResult<v1::BackupJob> {
        let key = idempotency_key(&request.get_ref().request_id)?;
        let (member, principal, v1::RunBackupRequest { policy, accept_shrunk, full, .. }) = self.unpack(request)?;
        let coordinator = member.node();
        let policy = PolicyId(policy);
        let shrinkage = if accept_shrunk { Shrinkage::Accept } else { Shrinkage::Reject };
        // The state machine would reject this too, but without the reasons. It reports an unknown policy.
        let destinations = member.state.read(move |view| view.destinations(policy)).await.ok();
        let is_hopeless = |sites: &namespace::Destinations| {
            sites.eligible().is_empty()
                && sites.all.iter().any(|to| to.site.state.kit_exported || to.site.awaits_adoption())
        };
        if let Some(reason) = destinations.filter(is_hopeless).and_then(|sites| sites.shortfall()) {
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::TooFewSites, reason).into());
        }
        let start = JobOperation::Start { policy, coordinator, shrinkage, full };
        match key.scope(member.state.propose_for(principal, start.into())).await? {
            Outcome::Job(job) => Ok(Response::new(job.into())),
            other => Err(ClusterError::unexpected("Start", &other).into()),
        }
    }

    async fn list(&self, request: Request<v1::ListBackupsRequest>) -> RpcResult<v1::ListBackupsResponse> {
        let redaction = Redaction::of(&request);
        let v1::ListBackupsRequest { policy, page_size, page_token } = request.into_inner();
        let page = Page::new(page_size, &page_token)?;
        let policy = policy.map(PolicyId);
        let mut jobs = self.daemon.member()?.state.read(move |view| newest_jobs(&view, policy, page)).await?;
        let next_page_token = page.truncate(&mut jobs, |job| job.id);
        let jobs = jobs.into_iter().map(|job| redaction.backup(job.into())).collect();
        Ok(Response::new(v1::ListBackupsResponse { jobs, next_page_token }))
    }
}

/// Returns the jobs of a page and one more, newest first.
fn newest_jobs(view: &namespace::View, policy: Option<PolicyId>, page: Page<JobId>) -> Result<Vec<Job>, ClusterError> {
    let limit = page.limit();
    let mut newest = std::collections::VecDeque::with_capacity(limit);
    for job in view.jobs() {
        let job = job?;
        if policy.is_none_or(|policy| job.policy == policy) && page.after.is_none_or(|after| job.id < after) {
            if newest.len() == limit {
                newest.pop_front();
            }
            newest.push_back(job);
        }
    }
    Ok(newest.into_iter().rev().collect())
}
