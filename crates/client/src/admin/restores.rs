//! Jobs that restore from a repository into the cluster.

use wire::{Connection, v1};

use crate::connection::router::TimeoutClass;
use crate::{Client, ClientError};

impl Client {
    /// Starts a restore job, or returns an equal one that has not been acknowledged.
    ///
    /// # Errors
    /// `Conflict` if a recovery's cluster is not empty; `AlreadyExists` if the destination of a path exists.
    pub async fn start_restore(&self, request: v1::StartRestoreRequest) -> Result<v1::RestoreJob, ClientError> {
        let send = |to: Connection| {
            let request = request.clone();
            async move { to.restores().start(request).await }
        };
        self.router().call_within(TimeoutClass::Long, "start the restore", send).await
    }

    /// Lists running and recent restore jobs, newest first.
    pub async fn restores(&self) -> Result<Vec<v1::RestoreJob>, ClientError> {
        let send = |to: Connection| async move { to.restores().list(v1::ListRestoresRequest {}).await };
        Ok(self.router().call("list the restore jobs", send).await?.jobs)
    }

    /// Records that the result of a restore job was reported, so that an equal request starts a new one.
    ///
    /// # Errors
    /// `NotFound` if the job does not exist.
    pub async fn acknowledge_restore(&self, job: u64) -> Result<v1::RestoreJob, ClientError> {
        let request = v1::AcknowledgeRestoreRequest { job };
        let send = |to: Connection| async move { to.restores().acknowledge(request).await };
        self.router().call("acknowledge the restore job", send).await
    }
}
