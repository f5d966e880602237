//! `holdfast backup`: runs and monitors backup jobs, and holds or deletes backups.

mod copies;

use clap::Subcommand;
use client::Client;
use serde_json::{Value, json};
use types::{Epoch, Job, JobId, JobPhase, Policy, Shrinkage, Timestamp};
use wire::v1::edit_backup_request::Edit;

use super::policy::site_name;
use super::retention::Selection;
use super::{examples, find_policy};
use crate::commands::node_names::NodeNames;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::warn;
use crate::ui::progress::Progress;
use crate::ui::text;

/// Backup commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a backup and wait for it to finish
    #[command(after_help = examples(&["holdfast backup run nightly", "holdfast backup run nightly --full --no-wait"]))]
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
        no_wait: bool,
    },
    /// Show a job's progress, errors and warnings
    #[command(after_help = examples(&["holdfast backup status", "holdfast backup status 7 --wait"]))]
    Status {
        /// Job ID [default: the newest job]
        job: Option<u64>,
        /// Wait for the job to finish
        #[arg(long)]
        wait: bool,
    },
    /// List jobs, newest first
    #[command(after_help = examples(&["holdfast backup list --policy nightly"]))]
    List {
        /// List only the jobs of this policy
        #[arg(long)]
        policy: Option<String>,
    },
    /// Cancel a running backup
    #[command(after_help = examples(&["holdfast backup cancel nightly", "holdfast backup cancel 7"]))]
    Cancel {
        /// Job ID or policy name
        #[arg(value_name = "JOB|POLICY")]
        job: String,
    },
    /// Exempt backups from retention rules and deletion
    #[command(after_help = examples(&["holdfast backup hold 7 --site cloud"]))]
    Hold(Selection),
    /// Remove the hold on backups
    #[command(after_help = examples(&["holdfast backup release 7 --site cloud"]))]
    Release(Selection),
    /// Delete backups; the next prune reclaims their space
    ///
    /// A held backup cannot be deleted, nor can the newest or the last complete backup of an existing policy.
    #[command(after_help = examples(&["holdfast backup delete 3 4 --site cloud"]))]
    Delete(Selection),
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    match command {
        Command::Run { policy, full, accept_shrunk, no_wait } => {
            let policy = find_policy(&client, &policy).await?;
            let shrinkage = if accept_shrunk { Shrinkage::Accept } else { Shrinkage::Reject };
            let job = client.run_backup(policy.id, shrinkage, full).await?;
            match (policy.spec.copies.sites.is_empty(), no_wait) {
                (true, true) => show(&job, &client, invocation).await,
                (true, false) => wait_for_job(&job, &client, invocation).await,
                (false, _) => Box::pin(copies::follow(&policy, &job, !no_wait, &client, invocation)).await,
            }
        }
        Command::Status { job, wait } => {
            let job = find(&client, job.map(JobId)).await?;
            if wait { wait_for_job(&job, &client, invocation).await } else { show(&job, &client, invocation).await }
        }
        Command::List { policy } => {
            let policies = client.policies().await?;
            let wanted = match &policy {
                Some(name) => Some(find_policy(&client, name).await?.id),
                None => None,
            };
            let jobs = client.jobs(wanted).await?;
            let sites = client.sites().await?;
            let row = |job: &Job| {
                let site = site_name(job.site, &sites);
                ([cells(job, &policies), vec![site.clone()]].concat(), with_site(value(job, &policies), &site))
            };
            let rows: Vec<_> = jobs.iter().map(row).collect();
            let headings = [
                "JOB", "POLICY", "BACKUP", "PHASE", "STARTED", "DURATION", "CHANGED", "READ", "UPLOADED", "OBJECTS",
                "WARNINGS", "SITE",
            ];
            invocation.output.table(&headings, &rows)
        }
        Command::Cancel { job } => {
            // A job that can no longer be cancelled must not shield the others.
            let mut result = Ok(());
            for job in jobs_to_cancel(&client, &job).await? {
                match client.cancel_job(job).await {
                    Ok(job) => show(&job, &client, invocation).await?,
                    Err(error) => result = Err(error.into()),
                }
            }
            result
        }
        Command::Hold(backups) => backups.edit(Edit::Hold, &client, &mut invocation.output).await,
        Command::Release(backups) => backups.edit(Edit::Release, &client, &mut invocation.output).await,
        Command::Delete(backups) => backups.edit(Edit::Delete, &client, &mut invocation.output).await,
    }
}

