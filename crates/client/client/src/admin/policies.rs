//! Calls of the `Policies` service.

use types::{Policy, PolicyId, PolicySpec, Revision};
use wire::{each, v1};

use super::checked;
use crate::{Client, ClientError};

impl Client {
    /// Creates a policy. Fails with `AlreadyExists` if the name is in use.
    pub async fn create_policy(&self, spec: PolicySpec) -> Result<Policy, ClientError> {
        let action = "create the policy";
        let request = v1::CreatePolicyRequest { spec: Some(spec.into()), ..Default::default() };
        checked(action, call!(self, action, policies.create(request)).await?.try_into())
    }

    /// Returns a policy by name.
    pub async fn policy(&self, name: &str) -> Result<Policy, ClientError> {
        let action = "get the policy";
        checked(action, call!(self, action, policies.get(v1::GetPolicyRequest { name: name.into() })).await?.try_into())
    }

    /// Lists all policies in order of creation.
    pub async fn policies(&self) -> Result<Vec<Policy>, ClientError> {
        let action = "list the policies";
        let response = all_pages!(self, action, policies.list(ListPoliciesRequest).policies);
        checked(action, each(response.policies))
    }

    /// Replaces all settings of the policy with the same name.
    ///
    /// # Errors
    /// `Conflict` if its [`Policy::modified`] is no longer `modified`, or if it loses a site where a job is running.
    pub async fn update_policy(&self, spec: PolicySpec, modified: Revision) -> Result<Policy, ClientError> {
        self.update_policy_fields(spec, "*", modified.to_string()).await
    }

    /// Pauses or resumes a policy, and changes nothing else.
    pub async fn pause_policy(&self, name: &str, paused: bool) -> Result<Policy, ClientError> {
        let mut spec = PolicySpec { name: name.to_owned(), ..PolicySpec::default() };
        spec.schedule.paused = paused;
        self.update_policy_fields(spec, "schedule.paused", String::new()).await
    }

    async fn update_policy_fields(&self, spec: PolicySpec, path: &str, etag: String) -> Result<Policy, ClientError> {
        let action = "update the policy";
        let request = v1::UpdatePolicyRequest { spec: Some(spec.into()), update_mask: Some(wire::mask(&[path])), etag };
        checked(action, call!(self, action, policies.update(request)).await?.try_into())
    }

    /// Deletes a policy and keeps its backups. Fails with `Conflict` if it has a running job.
    pub async fn delete_policy(&self, policy: PolicyId) -> Result<(), ClientError> {
        let request = v1::DeletePolicyRequest { policy: policy.0 };
        call!(self, "delete the policy", policies.delete(request)).await.map(drop)
    }
}
