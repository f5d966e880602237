//! The job that restores a file or tree from a snapshot: to a new path, or into one that exists.
//!
//! The job connects to its own node as a client and works in a session, which pins the snapshot. If its node is lost,
//! another node runs a new attempt. The rollback job opens its session in the same way.

use client::{Client, ClientError, FilePath, Session};
use cluster::{ClusterError, ReplicatedState};
use control::job::{JobError, JobKind, Progress};
use import::Provenance;
use runtime::{OnError, Tasks};
use serde::{Deserialize, Serialize};
use types::problem::Problem;
use types::{Action, ErrorKind, Operation, OperationError, SnapshotId, path_components};
use wire::v1::{self, RestoreJob, RestorePhase, RollbackJob, restore_job};
use wire::{Failure, JobName};

use crate::copy::{Restored, TreeCopy};
use crate::settings::reattach;
use crate::survey::Survey;
use crate::{Rollback, Safeguards, SnapshotRestorer};

/// The stored parameters of a job that restores a path of a snapshot. A repeated attempt keeps the files that earlier
/// attempts have restored, and adds the rest.
#[derive(Clone, Serialize, Deserialize)]
pub struct SnapshotRestore {
    pub(crate) snapshot: SnapshotId,
    pub(crate) snapshot_name: String,
    /// The file or directory to restore, as an absolute path in the snapshot.
    pub(crate) path: Vec<u8>,
    /// The absolute path that the restored copy gets.
    pub(crate) destination: Vec<u8>,
    /// The label of the job's client sessions. It is unique to the job, so that an attempt can find and close the
    /// sessions of earlier attempts.
    pub(crate) session_label: String,
    /// Set if the destination may exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) merge: Option<Merge>,
}

/// How a restore treats the files at its destination. Those that the snapshot lacks always stay.
#[derive(Clone, Serialize, Deserialize)]
pub enum Merge {
    /// They stay as they are.
    Skip,
    /// Those that differ are replaced, after a snapshot with this name has been taken.
    Replace { undo_snapshot: String },
}

/// What a restore has done.
struct Outcome {
    restored: Restored,
    /// The notes on permissions, and a message for each export, quota or placement rule that is back with its directory.
    warnings: Vec<Problem>,
    /// Set if the destination was allowed to exist.
    changes: Option<v1::InPlaceChanges>,
}

/// What one attempt of a job works with.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    pub session: &'a Session,
    pub state: &'a ReplicatedState,
    pub progress: &'a Progress,
}

/// Closes the client session if the attempt is cancelled. An open session would keep the snapshot pinned until it
/// expires.
pub struct CloseOnDrop<'a>(Option<Session>, &'a Tasks);

impl CloseOnDrop<'_> {
    /// Closes the session now. If that fails, dropping the guard tries again in the background.
    pub async fn close(mut self) {
        if let Some(session) = self.0.clone()
            && session.close().await.is_ok()
        {
            self.0 = None;
        }
    }
}

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.0.take() {
            self.1.spawn("close session", OnError::Log, session.close());
        }
    }
}

impl JobKind for SnapshotRestore {
    const NAME: &'static str = JobName::SNAPSHOT_RESTORE;
    const ACTION: Action = Action::RestoreSnapshot;

    type Context = SnapshotRestorer;
    type Report = RestoreJob;

    fn subject(&self) -> String {
        String::from_utf8_lossy(&self.destination).into_owned()
    }

    fn is_partial(report: &RestoreJob) -> bool {
        report.failed > 0
    }

    async fn run(&self, restorer: &SnapshotRestorer, progress: &Progress) -> Result<RestoreJob, JobError> {
        let (session, guard) = Box::pin(self.open_session(restorer, progress)).await?;
        let attempt = Attempt { session: &session, state: &restorer.state, progress };
        let result = match &self.merge {
            None => Box::pin(self.restore(attempt)).await,
            Some(merge) => Box::pin(self.merge(merge, attempt)).await,
        };
        guard.close().await;
        let Outcome { restored: Restored { counts, failed, failures }, warnings, changes } = result?;
        let destination = self.destination.clone().into();
        let path = v1::RestorePath {
            path: self.path.clone().into(),
            destination,
            overwrite: matches!(self.merge, Some(Merge::Replace { .. })),
            skip_existing: matches!(self.merge, Some(Merge::Skip)),
            ..v1::RestorePath::default()
        };
        Ok(RestoreJob {
            url: format!("snapshot {}", self.snapshot_name),
            scope: Some(restore_job::Scope::Path(path)),
            phase: RestorePhase::Finished.into(),
            restored: Some(counts),
            total: Some(counts),
            failed,
            failures,
            changes,
            warnings: warnings.into_iter().map(|warning| warning.or_code(wire::ErrorCode::Warning).into()).collect(),
            ..RestoreJob::default()
        })
    }
}

