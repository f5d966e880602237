//! `holdfast repo prune` and `holdfast repo sweep`: reclaim the space of expired backups.

use std::time::Duration;

use clap::Args;
use repo::{Amount, SweepOptions, SweepReport};
use runtime::Clock;
use serde_json::{Value, json};
use types::Timestamp;
use wire::v1;

use super::open::{RepositoryOptions, warn_about_damage};
use crate::commands::cluster::job;
use crate::ui::{Output, Row, row, text};
use crate::{Invocation, Result};

/// Arguments of `repo prune`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    site: super::open::SiteSelector,
    #[command(flatten)]
    deletion: Deletion,
    /// Return as soon as the job has started
    #[arg(long)]
    detach: bool,
}

/// Arguments of `repo sweep`.
#[derive(Debug, Args)]
pub struct SweepArguments {
    #[command(flatten)]
    repository: RepositoryOptions,
    #[command(flatten)]
    deletion: Deletion,
}

#[derive(Clone, Copy, Debug, Args)]
struct Deletion {
    /// Show what would happen, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Delete only what a prune released at least this long ago, so that running restores can finish
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = text::parse_duration)]
    grace: Duration,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let site = arguments.site.find(&client).await?;
    let grace = arguments.deletion.grace.try_into().ok();
    let started =
        client.prune(v1::PruneRequest { site: site.id.0, dry_run: arguments.deletion.dry_run, grace }).await?;
    Box::pin(job::follow(&started, arguments.detach, &client, &mut invocation.output)).await
}

pub async fn sweep(arguments: SweepArguments, invocation: &mut Invocation) -> Result<()> {
    let repository = arguments.repository.list().await?;
    let Deletion { dry_run, grace } = arguments.deletion;
    let now = Timestamp { seconds: Clock::real().wall().seconds, nanoseconds: 0 };
    let report = Box::pin(repository.sweep(SweepOptions { grace, now, dry_run })).await?;
    warn_about_damage(&repository, &invocation.output);
    show_sweep(Vec::new(), Vec::new(), &report, dry_run, &mut invocation.output)
}

fn decision_row(backup: &v1::RetentionDecision) -> Row {
    let time = Timestamp { seconds: backup.time.unwrap_or_default().seconds, nanoseconds: 0 };
    let (action, reason) = match backup.reasons.as_slice() {
        [] => ("remove", "no retention rule selects it".to_owned()),
        reasons => ("keep", reasons.join(", ")),
    };
    let value = json!({
        "backup": backup.backup,
        "policy": backup.policy,
        "time": text::exact_time(time),
        "bytes_uploaded": backup.bytes_uploaded,
        "action": action,
        "reason": reason,
    });
    let uploaded = text::bytes(backup.bytes_uploaded);
    (row![backup.backup, backup.policy, text::time(time), uploaded, action, reason], value)
}

