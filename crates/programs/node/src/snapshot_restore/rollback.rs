//! The job that makes a path equal to its version in a snapshot.
//!
//! It checks the quotas and takes the snapshot that undoes it. Then it moves renamed directories back, restores what is missing or
//! differs, and only then removes what the snapshot lacks. Each name is replaced atomically, so an interrupted attempt leaves a mix
//! of both versions without a gap. The next one compares again.

use client::{FilePath, Restored, Session};
use cluster::leases::Holders;
use cluster::{ClusterError, ReplicatedState};
use control::job::{JobError, JobKind, Progress};
use import::in_place;
use namespace::View;
use runtime::blocking;
use serde::{Deserialize, Serialize};
use types::{Action, Change, ErrorKind, Lin, Operation, QuotaOperation};
use wire::Failure;
use wire::v1::RollbackJob;

use super::comparison::{Comparison, Matching, Steps};
use super::moves::{Mover, Moves};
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
    const ACTION: Action = Action::RollBack;

    type Context = SnapshotRestorer;
    type Report = RollbackJob;

    fn subject(&self) -> String {
        in_place::subject(&self.restore.path, self.dry_run)
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    fn is_partial(report: &RollbackJob) -> bool {
        report.failed > 0
    }

    async fn run(&self, restorer: &SnapshotRestorer, progress: &Progress) -> Result<RollbackJob, JobError> {
        let (session, guard) = Box::pin(self.restore.open_session(restorer, progress)).await?;
        let result = Box::pin(self.roll_back(&session, &restorer.state, progress)).await;
        guard.close().await;
        result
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
    async fn compare(&self, matching: Matching) -> Result<Comparison, Failure> {
        let Self { saved, live, path, source } = self.clone();
        Ok(blocking(move || Comparison::start(saved, live, &path, source, matching)).await?)
    }

    /// Runs a comparison to its end, and discards the steps.
    async fn survey(&self, matching: Matching) -> Result<Comparison, Failure> {
        let mut comparison = self.compare(matching).await?;
        loop {
            let (rest, steps) = advance(comparison).await?;
            if steps.is_none() {
                return Ok(rest);
            }
            comparison = rest;
        }
    }
}

/// Advances a comparison on a blocking thread.
async fn advance(mut comparison: Comparison) -> Result<(Comparison, Option<Steps>), Failure> {
    Ok(blocking(move || comparison.advance().map(|steps| (comparison, steps))).await?)
}

impl Rollback {
    /// Returns the lease holders whose changes the rollback would replace.
    pub fn holders(&self) -> Holders {
        Holders::OnPaths(vec![self.restore.path.clone()])
    }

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
        state.flush_holders(self.holders()).await.map_err(Failure::from)?;
        let live = state.read(Ok::<_, ClusterError>).await.map_err(Failure::from)?;
        let saved = live.at(snapshot).map_err(ClusterError::from).map_err(Failure::from)?;
        let versions = Versions { saved, live, path, source };
        let mut plan = Box::pin(versions.survey(Matching::FollowRenames)).await?;
        let checked = blocking(move || plan.check_quotas().map(|()| (plan.differences, plan.moves))).await;
        let (differences, moves) = checked.map_err(Failure::from)?;
        // An earlier attempt may have done all the work, and its snapshot must still be reported.
        let is_idle = self.dry_run || (differences.is_empty() && !progress.is_repeated());
        let undo_snapshot = if is_idle { String::new() } else { self.undo_snapshot.clone() };
        let report = RollbackJob {
            snapshot: self.restore.snapshot_name.clone(),
            changes: Some(differences.describe(&self.restore.path, self.dry_run, undo_snapshot.clone())),
            ..RollbackJob::default()
        };
        if is_idle {
            return Ok(report);
        }

        // The comparison may have taken long enough for mounts to buffer more.
        state.flush_holders(self.holders()).await.map_err(Failure::from)?;
        state
            .propose(Operation::Quota(QuotaOperation::Exempt { session: session.id() }))
            .await
            .map_err(Failure::from)?;
        let take = Operation::Change(Change::CreateSnapshot { name: undo_snapshot.clone() });
        match state.propose(take).await.map_err(Failure::from) {
            Err(failure) if failure.kind != ErrorKind::AlreadyExists => return Err(failure.into()),
            _ => {}
        }
        match Box::pin(self.apply(versions, &moves, session, state, progress)).await {
            Ok(Restored { failed, failures, .. }) => Ok(RollbackJob { failed, failures, ..report }),
            Err(JobError::Failed(failure)) => {
                let message = format!("{failure}; the state before the rollback is in snapshot {undo_snapshot}");
                Err(JobError::Failed(Failure { message, ..failure }))
            }
            Err(error) => Err(error),
        }
    }

    async fn apply(
        &self,
        mut versions: Versions,
        moves: &Moves,
        session: &Session,
        state: &ReplicatedState,
        progress: &Progress,
    ) -> Result<Restored, JobError> {
        let snapshot = self.restore.snapshot;
        let mut unmoved = Vec::new();
        let mover = Mover { session, state, saved: &versions.saved, moves };
        for path in moves.values() {
            unmoved.extend(Box::pin(mover.move_back(path)).await.err().map(|error| (path, error)));
        }

        // What was written while the first comparison ran is rolled back too.
        versions.live = state.read(Ok::<_, ClusterError>).await.map_err(Failure::from)?;
        let Comparison { kept, lacks_parent, .. } = Box::pin(versions.survey(Matching::ByName)).await?;
        progress.begin("cloning");
        let path = &versions.path;
        let mut restore = match lacks_parent {
            true => Box::pin(session.restore_from_snapshot(snapshot, path, path, false)).await.map_err(job_error)?,
            false => session.restore_entries(snapshot, kept),
        };
        for (path, error) in unmoved {
            restore.fail(path, error).map_err(job_error)?;
        }
        // The views do not change, so each comparison yields the same steps.
        let mut comparison = versions.compare(Matching::ByName).await?;
        let mut exchanges = Vec::new();
        loop {
            while Box::pin(restore.step()).await.map_err(job_error)? {
                progress.set_bytes(restore.restored().counts.bytes);
            }
            restore.apply(exchanges).await.map_err(job_error)?;
            let (rest, Some(steps)) = advance(comparison).await? else { break };
            Box::pin(restore.add(&steps.additions)).await.map_err(job_error)?;
            exchanges = steps.exchanges;
            comparison = rest;
        }

        progress.begin("removing");
        let mut comparison = versions.compare(Matching::ByName).await?;
        while let (rest, Some(steps)) = advance(comparison).await? {
            restore.apply(steps.removals).await.map_err(job_error)?;
            for (source, copy, path) in steps.updates {
                Box::pin(restore.restore_metadata(source, copy, &path)).await.map_err(job_error)?;
            }
            comparison = rest;
        }
        Ok(restore.restored().clone())
    }
}
