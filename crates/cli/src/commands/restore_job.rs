//! Jobs that restore into the cluster: `cluster recover`, `restore --to-cluster` and `restore-job`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use client::{Client, printable};
use runtime::Clock;
use serde_json::{Value, json};
use wire::v1::{self, RestoreJob, RestorePhase, restore_job, start_restore_request};

use super::examples;
use super::repo::kits::{Opened, open_all};
use super::repo::open::{BackupOptions, RepositoryOptions};
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::{notify, warn};
use crate::ui::progress::Progress;
use crate::ui::summary::Copied;
use crate::ui::text;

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
}

/// Arguments of `cluster recover`.
#[derive(Debug, Args)]
pub struct Recover {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// Rehearse: never write to the repository, and leave it with its owner
    #[arg(long)]
    no_adopt: bool,
    /// Start the job and return
    #[arg(long)]
    no_wait: bool,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    match command {
        Command::List => {
            let rows: Vec<_> = client.restores().await?.iter().map(|job| (cells(job), value(job))).collect();
            invocation.output.table(&["JOB", "DESTINATION", "PHASE", "STARTED", "RESTORED", "FAILED"], &rows)
        }
        Command::Wait { job } => wait(&client, find(&client, job).await?, invocation).await,
        Command::Cancel { job } => {
            let job = client.cancel_restore(job).await?;
            invocation.output.result(status_line(&job), &value(&job))
        }
    }
}

pub async fn recover(arguments: Recover, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let scope = start_restore_request::Scope::Cluster(v1::RecoverCluster { adopt: !arguments.no_adopt });
    let mut others = arguments.repository.each()?;
    let newest = if others.len() > 1 { Box::pin(newest_site(&others, invocation)).await? } else { 0 };
    let job = client.start_restore(others.remove(newest).grant(None, scope).await?).await?;
    if arguments.no_wait {
        return invocation.output.result(status_line(&job), &value(&job));
    }
    wait(&client, job, invocation).await?;
    for options in others.iter().filter(|_| !arguments.no_adopt) {
        let (Some(kit), format) = (options.kit()?, invocation.output.format()) else { continue };
        match Box::pin(super::site::adopt(&client, kit, options.access())).await {
            Ok(name) => notify(format, &format!("adopted site {name}")),
            Err(error) => warn(format, &format!("{}: not adopted: {error}; see `holdfast site adopt`", kit.display())),
        }
    }
    Ok(())
}

/// Returns the index of the first kit whose repository has the newest backup.
async fn newest_site(kits: &[RepositoryOptions], invocation: &Invocation) -> Result<usize, CliError> {
    let opened = open_all(kits, &invocation.output).await?;
    let time = |site: &&Opened| site.repository.backups().iter().map(|backup| backup.snapshot_time).max();
    Ok(opened.iter().rev().max_by_key(time).map_or(0, |site| site.index))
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
    wait(&client, job, invocation).await
}

async fn find(client: &Client, id: Option<u64>) -> Result<RestoreJob, CliError> {
    let found = client.restores().await?.into_iter().find(|job| id.is_none_or(|id| job.id == id));
    found.ok_or_else(|| match id {
        Some(id) => CliError::NotFound { what: "restore job", name: id.to_string() },
        None => CliError::NoMatch { what: "restore jobs".to_owned() },
    })
}

/// Waits for a job, and fails unless it restored everything.
async fn wait(client: &Client, mut job: RestoreJob, invocation: &mut Invocation) -> Result<(), CliError> {
    let (progress, mut problems) = (Progress::new("restored", &invocation.output), Vec::new());
    while job.finished.is_none() {
        progress.set_message(status_line(&job), copied(job.restored).bytes);
        if !job.problem.is_empty() && !problems.contains(&job.problem) {
            progress.warn(format!("{}; retrying", job.problem));
            problems.push(job.problem);
        }
        Clock::real().sleep(POLL_INTERVAL).await;
        job = find(client, Some(job.id)).await?;
    }
    job.failures.iter().for_each(|failure| progress.warn(printable(failure.as_bytes())));
    progress.finish();
    job.warnings.iter().for_each(|warning| warn(invocation.output.format(), warning));
    invocation.output.summary(summary(&job), &value(&job))?;
    client.acknowledge_restore(job.id).await?;
    let ended = |outcome| Err(CliError::RestoreJob { job: job.id, outcome });
    match job.phase() {
        RestorePhase::Failed => ended(format!("failed: {}", job.problem)),
        RestorePhase::Cancelled => ended("was cancelled".to_owned()),
        _ if job.failed == 0 => Ok(()),
        _ if job.failed == job.damaged => Err(CliError::Damaged { failed: job.failed }),
        _ => Err(CliError::Partial { failed: job.failed, what: "path" }),
    }
}

