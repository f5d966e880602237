//! The job that makes a path equal to its version in a snapshot.
//!
//! It checks the quotas, takes the snapshot that undoes it, removes what differs, and restores what is then missing. Removing
//! first keeps the usage below the larger of the old and the new. An interrupted attempt leaves entries missing, which the
//! next one finds by comparing again.

use client::{FilePath, Restored, Session};
use cluster::{ClusterError, ReplicatedState};
use control::job::{JobError, JobKind, Progress};
use namespace::View;
use runtime::blocking;
use serde::{Deserialize, Serialize};
use types::{Action, Change, ErrorKind, Lin, Operation};
use wire::Failure;
use wire::v1::RollbackJob;

use super::comparison::{Comparison, Steps};
use super::{SnapshotRestore, SnapshotRestorer, job_error};

#[derive(Serialize, Deserialize)]
pub struct Rollback {
    /// Its destination is its path.
    pub restore: SnapshotRestore,
    /// The name of the snapshot to take first. Unique to the job, so that all attempts share one.
    pub undo_snapshot: String,
    pub dry_run: bool,
}

impl JobKind for Rollback {
    const NAME: &'static str = "snapshot-rollback";
    const ACTION: Action = Action::RestoreSnapshot;

    type Context = SnapshotRestorer;
    type Report = RollbackJob;

    fn subject(&self) -> String {
        self.restore.subject()
    }

    fn is_partial(report: &RollbackJob) -> bool {
        report.failed > 0
    }

    async fn run(&self, restorer: &SnapshotRestorer, progress: &Progress) -> Result<RollbackJob, JobError> {
        let (session, guard) = Box::pin(self.restore.open_session(restorer, progress)).await?;
        let result = Box::pin(self.roll_back(&session, &restorer.state, progress)).await;
        guard.close().await;
        Ok(RollbackJob {
            snapshot: self.restore.snapshot_name.clone(),
            path: self.restore.path.clone().into(),
            dry_run: self.dry_run,
            ..result?
        })
    }
}

/// Both versions of the path.
#[derive(Clone)]
struct Versions {
    saved: View,
    live: View,
    path: FilePath,
    /// The inode at the path in the snapshot.
    source: Lin,
}

impl Versions {
    async fn compare(&self) -> Result<Comparison, Failure> {
        let Self { saved, live, path, source } = self.clone();
        Ok(blocking(move || Comparison::start(saved, live, &path, source)).await?)
    }
}

/// Advances a comparison on a blocking thread.
async fn advance(mut comparison: Comparison) -> Result<(Comparison, Option<Steps>), Failure> {
    Ok(blocking(move || comparison.advance().map(|steps| (comparison, steps))).await?)
}

impl Rollback {
    async fn roll_back(
        &self,
        session: &Session,
        state: &ReplicatedState,
        progress: &Progress,
    ) -> Result<RollbackJob, JobError> {
        let snapshot = self.restore.snapshot;
        let path = FilePath::new(self.restore.path.clone()).map_err(|error| job_error(error.into()))?;
        session.pin_snapshot(snapshot, "rollback").await.map_err(job_error)?;
        let source = session.client().find_in_snapshot(&path, snapshot).await.map_err(job_error)?;

        progress.begin("comparing");
        state.flush_holders().await.map_err(Failure::from)?;
        let live = state.read(Ok::<_, ClusterError>).await.map_err(Failure::from)?;
        let saved = live.at(snapshot).map_err(ClusterError::from).map_err(Failure::from)?;
        let versions = Versions { saved, live, path, source };
        let report = Box::pin(plan(&versions)).await?;
        let is_equal = report.added + report.removed + report.modified == 0;
        // An earlier attempt may have done all the work, and its snapshot must still be reported.
        if self.dry_run || (is_equal && !progress.is_repeated()) {
            return Ok(report);
        }

        // The comparison may have taken long enough for mounts to buffer more.
        state.flush_holders().await.map_err(Failure::from)?;
        let undo_snapshot = self.undo_snapshot.clone();
        let take = Operation::Change(Change::CreateSnapshot { name: undo_snapshot.clone() });
        match state.propose(take).await.map_err(Failure::from) {
            Err(failure) if failure.kind != ErrorKind::AlreadyExists => return Err(failure.into()),
            _ => {}
        }
        // What was written while the first comparison ran is rolled back too.
        let live = state.read(Ok::<_, ClusterError>).await.map_err(Failure::from)?;
        match Box::pin(self.apply(&Versions { live, ..versions }, session, progress)).await {
            Ok(report) => Ok(RollbackJob { undo_snapshot, ..report }),
            Err(JobError::Failed(failure)) => {
                let message = format!("{failure}; the state before the rollback is in snapshot {undo_snapshot}");
                Err(JobError::Failed(Failure { message, ..failure }))
            }
            Err(error) => Err(error),
        }
    }

    async fn apply(
        &self,
        versions: &Versions,
        session: &Session,
        progress: &Progress,
    ) -> Result<RollbackJob, JobError> {
        let snapshot = self.restore.snapshot;
        progress.begin("removing");
        let mut remover = session.restore_entries(snapshot, Default::default());
        let mut comparison = versions.compare().await?;
        let Comparison { mut report, kept, replaces_root, .. } = loop {
            let (rest, steps) = advance(comparison).await?;
            let Some(steps) = steps else { break rest };
            remover.remove(steps.removals).await.map_err(job_error)?;
            comparison = rest;
        };
        add_failures(&mut report, remover.restored());

        progress.begin("cloning");
        let path = &versions.path;
        let mut restore = match replaces_root {
            true => Box::pin(session.restore_from_snapshot(snapshot, path, path, false)).await.map_err(job_error)?,
            false => session.restore_entries(snapshot, kept),
        };
        // The views have not changed, so this comparison yields the same steps.
        let mut comparison = versions.compare().await?;
        loop {
            while Box::pin(restore.step()).await.map_err(job_error)? {
                progress.set_bytes(restore.restored().counts.bytes);
            }
            let (rest, Some(steps)) = advance(comparison).await? else { break };
            Box::pin(restore.add(&steps.additions)).await.map_err(job_error)?;
            for (source, copy, path) in steps.updates {
                Box::pin(restore.restore_metadata(source, copy, &path)).await.map_err(job_error)?;
            }
            comparison = rest;
        }
        add_failures(&mut report, restore.restored());
        Ok(report)
    }
}

/// Returns what a rollback would change. Fails if that would exceed a quota.
async fn plan(versions: &Versions) -> Result<RollbackJob, Failure> {
    let mut comparison = versions.compare().await?;
    loop {
        let (mut rest, steps) = advance(comparison).await?;
        if steps.is_none() {
            return Ok(blocking(move || rest.check_quotas().map(|()| rest.report)).await?);
        }
        comparison = rest;
    }
}

fn add_failures(report: &mut RollbackJob, restored: &Restored) {
    report.failed += restored.failed;
    report.failures.extend_from_slice(&restored.failures);
}