/// Resolves a job ID, or a policy name to its running jobs.
async fn jobs_to_cancel(client: &Client, name: &str) -> Result<Vec<JobId>, CliError> {
    let policy = match (find_policy(client, name).await, name.parse()) {
        (Err(CliError::NotFound { .. }), Ok(number)) => return Ok(vec![JobId(number)]),
        (policy, _) => policy?,
    };
    let jobs = client.jobs(Some(policy.id)).await?;
    let running: Vec<_> = jobs.iter().filter(|job| !job.is_finished()).map(|job| job.id).collect();
    Some(running)
        .filter(|running| !running.is_empty())
        .ok_or_else(|| CliError::NoMatch { what: format!("running backup of policy {name:?}") })
}

/// Finds a job, or the newest one.
async fn find(client: &Client, id: Option<JobId>) -> Result<Job, CliError> {
    let found = client.jobs(None).await?.into_iter().find(|job| id.is_none_or(|id| job.id == id));
    found.ok_or_else(|| match id {
        Some(id) => CliError::NotFound { what: "job", name: id.to_string() },
        None => CliError::NoMatch { what: "backup jobs yet: start one with `holdfast backup run`".to_owned() },
    })
}

/// Waits for a job, and fails unless it produced a complete backup.
async fn wait_for_job(job: &Job, client: &Client, invocation: &mut Invocation) -> Result<(), CliError> {
    let progress = Progress::new("backup", &invocation.output);
    let job = client.follow_job(job.id, |job| progress.set_message(summary_line(job), job.totals.bytes_plain)).await?;
    progress.finish();
    let policies = client.policies().await?;
    invocation.output.result(summary_line(&job), &value(&job, &policies))?;
    for warning in &job.totals.warnings {
        warn(invocation.output.format(), warning);
    }
    check_outcome(&job)
}

async fn show(job: &Job, client: &Client, invocation: &mut Invocation) -> Result<(), CliError> {
    let policies = client.policies().await?;
    // Only a running job shows a node.
    let names =
        if job.is_finished() { NodeNames::default() } else { NodeNames::fetch(client).await.unwrap_or_default() };
    invocation.output.result(details(job, &policies, &names), &value(job, &policies))
}

fn check_outcome(job: &Job) -> Result<(), CliError> {
    if job.is_partial() {
        let advice = "`holdfast restore --dry-run` lists them, and the next backup will retry them";
        return Err(CliError::PartialBackup { files: job.totals.files_unreadable, advice });
    }
    let outcome = match &job.phase {
        JobPhase::Failed(reason) => format!("failed: {reason}"),
        JobPhase::Cancelled => "was cancelled".to_owned(),
        JobPhase::Packing | JobPhase::Coalescing | JobPhase::Committing(_) | JobPhase::Succeeded(_) => return Ok(()),
    };
    Err(CliError::Job { job: job.id.0, outcome })
}

fn summary_line(job: &Job) -> String {
    let totals = &job.totals;
    let progress = match job.finished {
        Some(finished) => format!(" after {}", text::between(job.started, finished)),
        None => format!(", {} of {} work units done", totals.units_done, totals.units),
    };
    format!(
        "job {}: backup {} {}{progress}; {} changed, {} read, {} uploaded in {}",
        job.id,
        job.epoch,
        job.phase_name(),
        text::count(totals.lins_changed, "inode", "inodes"),
        text::bytes(totals.bytes_plain),
        text::bytes(totals.bytes_uploaded),
        text::count(totals.objects, "object", "objects")
    )
}

/// Formats the detailed status of a job.
fn details(job: &Job, policies: &[Policy], names: &NodeNames) -> String {
    let mut lines = vec![
        summary_line(job),
        format!("  policy {}, started {}", policy_name(job, policies), text::time(job.started)),
    ];
    match &job.phase {
        JobPhase::Failed(reason) => lines.push(format!("  {reason}")),
        JobPhase::Packing | JobPhase::Coalescing | JobPhase::Committing(_) => {
            lines.push(format!("  coordinator: node {}", names.name(job.coordinator.0)));
        }
        JobPhase::Succeeded(_) | JobPhase::Cancelled => {}
    }
    lines.extend(job.totals.warnings.iter().map(|warning| format!("  warning: {warning}")));
    lines.join("\n")
}