fn phase(job: &RestoreJob) -> &'static str {
    match job.phase() {
        RestorePhase::Unspecified | RestorePhase::Preparing => "preparing",
        RestorePhase::Copying => "copying",
        RestorePhase::Configuring => "configuring",
        RestorePhase::Finished if job.failed > 0 => "partial",
        RestorePhase::Finished => "succeeded",
        RestorePhase::Failed => "failed",
        RestorePhase::Cancelled => "cancelled",
    }
}

fn destination(job: &RestoreJob) -> String {
    match &job.scope {
        Some(restore_job::Scope::Path(path)) => printable(&path.destination),
        _ => "the whole cluster".to_owned(),
    }
}

fn copied(counts: Option<v1::RestoreCounts>) -> Copied {
    let v1::RestoreCounts { directories, files, symlinks, special_files, hard_links, bytes } =
        counts.unwrap_or_default();
    Copied { files, directories, symlinks, specials: special_files, links: hard_links, bytes }
}

/// Describes a job's progress in one line.
pub fn status_line(job: &RestoreJob) -> String {
    let (done, total) = (copied(job.restored), copied(job.total));
    let (bytes, total_bytes) = (text::bytes(done.bytes), text::bytes(total.bytes));
    let counts = format!("{} of {} files, {bytes} of {total_bytes}", done.files, total.files);
    format!("restore job {} ({}): {}, {counts}", job.id, destination(job), phase(job))
}

fn interval(source: &v1::RestoreSource) -> Option<String> {
    source.interval.and_then(|time| time.try_into().ok()).map(text::exact_time)
}

fn summary(job: &RestoreJob) -> String {
    let source = |source: &v1::RestoreSource| {
        let time = interval(source).map(|time| format!(" as of {time}")).unwrap_or_default();
        format!("backup {} of policy {}{time}", source.backup, source.policy)
    };
    let sources: Vec<_> = job.sources.iter().map(source).collect();
    let restored = format!("restored {} from {}", copied(job.restored).line(), sources.join(", "));
    match (job.phase(), &job.scope) {
        (RestorePhase::Finished, Some(restore_job::Scope::Path(_))) => format!("{restored} to {}", destination(job)),
        (RestorePhase::Finished, _) if job.generation == 0 => {
            format!(
                "{restored}\nrehearsal: the repository was not adopted, so its site is read-only and its policies are paused"
            )
        }
        (RestorePhase::Finished, _) => {
            format!("{restored}\nadopted the repository as generation {}; the old cluster is fenced", job.generation)
        }
        _ => status_line(job),
    }
}

fn cells(job: &RestoreJob) -> Vec<String> {
    let started = job.started.and_then(|time| time.try_into().ok()).map(text::time).unwrap_or_default();
    let (restored, failed) = (copied(job.restored).line(), job.failed.to_string());
    vec![job.id.to_string(), destination(job), phase(job).to_owned(), started, restored, failed]
}

pub fn value(job: &RestoreJob) -> Value {
    let source = |source: &v1::RestoreSource| json!({ "policy": source.policy, "backup": source.backup, "interval": interval(source) });
    let by_node = job.bytes_by_node.iter().map(|(node, bytes)| json!({ "node": node, "bytes": bytes }));
    let time = |time: Option<v1::Timestamp>| time.and_then(|time| time.try_into().ok()).map(text::exact_time);
    let mut value = copied(job.restored).value();
    let fields = [
        ("job", json!(job.id)),
        ("phase", json!(phase(job))),
        ("url", json!(job.url)),
        ("destination", json!(matches!(job.scope, Some(restore_job::Scope::Path(_))).then(|| destination(job)))),
        ("sources", job.sources.iter().map(source).collect()),
        ("total", copied(job.total).value().into()),
        ("by_node", by_node.collect()),
        ("failed", json!(job.failed)),
        ("failures", json!(job.failures)),
        ("warnings", json!(job.warnings)),
        ("problem", json!(Some(&job.problem).filter(|problem| !problem.is_empty()))),
        ("generation", json!(Some(job.generation).filter(|generation| *generation > 0))),
        ("started", json!(time(job.started))),
        ("finished", json!(time(job.finished))),
    ];
    value.extend(fields.map(|(name, field)| (name.to_owned(), field)));
    value.into()
}