impl SnapshotRestore {
    /// Opens the client session of this attempt, after closing those of earlier attempts.
    pub(crate) async fn open_session<'a>(
        &self,
        restorer: &'a SnapshotRestorer,
        progress: &Progress,
    ) -> Result<(Session, CloseOnDrop<'a>), JobError> {
        let client = Client::connect(restorer.client.clone()).await.map_err(job_error)?;
        if progress.is_repeated() {
            self.close_earlier_sessions(&restorer.state).await.map_err(Failure::from)?;
        }
        let session = client.open_session(&self.session_label).await.map_err(job_error)?;
        Ok((session.clone(), CloseOnDrop(Some(session), &restorer.client.tasks)))
    }

    /// Closes the sessions that earlier attempts of this job have left open, which would keep the snapshot pinned until
    /// they expire. This also stops an earlier attempt that still runs on a partitioned node from making further
    /// changes.
    async fn close_earlier_sessions(&self, state: &ReplicatedState) -> Result<(), ClusterError> {
        let label = self.session_label.clone();
        for earlier in state.read(move |view| view.find_sessions(|session| session.label == label)).await? {
            match state.propose(Operation::CloseSession { session: earlier.id }).await {
                Ok(_) | Err(ClusterError::Operation(OperationError::NoSession { .. })) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Restores into a destination that may exist, as a rollback that removes nothing.
    async fn merge(&self, merge: &Merge, attempt: Attempt<'_>) -> Result<Outcome, JobError> {
        let destination = parse(&self.destination)?;
        if self.is_elsewhere() && destination.last().is_some() {
            destination.split_destination().map_err(|error| job_error(error.into()))?;
        }
        let undo_snapshot =
            if let Merge::Replace { undo_snapshot } = merge { undo_snapshot.clone() } else { String::new() };
        let rollback = Rollback {
            restore: self.clone(),
            undo_snapshot,
            dry_run: false,
            changed_by: None,
            restores_permissions: false,
        };
        let (report, counts) = Box::pin(rollback.roll_back(attempt)).await?;
        let RollbackJob { changes, failed, failures, permission_notes, reattached, .. } = report;
        let warnings =
            permission_notes.into_iter().map(Problem::from).chain(reattached.into_iter().map(Problem::opaque));
        Ok(Outcome { restored: Restored { counts, failed, failures }, warnings: warnings.collect(), changes })
    }

    /// Returns whether the files return to another path than they had.
    pub(crate) fn is_elsewhere(&self) -> bool {
        path_components(&self.path).ne(path_components(&self.destination))
    }

    /// Copies the tree to a new path.
    async fn restore(&self, attempt: Attempt<'_>) -> Result<Outcome, JobError> {
        let Attempt { session, state, progress } = attempt;
        let source = parse(&self.path)?;
        let destination = parse(&self.destination)?;
        let snapshot = self.snapshot;
        let safeguards = Box::new(Safeguards::new(state, self, false).await.map_err(job_error)?);
        let start = TreeCopy::start(session, snapshot, &source, &destination, progress.is_repeated(), Some(safeguards));
        let mut restore = Box::pin(start).await.map_err(job_error)?;

        progress.begin("scanning");
        let root = session.client().find_in_snapshot(&source, snapshot).await.map_err(job_error)?;
        let view = state.read(move |head| head.at_covered(snapshot)).await.map_err(Failure::from)?;
        let survey = Box::pin(Survey::of(state, snapshot, root, source)).await.map_err(Failure::from)?;
        progress.begin_transfer("cloning", survey.bytes);
        while Box::pin(restore.step()).await.map_err(job_error)? {
            progress.set_bytes(restore.restored().counts.bytes);
        }
        let mut messages = Vec::new();
        if let Some(safeguards) = restore.safeguards.take() {
            messages = safeguards.notes.lines();
            messages.extend(safeguards.attached.into_iter().map(Problem::opaque));
        }
        if !self.is_elsewhere() {
            let top = restore.created_parent.take().unwrap_or(destination);
            let reattached =
                reattach(state, Provenance::Snapshot(view), top.as_bytes()).await.map_err(Failure::from)?;
            messages.extend(reattached.into_iter().map(Problem::opaque));
        }
        let mut restored = restore.restored().clone();
        restored.failed += survey.failed;
        restored.failures.extend(survey.failures);
        Ok(Outcome { restored, warnings: messages, changes: None })
    }
}

pub fn parse(path: &[u8]) -> Result<FilePath, JobError> {
    FilePath::new(path.to_vec()).map_err(|error| job_error(error.into()))
}

/// Converts a client error. An outage or an expired session only interrupts the job, which is then attempted again; any
/// other error fails it.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub fn job_error(error: ClientError) -> JobError {
    if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NotLeader)
        || matches!(error, ClientError::SessionExpired { .. })
    {
        return JobError::Interrupted(error.to_string());
    }
    JobError::Failed(Failure::explained(error.kind(), error.code(), error.explain()))
}
