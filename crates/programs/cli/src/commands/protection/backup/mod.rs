//! `holdfast backup`: runs, lists, holds and deletes backups.

pub mod copies;
pub mod list;

use clap::{Args, Subcommand};
use client::Client;
use serde_json::{Value, json};
use types::{Epoch, ErrorKind, Job, JobPhase, JobTotals, Policy, Shrinkage, Site};
use wire::v1::edit_backup_request::Edit;
use wire::{JobName, v1};

use crate::commands::cluster::job;
use crate::commands::examples;
use crate::commands::protection::policy::site_name;
use crate::ui::problem;
use crate::ui::{Output, notify, text};
use crate::{CliError, Invocation, Result};

/// Backup commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a backup and wait for it to finish
    #[command(after_help = examples(&["holdfast backup run nightly", "holdfast backup run nightly --full --detach"]))]
    Run {
        /// Policy name
        policy: String,
        /// Upload everything again, so that the backup depends on no earlier one
        #[arg(long)]
        full: bool,
        /// Proceed even if most files of the previous backup are gone
        #[arg(long)]
        accept_shrunk: bool,
        /// Return as soon as the job has started
        #[arg(long)]
        detach: bool,
    },
    /// List the backups that the sites retain, newest first; needs no recovery kit
    #[command(after_help = examples(&["holdfast backup list", "holdfast backup list --site cloud --policy nightly"]))]
    List(list::Arguments),
    /// Exempt backups from retention rules and deletion
    #[command(after_help = examples(&["holdfast backup hold 7 --site cloud"]))]
    Hold(Selection),
    /// Remove the hold on backups
    #[command(after_help = examples(&["holdfast backup release 7 --site cloud"]))]
    Release(Selection),
    /// Delete backups; the first prune after the site's soft-delete period reclaims their space
    ///
    /// A held backup cannot be deleted, nor can the newest or the last complete backup of an existing policy.
    #[command(after_help = examples(&["holdfast backup delete 3 4 --site cloud"]))]
    Delete(Selection),
    /// Bring back deleted or expired backups within the site's soft-delete period
    ///
    /// `backup list --deleted` shows them. Retention rules apply to them again; `backup hold` prevents that.
    #[command(after_help = examples(&["holdfast backup undelete 3 4 --site cloud"]))]
    Undelete(Selection),
}

/// Starts a backup, and waits for all its copies unless `detach`.
pub async fn run_now(
    policy: &Policy,
    shrinkage: Shrinkage,
    full: bool,
    detach: bool,
    client: &Client,
    output: &mut Output,
) -> Result<()> {
    // After a recovery, a promotion or an adoption, such a policy starts a backup by itself.
    let lacks_base = policy.spec.continuous.is_some() && policy.targets.iter().any(|target| target.base.is_none());
    let started = match client.run_backup(policy.id, shrinkage, full).await {
        Err(error) if lacks_base && !detach && error.kind() == ErrorKind::Conflict => {
            Box::pin(wait_for_open_jobs(&policy.spec.name, client, output)).await?;
            client.run_backup(policy.id, shrinkage, full).await?
        }
        result => result?,
    };
    follow(policy, &started, detach, client, output).await
}

/// Waits until the running backups of a policy have ended, with whatever result.
async fn wait_for_open_jobs(policy: &str, client: &Client, output: &Output) -> Result<()> {
    for target in client.policy(policy).await?.targets {
        let Some(name) = target.open_job.map(JobName::backup) else { continue };
        notify(output.format(), &format!("waiting for job {name}, which is already backing up the policy"));
        job::watch(&name, client, output).await?;
    }
    Ok(())
}

/// Waits for all copies of the run to which the job `started` belongs, or only shows their jobs if `detach`.
pub async fn follow(policy: &Policy, started: &Job, detach: bool, client: &Client, output: &mut Output) -> Result<()> {
    let name = JobName::backup(started.id);
    match (policy.targets.len() == 1, detach) {
        (true, true) => job::show(&client.job(&name).await?, client, output).await,
        (true, false) => job::wait(&name, client, output).await,
        (false, _) => Box::pin(copies::follow(policy, started, !detach, client, output)).await,
    }
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    match command {
        Command::Run { policy, full, accept_shrunk, detach } => {
            let policy = client.policy(&policy).await?;
            let shrinkage = if accept_shrunk { Shrinkage::Accept } else { Shrinkage::Reject };
            Box::pin(run_now(&policy, shrinkage, full, detach, &client, &mut invocation.output)).await
        }
        Command::List(arguments) => arguments.run(&client, &mut invocation.output).await,
        Command::Hold(backups) => backups.edit(Edit::Hold, &client, &mut invocation.output).await,
        Command::Release(backups) => backups.edit(Edit::Release, &client, &mut invocation.output).await,
        Command::Delete(backups) => backups.edit(Edit::Delete, &client, &mut invocation.output).await,
        Command::Undelete(backups) => backups.edit(Edit::Undelete, &client, &mut invocation.output).await,
    }
}

