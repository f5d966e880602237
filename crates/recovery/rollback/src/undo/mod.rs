//! Undoes the changes that one user has made since a snapshot, and keeps those of everyone else
//! (docs/protocols/storage-data.md#undoing-a-users-changes).
//!
//! The job plans from the file audit, which records who made each change. It checks the quotas, takes an *undo
//! snapshot* of the present state, with which the job itself can be reverted, and applies the plan. Each attempt plans
//! again from the live files, and learns from the audit what earlier attempts and jobs have done.
//!
//! Planning has four stages: `history` summarizes the events of each file, `goal` decides what each file should become,
//! `layout` resolves conflicts between those goals, and `plan` orders the steps. `apply` and `guard` then make the
//! changes.

mod apply;
mod events;
mod files;
mod gaps;
mod goal;
mod guard;
mod history;
mod layout;
mod plan;
mod reason;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::sync::Arc;

use client::Session;
use cluster::{ClusterError, ReplicatedState};
use control::job::{JobError, Progress};
use control::optional;
use import::Provenance;
use namespace::View;
use serde::{Deserialize, Serialize};
use types::problem::{Problem, Span};
use types::{ActorFilter, FileEvent, Lin, Protocol, Revision, SnapshotId, text};
use wire::v1::RollbackJob;
use wire::{Failure, Relay, Requester};

use self::apply::Applier;
use self::files::recreated_directories;
pub use self::gaps::Gaps;
use self::plan::Plan;
use crate::settings::reattach;
use crate::{Result, Rollback, SnapshotRestore};

/// How many paths a [`Listing`] names. Further ones are only counted.
const LISTED_MAX: usize = 200;
/// The size in bytes at which a [`Listing`] stops naming paths, because it must fit in the job's record.
const LISTED_LENGTH_MAX: usize = LISTED_MAX * 120;

/// The user or network whose changes a rollback undoes.
#[derive(Serialize, Deserialize)]
pub struct ChangedBy {
    /// Matches their events in the file audit.
    pub filter: ActorFilter,
    /// The user and the network as the administrator typed them, for the job's name and report.
    pub description: String,
}

/// Selects the changes to undo: those that match `filter`, were made after `snapshot`, and concern files at or below
/// `path`.
#[derive(Clone)]
struct Selection {
    snapshot: SnapshotId,
    path: Vec<u8>,
    /// The inode at the path in the snapshot.
    root: Lin,
    filter: ActorFilter,
    /// The revision of the undo snapshot, once it exists. The user's later changes are kept like those of other users,
    /// because no snapshot could bring them back.
    until: Option<Revision>,
    /// Whether permissions are restored even where that widens access.
    may_widen: bool,
}

impl Selection {
    /// Returns whether an event is a change by the selected user. The path is not checked here.
    fn matches(&self, event: &FileEvent) -> bool {
        self.until.is_none_or(|until| event.revision <= until)
            && !events::is_by_undo(event)
            && self.filter.matches(&event.actor)
    }
}

/// A list of paths for the job's report. It counts all of them, and keeps a line `path: reason` for the first ones.
#[derive(Default)]
struct Listing {
    count: u64,
    lines: Vec<Problem>,
    /// The total size of `lines` in bytes.
    length: usize,
}

impl Listing {
    fn add(&mut self, path: impl Display, reason: impl Display) {
        self.count += 1;
        self.list(wire::ErrorCode::Restore.problem(text!("{}: {}", Span::path(path), Span::detail(reason))));
    }

    fn list(&mut self, line: Problem) {
        if self.lines.len() < LISTED_MAX && self.length < LISTED_LENGTH_MAX {
            self.length += line.to_string().len();
            self.lines.push(line);
        }
    }

    fn sentences(&self) -> Vec<String> {
        self.lines.iter().map(ToString::to_string).collect()
    }

    fn messages(&self) -> Vec<wire::v1::Problem> {
        self.lines.iter().map(Into::into).collect()
    }
}

/// One attempt of a rollback that undoes the changes of a user.
pub struct Undo<'a> {
    pub job: &'a Rollback,
    pub changed_by: &'a ChangedBy,
    /// The job's client session, which has already pinned the snapshot to go back to.
    pub session: &'a Session,
    pub state: &'a ReplicatedState,
    /// The inode at the path in the snapshot.
    pub root: Lin,
}

