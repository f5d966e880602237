//! `holdfast job`: monitors and cancels jobs of all kinds. The commands that start a job wait for it here as well.

mod describe;

use std::ops::ControlFlow;

use clap::Subcommand;
use client::{Client, ClientError};
use types::ErrorKind;
use types::problem::Problem;
use wire::v1::{self, JobState};
use wire::{Failure, JobName};

pub use self::describe::{status_line, value};
use crate::commands::examples;
use crate::commands::files::fs;
use crate::commands::protection::snapshot::rollback;
use crate::commands::protection::{backup, site};
use crate::commands::recovery::import::{self, Until};
use crate::commands::recovery::repo;
use crate::ui::{Output, Progress};
use crate::{CliError, Invocation, Result};

/// Job commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List running and recent jobs, newest first
    #[command(after_help = examples(&["holdfast job list", "holdfast job list --kind backup --subject nightly"]))]
    List {
        /// List only jobs of this kind, such as backup, restore, prune or tier
        #[arg(long)]
        kind: Option<String>,
        /// List only the jobs of this policy, site or path
        #[arg(long)]
        subject: Option<String>,
    },
    /// Show a job's progress, errors and warnings
    #[command(after_help = examples(&["holdfast job show", "holdfast job show backup-7"]))]
    Show {
        /// Job ID [default: the newest job]
        id: Option<JobName>,
    },
    /// Wait for a job to end, then print its result and exit as the command that started it would
    #[command(after_help = examples(&["holdfast job wait", "holdfast job wait prune-3"]))]
    Wait {
        /// Job ID [default: the newest job, with the other copies of the same backup]
        id: Option<JobName>,
    },
    /// Stop a job; what it has already restored, healed or deleted remains so
    #[command(after_help = examples(&["holdfast job cancel backup-7"]))]
    Cancel {
        /// Job ID
        id: JobName,
    },
    /// Accept that a job has failed or is incomplete, so that `status` stops reporting it
    #[command(after_help = examples(&["holdfast job dismiss restore-1"]))]
    Dismiss {
        /// Job ID
        id: JobName,
    },
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    match command {
        Command::List { kind, subject } => {
            let kind = kind.unwrap_or_default();
            let subject = subject.unwrap_or_default();
            let jobs = client.jobs(v1::ListJobsRequest { kind, subject, ..Default::default() }).await?;
            let sites = client.sites().await?;
            output.table(&describe::HEADINGS, jobs.iter().map(|job| (describe::cells(job, &sites), value(job, &sites))))
        }
        Command::Show { id } => show(&client.job(&or_newest(id, &client).await?).await?, &client, output).await,
        Command::Wait { id: Some(id) } => wait(&id, &client, output).await,
        Command::Wait { id: None } => Box::pin(wait_for_newest(&client, output)).await,
        Command::Cancel { id } => {
            let job = client.cancel_job(v1::CancelJobRequest { name: id.to_string() }).await?;
            if let Some(note) = job.unpack().as_ref().and_then(import::aftermath) {
                output.warn(note);
            }
            show(&job, &client, output).await
        }
        Command::Dismiss { id } => {
            let job = client.dismiss_job(v1::DismissJobRequest { name: id.to_string() }).await?;
            show(&job, &client, output).await
        }
    }
}

/// Prints a job as it is now.
pub async fn show(job: &v1::Job, client: &Client, output: &mut Output) -> Result<()> {
    let sites = client.sites().await?;
    // Only a running job shows a node.
    let cluster =
        if job.has_ended() { v1::ClusterStatus::default() } else { client.status().await.unwrap_or_default() };
    output.result(describe::details(job, &sites, &cluster), &value(job, &sites))
}

/// Waits for a job that has just been started, or only prints it if `detach`.
pub async fn follow(job: &v1::Job, detach: bool, client: &Client, output: &mut Output) -> Result<()> {
    if detach { show(job, client, output).await } else { wait(&name(job)?, client, output).await }
}

/// Waits for the newest job. A backup to several sites is one job for each, and succeeds only if enough of them do.
async fn wait_for_newest(client: &Client, output: &mut Output) -> Result<()> {
    let name = or_newest(None, client).await?;
    if let Some(job) = backup::details(&client.job(&name).await?)
        && let Some(policy) = client.policies().await?.into_iter().find(|policy| policy.id == job.policy)
        && policy.targets.len() > 1
    {
        return backup::copies::follow(&policy, &job, true, client, output).await;
    }
    wait(&name, client, output).await
}

