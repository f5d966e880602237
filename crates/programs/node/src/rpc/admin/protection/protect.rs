//! The workflow behind `holdfast protect` and the console's guide: default snapshots, a nightly policy, and a backup.
//!
//! Each step calls the handler of the ordinary method as the same user, so it is validated and audited like that method. A step
//! is skipped if its result exists. The workflow therefore keeps no state, and repeating it completes an interrupted run.

use namespace::View;
use policy::defaults;
use tonic::{Request, Status};
use types::problem::{Remedy, Span};
use types::{ErrorKind, Policy, SiteId, text};
use wire::v1::backups_server::Backups;
use wire::v1::policies_server::Policies;
use wire::v1::schedules_server::Schedules;
use wire::{ErrorCode, Failure, RpcResult, v1};

use crate::rpc::{AdminService, idempotency_key};

/// One run of the workflow.
struct Workflow<'a> {
    service: &'a AdminService,
    request: Request<v1::ProtectRequest>,
}

/// What the cluster has before the first step.
struct Existing {
    has_schedule: bool,
    policies: Vec<Policy>,
}

pub async fn run(service: &AdminService, request: Request<v1::ProtectRequest>) -> Result<v1::ProtectResponse, Status> {
    let workflow = Workflow { service, request };
    let v1::ProtectRequest { path, site, .. } = workflow.request.get_ref();
    let site = SiteId(*site);
    let protected = path.clone();
    let read = move |view: View| {
        view.site(site)?;
        let has_schedule = view.snapshot_schedules()?.iter().any(|schedule| schedule.covers(protected.as_bytes()));
        Ok::<_, namespace::Failure>(Existing { has_schedule, policies: view.policies()? })
    };
    let existing = service.daemon.member()?.state.read(read).await?;
    let covers = |policy: &&Policy| policy.spec.sites.contains(&site) && policy.spec.definition.paths.contains(path);
    let covering = existing.policies.iter().find(covers);
    covering.map_or(Ok(()), check_scheduled)?;

    let new_schedule = if existing.has_schedule { None } else { Some(workflow.create_schedule().await?) };
    let policy = match covering {
        Some(policy) => policy.clone().into(),
        None => workflow.create_policy(&existing.policies).await?,
    };
    let job = match covering.and_then(|policy| policy.target(site)?.open_job) {
        Some(id) => service.daemon.member()?.state.read(move |view| view.job(id)).await?.into(),
        None => workflow.start_backup(&policy).await?,
    };
    Ok(v1::ProtectResponse { new_schedule, policy: Some(policy), is_new_policy: covering.is_none(), job: Some(job) })
}

/// Fails if a policy would not run by itself, because the directory would then only seem to be protected.
fn check_scheduled(policy: &Policy) -> Result<(), Failure> {
    let schedule = &policy.spec.schedule;
    let name = &policy.spec.name;
    let remedy = match schedule.expression {
        None => Remedy::schedule_policy(name),
        Some(_) if schedule.paused => Remedy::resume_policy(name),
        Some(_) => return Ok(()),
    };
    let message =
        text!("policy {} backs this directory up to the site, but is paused or has no schedule", Span::policy(name));
    Err(Failure::new(ErrorKind::Conflict, ErrorCode::InvalidSetting, message).remedy(remedy))
}

impl Workflow<'_> {
    async fn create_schedule(&self) -> Result<v1::SnapshotSchedule, Status> {
        let schedule = defaults::snapshot_schedule(self.request.get_ref().timezone.as_deref());
        let create = v1::CreateScheduleRequest { schedule: Some(schedule.into()), ..Default::default() };
        self.step("schedule", Schedules::create(self.service, self.as_caller(create))).await
    }

    async fn create_policy(&self, others: &[Policy]) -> Result<v1::Policy, Status> {
        let v1::ProtectRequest { path, site, timezone } = self.request.get_ref();
        let mut spec = defaults::policy(SiteId(*site), &[path.as_str()], timezone.as_deref());
        spec.name = defaults::unused_name(&spec.name, |name| others.iter().any(|other| other.spec.name == name));
        let create = v1::CreatePolicyRequest { spec: Some(spec.into()), ..Default::default() };
        self.step("policy", Policies::create(self.service, self.as_caller(create))).await
    }

    async fn start_backup(&self, policy: &v1::Policy) -> Result<v1::BackupJob, Status> {
        let run = v1::RunBackupRequest { policy: policy.id, ..Default::default() };
        self.step("backup", Backups::run(self.service, self.as_caller(run))).await
    }

    /// Returns a request from the user who has started the workflow.
    fn as_caller<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.request.metadata().clone(), self.request.extensions().clone(), message)
    }

    /// Runs a handler under a request ID of its own, which is the same when the client retries the workflow.
    async fn step<T>(&self, name: &str, handler: impl Future<Output = RpcResult<T>>) -> Result<T, Status> {
        let id = idempotency_key("")?.step(name);
        Ok(id.scope(handler).await?.into_inner())
    }
}
