//! The start and the end of a test, in which a standby is writable (docs/protocols/protection-standby.md#tests).
//!
//! Neither contacts a site. Both run under the lock of one attempt while clients cannot write, and can be repeated from any point.

use backup::Configuration;
use control::StateError;
use namespace::{SessionState, View};
use roles::Role;
use types::problem::{Problem, Span, Text};
use types::{
    Change, ClusterRole, Condition, EndedTest, ErrorKind, ImportLock, ImportStep, Operation, Principal, RecordUpdate,
    Revision, SnapshotState, StandbyStep, text,
};
use wire::JobName;

use crate::configure::rewind::warning;
use crate::configure::{FirstId, kept, rewind};
use crate::context::import;
use crate::job::Job;
use crate::{ImportContext, ImportError, Result};

/// The fewest LINs that a test leaves to the primary. Tests are repeated, and mounts read snapshots only of LINs below 2⁴⁴.
const SKIPPED_LINS: u64 = 1 << 32;
/// The label of the session in which an attempt restores the settings.
const SESSION_LABEL: &str = "end of a test";
/// The kinds of jobs that change files. One that outlasted the test would go on after a promotion.
const WRITING_JOBS: [&str; 3] = [JobName::SNAPSHOT_RESTORE, "snapshot-rollback", JobName::ACL];

/// Saves the settings, and skips the account IDs and LINs that the primary may use. Returns the revision at which the test
/// begins.
pub async fn start(context: &ImportContext, job: &Job) -> Result<Revision> {
    let settings = read(context, job, |view| Ok(Configuration::current(view)?)).await?;
    kept::save(context, kept::BEFORE_TEST, &settings).await?;
    let primary = kept::load(context, kept::PRIMARY).await?.unwrap_or(settings);
    context.state.propose(FirstId::after(&primary, job)).await?;
    context.reserve_lins(job, context.random_gap(SKIPPED_LINS)).await.map(Revision)
}

/// Discards what has been done `since` a revision. `revert` does that for the files. Returns warnings about what remains.
pub async fn end(
    context: &ImportContext,
    job: &Job,
    since: Revision,
    revert: impl Future<Output = Result<()>>,
) -> Result<Vec<Problem>> {
    tracing::info!(job = job.id, "discarding the changes of the test");
    // The test's accounts and exports go at once. Quotas and placement rules must wait for their directories.
    let mut warnings = Box::pin(restore_settings(context, job, since)).await?;
    Box::pin(stop_writers(context, job, since)).await?;
    warnings.extend(Box::pin(replace_snapshots(context, job, since)).await?);
    revert.await?;
    warnings.extend(Box::pin(restore_settings(context, job, since)).await?);
    Ok(warnings)
}

/// Reads the state, unless the attempt has been replaced. A paused node must not take later changes for those of the test.
async fn read<T: Send + 'static>(
    context: &ImportContext,
    job: &Job,
    read: impl FnOnce(&View) -> Result<T> + Send + 'static,
) -> Result<T> {
    let view = context.view().await?;
    view.record::<ImportLock>(&job.step_lock())?.ok_or(ImportError::Superseded)?;
    runtime::blocking(move || read(&view)).await
}

async fn restore_settings(context: &ImportContext, job: &Job, since: Revision) -> Result<Vec<Problem>> {
    if runtime::host::fault_point("planted-kept-test-settings") {
        return Ok(Vec::new());
    }
    let Some(before) = kept::load(context, kept::BEFORE_TEST).await? else {
        return Ok(vec![warning(Text::from("its settings remain, because the copy of the earlier ones is damaged"))]);
    };
    let is_promoted = job.role().is_some_and(|role| role.settled() != Role::Following);
    // An earlier attempt that has made a plan has opened its session before, so closing those fences it.
    let session = context.open_session(SESSION_LABEL.to_owned()).await?;
    close_sessions(context, job, move |other| other.id != session && other.label == SESSION_LABEL).await?;
    let plan = read(context, job, move |view| rewind::Plan::new(view, before, since, is_promoted)).await?;
    let warnings = plan.apply(context, job, session).await?;
    context.try_propose(Operation::CloseSession { session }).await.map(|()| warnings)
}

async fn close_sessions(
    context: &ImportContext,
    job: &Job,
    is_match: impl Fn(&SessionState) -> bool + Send + 'static,
) -> Result<()> {
    let sessions = read(context, job, move |view| Ok(view.find_sessions(is_match)?)).await?;
    let closings = sessions.iter().map(|session| Operation::CloseSession { session: session.id }).collect();
    context.state.submit_all(closings).await?;
    Ok(())
}

/// Ends the test's jobs and sessions, with their open files, locks and leases. Their change logs can never be replayed.
async fn stop_writers(context: &ImportContext, job: &Job, since: Revision) -> Result<()> {
    let jobs = context.jobs();
    let now = jobs.now();
    for other in read(context, job, move |view| Ok(control::job::list(view, now)?)).await? {
        let name = other.name.parse().ok().filter(|name: &JobName| WRITING_JOBS.iter().any(|kind| name.kind == *kind));
        if let Some(name) = name.filter(|_| !other.has_ended()) {
            jobs.cancel(Principal::Node(context.node), name).await.map_err(ImportError::Start)?;
        }
    }
    context.host.recall_leases().await?;
    // A repeated attempt spares the sessions that readers have opened since the first one.
    if read(context, job, last_end).await? < since {
        let update = RecordUpdate::default().put(&job.step_lock(), &ImportLock, Condition::Present);
        context.state.propose(update.put(ClusterRole::NAME, &EndedTest, Condition::Any)).await?;
    }
    let end = read(context, job, last_end).await?;
    close_sessions(context, job, move |session| session.id.0 < end.0).await?;
    // Under the recovery's lock, a reservation makes the cluster forget all ended logs.
    context.reserve_lins(job, 1).await.map(drop)
}

/// Returns the revision at which the last test began to close its sessions.
fn last_end(view: &View) -> Result<Revision> {
    Ok(view.record::<EndedTest>(ClusterRole::NAME)?.map(|ended| ended.modified).unwrap_or_default())
}

/// Deletes the test's snapshots, and takes the one in which a promotion keeps its files. Returns warnings.
async fn replace_snapshots(context: &ImportContext, job: &Job, since: Revision) -> Result<Vec<Problem>> {
    let kept = job.standby().and_then(|standby| standby.test_snapshot.clone());
    let mut snapshots = read(context, job, |view| Ok(view.snapshots()?)).await?;
    snapshots
        .retain(|made| made.revision > since && made.state == SnapshotState::Live && Some(&made.name) != kept.as_ref());
    let mut warnings = Vec::new();
    for snapshot in snapshots {
        match context.state.propose(Operation::Change(Change::DeleteSnapshot { snapshot: snapshot.id })).await {
            Err(StateError::Rejected(error)) => {
                warnings.push(warning(text!("a snapshot remains: {}", Span::detail(error))))
            }
            result => drop(result?),
        }
    }
    let Some(name) = kept else { return Ok(warnings) };
    let keep = import(job, ImportStep::Standby(StandbyStep::Snapshot { name }));
    context.propose_ignoring(ErrorKind::AlreadyExists, keep).await.map(|()| warnings)
}
