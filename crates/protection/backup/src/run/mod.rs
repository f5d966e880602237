//! One run of a backup policy.
//!
//! A job is a state machine in the replicated state (crate `namespace`); this crate performs its I/O. The runner on
//! each node starts a [`coordinator`] for the jobs assigned to it, and a [`worker`] for every job.
//!
//! 1. **Start.** One Raft operation picks the coordinator, issues its fencing token, takes the snapshot, and finds the
//!    base: the last backup that the policy committed to the site.
//! 2. **Plan** ([`crate::plan`]). The change index yields the inodes that may differ, which are grouped into work units.
//! 3. **Pack** ([`worker`]). Workers pull units ([`crate::rpc`]), pack them into encrypted objects, and upload those.
//! 4. **Coalesce** ([`coordinator`]). The coordinator merges the objects' metadata into the backup's sorted runs.
//! 5. **Commit** (`coordinator/commit.rs`). The commit is prepared in Raft, then written once to the site.

pub(crate) mod coordinator;
pub(crate) mod dedup;
pub(crate) mod worker;

use std::time::Duration;

use control::StateError;
use namespace::{StoreError, View};
use repo::names::Name;
use repo::{RepoError, Resumable, WriterKeys};
use types::{Epoch, Job, JobId, ObjectReport, PolicyTarget, Site};

use crate::sites::SiteHead;
use crate::sites::unfinished::unfinished_jobs;
use crate::{BackupContext, Options};

/// Object reports read per page.
const PAGE: usize = 1000;

/// Reads the records that a job refers to.
pub(crate) async fn policy_and_site(context: &BackupContext, job: &Job) -> Result<(PolicyTarget, Site), StateError> {
    let target = job.target();
    let site = job.site;
    context.state.read_local(move |view| Ok::<_, StateError>((view.policy_target(target)?, view.site(site)?))).await
}

/// Reads all object reports recorded for a job. Those of its earlier epochs complete no unit. Blocks.
fn reported(view: &View, job: JobId, epoch: Epoch) -> Result<Vec<ObjectReport>, StoreError> {
    let mut objects: Vec<ObjectReport> = Vec::new();
    loop {
        let mut page = view.job_objects(job, objects.last().map(|object| object.name.as_str()), PAGE)?;
        for earlier in page.iter_mut().filter(|object| !is_of_epoch(object, epoch)) {
            (earlier.units, earlier.unreadable) = Default::default();
        }
        let is_last = page.len() < PAGE;
        objects.extend(page);
        if is_last {
            return Ok(objects);
        }
    }
}

fn is_of_epoch(object: &ObjectReport, epoch: Epoch) -> bool {
    matches!(object.name.parse(), Ok(Name::Object(writer)) if writer.epoch == epoch)
}

/// Returns whether a job has run for long enough to write a checkpoint, or resumes another.
async fn is_long(context: &BackupContext, options: &Options, job: &Job) -> Result<bool, StateError> {
    let target = job.target();
    let due = job.started.plus(options.checkpoint_pause(Duration::ZERO));
    let resumes = move |jobs: Vec<Job>| jobs.iter().any(|job| job.target() == target);
    let read = move |view: View| view.resumable_jobs(target.site).map(|jobs| resumes(jobs) || view.state_time() >= due);
    context.state.read_local(read).await
}

/// Reads the reports of what a job's target has uploaded since its last backup, except in the epoch `skipped`.
async fn uploads(context: &BackupContext, job: &Job, skipped: Option<Epoch>) -> Result<Vec<ObjectReport>, StateError> {
    let target = job.target();
    let read = context.state.read(move |view| {
        let mut reports = Vec::new();
        for job in unfinished_jobs(&view, target.site)?.iter().filter(|job| job.target() == target) {
            reports.extend(reported(&view, job.id, job.epoch)?);
        }
        reports.retain(|object| skipped.is_none_or(|epoch| !is_of_epoch(object, epoch)));
        Ok::<_, StateError>(reports)
    });
    read.await
}

/// Returns those [`uploads`] that a job can reuse, unless there were none
/// (docs/protocols/protection-repository.md#resumed-backups).
async fn resumable<E: From<StateError> + From<RepoError>>(
    context: &BackupContext,
    job: &Job,
    skipped: Option<Epoch>,
    site: &site::Site,
    keys: &WriterKeys,
) -> Result<Option<Resumable>, E> {
    let reports = uploads(context, job, skipped).await?;
    if reports.is_empty() {
        return Ok(None);
    }
    let id = job.site;
    let record = context.state.read(move |view| view.site(id)).await?;
    let head = SiteHead::new(&*context.state, &record, site, keys).read::<E>(record.state.head.as_ref()).await?;
    Ok(Some(Resumable::new(site, &reports, head.as_ref()).await?))
}
