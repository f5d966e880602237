//! Calls of the `Jobs` service.

use std::ops::ControlFlow;
use std::time::Duration;

use wire::{JobName, v1};

use crate::{Client, Result};

/// The delay before reconnecting to a job's stream, so that a node that is shutting down has time to exit.
const WATCH_PAUSE: Duration = Duration::from_millis(500);

impl Client {
    /// Returns a job.
    pub async fn job(&self, name: &JobName) -> Result<v1::Job> {
        call!(self, "get the job", jobs.get(v1::GetJobRequest { name: name.to_string() })).await
    }

    /// Lists all jobs that `request` selects, newest first.
    pub async fn jobs(&self, request: v1::ListJobsRequest) -> Result<Vec<v1::Job>> {
        Ok(all_pages!(self, "list the jobs", jobs.list(ListJobsRequest { ..request }).jobs).jobs)
    }

    /// Lists the jobs that have not ended, or have problems.
    pub async fn unresolved_jobs(&self) -> Result<Vec<v1::Job>> {
        self.jobs(v1::ListJobsRequest { unresolved: true, ..v1::ListJobsRequest::default() }).await
    }

    /// Calls `show` with each state of a job until the job ends or `show` breaks, and returns the last state.
    /// Reconnects as needed.
    pub async fn watch_job(
        &self,
        name: &JobName,
        mut show: impl FnMut(&v1::Job) -> ControlFlow<()>,
    ) -> Result<v1::Job> {
        loop {
            let mut states =
                call!(self, "follow the job", jobs.watch(v1::WatchJobRequest { name: name.to_string() })).await?;
            // A stream error means that the node went offline. The next call fails over or reports the error.
            while let Ok(Some(job)) = states.message().await {
                if job.has_ended() || show(&job).is_break() {
                    return Ok(job);
                }
            }
            self.shared.clock.sleep(WATCH_PAUSE).await;
        }
    }

    rpcs! {
        /// Lists one page of jobs, newest first.
        jobs_page(ListJobsRequest) -> ListJobsResponse = jobs.list, "list the jobs";
        /// Cancels a job.
        ///
        /// # Errors
        /// `Conflict` if it has finished, or is a backup that has started to commit.
        cancel_job(CancelJobRequest) -> Job = jobs.cancel, "cancel the job";
        /// Accepts the outcome of a job, so that it no longer needs attention.
        ///
        /// # Errors
        /// `Conflict` if it is still running.
        dismiss_job(DismissJobRequest) -> Job = jobs.dismiss, "dismiss the job";
    }
}
