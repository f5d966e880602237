//! The jobs that restore a file or tree from a snapshot, to a new path or in place. Each is a client of its own node, like
//! the gateway.

use client::{Client, ClientError, FilePath, Session};
use cluster::{ClusterError, ReplicatedState};
use control::job::{JobError, JobKind, Progress};
use import::Provenance;
use namespace::View;
use runtime::{OnError, Tasks, blocking};
use serde::{Deserialize, Serialize};
use types::{Action, ErrorKind, FileKind, Lin, Operation, OperationError, SnapshotId, path_components};
use wire::v1::{self, RestoreJob, RestorePhase, restore_job};
use wire::{Failure, JobName};

use crate::SnapshotRestorer;
use crate::copy::{Restored, TreeCopy};
use crate::settings::reattach;

/// Directory entries or sessions that are read at once.
const PAGE: usize = 1024;

/// Another attempt continues in what the earlier ones have created.
#[derive(Serialize, Deserialize)]
pub struct SnapshotRestore {
    pub(crate) snapshot: SnapshotId,
    pub(crate) snapshot_name: String,
    pub(crate) path: Vec<u8>,
    pub(crate) destination: Vec<u8>,
    /// Unique to the job, so that an attempt finds the sessions of the earlier ones.
    pub(crate) session_label: String,
}

/// Closes the session of an attempt that is dropped, which would otherwise keep the snapshot until it expires.
pub struct CloseOnDrop<'a>(Option<Session>, &'a Tasks);

impl CloseOnDrop<'_> {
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
        let result = Box::pin(self.restore(&session, &restorer.state, progress)).await;
        guard.close().await;
        let (Restored { counts, failed, failures }, warnings) = result?;
        let path = v1::RestorePath {
            path: self.path.clone().into(),
            destination: self.destination.clone().into(),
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
            warnings,
            ..RestoreJob::default()
        })
    }
}

impl SnapshotRestore {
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

    /// The session of a lost node would keep the snapshot until it expires. Closing it also fences a node that is only cut off.
    async fn close_earlier_sessions(&self, state: &ReplicatedState) -> Result<(), ClusterError> {
        let mut after = None;
        loop {
            let sessions = state.read(move |view| view.sessions(after, PAGE)).await?;
            let Some(last) = sessions.last() else { return Ok(()) };
            after = Some(last.id);
            for earlier in sessions.iter().filter(|session| session.label == self.session_label) {
                match state.propose(Operation::CloseSession { session: earlier.id }).await {
                    Ok(_) | Err(ClusterError::Operation(OperationError::NoSession { .. })) => {}
                    Err(error) => return Err(error),
                }
            }
        }
    }

    /// Also returns what came back with the directories.
    async fn restore(
        &self,
        session: &Session,
        state: &ReplicatedState,
        progress: &Progress,
    ) -> Result<(Restored, Vec<String>), JobError> {
        let parse = |path: &[u8]| FilePath::new(path.to_vec()).map_err(|error| job_error(error.into()));
        let source = parse(&self.path)?;
        let destination = parse(&self.destination)?;
        let snapshot = self.snapshot;
        let start = TreeCopy::start(session, snapshot, &source, &destination, progress.is_repeated());
        let mut restore = Box::pin(start).await.map_err(job_error)?;

        progress.begin("scanning");
        let root = session.client().find_in_snapshot(&source, snapshot).await.map_err(job_error)?;
        let view = state.read(move |head| head.at(snapshot)).await.map_err(Failure::from)?;
        progress.begin_transfer("cloning", measure(view.clone(), root).await.map_err(Failure::from)?);
        while Box::pin(restore.step()).await.map_err(job_error)? {
            progress.set_bytes(restore.restored().counts.bytes);
        }
        let mut reattached = Vec::new();
        if path_components(&self.path).eq(path_components(&self.destination)) {
            reattached = reattach(state, Provenance::Snapshot(view), &self.path).await.map_err(Failure::from)?;
        }
        Ok((restore.restored().clone(), reattached))
    }
}

/// Returns the total length of the files below `root`. Reads a page at a time, so that it can be cancelled.
async fn measure(view: View, root: Lin) -> Result<u64, ClusterError> {
    let mut bytes = 0_u64;
    let mut directories = vec![(root, None)];
    while let Some((directory, after)) = directories.pop() {
        let view = view.clone();
        let (length, pending) = blocking(move || {
            let mut length = 0_u64;
            let mut pending = Vec::new();
            if view.attributes(directory)?.kind != FileKind::Directory {
                return Ok((length, pending));
            }
            let entries = view.read_directory(directory, after.as_ref(), PAGE)?;
            pending.extend(entries.get(PAGE - 1).map(|last| (directory, Some(last.name.clone()))));
            for entry in entries {
                match entry.kind {
                    FileKind::Directory => pending.push((entry.lin, None)),
                    FileKind::File => length = length.saturating_add(view.attributes(entry.lin)?.size),
                    _ => {}
                }
            }
            Ok::<_, ClusterError>((length, pending))
        })
        .await?;
        bytes = bytes.saturating_add(length);
        directories.extend(pending);
    }
    Ok(bytes)
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub fn job_error(error: ClientError) -> JobError {
    if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NotLeader)
        || matches!(error, ClientError::SessionExpired { .. })
    {
        return JobError::Interrupted(error.to_string());
    }
    JobError::Failed(Failure::new(error.kind(), error.code(), error.to_string()))
}
