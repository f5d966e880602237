//! Jobs that restore into the cluster: `cluster recover`, `cluster follow` and `restore --to-cluster`. The result of
//! `snapshot restore` has the same form.

mod describe;
mod recover;
pub mod standby;

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use client::{Client, printable};
use restore::archive::Objects;
use restore::{Plan, Report, Selection, Source, Spool};
use site::ThawTier;
use wire::JobName;
use wire::v1::{self, RestoreJob, RestorePhase, start_restore_request};

use self::describe::summary;
pub use self::describe::{aftermath, counts, value};
pub use self::recover::{Recover, recover};
use crate::commands::cluster::job;
use crate::commands::recovery::repo::kits::Opened;
use crate::commands::recovery::repo::open::{BackupOptions, RecoveryPoint};
use crate::commands::recovery::thaw::{ArchivedJournal, thaw};
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::{Output, warn};
use crate::ui::progress::Progress;

/// How long to wait for a job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Until {
    Serving,
    Ended,
}

/// Restores a path of the chosen backup, whose number and interval this adds to `wanted`. The others of `all` supply lost blocks.
pub async fn restore(
    source: &BackupOptions,
    all: &[Opened],
    wanted: v1::RestorePath,
    tier: Option<ThawTier>,
    detach: bool,
    invocation: &mut Invocation,
) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let point = source.open(tier.map_or(ArchivedJournal::Fail, ArchivedJournal::Thaw), &invocation.output).await?;
    let RecoveryPoint { repository, backup, .. } = &point;
    let path = &wanted.path;
    if let Some(tier) = tier {
        let objects = needed_objects(&point, &Selection::Path(path.to_vec())).await?;
        thaw(repository.site(), objects, tier, &invocation.output).await?;
    }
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
    let job = client.start_restore(request).await?;
    Box::pin(job::follow(&job, detach, &client, &mut invocation.output)).await
}

/// Returns the objects that hold the data of a selection.
async fn needed_objects(point: &RecoveryPoint, selection: &Selection) -> Result<Objects, CliError> {
    let info = point.backup.info();
    let source = Source { repository: point.repository.clone(), set: info.set, epoch: info.epoch };
    let spool = Spool::default();
    let plan = Plan::build(&source, selection, &runtime::Files::real(), spool.options("names")).await?;
    Ok(Box::pin(plan.summary()).await?.objects)
}

/// Waits for a job, and fails unless it restored everything.
pub async fn wait(name: &JobName, until: Until, client: &Client, output: &mut Output) -> Result<(), CliError> {
    let progress = Progress::new("restored", output);
    let mut warned = BTreeSet::new();
    let show = |described: &v1::Job| {
        let job: RestoreJob = described.unpack().unwrap_or_default();
        let is_following = job.standby.as_ref().is_some_and(|standby| standby.caught_up_time.is_some());
        if until == Until::Serving && (job.phase() == RestorePhase::Recalling || is_following) {
            return ControlFlow::Break(());
        }
        let archived = job.archived_objects.iter().map(|name| format!("{}/{name} is archived", job.url));
        let retrying = (!job.problem.is_empty()).then(|| format!("{}; retrying", job.problem));
        for warning in archived.chain(retrying).filter(|warning| warned.insert(warning.clone())) {
            progress.warn(warning);
        }
        job::show_progress(described, &progress)
    };
    let described = client.watch_job(name, show).await?;
    // A restore from a snapshot has details only if it has run to its end.
    let job: RestoreJob = described.unpack().unwrap_or_default();
    job.failures.iter().for_each(|failure| progress.warn(printable(failure.as_bytes())));
    progress.finish();
    job.warnings.iter().chain(&aftermath(&job)).for_each(|warning| warn(output.format(), warning));
    output.summary(summary(&job).unwrap_or_else(|| job::status_line(&described)), &job::value(&described, &[]))?;
    job::check_outcome(&described)?;
    if let Some(advice) = described.problems.last().filter(|_| job.incomplete && job.failed > job.unreadable) {
        let is_damage = job.failed == job.damaged + job.unreadable;
        return Err(CliError::IncompleteRecovery { advice: advice.clone(), is_damage });
    }
    let report = Report { failed: job.failed, damaged: job.damaged, unreadable: job.unreadable, ..Report::default() };
    crate::commands::recovery::restore::outcome(&report, "restore older versions with --backup and --to-cluster")
}
