//! Backup policies and snapshot schedules.

use types::{Job, Policy, PolicyId, PolicySpec, Revision, SiteId, SnapshotSchedule};
use wire::{each, v1};

use super::checked;
use crate::{Client, Result};

/// What [`Client::protect`] has found or created.
#[derive(Debug)]
pub struct Protection {
    /// The new snapshot schedule, unless the cluster already had one.
    pub new_schedule: Option<SnapshotSchedule>,
    /// The policy that backs the directory up.
    pub policy: Policy,
    /// Whether the call has created the policy.
    pub is_new_policy: bool,
    /// The backup that was started, or that was already running.
    pub job: Job,
}

impl Client {
    /// Creates a policy. Fails with `AlreadyExists` if the name is in use.
    pub async fn create_policy(&self, spec: PolicySpec) -> Result<Policy> {
        let action = "create the policy";
        let request = v1::CreatePolicyRequest { spec: Some(spec.into()), ..Default::default() };
        checked(action, call!(self, action, policies.create(request)).await?.try_into())
    }

    /// Returns a policy by name.
    pub async fn policy(&self, name: &str) -> Result<Policy> {
        let action = "get the policy";
        checked(action, call!(self, action, policies.get(v1::GetPolicyRequest { name: name.into() })).await?.try_into())
    }

    /// Lists all policies in order of creation.
    pub async fn policies(&self) -> Result<Vec<Policy>> {
        let action = "list the policies";
        checked(action, each(all_pages!(self, action, policies.list(ListPoliciesRequest).policies).policies))
    }

    /// Replaces all settings of the policy with the same name.
    ///
    /// # Errors
    /// `Conflict` if its [`Policy::modified`] is no longer `modified`, or if it loses a site where a job is running.
    pub async fn update_policy(&self, spec: PolicySpec, modified: Revision) -> Result<Policy> {
        self.update_policy_fields(spec, "*", modified.to_string()).await
    }

    /// Pauses or resumes a policy, and changes nothing else.
    pub async fn pause_policy(&self, name: &str, paused: bool) -> Result<Policy> {
        let mut spec = PolicySpec { name: name.to_owned(), ..PolicySpec::default() };
        spec.schedule.paused = paused;
        self.update_policy_fields(spec, "schedule.paused", String::new()).await
    }

    async fn update_policy_fields(&self, spec: PolicySpec, path: &str, etag: String) -> Result<Policy> {
        let action = "update the policy";
        let request = v1::UpdatePolicyRequest { spec: Some(spec.into()), update_mask: Some(wire::mask(&[path])), etag };
        checked(action, call!(self, action, policies.update(request)).await?.try_into())
    }

    /// Deletes a policy and keeps its backups. Fails with `Conflict` if it has a running job.
    pub async fn delete_policy(&self, policy: PolicyId) -> Result<()> {
        let request = v1::DeletePolicyRequest { policy: policy.0 };
        call!(self, "delete the policy", policies.delete(request)).await.map(drop)
    }

    /// Creates a snapshot schedule.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is taken; `InvalidRequest` for a bad expression or time zone.
    pub async fn create_snapshot_schedule(&self, schedule: SnapshotSchedule) -> Result<()> {
        let request = v1::CreateScheduleRequest { schedule: Some(schedule.into()), ..Default::default() };
        call!(self, "create the snapshot schedule", schedules.create(request)).await.map(drop)
    }

    /// Returns a snapshot schedule by name.
    pub async fn snapshot_schedule(&self, name: &str) -> Result<SnapshotSchedule> {
        let action = "get the snapshot schedule";
        let request = v1::GetScheduleRequest { name: name.into() };
        checked(action, call!(self, action, schedules.get(request)).await?.try_into())
    }

    /// Replaces all settings of the snapshot schedule with the same name.
    ///
    /// # Errors
    /// `Conflict` if it has been changed since [`SnapshotSchedule::modified`].
    pub async fn update_snapshot_schedule(&self, schedule: SnapshotSchedule) -> Result<()> {
        let request =
            v1::UpdateScheduleRequest { schedule: Some(schedule.into()), update_mask: Some(wire::mask(&["*"])) };
        call!(self, "update the snapshot schedule", schedules.update(request)).await.map(drop)
    }

    /// Lists the snapshot schedules by name.
    pub async fn snapshot_schedules(&self) -> Result<Vec<SnapshotSchedule>> {
        let action = "list the snapshot schedules";
        checked(action, each(all_pages!(self, action, schedules.list(ListSchedulesRequest).schedules).schedules))
    }

    /// Gives a directory the default snapshots and nightly backups that it lacks, and starts a backup to `site`. New schedules
    /// are in the time zone with the IANA name `timezone`, or in UTC. Repeating the call completes an interrupted one.
    ///
    /// # Errors
    /// `Conflict` if the policy for the directory is paused or has no schedule, or if the backup cannot start.
    pub async fn protect(&self, path: &str, site: SiteId, timezone: Option<&str>) -> Result<Protection> {
        let action = "protect the directory";
        let request = v1::ProtectRequest { path: path.to_owned(), site: site.0, timezone: timezone.map(str::to_owned) };
        let response = call!(self, action, policies.protect(request)).await?;
        Ok(Protection {
            new_schedule: checked(action, response.new_schedule.map(TryInto::try_into).transpose())?,
            policy: checked(action, response.policy.unwrap_or_default().try_into())?,
            is_new_policy: response.is_new_policy,
            job: checked(action, response.job.unwrap_or_default().try_into())?,
        })
    }

    rpcs! {
        /// Returns the health, last success and next run of every policy and snapshot schedule.
        schedule_status() -> v1::ScheduleStatusResponse = schedules.status(ScheduleStatusRequest), "read the status of schedules";
        /// Deletes a snapshot schedule and keeps its snapshots.
        ///
        /// # Errors
        /// `NotFound` if there is no such schedule.
        delete_snapshot_schedule(DeleteScheduleRequest) -> DeleteScheduleResponse = schedules.delete, "delete the snapshot schedule";
    }
}
