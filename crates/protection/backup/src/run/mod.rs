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

pub(crate) mod bandwidth;
pub(crate) mod coordinator;
pub(crate) mod dedup;
pub(crate) mod worker;

use control::StateError;
use namespace::{StoreError, View};
use repo::{RepoError, Resumable, WriterKeys};
use types::{Job, JobId, ObjectReport, PolicyTarget, Site};

use crate::BackupContext;
use crate::sites::SiteHead;

/// Object reports read per page.
const PAGE: usize = 1000;

/// Reads the records that a job refers to.
pub(crate) async fn policy_and_site(context: &BackupContext, job: &Job) -> Result<(PolicyTarget, Site), StateError> {
    let target = job.target();
    let site = job.site;
    context.state.read_local(move |view| Ok::<_, StateError>((view.policy_target(target)?, view.site(site)?))).await
}

/// Reads all object reports recorded for a job. Blocks.
fn reported(view: &View, job: JobId) -> Result<Vec<ObjectReport>, StoreError> {
    let mut objects: Vec<ObjectReport> = Vec::new();
    loop {
        let page = view.job_objects(job, objects.last().map(|object| object.name.as_str()), PAGE)?;
        let is_last = page.len() < PAGE;
        objects.extend(page);
        if is_last {
            return Ok(objects);
        }
    }
}

/// Returns what the target's failed and cancelled jobs have uploaded since its last backup, if anything
/// (docs/protocols/protection-repository.md#resumed-backups).
async fn resumable<E: From<StateError> + From<RepoError>>(
    context: &BackupContext,
    job: &Job,
    site: &site::Site,
    keys: &WriterKeys,
) -> Result<Option<Resumable>, E> {
    let target = job.target();
    let read = context.state.read(move |view| {
        let mut reports = Vec::new();
        for earlier in view.resumable_jobs(target.site)?.iter().filter(|earlier| earlier.target() == target) {
            let objects = reported(&view, earlier.id)?.into_iter();
            reports.extend(objects.map(|object| ObjectReport { units: Vec::new(), unreadable: Vec::new(), ..object }));
        }
        Ok::<_, StateError>((view.site(target.site)?, reports))
    });
    let (record, reports) = read.await?;
    if reports.is_empty() {
        return Ok(None);
    }
    let head = SiteHead::new(&*context.state, &record, site, keys).read::<E>(record.state.head.as_ref()).await?;
    Ok(Some(Resumable::new(reports, record.generation, head.as_ref())))
}
