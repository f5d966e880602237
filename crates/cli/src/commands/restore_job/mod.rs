//! Jobs that restore into the cluster: `cluster recover`, `restore --to-cluster` and `restore-job`.

mod choose;
mod describe;
mod recover;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use clap::Subcommand;
use client::{Client, printable};
use runtime::Clock;
use wire::v1::{self, RestoreJob, RestorePhase, start_restore_request};

use self::describe::{cells, fence_note, summary};
pub use self::describe::{copied, problems, status_line, value};
pub use self::recover::{Recover, recover};
use super::examples;
use super::repo::open::BackupOptions;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::warn;
use crate::ui::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Restore job commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List running and recent jobs
    #[command(after_help = examples(&["holdfast restore-job list"]))]
    List,
    /// Show the progress of a job until it ends
    #[command(after_help = examples(&["holdfast restore-job wait", "holdfast restore-job wait 2"]))]
    Wait {
        /// Job ID [default: the newest]
        job: Option<u64>,
    },
    /// Stop a job; the files that it has restored remain
    #[command(after_help = examples(&["holdfast restore-job cancel 2"]))]
    Cancel {
        /// Job ID
        job: u64,
    },
    /// Accept that a recovery is incomplete, so that `status` stops reporting it
    #[command(after_help = examples(&["holdfast restore-job dismiss 1"]))]
    Dismiss {
        /// Job ID
        job: u64,
    },
}

/// How long to wait for a job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    Serving,
    Ended,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    match command {
        Command::List => {
            let rows: Vec<_> = client.restores().await?.iter().map(|job| (cells(job), value(job))).collect();
            invocation.output.table(&["JOB", "DESTINATION", "PHASE", "STARTED", "RESTORED", "FAILED"], &rows)
        }
        Command::Wait { job } => wait(&client, find(&client, job).await?, Until::Ended, invocation).await,
        Command::Cancel { job } => {
            let job = client.cancel_restore(job).await?;
            fence_note(&job).iter().for_each(|note| warn(invocation.output.format(), note));
            invocation.output.result(status_line(&job), &value(&job))
        }
        Command::Dismiss { job } => {
            let job = client.acknowledge_restore(job, true).await?;
            if job.finished.is_none() {
                return Err(CliError::RestoreJob { job: job.id, outcome: "is still running".to_owned() });
            }
            invocation.output.result(format!("dismissed {}", status_line(&job)), &value(&job))
        }
    }
}

/// Restores `path`, or else the whole backup, as `destination` in the cluster.
pub async fn restore(
    source: &BackupOptions,
    path: Option<&OsStr>,
    destination: &OsStr,
    invocation: &mut Invocation,
) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let (repository, backup) = source.open(&invocation.output).await?;
    let path = path.unwrap_or(OsStr::new("/")).as_bytes();
    // The nodes check this for a backup, but would have to replay a journal first.
    let names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty() && *name != b".").collect();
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
    let job = client.start_restore(source.repository.grant(key, scope).await?).await?;
    wait(&client, job, Until::Ended, invocation).await
}

async fn find(client: &Client, id: Option<u64>) -> Result<RestoreJob, CliError> {
    let found = client.restores().await?.into_iter().find(|job| id.is_none_or(|id| job.id == id));
    found.ok_or_else(|| match id {
        Some(id) => CliError::NotFound { what: "restore job", name: id.to_string() },
        None => CliError::NoMatch { what: "restore jobs".to_owned() },
    })
}

/// Waits for a job, and fails unless it restored everything.
async fn wait(client: &Client, mut job: RestoreJob, until: Until, invocation: &mut Invocation) -> Result<(), CliError> {
    let (progress, mut problems) = (Progress::new("restored", &invocation.output), Vec::new());
    let mut archived = BTreeSet::new();
    while job.finished.is_none() && (until, job.phase()) != (Until::Serving, RestorePhase::Recalling) {
        progress.set_message(status_line(&job), copied(job.restored).bytes);
        for name in job.archived_objects.iter().filter(|name| archived.insert((*name).clone())) {
            progress.warn(format!("{}/{name} is archived", job.url));
        }
        if !job.problem.is_empty() && !problems.contains(&job.problem) {
            progress.warn(format!("{}; retrying", job.problem));
            problems.push(job.problem);
        }
        Clock::real().sleep(POLL_INTERVAL).await;
        job = find(client, Some(job.id)).await?;
    }
    job.failures.iter().for_each(|failure| progress.warn(printable(failure.as_bytes())));
    progress.finish();
    job.warnings.iter().chain(&fence_note(&job)).for_each(|warning| warn(invocation.output.format(), warning));
    invocation.output.summary(summary(&job), &value(&job))?;
    client.acknowledge_restore(job.id, false).await?;
    let ended = |outcome| Err(CliError::RestoreJob { job: job.id, outcome });
    match job.phase() {
        RestorePhase::Failed => ended(format!("failed: {}", job.problem)),
        RestorePhase::Cancelled => ended("was cancelled".to_owned()),
        _ if job.failed == 0 => Ok(()),
        _ if job.failed == job.unreadable => Err(CliError::PartialBackup {
            files: job.failed,
            advice: "restore older versions with --backup and --to-cluster",
        }),
        _ if job.failed == job.damaged + job.unreadable => Err(CliError::Damaged { failed: job.failed }),
        _ => Err(CliError::Partial { failed: job.failed, what: "path" }),
    }
}
