//! Follows a run of a policy that has several sites: one job per copy, and another for each that fails.

use std::collections::BTreeSet;

use client::Client;
use futures::future::select_all;
use types::problem::{Problem, Span};
use types::{Job, JobPhase, Policy, text};
use wire::JobName;

use super::{check_outcome, site_name, summary_line};
use crate::commands::cluster::job::{show_progress, value};
use crate::ui::{Output, Progress};
use crate::{CliError, Result};

/// Prints each job of the run as it ends, or all at once unless `wait`. Fails if there are too few copies.
pub async fn follow(policy: &Policy, first: &Job, wait: bool, client: &Client, output: &mut Output) -> Result<()> {
    let sites = client.sites().await?;
    let mut printed = BTreeSet::new();
    loop {
        let mut jobs = client.backup_jobs(Some(policy.id)).await?;
        jobs.retain(|job| job.run() == first.run());
        jobs.reverse();
        for job in jobs.iter().filter(|job| (job.is_finished() || !wait) && printed.insert(job.id)) {
            let site = site_name(job.site, &sites);
            let described = client.job(&JobName::backup(job.id)).await?;
            output.result(format!("site {site}: {}", summary_line(job)), &value(&described, &sites))?;
            output.flush()?;
            let reason = if let JobPhase::Failed(reason) = &job.phase { Some(reason) } else { None };
            for warning in reason.into_iter().chain(&job.totals.warnings) {
                output.warn_of(warning.clone().context(text!("site {}", Span::site(&site))));
            }
        }
        let running: Vec<_> =
            jobs.iter().filter(|job| wait && !job.is_finished()).map(|job| JobName::backup(job.id)).collect();
        if running.is_empty() {
            return check_copies(policy, &jobs, client).await;
        }
        let progress = Progress::new("backup", output);
        let watches = running.iter().map(|name| Box::pin(client.watch_job(name, |job| show_progress(job, &progress))));
        select_all(watches).await.0?;
        progress.finish();
    }
}

/// Fails unless enough jobs have made a complete copy or are still making one.
async fn check_copies(policy: &Policy, jobs: &[Job], client: &Client) -> Result<()> {
    let is_copy = |job: &&Job| !matches!(job.phase, JobPhase::Failed(_) | JobPhase::Cancelled);
    let made = jobs.iter().filter(is_copy).count();
    let required = policy.spec.required_copies();
    if made >= required {
        return jobs.iter().filter(is_copy).try_for_each(check_outcome);
    }
    let statuses = client.schedule_status().await?.policies;
    let status = statuses
        .into_iter()
        .find(|status| status.name == policy.spec.name && status.health() == wire::v1::Health::Degraded);
    let reason = status.and_then(|status| status.problem).map(Problem::from).unwrap_or_else(|| {
        let others = if made < jobs.len() { "failed (see above)" } else { "are busy with an earlier backup" };
        format!("the other eligible sites {others}").into()
    });
    Err(CliError::TooFewCopies { made, required, reason })
}
