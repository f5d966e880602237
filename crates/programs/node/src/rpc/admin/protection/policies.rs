//! The `Policies` and `Backups` services: what is backed up, when and where, and the jobs that do it.

use cluster::ClusterError;
use namespace::{StoreError, View};
use tonic::{Request, Response, Status};
use types::{ErrorKind, Job, JobId, JobOperation, Operation, Outcome, PolicyId, PolicySpec, Registration, Shrinkage};
use wire::v1::backups_server::Backups;
use wire::v1::policies_server::Policies;
use wire::{ErrorCode, Failure, Page, RpcResult, v1};

use crate::rpc::admin::redaction::Redaction;
use crate::rpc::{AdminService, idempotency_key, principal};

impl AdminService {
    async fn find_policy(&self, name: String) -> Result<types::Policy, Status> {
        Ok(self.daemon.member()?.state.read(move |view| view.policy_by_name(&name)).await?)
    }
}

#[tonic::async_trait]
impl Policies for AdminService {
    async fn create(&self, request: Request<v1::CreatePolicyRequest>) -> RpcResult<v1::Policy> {
        let key = idempotency_key(&request.get_ref().request_id)?;
        let principal = principal(&request)?;
        let create = Registration::CreatePolicy(validated(request.into_inner().spec.unwrap_or_default())?);
        match key.scope(self.daemon.member()?.state.propose_for(principal, Operation::Register(create))).await? {
            Outcome::Policy(policy) => Ok(Response::new(policy.into())),
            other => Err(ClusterError::unexpected("CreatePolicy", &other).into()),
        }
    }

    async fn get(&self, request: Request<v1::GetPolicyRequest>) -> RpcResult<v1::Policy> {
        Ok(Response::new(self.find_policy(request.into_inner().name).await?.into()))
    }

    async fn list(&self, request: Request<v1::ListPoliciesRequest>) -> RpcResult<v1::ListPoliciesResponse> {
        let page = Page::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        let read = |view: View| Ok::<_, StoreError>((view.policies()?, import::awaiting_policies(&view)?));
        let (mut policies, awaiting) = self.daemon.member()?.state.read(read).await?;
        if !awaiting.is_empty() {
            let names = awaiting.join(", ");
            let warning = format!("this cluster is a standby; these policies take effect with its promotion: {names}");
            wire::warning::add(warning);
        }
        let next_page_token = page.select(&mut policies, |policy| policy.id);
        let policies = policies.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListPoliciesResponse { policies, next_page_token }))
    }

    async fn update(&self, request: Request<v1::UpdatePolicyRequest>) -> RpcResult<v1::Policy> {
        let principal = principal(&request)?;
        let v1::UpdatePolicyRequest { spec, update_mask, etag } = request.into_inner();
        let update = spec.unwrap_or_default();
        let name = update.name.clone();
        let current = self.find_policy(name.clone()).await?;
        // The state machine compares it, because only that can tell a retry from a conflict.
        let modified = wire::etag_revision(&etag, current.modified)?;
        let spec = validated(wire::apply_mask(&current.spec.into(), update, update_mask)?)?;
        let update = Registration::UpdatePolicy { spec, modified };
        self.daemon.member()?.state.propose_for(principal, Operation::Register(update)).await?;
        Ok(Response::new(self.find_policy(name).await?.into()))
    }

    async fn delete(&self, request: Request<v1::DeletePolicyRequest>) -> RpcResult<v1::DeletePolicyResponse> {
        let principal = principal(&request)?;
        let delete = Registration::DeletePolicy { policy: PolicyId(request.into_inner().policy) };
        self.daemon.member()?.state.propose_for(principal, Operation::Register(delete)).await?;
        Ok(Response::new(v1::DeletePolicyResponse {}))
    }

    async fn protect(&self, request: Request<v1::ProtectRequest>) -> RpcResult<v1::ProtectResponse> {
        Ok(Response::new(Box::pin(super::protect::run(self, request)).await?))
    }
}

fn validated(message: v1::PolicySpec) -> Result<PolicySpec, Failure> {
    let spec = PolicySpec::try_from(message)?;
    policy::validate(&spec).map_err(|error| wire::refused_setting(error.explain()))?;
    Ok(spec)
}

#[tonic::async_trait]
impl Backups for AdminService {
    /// The node that receives the request coordinates the job, since it is known to be alive.
    async fn run(&self, request: Request<v1::RunBackupRequest>) -> RpcResult<v1::BackupJob> {
        let key = idempotency_key(&request.get_ref().request_id)?;
        let (member, principal, v1::RunBackupRequest { policy, accept_shrunk, full, .. }) = self.unpack(request)?;
        crate::backups::until_sites_are_adopted(&member.state, &member.platform.clock).await;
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
            return Err(Failure::explained(ErrorKind::Conflict, ErrorCode::TooFewSites, reason).into());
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
fn newest_jobs(view: &View, policy: Option<PolicyId>, page: Page<JobId>) -> Result<Vec<Job>, ClusterError> {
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
