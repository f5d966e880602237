//! The job that makes a path equal to its version in a snapshot.
//!
//! The job checks the quotas, and takes an *undo snapshot* of the present state, with which the rollback itself can be
//! reverted. Then it moves renamed directories back, restores what is missing or differs, and only then removes what
//! the snapshot lacks. Each name is replaced atomically, so an interrupted attempt leaves a mix of both versions in
//! which no file is missing. The next attempt compares both versions again.
//!
//! If the rollback is limited to one user's changes, [`Undo`] plans and applies it instead.

use client::{FilePath, Session};
use cluster::leases::Holders;
use cluster::{ClusterError, ReplicatedState};
use control::job::{JobError, JobKind, Progress};
use import::permissions::Present;
use import::{Provenance, in_place};
use namespace::View;
use runtime::blocking;
use serde::{Deserialize, Serialize};
use types::problem::Span;
use types::{Action, Change, ErrorKind, Lin, Operation, QuotaOperation, text};
use wire::Failure;
use wire::v1::{RestoreCounts, RollbackJob};

use crate::SnapshotRestorer;
use crate::comparison::{Comparison, Matching, Steps};
use crate::copy::TreeCopy;
use crate::moves::{Mover, Moves};
use crate::restore::{Attempt, Merge, SnapshotRestore, job_error, parse};
use crate::safeguards::{Safeguards, present};
use crate::settings::reattach;
use crate::survey::Survey;
use crate::undo::{ChangedBy, Undo};

/// The stored parameters of a job that rolls a path back to a snapshot, in place.
#[derive(Serialize, Deserialize)]
pub struct Rollback {
    /// The snapshot and the path to roll back. Only in a restore into existing files may `destination` differ from `path`.
    pub(crate) restore: SnapshotRestore,
    /// The name of the undo snapshot, which the job takes before it changes anything. The name is fixed when the job
    /// starts, so that all attempts share one snapshot.
    pub(crate) undo_snapshot: String,
    /// Whether to only report what would change.
    pub(crate) dry_run: bool,
    /// If set, only the changes of this user or network are undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) changed_by: Option<ChangedBy>,
    /// Whether permissions are restored even where that widens access.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub(crate) restores_permissions: bool,
}

impl JobKind for Rollback {
    const NAME: &'static str = "snapshot-rollback";
    const ACTION: Action = Action::RollBack;

    type Context = SnapshotRestorer;
    type Report = RollbackJob;

    fn subject(&self) -> String {
        let user =
            self.changed_by.as_ref().map(|user| format!(" (changed by {})", user.description)).unwrap_or_default();
        in_place::subject(&[self.restore.path.as_slice(), user.as_bytes()].concat(), self.dry_run)
    }

    fn is_quiet(&self) -> bool {
        self.dry_run
    }

    fn is_partial(report: &RollbackJob) -> bool {
        report.failed > 0
    }

    async fn run(&self, restorer: &SnapshotRestorer, progress: &Progress) -> Result<RollbackJob, JobError> {
        let (session, guard) = Box::pin(self.restore.open_session(restorer, progress)).await?;
        let result = Box::pin(self.roll_back(Attempt { session: &session, state: &restorer.state, progress })).await;
        guard.close().await;
        Ok(RollbackJob { restore_permissions: self.restores_permissions, ..result?.0 })
    }
}

/// The path to roll back, and the two views of the file system in which it is compared: the snapshot's and the live
/// one.
#[derive(Clone)]
struct Versions {
    saved: View,
    live: View,
    path: FilePath,
    /// The inode that the snapshot has at `path`.
    source: Lin,
    may_widen: bool,
    is_elsewhere: bool,
}

impl Versions {
    /// Starts a comparison of both versions.
    async fn compare(&self, matching: Matching) -> Result<Comparison, Failure> {
        let Self { saved, live, path, source, may_widen, is_elsewhere } = self.clone();
        let start = move || {
            let present = Present { is_elsewhere, ..present(&saved, live, may_widen)? };
            Comparison::start(present, saved, &path, source, matching)
        };
        Ok(blocking(start).await?)
    }

