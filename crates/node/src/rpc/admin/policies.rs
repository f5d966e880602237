//! The `Policies` service: manages what is backed up, when and where.

use std::collections::BTreeSet;

use cluster::ClusterError;
use tonic::{Request, Response, Status};
use types::{Copies, Name, Operation, Outcome, PolicyId, PolicySpec, Registration};
use wire::v1::policies_server::Policies;
use wire::{Failure, v1};

use crate::rpc::{idempotency_key, invalid_setting, principal, service};

service!(PoliciesService);

#[tonic::async_trait]
impl Policies for PoliciesService {
    async fn create(&self, request: Request<v1::CreatePolicyRequest>) -> Result<Response<v1::Policy>, Status> {
        let key = idempotency_key(&request.get_ref().request_id)?;
        let principal = principal(&request)?;
        let create = Registration::CreatePolicy(validated(request.into_inner().spec)?);
        match key.scope(self.daemon.member()?.state.propose_for(principal, Operation::Register(create))).await? {
            Outcome::Policy(policy) => Ok(Response::new(policy.into())),
            other => Err(ClusterError::unexpected("CreatePolicy", &other).into()),
        }
    }

    async fn update(
        &self,
        request: Request<v1::UpdatePolicyRequest>,
    ) -> Result<Response<v1::UpdatePolicyResponse>, Status> {
        let principal = principal(&request)?;
        let update = Registration::UpdatePolicy(validated(request.into_inner().spec)?);
        self.daemon.member()?.state.propose_for(principal, Operation::Register(update)).await?;
        Ok(Response::new(v1::UpdatePolicyResponse {}))
    }

    async fn list(
        &self,
        _request: Request<v1::ListPoliciesRequest>,
    ) -> Result<Response<v1::ListPoliciesResponse>, Status> {
        let policies = self.daemon.member()?.state.read(|view| view.policies()).await?;
        let policies = policies.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListPoliciesResponse { policies }))
    }

    async fn delete(
        &self,
        request: Request<v1::DeletePolicyRequest>,
    ) -> Result<Response<v1::DeletePolicyResponse>, Status> {
        let principal = principal(&request)?;
        let delete = Registration::DeletePolicy { policy: PolicyId(request.into_inner().policy) };
        self.daemon.member()?.state.propose_for(principal, Operation::Register(delete)).await?;
        Ok(Response::new(v1::DeletePolicyResponse {}))
    }
}

/// Validates the fields that the state machine treats as opaque.
fn validated(spec: Option<v1::PolicySpec>) -> Result<PolicySpec, Failure> {
    let mut spec = PolicySpec::from(spec.unwrap_or_default());
    schedule::validate_name(&spec.name).and(schedule::validate(&spec.schedule)).map_err(invalid_setting)?;
    if let Some(path) = spec.definition.paths.iter().find(|path| !is_normalized(path)) {
        return Err(invalid_setting(format!(
            "invalid path {path:?}: use an absolute path without `.`, `..` or extra slashes"
        )));
    }
    backup::validate_excludes(&spec.definition.excludes).map_err(invalid_setting)?;
    if spec.bandwidth_limit == Some(0) {
        return Err(invalid_setting("the bandwidth limit must be positive; omit it for no limit"));
    }
    let sites = spec.sites();
    if sites.len() > Copies::SITES_MAX || BTreeSet::from_iter(&sites).len() < sites.len() {
        return Err(invalid_setting(format!("a policy takes up to {} sites, each once", Copies::SITES_MAX)));
    }
    if !(1..=sites.len()).contains(&spec.required_copies()) {
        return Err(invalid_setting(format!(
            "too few sites: each copy needs its own, so the number of copies must be from 1 to {}",
            sites.len()
        )));
    }
    spec.set_sites(sites);
    if spec.continuous.is_some_and(|interval| interval.is_zero()) {
        return Err(invalid_setting("the interval of continuous protection must be positive"));
    }
    if spec.tier_watermark.is_some_and(|percent| !(1..100).contains(&percent)) {
        return Err(invalid_setting("the tiering watermark must be a percentage from 1 to 99"));
    }
    Ok(spec)
}

fn is_normalized(path: &str) -> bool {
    let is_name = |name: &str| Name::new(name.to_owned()).is_ok();
    path.strip_prefix('/').is_some_and(|names| names.is_empty() || names.split('/').all(is_name))
}
