//! Calls of the `Jobs` service.

use std::ops::ControlFlow;
use std::time::Duration;

use wire::{Connection, JobName, v1};

use crate::{Client, ClientError};

/// The delay before reconnecting to a job's stream, so that a node that is shutting down has time to exit.
const WATCH_PAUSE: Duration = Duration::from_millis(500);

impl Client {
    /// Returns a job.
    pub async fn job(&self, name: &JobName) -> Result<v1::Job, ClientError> {
        let send = |to: Connection| async move { to.jobs().get(v1::GetJobRequest { name: name.to_string() }).await };
        self.router().call("get the job", send).await
    }

    /// Lists one page of jobs, newest first.
    pub async fn jobs_page(&self, request: &v1::ListJobsRequest) -> Result<v1::ListJobsResponse, ClientError> {
        let send = |to: Connection| async move { to.jobs().list(request.clone()).await };
        self.router().call("list the jobs", send).await
    }

    /// Lists all jobs that `request` selects, newest first.
    pub async fn jobs(&self, mut request: v1::ListJobsRequest) -> Result<Vec<v1::Job>, ClientError> {
        let mut jobs = Vec::new();
        loop {
            let page = self.jobs_page(&request).await?;
            jobs.extend(page.jobs);
            if page.next_page_token.is_empty() {
                return Ok(jobs);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Lists the jobs that have not ended, or have problems.
    pub async fn unresolved_jobs(&self) -> Result<Vec<v1::Job>, ClientError> {
        self.jobs(v1::ListJobsRequest { unresolved: true, ..v1::ListJobsRequest::default() }).await
    }

    /// Calls `show` with each state of a job until the job ends or `show` breaks, and returns the last state.
    /// Reconnects as needed.
    pub async fn watch_job(
        &self,
        name: &JobName,
        mut show: impl FnMut(&v1::Job) -> ControlFlow<()>,
    ) -> Result<v1::Job, ClientError> {
        loop {
            let send =
                |to: Connection| async move { to.jobs().watch(v1::WatchJobRequest { name: name.to_string() }).await };
            let mut states = self.router().call("follow the job", send).await?;
            // A stream error means that the node went offline. The next call fails over or reports the error.
            while let Ok(Some(job)) = states.message().await {
                if job.has_ended() || show(&job).is_break() {
                    return Ok(job);
                }
            }
            self.shared.clock.sleep(WATCH_PAUSE).await;
        }
    }

    /// Cancels a job.
    ///
    /// # Errors
    /// `Conflict` if it has finished, or is a backup that has started to commit.
    pub async fn cancel_job(&self, name: &JobName) -> Result<v1::Job, ClientError> {
        let send =
            |to: Connection| async move { to.jobs().cancel(v1::CancelJobRequest { name: name.to_string() }).await };
        self.router().call("cancel the job", send).await
    }

    /// Accepts the outcome of a job, so that it no longer needs attention.
    ///
    /// # Errors
    /// `Conflict` if it is still running.
    pub async fn dismiss_job(&self, name: &JobName) -> Result<v1::Job, ClientError> {
        let send =
            |to: Connection| async move { to.jobs().dismiss(v1::DismissJobRequest { name: name.to_string() }).await };
        self.router().call("dismiss the job", send).await
    }
}
