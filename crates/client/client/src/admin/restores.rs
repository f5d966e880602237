//! Jobs that restore from a repository or a snapshot into the cluster.

use types::SnapshotId;
use wire::v1;

use crate::file::restore_paths::check_destination;
use crate::{Client, FilePath, Result};

/// What a restore does with the files that are at its destination. Those that its source lacks always stay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExistingFiles {
    /// The destination must not exist.
    #[default]
    Refuse,
    /// They stay, and only what is missing is added. This also continues a restore that has stopped.
    Skip,
    /// Those that differ are replaced, after a snapshot.
    Replace,
}

impl ExistingFiles {
    /// Combines the two fields of a request, or the two options of a command. Skipping takes precedence, since it loses nothing.
    pub const fn of(overwrite: bool, skip_existing: bool) -> Self {
        match (overwrite, skip_existing) {
            (_, true) => Self::Skip,
            (true, false) => Self::Replace,
            (false, false) => Self::Refuse,
        }
    }
}

impl Client {
    /// Makes a standby discard the changes of its test, and follow again. Returns its job.
    ///
    /// # Errors
    /// `Conflict` if the cluster is not a standby, or is being promoted.
    pub async fn end_test(&self) -> Result<v1::Job> {
        let request = v1::EndTestRequest {};
        call!(self, "end the test", restores.end_test(request), Long, or_locally).await
    }

    /// Starts a job that makes `path` equal to its version in a snapshot. `options` has the other fields of the request.
    ///
    /// # Errors
    /// `NotFound` if the snapshot lacks the path; `InvalidRequest` if it leads through a symbolic link or `..`; `Conflict` if
    /// the file audit, which an undo needs, has a gap.
    pub async fn start_rollback(
        &self,
        snapshot: SnapshotId,
        path: &FilePath,
        options: v1::StartRollbackRequest,
    ) -> Result<v1::Job> {
        // A mistyped path should not leave a failed job behind.
        self.find_in_snapshot(path, snapshot).await?;
        let (action, path) = match (options.changed_by.as_str(), options.changed_from.as_str()) {
            ("", "") => ("start the rollback", path.clone()),
            _ => ("start the undo", path.absolute()),
        };
        let request =
            v1::StartRollbackRequest { snapshot: snapshot.0, path: path.as_bytes().to_vec().into(), ..options };
        call!(self, action, restores.start_rollback(request)).await
    }

    /// Starts a job that restores `source` of a snapshot as `destination`.
    ///
    /// # Errors
    /// `NotFound` if the snapshot lacks the source; `AlreadyExists` if the destination exists; `InvalidRequest` if either
    /// path leads through a symbolic link or `..`, or the destination contains `.snapshot`.
    pub async fn start_snapshot_restore(
        &self,
        snapshot: SnapshotId,
        source: &FilePath,
        destination: &FilePath,
        existing: ExistingFiles,
    ) -> Result<v1::Job> {
        // The job checks again, but a mistyped path should not leave a failed job behind.
        self.find_in_snapshot(source, snapshot).await?;
        if existing == ExistingFiles::Refuse {
            check_destination(self, destination).await?;
        }
        let request = v1::StartFromSnapshotRequest {
            snapshot: snapshot.0,
            path: source.as_bytes().to_vec().into(),
            destination: destination.as_bytes().to_vec().into(),
            overwrite: existing == ExistingFiles::Replace,
            skip_existing: existing == ExistingFiles::Skip,
        };
        call!(self, "start the restore", restores.start_from_snapshot(request)).await
    }

    rpcs! {
        /// Starts a restore job, or returns an equal one that is running.
        ///
        /// # Errors
        /// `Conflict` if a recovery's cluster is not empty; `AlreadyExists` if the destination of a path exists.
        start_restore(StartRestoreRequest) -> Job = restores.start, "start the restore", Long, or_locally;
        /// Starts the promotion of a standby, or makes a demoted cluster writable again.
        ///
        /// # Errors
        /// `Conflict` if the cluster is the primary or cannot reach the newest recovery point; `Denied` if it cannot write to the site.
        promote(PromoteRequest) -> PromoteResponse = restores.promote, "promote the cluster", Long, or_locally;
        /// Makes the primary read-only.
        ///
        /// # Errors
        /// `Conflict` if the cluster is not the primary, has no policy or is restoring files. Without `force`, also if a mount does
        /// not answer.
        demote(DemoteRequest) -> DemoteResponse = restores.demote, "demote the cluster", Long;
    }
}