impl Undo<'_> {
    pub async fn run(&self, progress: &Progress) -> Result<RollbackJob, JobError> {
        let report = match Box::pin(self.preview()).await? {
            Some(report) if self.job.dry_run => return Ok(report),
            // No file needs a change. Still go on to reattach exports, quotas and placement rules, because an earlier
            // job may have been cancelled just before that.
            Some(report) => report,
            None => {
                self.job.prepare(self.session, self.state).await?;
                let relay = Relay { protocol: Protocol::Undo, uid: None, address: None, is_confined: false };
                let result = Requester::attributed(relay).scope(Box::pin(self.apply(progress))).await;
                result.map_err(|error| self.job.with_undo_snapshot(error))?
            }
        };
        let settings = Box::pin(self.restore_settings()).await.map_err(Failure::from)?;
        Ok(RollbackJob { reattached: [report.reattached, settings].concat(), ..report })
    }

    /// Reattaches the exports, quotas and placement rules of removed directories that this job or an earlier one has
    /// recreated. Returns a message for each.
    async fn restore_settings(&self) -> Result<Vec<String>> {
        let snapshot = self.job.restore.snapshot;
        let copies = self.state.read(move |head: View| recreated_directories(&head, snapshot)).await?;
        // Search from the root, because a recreated directory may lie outside the selected path.
        Box::pin(reattach(self.state, Provenance::Copies(Arc::new(copies)), b"/")).await
    }

    fn selection(&self) -> Selection {
        let SnapshotRestore { snapshot, ref path, .. } = self.job.restore;
        let filter = self.changed_by.filter.clone();
        let may_widen = self.job.restores_permissions;
        Selection { snapshot, path: path.clone(), root: self.root, filter, until: None, may_widen }
    }

    /// Makes a plan and checks it against the quotas, unless an earlier attempt has already taken the undo snapshot.
    /// Returns the final report for a dry run or an empty plan, and `None` if there are changes to apply.
    async fn preview(&self) -> Result<Option<RollbackJob>, JobError> {
        let selection = self.selection();
        let undo_snapshot = self.job.undo_snapshot.clone();
        let read = move |head: View| {
            if optional(head.snapshot_by_name(&undo_snapshot))?.is_some() {
                return Ok(None);
            }
            let plan = Plan::new(head.clone(), &selection)?;
            plan.growth.check(&head, "rollback")?;
            Ok::<_, ClusterError>(Some(plan))
        };
        let plan = self.state.read(read).await.map_err(Failure::from)?;
        Ok(plan.filter(|plan| self.job.dry_run || plan.phases.is_empty()).map(|plan| self.report(&plan, "")))
    }

    async fn apply(&self, progress: &Progress) -> Result<RollbackJob, JobError> {
        let undo_snapshot = self.job.undo_snapshot.as_str();
        // A repeated attempt reports the plan for the state in the undo snapshot, so that the report includes what
        // earlier attempts have done.
        let report =
            if progress.is_repeated() { Some(self.report(&self.plan(true).await?, undo_snapshot)) } else { None };
        let plan = self.plan(false).await?;
        let report = report.unwrap_or_else(|| self.report(&plan, undo_snapshot));
        progress.begin("undoing");
        let Applier { left, failed, attached, .. } = Box::pin(Applier::run(self, plan)).await?;
        let report = RollbackJob { left: left.count, left_paths: left.sentences(), ..report };
        Ok(RollbackJob { failed: failed.count, failures: failed.messages(), reattached: attached, ..report })
    }

    /// Plans the undo of the live files or, with `is_from_start`, of the files as they were in the undo snapshot.
    async fn plan(&self, is_from_start: bool) -> Result<Plan, Failure> {
        let selection = self.selection();
        let undo_snapshot = self.job.undo_snapshot.clone();
        let read = move |head: View| {
            let start = head.snapshot_by_name(&undo_snapshot)?;
            let live = if is_from_start { head.at(start.id)? } else { head };
            Plan::new(live, &Selection { until: Some(start.revision), ..selection })
        };
        Ok(self.state.read(read).await?)
    }

    fn report(&self, plan: &Plan, undo_snapshot: &str) -> RollbackJob {
        let Rollback { restore, dry_run, .. } = self.job;
        RollbackJob {
            snapshot: restore.snapshot_name.clone(),
            changes: Some(plan.differences.clone().describe(&restore.path, *dry_run, undo_snapshot.to_owned())),
            changed_by: self.changed_by.description.clone(),
            left: plan.left.count,
            left_paths: plan.left.sentences(),
            failed: plan.failed.count,
            failures: plan.failed.messages(),
            permission_notes: plan.notes.lines().into_iter().map(Into::into).collect(),
            common_path: plan.common_path.clone().into(),
            ..RollbackJob::default()
        }
    }
}