/// Prints the report of a prune job.
pub fn print(job: &str, pruned: &v1::PruneReport, output: &mut Output) -> Result<()> {
    let dry_run = pruned.dry_run;
    let shown = pruned.backups.iter().rev().filter(|backup| dry_run || backup.reasons.is_empty());
    let rows: Vec<_> = shown.map(decision_row).collect();
    if !rows.is_empty() {
        output.table(&["BACKUP", "POLICY", "TIME", "UPLOADED", "ACTION", "REASON"], rows)?;
    }
    let [unused, repacked, mut deleted, mut waiting, deferred] =
        [pruned.unused, pruned.repacked, pruned.deleted, pruned.waiting, pruned.deferred]
            .map(Option::unwrap_or_default)
            .map(|v1::ObjectAmount { objects, bytes }| Amount { objects, bytes });
    if dry_run {
        waiting.objects += unused.objects + repacked.objects;
        waiting.bytes += unused.bytes + repacked.bytes;
        if pruned.grace.is_some_and(|grace| grace.seconds == 0 && grace.nanos == 0) {
            deleted.objects += std::mem::take(&mut waiting.objects);
            deleted.bytes += std::mem::take(&mut waiting.bytes);
        }
    }
    let removed = pruned.backups.iter().filter(|backup| backup.reasons.is_empty()).count();
    let kept = pruned.backups.len() - removed;
    let freed = (unused.bytes + repacked.bytes).saturating_sub(pruned.bytes_uploaded);
    let [live, up, down] = [pruned.bytes_live, pruned.bytes_uploaded, pruned.bytes_downloaded].map(text::bytes);
    let downloaded = if dry_run { String::new() } else { format!(", {down} downloaded") };
    let mut lines = vec![
        format!("backups:  {kept} kept, which use {live}; {removed} removed"),
        format!("unused:   {}", describe(unused)),
        format!("repacked: {} into {up}{downloaded}", describe(repacked)),
        format!("freed:    {} of file data, once deleted", text::bytes(freed)),
    ];
    let next_purge = text::time_of(pruned.next_purge_time);
    if let Some(time) = next_purge {
        let count = text::plural(pruned.soft_deleted, "backup");
        lines.push(format!("soft-deleted: {count}, whose space counts as used until {} or later", text::time(time)));
    }
    let fields = vec![
        ("backups_soft_deleted", json!(pruned.soft_deleted)),
        ("next_purge_time", json!(next_purge.map(text::exact_time))),
        ("job", json!(job)),
        ("backups_kept", json!(kept)),
        ("backups_removed", json!(removed)),
        ("bytes_live", json!(pruned.bytes_live)),
        ("objects_unused", json!(unused.objects)),
        ("bytes_unused", json!(unused.bytes)),
        ("objects_repacked", json!(repacked.objects)),
        ("bytes_repacked", json!(repacked.bytes)),
        ("bytes_uploaded", json!(pruned.bytes_uploaded)),
        ("bytes_downloaded", json!(pruned.bytes_downloaded)),
        ("bytes_freed", json!(freed)),
    ];
    let deferral = pruned.deferral.clone();
    let report = SweepReport { deleted, waiting, deferred, deferral, is_versioned: pruned.versioned, refused: None };
    show_sweep(lines, fields, &report, dry_run, output)
}

/// Prints the result of a sweep after the given lines or fields.
fn show_sweep(
    mut lines: Vec<String>,
    mut fields: Vec<(&str, Value)>,
    report: &SweepReport,
    dry_run: bool,
    output: &mut Output,
) -> Result<()> {
    let SweepReport { deleted, waiting, deferred, deferral, is_versioned, .. } = report;
    let caveat = if dry_run && deleted.objects > 0 { ", unless Object Lock or the credentials forbid it" } else { "" };
    lines.push(format!("deleted:  {}{caveat}", describe(*deleted)));
    if *is_versioned {
        let note = "The bucket is versioned: this frees nothing until a lifecycle rule expires noncurrent versions.";
        lines.push(note.to_owned());
    }
    if waiting.objects > 0 {
        let waiting = describe(*waiting);
        lines.push(format!("waiting:  {waiting}, for a prune after the grace period and any unfinished backup"));
    }
    if deferred.objects > 0 {
        lines.push(format!("deferred: {}, which the site does not allow deleting", describe(*deferred)));
    }
    lines.extend(dry_run.then(|| "dry run: nothing was changed".to_owned()));
    fields.extend([
        ("dry_run", json!(dry_run)),
        ("objects_deleted", json!(deleted.objects)),
        ("bytes_deleted", json!(deleted.bytes)),
        ("versioned", json!(is_versioned)),
        ("objects_waiting", json!(waiting.objects)),
        ("bytes_waiting", json!(waiting.bytes)),
        ("objects_deferred", json!(deferred.objects)),
        ("bytes_deferred", json!(deferred.bytes)),
    ]);
    output.result(lines.join("\n"), &Value::from_iter(fields))?;
    if let Some(reason) = deferral {
        output.flush()?;
        if deferred.objects == 0 {
            output.warn(reason);
            return Ok(());
        }
        let advice = "a later prune tries again; if no lock is the cause, run `holdfast repo sweep` with credentials that may delete";
        output.warn(format!("deletion deferred: {reason}; {advice}"));
    }
    Ok(())
}

fn describe(amount: Amount) -> String {
    format!("{} ({})", text::plural(amount.objects, "object"), text::bytes(amount.bytes))
}