/// Waits for a job and prints its result. Fails unless it has succeeded.
pub async fn wait(name: &JobName, client: &Client, output: &mut Output) -> Result<()> {
    if [JobName::RESTORE, JobName::SNAPSHOT_RESTORE].contains(&name.kind.as_str()) {
        return Box::pin(import::wait(name, Until::Ended, client, output)).await;
    }
    let job = watch(name, client, output).await?;
    if let Some(details) = backup::details(&job) {
        output.result(backup::summary_line(&details), &value(&job, &client.sites().await?))?;
        details.totals.warnings.iter().for_each(|warning| output.warn_of(warning.clone()));
        return backup::check_outcome(&details);
    }
    check_outcome(&job)?;
    if let Some(report) = job.unpack() {
        repo::prune::print(&job.name, &report, output)
    } else if let Some(report) = job.unpack() {
        repo::verify::print(&job.name, &report, output)
    } else if let Some(report) = job.unpack() {
        super::pool::print_scrub(&job, &report, output)
    } else if let Some(report) = job.unpack() {
        site::print_rebuilt(&job, &report, output)
    } else if let Some(report) = job.unpack() {
        site::print_moved(&job, &report, output)
    } else if let Some(report) = job.unpack() {
        super::disk::print_healed(&job, &report, output)
    } else if let Some(report) = job.unpack() {
        fs::print_moved(&job, &report, output)
    } else if let Some(report) = job.unpack() {
        fs::print_defragmented(&job, &report, output)
    } else if let Some(report) = job.unpack() {
        rollback::print(&job, &report, output)
    } else if let Some(report) = job.unpack() {
        print_deleted(&job, &report, output)
    } else {
        show(&job, client, output).await
    }
}

fn print_deleted(job: &v1::Job, report: &v1::TreeDeletion, output: &mut Output) -> Result<()> {
    let v1::TreeDeletion { snapshot, removed, left, .. } = report;
    let kept = if snapshot.is_empty() { String::new() } else { format!("; snapshot {snapshot} keeps them for a week") };
    let line = format!("removed {removed} names at {}{kept}", job.subject);
    output.result(
        line,
        &serde_json::json!({ "job": job.name, "snapshot": snapshot, "removed": removed, "left": left }),
    )?;
    if *left == 0 {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "{} still has {left} entries that are newer than the deletion, or exported",
        job.subject
    )))
}

/// Shows the progress of a job until it has ended, and returns it.
pub async fn watch(name: &JobName, client: &Client, output: &Output) -> Result<v1::Job> {
    let progress = Progress::new("job", output);
    let job = client.watch_job(name, |job| show_progress(job, &progress)).await?;
    progress.finish();
    Ok(job)
}

/// Updates the progress line of a job that is being watched.
pub fn show_progress(job: &v1::Job, progress: &Progress) -> ControlFlow<()> {
    let bytes = match (backup::details(job), &job.progress) {
        (Some(backup), _) => backup.totals.bytes_plain,
        (None, counts) => counts.as_ref().map_or(0, |counts| counts.done),
    };
    progress.set_message(status_line(job), bytes);
    ControlFlow::Continue(())
}

/// Fails if a job has failed or been cancelled.
pub fn check_outcome(job: &v1::Job) -> Result<()> {
    let (kind, outcome) = match job.error.clone().and_then(|error| Failure::try_from(error).ok()) {
        Some(failure) => (failure.kind, Problem::from(failure).context("failed")),
        None if job.state() == JobState::Failed => (ErrorKind::Internal, "failed".into()),
        None if job.state() == JobState::Cancelled => (ErrorKind::Internal, "was cancelled".into()),
        None => return Ok(()),
    };
    Err(CliError::Job { job: job.name.clone(), outcome, kind })
}

pub fn name(job: &v1::Job) -> Result<JobName> {
    job.name.parse().map_err(|_| ClientError::missing("read the job", "name").into())
}

async fn or_newest(id: Option<JobName>, client: &Client) -> Result<JobName> {
    if let Some(id) = id {
        return Ok(id);
    }
    let page = client.jobs_page(v1::ListJobsRequest { page_size: 1, ..v1::ListJobsRequest::default() }).await?;
    name(page.jobs.first().ok_or_else(|| CliError::NoMatch { what: "jobs yet".to_owned() })?)
}
