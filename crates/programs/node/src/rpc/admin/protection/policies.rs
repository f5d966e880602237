//! The `Policies` service: manages what is backed up, when and where.

use cluster::ClusterError;
use tonic::{Request, Response, Status};
use types::{Operation, Outcome, PolicyId, PolicySpec, Registration};
use wire::v1::policies_server::Policies;
use wire::{Failure, Page, RpcResult, v1};

use crate::rpc::{AdminService, idempotency_key, invalid_setting, principal};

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
        let read = |view: namespace::View| {
            Ok::<_, namespace::StoreError>((view.policies()?, import::awaiting_policies(&view)?))
        };
        let (mut policies, awaiting) = self.daemon.member()?.state.read(read).await?;
        if !awaiting.is_empty() {
            let names = awaiting.join(", ");
            wire::warning::add(&format!(
                "this cluster is a standby; these policies take effect with its promotion: {names}"
            ));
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
}

fn validated(message: v1::PolicySpec) -> Result<PolicySpec, Failure> {
    let spec = PolicySpec::try_from(message)?;
    policy::validate(&spec).map_err(invalid_setting)?;
    Ok(spec)
}
