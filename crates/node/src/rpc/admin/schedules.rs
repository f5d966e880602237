//! The `Schedules` service: manages snapshot schedules and reports the status of all schedules.

use backup::scheduler::ScheduleStatus;
use tonic::{Request, Response, Status};
use types::{Operation, ScheduleOperation, SnapshotSchedule};
use wire::v1::schedules_server::Schedules;
use wire::{Failure, v1};

use crate::rpc::{idempotency_key, invalid_setting, principal, service};

service!(SchedulesService);

#[tonic::async_trait]
impl Schedules for SchedulesService {
    async fn create(
        &self,
        request: Request<v1::CreateScheduleRequest>,
    ) -> Result<Response<v1::CreateScheduleResponse>, Status> {
        let key = idempotency_key(&request.get_ref().request_id)?;
        let principal = principal(&request)?;
        let create = ScheduleOperation::Create(validated(request.into_inner().schedule)?);
        key.scope(self.daemon.member()?.state.propose_for(principal, Operation::Schedule(create))).await?;
        Ok(Response::new(v1::CreateScheduleResponse {}))
    }

    async fn update(
        &self,
        request: Request<v1::UpdateScheduleRequest>,
    ) -> Result<Response<v1::UpdateScheduleResponse>, Status> {
        let principal = principal(&request)?;
        let update = ScheduleOperation::Update(validated(request.into_inner().schedule)?);
        self.daemon.member()?.state.propose_for(principal, Operation::Schedule(update)).await?;
        Ok(Response::new(v1::UpdateScheduleResponse {}))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteScheduleRequest>,
    ) -> Result<Response<v1::DeleteScheduleResponse>, Status> {
        let principal = principal(&request)?;
        let delete = ScheduleOperation::Delete { name: request.into_inner().name };
        self.daemon.member()?.state.propose_for(principal, Operation::Schedule(delete)).await?;
        Ok(Response::new(v1::DeleteScheduleResponse {}))
    }

    async fn list(&self, _: Request<v1::ListSchedulesRequest>) -> Result<Response<v1::ListSchedulesResponse>, Status> {
        let schedules = self.daemon.member()?.state.read(|view| view.snapshot_schedules()).await?;
        Ok(Response::new(v1::ListSchedulesResponse { schedules: schedules.into_iter().map(Into::into).collect() }))
    }

    async fn status(
        &self,
        _: Request<v1::ScheduleStatusRequest>,
    ) -> Result<Response<v1::ScheduleStatusResponse>, Status> {
        let now = self.daemon.platform.wall();
        let mut response = v1::ScheduleStatusResponse::default();
        for status in self.daemon.member()?.state.read(move |view| ScheduleStatus::all(&view, now)).await? {
            let list = if status.is_policy() { &mut response.policies } else { &mut response.snapshot_schedules };
            list.push(status.into());
        }
        let failed = |error: backup::PlanError| Failure::new(error.kind(), "exposure", error.to_string());
        response.exposures =
            self.daemon.member()?.state.read(move |view| backup::exposures(&view, now).map_err(failed)).await?;
        Ok(Response::new(response))
    }
}

fn validated(message: Option<v1::SnapshotSchedule>) -> Result<SnapshotSchedule, Failure> {
    let new = SnapshotSchedule::from(message.unwrap_or_default());
    schedule::validate_name(&new.name).and(schedule::validate(&new.schedule)).map_err(invalid_setting)?;
    match new.schedule.expression {
        Some(_) => Ok(new),
        None => Err(invalid_setting("a snapshot schedule needs an expression such as '@every 1h'")),
    }
}