    /// Runs a whole comparison and discards its steps, for callers that need only its summary, such as the differences
    /// and the renamed directories.
    async fn compare_all(&self, matching: Matching) -> Result<Comparison, Failure> {
        let mut comparison = self.compare(matching).await?;
        loop {
            match advance(comparison).await? {
                (rest, Some(_)) => comparison = rest,
                (finished, None) => return Ok(finished),
            }
        }
    }
}

/// Compares the next part of the tree on a blocking thread. Returns the comparison, and the steps for that part or
/// `None` at the end.
async fn advance(mut comparison: Comparison) -> Result<(Comparison, Option<Steps>), Failure> {
    Ok(blocking(move || comparison.advance().map(|steps| (comparison, steps))).await?)
}

impl Rollback {
    /// Selects the mounts that may have buffered changes under the path. They must commit those before the rollback
    /// reads the live files.
    pub(crate) fn holders(&self) -> Holders {
        Holders::OnPaths(vec![self.restore.destination.clone()])
    }

    /// Returns how a comparison pairs the entries. A rollback does so as `own` says.
    const fn matching(&self, own: Matching) -> Matching {
        match self.restore.merge {
            None => own,
            Some(Merge::Skip) => Matching::OnlyMissing,
            Some(Merge::Replace { .. }) => Matching::Merge,
        }
    }

    /// Returns the report, and what has been copied.
    pub(crate) async fn roll_back(&self, attempt: Attempt<'_>) -> Result<(RollbackJob, RestoreCounts), JobError> {
        let Attempt { session, state, progress } = attempt;
        let snapshot = self.restore.snapshot;
        let (origin, path) = (parse(&self.restore.path)?, parse(&self.restore.destination)?);
        let mut counts = RestoreCounts::default();
        session.pin_snapshot(snapshot, "rollback").await.map_err(job_error)?;
        let source = session.client().find_in_snapshot(&origin, snapshot).await.map_err(job_error)?;

        progress.begin("comparing");
        state.flush_holders(self.holders()).await.map_err(Failure::from)?;
        if let Some(changed_by) = &self.changed_by {
            let undo = Undo { job: self, changed_by, session, state, root: source };
            return Ok((Box::pin(undo.run(progress)).await?, counts));
        }
        let survey = Box::pin(Survey::of(state, snapshot, source, origin));
        let Survey { failed, failures, .. } = survey.await.map_err(Failure::from)?;
        let live = state.read(Ok::<_, ClusterError>).await.map_err(Failure::from)?;
        let saved = live.at_covered(snapshot).map_err(ClusterError::from).map_err(Failure::from)?;
        let (may_widen, is_elsewhere) = (self.restores_permissions, self.restore.is_elsewhere());
        let versions = Versions { saved: saved.clone(), live, path, source, may_widen, is_elsewhere };
        let mut plan = Box::pin(versions.compare_all(self.matching(Matching::FollowRenames))).await?;
        let permission_notes = plan.notes.lines().into_iter().map(Into::into).collect();
        let checked = blocking(move || plan.check_quotas().map(|()| (plan.findings.differences, plan.moves))).await;
        let (differences, moves) = checked.map_err(Failure::from)?;
        // A repeated attempt may find no differences because an earlier one did all the work. It must still report the
        // undo snapshot.
        let is_idle = self.dry_run || (differences.is_empty() && !progress.is_repeated());
        let undo_snapshot = if is_idle { String::new() } else { self.undo_snapshot.clone() };
        let snapshot = self.restore.snapshot_name.clone();
        let changes = Some(differences.describe(&self.restore.destination, self.dry_run, undo_snapshot));
        let mut report =
            RollbackJob { snapshot, changes, permission_notes, failed, failures, ..RollbackJob::default() };
        if self.dry_run {
            return Ok((report, counts));
        }

        if !is_idle {
            self.prepare(session, state).await?;
            let applied = Box::pin(self.apply(versions, &moves, attempt)).await;
            let copy = applied.map_err(|error| self.with_undo_snapshot(error))?;
            counts = copy.restored().counts;
            report.failed += copy.restored().failed;
            report.failures.extend_from_slice(&copy.restored().failures);
            report.reattached.extend(copy.safeguards.into_iter().flat_map(|safeguards| safeguards.attached));
        }
        // Reattach exports, quotas and placement rules even if no file differs: an earlier job may have been cancelled
        // just before this step.
        if !is_elsewhere {
            let settings = Box::pin(reattach(state, Provenance::Snapshot(saved), &self.restore.path)).await;
            report.reattached.extend(settings.map_err(Failure::from)?);
        }
        Ok((report, counts))
    }

