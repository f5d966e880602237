//! Jobs that restore into the cluster: `cluster recover` and `restore --to-cluster`. The result of
//! `snapshot restore` has the same form.

mod describe;
mod recover;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt as _;

use client::{Client, printable};
use restore::Report;
use wire::JobName;
use wire::v1::{self, RestoreJob, RestorePhase, start_restore_request};

use self::describe::summary;
pub use self::describe::{counts, fence_note, value};
pub use self::recover::{Recover, recover};
use super::job;
use super::repo::kits::Opened;
use super::repo::open::BackupOptions;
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

/// Restores `path`, or else the whole backup, as `destination` in the cluster. The others of `all` supply lost blocks.
pub async fn restore(
    source: &BackupOptions,
    all: &[Opened],
    path: Option<&OsStr>,
    destination: &OsStr,
    detach: bool,
    invocation: &mut Invocation,
) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let (repository, backup) = source.open(&invocation.output).await?;
    let path = path.unwrap_or(OsStr::new("/")).as_bytes();
    // The nodes check this for a backup, but would have to replay a journal first.
    let names = types::path_components(path).filter(|name| *name != b".").collect();
    if backup.interval().is_some() && Box::pin(backup.lookup(names)).await?.is_none() {
        return Err(CliError::NotFound { what: "path", name: printable(path) });
    }
    let scope = start_restore_request::Scope::Path(v1::RestorePath {
        backup: backup.info().epoch.0,
        interval: backup.interval().map(|interval| interval.time.into()),
        path: path.to_vec().into(),
        destination: destination.as_bytes().to_vec().into(),
    });
    let key = repository.private_key().map(|private| (repository.id(), private.clone()));
    let mut request = source.repository.grant(key, scope).await?;
    for other in all.iter().filter(|other| other.repository.id() != repository.id()) {
        request.fallbacks.push(other.options.fallback().await?);
    }
    let job = client.start_restore(request).await?;
    Box::pin(job::follow(&job, detach, &client, &mut invocation.output)).await
}

/// Waits for a job, and fails unless it restored everything.
pub async fn wait(name: &JobName, until: Until, client: &Client, output: &mut Output) -> Result<(), CliError> {
    let progress = Progress::new("restored", output);
    let mut warned = BTreeSet::new();
    let show = |described: &v1::Job| {
        let job: RestoreJob = described.unpack().unwrap_or_default();
        if until == Until::Serving && job.phase() == RestorePhase::Recalling {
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
    job.warnings.iter().chain(&fence_note(&job)).for_each(|warning| warn(output.format(), warning));
    output.summary(summary(&job).unwrap_or_else(|| job::status_line(&described)), &job::value(&described, &[]))?;
    job::check_outcome(&described)?;
    let report = Report { failed: job.failed, damaged: job.damaged, unreadable: job.unreadable, ..Report::default() };
    super::restore::outcome(&report, "restore older versions with --backup and --to-cluster")
}