fn policy_name(job: &Job, policies: &[Policy]) -> String {
    let found = policies.iter().find(|policy| policy.id == job.policy);
    found.map_or_else(|| format!("(deleted, {})", job.policy), |policy| policy.spec.name.clone())
}

fn cells(job: &Job, policies: &[Policy]) -> Vec<String> {
    vec![
        job.id.to_string(),
        policy_name(job, policies),
        job.epoch.to_string(),
        job.phase_name().to_owned(),
        text::time(job.started),
        job.finished.map_or_else(|| "-".to_owned(), |finished| text::between(job.started, finished)),
        job.totals.lins_changed.to_string(),
        text::bytes(job.totals.bytes_plain),
        text::bytes(job.totals.bytes_uploaded),
        job.totals.objects.to_string(),
        job.totals.warnings.len().to_string(),
    ]
}

fn with_site(mut value: Value, site: &str) -> Value {
    if let Value::Object(fields) = &mut value {
        fields.insert("site".to_owned(), site.into());
    }
    value
}

fn value(job: &Job, policies: &[Policy]) -> Value {
    let totals = &job.totals;
    let commit = match &job.phase {
        JobPhase::Succeeded(commit) => Some(commit.name.as_str()),
        JobPhase::Committing(ticket) => Some(ticket.commit.name.as_str()),
        _ => None,
    };
    let reason = if let JobPhase::Failed(reason) = &job.phase { Some(reason) } else { None };
    let by_node = totals.bytes_by_node.iter().map(|(node, bytes)| json!({ "node": node, "bytes_read": bytes }));
    json!({
        "job": job.id,
        "policy": policy_name(job, policies),
        "set": job.set,
        "snapshot": job.snapshot,
        "backup": job.epoch,
        "base": job.base.map(Epoch::get),
        "phase": job.phase_name(),
        "reason": reason,
        "warnings": totals.warnings,
        "files_unreadable": totals.files_unreadable,
        "commit": commit,
        "coordinator": job.coordinator,
        "started": text::decimal(job.started),
        "finished": job.finished.map(|time: Timestamp| text::decimal(time)),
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

#[cfg(test)]
mod tests {
    use types::{Fence, JobTotals, NodeId, PolicyId, PolicySpec, SetDefinition, SetId, SiteId, SnapshotId};

    use super::*;

    /// Returns a policy whose last backup is that of [`job`].
    fn policy() -> Policy {
        Policy {
            id: PolicyId(2),
            spec: PolicySpec::new("nightly", SiteId(1), &["/"]),
            set: SetId(2),
            base_definition: None,
            base: Some(Epoch(3)),
            base_snapshot: None,
            base_lins: 0,
            base_unreadable: Vec::new(),
            needs_full: false,
        }
    }

    /// Returns a job in the given phase that ran for five seconds.
    fn job(phase: JobPhase) -> Job {
        let time = |seconds| Timestamp { seconds, nanoseconds: 0 };
        Job {
            id: JobId(7),
            policy: PolicyId(2),
            site: SiteId(1),
            set: SetId(2),
            definition: SetDefinition::default(),
            epoch: Epoch(3),
            fence: Fence(1),
            coordinator: NodeId(4),
            takeovers: 0,
            snapshot: SnapshotId(5),
            base: None,
            base_snapshot: None,
            shrinkage: Shrinkage::Reject,
            phase,
            totals: JobTotals::default(),
            started: time(0),
            finished: Some(time(5)),
        }
    }

    #[test]
    fn status_shows_failure_reason_or_coordinator() {
        let names = NodeNames([(4, "nas".to_owned())].into());
        let failed = details(&job(JobPhase::Failed("the mount is gone".to_owned())), &[policy()], &names);
        assert!(failed.starts_with("job 7: backup 3 failed after 5.0 s"), "{failed}");
        assert!(failed.ends_with("\n  policy nightly, started 1970-01-01T00:00:00Z\n  the mount is gone"), "{failed}");
        assert!(details(&job(JobPhase::Packing), &[], &names).ends_with("\n  coordinator: node nas"));
    }
}