    /// Prepares for the first change: exempts the session from quotas, since it adds files before it removes others,
    /// and takes the undo snapshot unless an earlier attempt has.
    pub(crate) async fn prepare(&self, session: &Session, state: &ReplicatedState) -> Result<(), JobError> {
        // Mounts may have buffered more changes during the comparison, and the undo snapshot must include them.
        state.flush_holders(self.holders()).await.map_err(Failure::from)?;
        let exempt = Operation::Quota(QuotaOperation::Exempt { session: session.id() });
        state.propose(exempt).await.map_err(Failure::from)?;
        // A restore that only adds needs no undo snapshot.
        if self.undo_snapshot.is_empty() {
            return Ok(());
        }
        let take = Operation::Change(Change::cluster_snapshot(self.undo_snapshot.clone()));
        match state.propose(take).await.map_err(Failure::from) {
            Err(failure) if failure.kind != ErrorKind::AlreadyExists => Err(failure.into()),
            _ => Ok(()),
        }
    }

    /// Adds the name of the undo snapshot to a fatal error, so that the user can revert a half-finished rollback.
    pub(crate) fn with_undo_snapshot(&self, error: JobError) -> JobError {
        let failure = match error {
            JobError::Failed(failure) if !self.undo_snapshot.is_empty() => failure,
            other => return other,
        };
        let message = text!(
            "{}; the state before the rollback is in snapshot {}",
            failure.message,
            Span::snapshot(&self.undo_snapshot)
        );
        JobError::Failed(Failure { message, ..failure })
    }

    /// Changes the live tree: moves directories back, restores entries, and then removes the extra ones. Returns the
    /// finished copy.
    async fn apply(&self, mut versions: Versions, moves: &Moves, attempt: Attempt<'_>) -> Result<TreeCopy, JobError> {
        let Attempt { session, state, progress } = attempt;
        let snapshot = self.restore.snapshot;
        let mut unmoved = Vec::new();
        let safeguards = Safeguards::new(state, &self.restore, self.restores_permissions).await;
        let mut safeguards = Box::new(safeguards.map_err(job_error)?);
        let mut mover = Mover { session, state, saved: &versions.saved, moves, safeguards: &mut safeguards };
        for path in moves.values() {
            unmoved.extend(Box::pin(mover.move_back(path)).await.err().map(|error| (path, error)));
        }

        // Read the live files again, so that what clients wrote during the first comparison is rolled back too.
        versions.live = state.read(Ok::<_, ClusterError>).await.map_err(Failure::from)?;
        let matching = self.matching(Matching::ByName);
        let Comparison { kept, lacks_parent, .. } = Box::pin(versions.compare_all(matching)).await?;
        progress.begin("cloning");
        let path = &versions.path;
        let mut restore = TreeCopy::empty(session, snapshot, kept);
        if lacks_parent {
            let origin = parse(&self.restore.path)?;
            let start = TreeCopy::start(session, snapshot, &origin, path, false, Some(safeguards));
            restore = Box::pin(start).await.map_err(job_error)?;
        } else {
            Box::pin(safeguards.attach_existing()).await.map_err(job_error)?;
            restore.safeguards = Some(safeguards);
        }
        for (path, error) in unmoved {
            restore.fail(path, error).map_err(job_error)?;
        }
        // Both views are immutable, so this pass and the one for removals below see the same steps. Neither has to keep
        // them in memory.
        let mut comparison = versions.compare(matching).await?;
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
        let mut comparison = versions.compare(matching).await?;
        while let (rest, Some(steps)) = advance(comparison).await? {
            restore.apply(steps.removals).await.map_err(job_error)?;
            for (source, copy, path) in steps.updates {
                Box::pin(restore.restore_metadata(source, copy, &path)).await.map_err(job_error)?;
            }
            comparison = rest;
        }
        Ok(restore)
    }
}
