//! The `Schedules` service: manages snapshot schedules and reports the status of all schedules.

use backup::scheduler::ScheduleStatus;
use cluster::leases::Holders;
use policy::schedule;
use tonic::{Request, Response, Status};
use types::problem::Span;
use types::{Operation, Principal, RecordKind, Retention, ScheduleOperation, Snapshot, SnapshotSchedule, text};
use wire::v1::schedules_server::Schedules;
use wire::{ErrorCode, Failure, Page, RpcResult, v1};

use super::snapshots::{admin_only, check_lock_period};
use crate::rpc::admin::redaction::Redaction;
use crate::rpc::{AdminService, idempotency_key, invalid_setting, no_record, principal};

impl AdminService {
    async fn find_schedule(&self, name: &str) -> Result<SnapshotSchedule, Status> {
        let schedules = self.daemon.member()?.state.read(|view| view.snapshot_schedules()).await?;
        let found = schedules.into_iter().find(|schedule| schedule.name == name);
        Ok(found.ok_or_else(|| no_record(RecordKind::SnapshotSchedule, name))?)
    }

    /// Fails unless the path of a schedule names a directory now, so that a typing error is noticed before the first run.
    async fn check_directory(&self, schedule: &SnapshotSchedule) -> Result<(), Status> {
        let Some(path) = schedule.path.clone() else { return Ok(()) };
        let state = &self.daemon.member()?.state;
        // A mount may have created it a moment ago.
        state.flush_holders(Holders::OnPaths(vec![path.clone().into_bytes()])).await?;
        self.warn_if_inside_smb_share(state.read(move |view| view.resolve_directory(path.as_bytes())).await?).await
    }

    /// Returns a schedule that has just been stored, with a warning if all of them together would keep too many snapshots.
    async fn stored_schedule(&self, name: &str) -> RpcResult<v1::SnapshotSchedule> {
        let schedules = self.daemon.member()?.state.read(|view| view.snapshot_schedules()).await?;
        let kept: u64 = schedules.iter().flat_map(|schedule| counts(schedule.retention)).map(u64::from).sum();
        if kept > Snapshot::SCHEDULED_MAX as u64 {
            wire::warning::add(text!(
                "the schedules would keep up to {} snapshots, but all of them fail once there are {}: keep fewer",
                Span::value(kept),
                Span::value(Snapshot::SCHEDULED_MAX),
            ));
        }
        Ok(Response::new(self.find_schedule(name).await?.into()))
    }
}

#[tonic::async_trait]
impl Schedules for AdminService {
    async fn create(&self, request: Request<v1::CreateScheduleRequest>) -> RpcResult<v1::SnapshotSchedule> {
        let key = idempotency_key(&request.get_ref().request_id)?;
        let principal = principal(&request)?;
        let new = validated(request.into_inner().schedule.unwrap_or_default())?;
        new.lock_for.map_or(Ok(()), |period| check_lock_period(&principal, period))?;
        self.check_directory(&new).await?;
        let name = new.name.clone();
        let create = Operation::Schedule(ScheduleOperation::Create(new));
        key.scope(self.daemon.member()?.state.propose_for(principal, create)).await?;
        self.stored_schedule(&name).await
    }

    async fn get(&self, request: Request<v1::GetScheduleRequest>) -> RpcResult<v1::SnapshotSchedule> {
        Ok(Response::new(self.find_schedule(&request.get_ref().name).await?.into()))
    }

    async fn update(&self, request: Request<v1::UpdateScheduleRequest>) -> RpcResult<v1::SnapshotSchedule> {
        let principal = principal(&request)?;
        let v1::UpdateScheduleRequest { schedule, update_mask } = request.into_inner();
        let update = schedule.unwrap_or_default();
        let name = update.name.clone();
        let current = self.find_schedule(&name).await?;
        let modified = wire::etag_revision(&update.etag, current.modified)?;
        let new = validated(wire::apply_mask(&current.clone().into(), update, update_mask)?)?;
        if let Some(period) = new.lock_for.filter(|_| new.lock_for != current.lock_for) {
            check_lock_period(&principal, period)?;
        }
        // An etag for a later version would let the update replace settings that it was not compared with.
        if matches!(principal, Principal::Operator(_)) && (modified > current.modified || keeps_less(&new, &current)) {
            let action = "change what a schedule covers or when it runs, lower its retention or its lock period, or pause one that locks";
            return Err(admin_only(action).into());
        }
        if new.path != current.path {
            self.check_directory(&new).await?;
            if new.retention != Retention::default() {
                wire::warning::add(text!(
                    "its snapshots of {} will expire as new ones are taken. To keep them, lock them, or delete the schedule and create another",
                    Span::path(current.path.as_deref().unwrap_or("/")),
                ));
            }
        }
        let update = ScheduleOperation::Update(SnapshotSchedule { modified, ..new });
        self.daemon.member()?.state.propose_for(principal, Operation::Schedule(update)).await?;
        self.stored_schedule(&name).await
    }

