//! Jobs that restore into the cluster: `cluster recover`, `cluster follow` and `restore --to-cluster`. The result of
//! `snapshot restore` has the same form.

mod describe;
mod recover;
pub mod standby;

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use client::{Client, printable};
use restore::{Estimate, Report};
use types::problem::Problem;
use wire::JobName;
use wire::v1::{self, RestoreJob, RestorePhase, restore_job, start_restore_request};

use self::describe::summary;
pub use self::describe::{aftermath, counts, value};
pub use self::recover::{Recover, recover};
use crate::commands::cluster::job;
use crate::commands::protection::site::read_prices;
use crate::commands::recovery::dry_run::DryRun;
use crate::commands::recovery::repo::kits::Opened;
use crate::commands::recovery::repo::open::{BackupOptions, RecoveryPoint};
use crate::commands::recovery::restore::Arguments;
use crate::ui::{Output, Progress};
use crate::{CliError, Invocation, Result};

/// How long to wait for a job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// Clients can use the files. A standby that follows has also either caught up or met a problem.
    Serving,
    /// The job has ended, or its promotion has lost to another one.
    Promoted,
    Ended,
}

/// Restores a path of the chosen backup, whose number and interval this adds to `wanted`. The others of `all` supply lost blocks.
pub async fn restore(
    source: &BackupOptions,
    all: &[Opened],
    wanted: v1::RestorePath,
    arguments: &Arguments,
    invocation: &mut Invocation,
) -> Result<()> {
    let prices = arguments.prices.as_deref().map(read_prices).transpose()?;
    let client = invocation.connect().await?;
    let if_archived = arguments.download.if_archived(wanted.dry_run);
    let RecoveryPoint { repository, backup, skipped } = source.open(if_archived, &invocation.output).await?;
    let path = &wanted.path;
    // The nodes check this for a backup, but would have to replay a journal first.
    let names = types::path_components(path).filter(|name| *name != b".").collect();
    if backup.interval().is_some() && Box::pin(backup.lookup(names)).await?.is_none() {
        return Err(CliError::NotFound { what: "path", name: printable(path) });
    }
    let scope = start_restore_request::Scope::Path(v1::RestorePath {
        backup: backup.info().epoch.0,
        interval: backup.interval().map(|interval| interval.time.into()),
        ..wanted
    });
    let key = repository.private_key().map(|private| (repository.id(), private.clone()));
    let mut request = source.repository.grant(key, scope).await?;
    for other in all.iter().filter(|other| other.repository.id() != repository.id()) {
        request.fallbacks.push(other.options.access_to(None).await?);
    }
    arguments.download.apply(&mut request);
    let job = client.start_restore(request).await?;
    if arguments.detach {
        return job::show(&job, &client, &mut invocation.output).await;
    }
    let dry_run = DryRun { skipped, prices, ..DryRun::default() };
    Box::pin(wait_with(&job::name(&job)?, Until::Ended, &dry_run, &client, &mut invocation.output)).await
}

/// Waits for a job, and fails unless it restored everything.
pub async fn wait(name: &JobName, until: Until, client: &Client, output: &mut Output) -> Result<()> {
    wait_with(name, until, &DryRun::default(), client, output).await
}

/// Like [`wait`]. If the job has an estimate, `dry_run` completes it.
async fn wait_with(name: &JobName, until: Until, dry_run: &DryRun, client: &Client, output: &mut Output) -> Result<()> {
    let progress = Progress::new("restored", output);
    let mut warned = BTreeSet::new();
    let show = |described: &v1::Job| {
        let job: RestoreJob = described.unpack().unwrap_or_default();
        let is_reached = match (until, job.phase()) {
            (Until::Serving, RestorePhase::Recalling | RestorePhase::Testing) => true,
            (Until::Serving, RestorePhase::Following) => job.standby.as_ref().is_some_and(|standby| {
                standby.caught_up_time.is_some() || (standby.served_time.is_some() && job.problem.is_some())
            }),
            (Until::Promoted, _) => only_follows(&job),
            _ => false,
        };

        let archived =
            job.archived_objects.iter().map(|name| Problem::opaque(format!("{}/{name} is archived", job.url)));
        let retrying = job.problem.as_ref().map(|problem| Problem::join([problem.into(), "retrying".into()], "; "));
        for warning in archived.chain(retrying).filter(|warning| warned.insert(warning.clone())) {
            progress.warn_of(warning);
        }
        if is_reached { ControlFlow::Break(()) } else { job::show_progress(described, &progress) }
    };
    let described = client.watch_job(name, show).await?;
    // A restore from a snapshot has details only if it has run to its end.
    let job: RestoreJob = described.unpack().unwrap_or_default();
    job.failures.iter().for_each(|failure| progress.warn_of(failure));
    progress.finish();
    if until == Until::Promoted && only_follows(&job) {
        return Err(CliError::PromotionLost);
    }
    job.warnings.iter().for_each(|warning| output.warn_of(warning));
    aftermath(&job).iter().for_each(|warning| output.warn(warning));
    let mut lines = summary(&job).unwrap_or_else(|| job::status_line(&described));
    let mut value = job::value(&described, &[]);
    if let Some(v1::RestoreEstimate { requests, bytes, archived_objects, archived_bytes, milliseconds }) = job.estimate
    {
        let estimate = Estimate { requests, bytes, archived_objects, archived_bytes, milliseconds };
        dry_run.add_estimate(estimate, &mut lines, &mut value);
    }
    output.summary(lines, &value)?;
    job::check_outcome(&described)?;
    if job.phase() == RestorePhase::Following && job.problem.is_some() {
        return Err(CliError::Unhealthy {
            subjects: format!("the standby is not up to date; job {name} keeps trying"),
        });
    }
    if let Some(advice) = described.problems.last().filter(|_| job.incomplete && job.failed > job.unreadable) {
        let is_damage = job.failed == job.damaged + job.unreadable;
        return Err(CliError::IncompleteRecovery { advice: advice.into(), is_damage });
    }
    let report = Report { failed: job.failed, damaged: job.damaged, unreadable: job.unreadable, ..Report::default() };
    crate::commands::recovery::restore::outcome(&report, "restore older versions with --backup and --to-cluster")
}

/// Returns whether the job is that of a standby which follows, and is not being promoted.
fn only_follows(job: &RestoreJob) -> bool {
    let adopts = matches!(job.scope, Some(restore_job::Scope::Cluster(v1::RecoverCluster { adopt: true, .. })));
    job.phase() == RestorePhase::Following && !adopts
}