/// Returns the details of a job, if it is a backup.
pub fn details(job: &v1::Job) -> Option<Job> {
    job.unpack::<v1::BackupJob>()?.try_into().ok()
}

/// Fails if a job has ended without a complete backup.
pub fn check_outcome(job: &Job) -> Result<()> {
    if job.is_partial() {
        let advice = "`holdfast restore --dry-run` lists them, and the next backup will retry them";
        return Err(CliError::PartialBackup { files: job.totals.files_unreadable, advice });
    }
    let outcome = match &job.phase {
        JobPhase::Failed(reason) => reason.clone().context("failed"),
        JobPhase::Cancelled => "was cancelled".into(),
        JobPhase::Packing | JobPhase::Coalescing | JobPhase::Committing(_) | JobPhase::Succeeded(_) => return Ok(()),
    };
    Err(CliError::Job { job: JobName::backup(job.id).to_string(), outcome, kind: ErrorKind::Internal })
}

/// Describes a job in one line.
pub fn summary_line(job: &Job) -> String {
    let duration = job.finished.map(|end| format!(" after {}", text::between(job.started, end))).unwrap_or_default();
    format!("job {}: backup {} {}{duration}; {}", JobName::backup(job.id), job.epoch, job.phase_name(), counts(job))
}

/// Describes what a job has read and uploaded, and which backups it made expire.
pub fn counts(Job { totals, .. }: &Job) -> String {
    let numbers: Vec<_> = totals.expired.iter().map(ToString::to_string).collect();
    let expired = match numbers.len() {
        0 => String::new(),
        1 => format!("; backup {} expired", numbers.concat()),
        JobTotals::EXPIRED_MAX => format!("; backups {} and possibly more expired", numbers.join(", ")),
        _ => format!("; backups {} expired", numbers.join(", ")),
    };
    let inodes = text::plural(totals.lins_changed, "inode");
    let [read, uploaded] = [totals.bytes_plain, totals.bytes_uploaded].map(text::bytes);
    format!("{inodes} changed, {read} read, {uploaded} uploaded in {}{expired}", text::plural(totals.objects, "object"))
}

/// Returns the JSON fields that only backup jobs have.
pub fn value(job: &Job, policy: &str, sites: &[Site]) -> Value {
    let totals = &job.totals;
    let commit = match &job.phase {
        JobPhase::Succeeded(commit) => Some(commit.name.as_str()),
        JobPhase::Committing(ticket) => Some(ticket.commit.name.as_str()),
        _ => None,
    };
    let by_node = totals.bytes_by_node.iter().map(|(node, bytes)| json!({ "node": node, "bytes_read": bytes }));
    json!({
        "policy": policy,
        "site": site_name(job.site, sites),
        "set": job.set,
        "snapshot": job.snapshot,
        "backup": job.epoch,
        "base": job.base.map(Epoch::get),
        "warnings": Vec::from_iter(totals.warnings.iter().cloned().map(problem::value)),
        "files_unreadable": totals.files_unreadable,
        "expired": totals.expired,
        "commit": commit,
        "coordinator": job.coordinator,
        "inodes_scanned": totals.lins_nominated,
        "inodes_changed": totals.lins_changed,
        "inodes_total": totals.lins_in_set,
        "bytes_read": totals.bytes_plain,
        "bytes_uploaded": totals.bytes_uploaded,
        "objects": totals.objects,
        "units": totals.units,
        "units_done": totals.units_done,
        "bytes_by_node": by_node.collect::<Vec<_>>(),
    })
}

/// Selects backups at one site.
#[derive(Debug, Args)]
pub struct Selection {
    /// Backup numbers, as in the BACKUP column of `backup list`
    #[arg(value_name = "BACKUP", required = true)]
    backups: Vec<u64>,
    /// The site that has them; required if the cluster has several
    #[arg(long)]
    site: Option<String>,
}

impl Selection {
    pub async fn edit(self, edit: Edit, client: &Client, output: &mut Output) -> Result<()> {
        let site = self.site(client).await?;
        let (state, note) = match edit {
            Edit::Hold => ("held", ""),
            Edit::Release | Edit::Unspecified => ("released", ""),
            Edit::Delete if site.settings.soft_delete().is_zero() => {
                ("deleted", "; `holdfast repo prune` reclaims its space")
            }
            Edit::Delete => ("deleted", "; `holdfast backup list --deleted` shows until when it can be undeleted"),
            Edit::Undelete => ("undeleted", "; retention rules apply to it again, unless you hold it"),
        };
        for backup in self.backups {
            client.edit_backup(v1::EditBackupRequest { site: site.id.0, backup, edit: edit.into() }).await?;
            let value = json!({ "site": site.name, "backup": backup, "state": state });
            output.result(format!("{state} backup {backup} at site {}{note}", site.name), &value)?;
        }
        Ok(())
    }

    async fn site(&self, client: &Client) -> Result<Site> {
        if let Some(name) = &self.site {
            return Ok(client.get_site(name).await?);
        }
        let usage = |_| CliError::usage("choose the site with --site");
        <[Site; 1]>::try_from(client.sites().await?).map(|[site]| site).map_err(usage)
    }
}
