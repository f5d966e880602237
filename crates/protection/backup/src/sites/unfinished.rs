//! The backups to a site that are still running, or that a later job can resume.

use std::time::Duration;

use namespace::{StoreError, View};
use types::{Job, SiteId};

use super::SiteSpace;

/// How long after its last attempt the uploads of an unfinished backup are kept from prunes.
const RESUMPTION_WAIT: Duration = Duration::from_hours(14 * 24);

/// Returns the jobs whose uploads a backup to a site may yet need: the resumable ones, then the open ones. Blocks.
pub(crate) fn unfinished_jobs(view: &View, site: SiteId) -> Result<Vec<Job>, StoreError> {
    let mut jobs = view.resumable_jobs(site)?;
    jobs.extend(view.open_jobs()?.into_iter().filter(|job| job.site == site));
    Ok(jobs)
}

/// Returns whether the [unfinished jobs](unfinished_jobs) of a site have uploaded anything. Blocks.
pub(crate) fn has_unfinished_uploads(view: &View, site: SiteId) -> Result<bool, StoreError> {
    let jobs = unfinished_jobs(view, site)?;
    jobs.iter().try_fold(false, |has, job| Ok(has || !view.job_objects(job.id, None, 1)?.is_empty()))
}

/// Returns whether the next backups are likely to need what the failed jobs have uploaded, at a site that is not full
/// (docs/protocols/protection-repository.md#resumed-backups). Blocks.
pub(crate) fn awaits_resumption(view: &View, site: SiteId) -> Result<bool, StoreError> {
    let mut is_needed = false;
    for job in view.resumable_jobs(site)? {
        // However long an outage lasts, the attempts that fail during it show that the backup is still wanted.
        let ended = view.last_job(job.target(), |_| true)?.unwrap_or(job).finished;
        is_needed |= ended.is_none_or(|time| view.state_time() < time.plus(RESUMPTION_WAIT));
    }
    Ok(is_needed && !SiteSpace::of(view, site)?.has_refused())
}
