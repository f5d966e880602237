//! Calls of the `Schedules` service.

use types::SnapshotSchedule;
use wire::v1;

use super::checked;
use crate::{Client, ClientError};

impl Client {
    /// Creates a snapshot schedule.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is taken; `InvalidRequest` for a bad expression or time zone.
    pub async fn create_snapshot_schedule(&self, schedule: SnapshotSchedule) -> Result<(), ClientError> {
        let request = v1::CreateScheduleRequest { schedule: Some(schedule.into()), ..Default::default() };
        call!(self, "create the snapshot schedule", schedules.create(request)).await.map(drop)
    }

    /// Returns a snapshot schedule by name.
    pub async fn snapshot_schedule(&self, name: &str) -> Result<SnapshotSchedule, ClientError> {
        let action = "get the snapshot schedule";
        checked(
            action,
            call!(self, action, schedules.get(v1::GetScheduleRequest { name: name.into() })).await?.try_into(),
        )
    }

    /// Replaces all settings of the snapshot schedule with the same name.
    ///
    /// # Errors
    /// `Conflict` if it has been changed since [`SnapshotSchedule::modified`].
    pub async fn update_snapshot_schedule(&self, schedule: SnapshotSchedule) -> Result<(), ClientError> {
        let request =
            v1::UpdateScheduleRequest { schedule: Some(schedule.into()), update_mask: Some(wire::mask(&["*"])) };
        call!(self, "update the snapshot schedule", schedules.update(request)).await.map(drop)
    }

    /// Lists the snapshot schedules by name.
    pub async fn snapshot_schedules(&self) -> Result<Vec<SnapshotSchedule>, ClientError> {
        let action = "list the snapshot schedules";
        let response = all_pages!(self, action, schedules.list(ListSchedulesRequest).schedules);
        checked(action, wire::each(response.schedules))
    }

    /// Returns the health, last success and next run of every policy and snapshot schedule.
    pub async fn schedule_status(&self) -> Result<v1::ScheduleStatusResponse, ClientError> {
        call!(self, "read the status of schedules", schedules.status(v1::ScheduleStatusRequest {})).await
    }

    rpcs! {
        /// Deletes a snapshot schedule and keeps its snapshots.
        ///
        /// # Errors
        /// `NotFound` if there is no such schedule.
        delete_snapshot_schedule(DeleteScheduleRequest) -> DeleteScheduleResponse = schedules.delete, "delete the snapshot schedule";
    }
}
