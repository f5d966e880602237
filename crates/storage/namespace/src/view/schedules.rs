//! Queries for schedules and their snapshots and jobs.

use types::{
    Job, Policy, PolicyId, Schedule, ScheduleId, ScheduledTask, Snapshot, SnapshotSchedule, SnapshotState, TargetId,
};

use super::View;
use crate::Destinations;
use crate::error::{Failure, Result};
use crate::schema::rows::SnapshotRow;
use crate::schema::tables::{Jobs, Policies, PolicyJobs, ScheduleStates, SnapshotSchedules, Snapshots};
use crate::storage::Read as _;

impl View {
    /// Returns the schedules of all policies, including on-demand ones, followed by all snapshot schedules.
    pub fn schedules(&self) -> Result<Vec<Schedule>> {
        let with_state = |id, name, spec, task| {
            let state = self.rows.row::<ScheduleStates>(&id)?.unwrap_or_default();
            Ok(Schedule { id, name, spec, task, state })
        };
        let backups = self.all::<Policies>()?.into_iter().map(|Policy { id, spec, targets, .. }| {
            let running = targets.iter().filter_map(|target| target.open_job).min();
            with_state(ScheduleId::from(id), spec.name, spec.schedule, ScheduledTask::Backup { policy: id, running })
        });
        let snapshots = self.rows.all::<SnapshotSchedules>().map(|row| {
            let (id, SnapshotSchedule { name, schedule, retention, .. }) = row?;
            with_state(id, name, schedule, ScheduledTask::Snapshot(retention))
        });
        backups.chain(snapshots).collect()
    }

    /// Returns the sites of a policy.
    pub fn destinations(&self, id: PolicyId) -> Result<Destinations, Failure> {
        Destinations::load(&*self.rows, id)
    }

    /// Returns the settings of all snapshot schedules.
    pub fn snapshot_schedules(&self) -> Result<Vec<SnapshotSchedule>> {
        self.all::<SnapshotSchedules>()
    }

    /// Returns the snapshots that a schedule still retains, newest first.
    pub fn scheduled_snapshots(&self, schedule: ScheduleId) -> Result<Vec<Snapshot>> {
        let is_retained = |row: &&SnapshotRow| {
            row.schedule == Some(schedule) && !row.is_released && row.snapshot.state == SnapshotState::Live
        };
        Ok(self.snapshot_table()?.rows.iter().rev().filter(is_retained).map(|row| row.snapshot.clone()).collect())
    }

    /// Returns a snapshot's date for retention, and how it came about.
    pub fn snapshot_date(&self, id: types::SnapshotId) -> Result<Option<(types::Timestamp, types::Circumstances)>> {
        Ok(self.rows.row::<Snapshots>(&id)?.map(|row| (row.date, row.circumstances)))
    }

    /// Returns the newest of a target's last 100 jobs that satisfies `predicate`.
    pub fn last_job(&self, target: TargetId, predicate: impl Fn(&Job) -> bool) -> Result<Option<Job>> {
        let rows: Vec<_> = self.rows.rows_of::<PolicyJobs>(target).collect::<Result<_, _>>()?;
        let job = |id| Ok(self.rows.row::<Jobs>(id)?.filter(&predicate));
        rows.iter().rev().find_map(|(key, _)| job(&key.job).transpose()).transpose()
    }
}
