//! The steps that only a restore over existing files has.
//!
//! Its first stage plans against the live files, checks the quotas, and takes the snapshot that undoes the restore. The copy stage
//! plans against that snapshot, so that all nodes agree. A crash in the first stage may leave an unused snapshot behind.

use cluster::ClusterError;
use control::optional;
use repo::{InodeRecord, RepoError, Repository};
use types::{AttributeChanges, Change, ErrorKind, Lin, Operation, OperationError, Outcome, XattrMode};

use crate::in_place::{Findings, undo_snapshot_name};
use crate::job::{Handover, Job, PathRestore, PathStage, Scope, Undo};
use crate::plan::Plan;
use crate::runner::no_source;
use crate::{ImportContext, ImportError, Restorer, Result, copy, parents};

/// Records what differs. Unless that is nothing or this is a dry run, creates the missing parents, and takes the snapshot
/// that it hands over.
pub async fn compare(restorer: &Restorer, job: &mut Job, repository: &Repository) -> Result<Handover> {
    let context = &restorer.context;
    let Scope::Path(PathRestore { path, names, stage, .. }) = job.scope.clone() else { return Ok(Handover::Nothing) };
    let source = job.sources.first().ok_or_else(no_source)?;
    let backup = repository.at(source.set, source.epoch)?;
    let plan = Plan::build(restorer, job, 0, repository).await?;
    let mut estimate = None;
    if stage == PathStage::DryRun {
        let transfer = copy::Transfer { context, job, backup: &backup, fallbacks: &[], originals: &plan.originals };
        let summary = Box::pin(transfer.remaining(&plan)).await?;
        let archived = summary.archived(backup.site()).await.map_err(RepoError::from)?;
        estimate = Some(summary.estimate(backup.site(), &archived, job.download.limit).await);
    }
    let Plan { changes, warnings, .. } = plan;
    job.warn_all(warnings);
    if let Some(count @ 1..) = changes.as_ref().map(|findings| findings.differences.unreadable) {
        job.warn(format!("files that count as modified because the cluster cannot read them: {count}"));
    }
    let Scope::Path(restore) = &mut job.scope else { return Ok(Handover::Nothing) };
    restore.estimate = estimate;
    let Some(Findings { mut differences, growth, .. }) = changes else { return Ok(Handover::Nothing) };
    let view = context.view().await?;
    match runtime::blocking(move || growth.check(&view, "restore")).await.map_err(wire::Failure::from) {
        Err(failure) if failure.kind == ErrorKind::OverQuota => {
            return Err(ImportError::rejected(failure.kind, failure));
        }
        checked => checked.map_err(ClusterError::from)?,
    }
    let mut handover = Handover::Nothing;
    if stage == PathStage::Compare && !differences.is_empty() {
        // The record is rewritten for each work unit.
        differences.listed.clear();
        handover = Handover::Undo(take_snapshot(context).await?);
        restore.parent = Box::pin(parents::create(context, &names, &backup, &path)).await?;
    }
    restore.differences = Some(differences);
    Ok(handover)
}

async fn take_snapshot(context: &ImportContext) -> Result<Undo> {
    // The comparison may have taken long enough for mounts to buffer more.
    context.host.flush_holders().await?;
    let name = undo_snapshot_name("restore", &context.seed);
    match context.state.propose(Operation::Change(Change::cluster_snapshot(name))).await? {
        Outcome::Snapshot(snapshot) => Ok(Undo { snapshot: snapshot.id, name: snapshot.name }),
        other => Err(ClusterError::unexpected("CreateSnapshot", &other).into()),
    }
}

/// Gives an existing directory the metadata that it has in the backup. Returns the first rejection.
pub async fn update_directory(
    context: &ImportContext,
    lin: Lin,
    saved: &InodeRecord,
) -> Result<Option<OperationError>> {
    let current = context.state.read(move |view| optional(view.xattrs(lin))).await?.unwrap_or_default();
    let stale = current.iter().filter(|(name, _)| saved.xattrs.iter().all(|(wanted, _)| wanted != name));
    let removals = stale.map(|(name, _)| Change::RemoveXattr { lin, name: name.clone() });
    let missing = saved.xattrs.iter().filter(|xattr| !current.contains(xattr)).cloned();
    let additions = missing.map(|(name, value)| Change::SetXattr { lin, name, value, mode: XattrMode::Any });
    let [mode, uid, gid] = [saved.mode, saved.uid, saved.gid].map(Some);
    let [atime, mtime] = [saved.atime, saved.mtime].map(Some);
    let changes = AttributeChanges { mode, uid, gid, atime, mtime, ..AttributeChanges::default() };
    let all: Vec<_> = removals.chain(additions).chain([Change::SetAttributes { lin, changes }]).collect();
    for change in all {
        match context.state.propose(Operation::Change(change)).await {
            Err(control::StateError::Rejected(error)) if error.errno().is_some() => return Ok(Some(error)),
            result => result.map(drop)?,
        }
    }
    Ok(None)
}