    async fn delete(&self, request: Request<v1::DeleteScheduleRequest>) -> RpcResult<v1::DeleteScheduleResponse> {
        let principal = principal(&request)?;
        let name = request.into_inner().name;
        if matches!(principal, Principal::Operator(_)) && self.find_schedule(&name).await?.lock_for.is_some() {
            return Err(admin_only("delete a schedule that locks its snapshots").into());
        }
        let delete = ScheduleOperation::Delete { name };
        self.daemon.member()?.state.propose_for(principal, Operation::Schedule(delete)).await?;
        Ok(Response::new(v1::DeleteScheduleResponse {}))
    }

    async fn list(&self, request: Request<v1::ListSchedulesRequest>) -> RpcResult<v1::ListSchedulesResponse> {
        let page = Page::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        let mut schedules = self.daemon.member()?.state.read(|view| view.snapshot_schedules()).await?;
        let next_page_token = page.select(&mut schedules, |schedule| schedule.name.clone());
        let schedules = schedules.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListSchedulesResponse { schedules, next_page_token }))
    }

    async fn status(&self, request: Request<v1::ScheduleStatusRequest>) -> RpcResult<v1::ScheduleStatusResponse> {
        let now = self.daemon.platform.wall();
        let mut response = v1::ScheduleStatusResponse::default();
        for status in self.daemon.member()?.state.read(move |view| ScheduleStatus::all(&view, now)).await? {
            let list = if status.is_policy() { &mut response.policies } else { &mut response.snapshot_schedules };
            list.push(status.into());
        }
        let failed = |error: backup::PlanError| Failure::explained(error.kind(), ErrorCode::Exposure, error.explain());
        response.exposures =
            self.daemon.member()?.state.read(move |view| backup::exposures(&view, now).map_err(failed)).await?;
        Ok(Response::new(Redaction::of(&request).schedules(response)))
    }
}

const fn counts(Retention { last, hourly, daily, weekly, monthly, yearly }: Retention) -> [u32; 6] {
    [last, hourly, daily, weekly, monthly, yearly]
}

/// Returns whether snapshots might go sooner under `new`. More frequent ones displace older ones, and so do those of another path.
fn keeps_less(new: &SnapshotSchedule, old: &SnapshotSchedule) -> bool {
    let keeps_all = |schedule: &SnapshotSchedule| schedule.retention == Retention::default();
    let lowers_a_count = counts(new.retention).into_iter().zip(counts(old.retention)).any(|(new, old)| new < old);
    new.schedule.expression != old.schedule.expression
        || new.schedule.timezone != old.schedule.timezone
        || new.path != old.path
        || new.lock_for < old.lock_for
        || old.lock_for.is_some() && new.schedule.paused && !old.schedule.paused
        || !keeps_all(new) && (keeps_all(old) || lowers_a_count)
}

fn validated(message: v1::SnapshotSchedule) -> Result<SnapshotSchedule, Failure> {
    let mut new = SnapshotSchedule::try_from(message)?;
    let path = new.path.as_deref().map(str::parse::<policy::RootPath>).transpose().map_err(invalid_setting)?;
    new.path = path.map(|path| path.0).filter(|path| path != "/");
    schedule::validate_name(&new.name)
        .and(schedule::validate(&new.schedule))
        .map_err(|error| wire::refused_setting(error.explain()))?;
    let missing = || invalid_setting("a snapshot schedule needs an expression such as '@every 1h'");
    new.schedule.expression.is_some().then_some(new).ok_or_else(missing)
}
