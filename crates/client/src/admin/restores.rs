//! Jobs that restore from a repository or a snapshot into the cluster.

use types::SnapshotId;
use wire::v1;

use crate::file::restore_paths::check_destination;
use crate::{Client, ClientError, FilePath};

impl Client {
    /// Starts a restore job, or returns an equal one that is running.
    ///
    /// # Errors
    /// `Conflict` if a recovery's cluster is not empty; `AlreadyExists` if the destination of a path exists.
    pub async fn start_restore(&self, request: v1::StartRestoreRequest) -> Result<v1::Job, ClientError> {
        call!(self, "start the restore", restores.start(request), Long).await
    }

    /// Starts a job that restores `source` of a snapshot as `destination`.
    ///
    /// # Errors
    /// As for [`Session::restore_from_snapshot`](crate::Session::restore_from_snapshot).
    pub async fn start_snapshot_restore(
        &self,
        snapshot: SnapshotId,
        source: &FilePath,
        destination: &FilePath,
    ) -> Result<v1::Job, ClientError> {
        // The job checks again, but a mistyped path should not leave a failed job behind.
        self.find_in_snapshot(source, snapshot).await?;
        check_destination(self, destination).await?;
        let request = v1::StartFromSnapshotRequest {
            snapshot: snapshot.0,
            path: source.as_bytes().to_vec().into(),
            destination: destination.as_bytes().to_vec().into(),
        };
        call!(self, "start the restore", restores.start_from_snapshot(request)).await
    }
}
