//! `holdfast fs defragment`: merges the extents of overwritten files now, beyond what the nodes do in the background.

use std::ffi::OsString;

use clap::Args;
use client::printable;
use serde_json::json;
use wire::v1;

use super::{for_each_path, resolve};
use crate::commands::cluster::job;
use crate::ui::{Output, notify, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `fs defragment`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Files, or directories with everything below them
    #[arg(required = true)]
    paths: Vec<OsString>,
    /// Only say what it would rewrite, and what snapshots and the next backup would pay
    #[arg(long)]
    dry_run: bool,
    /// Start a job for each path without an estimate, and return
    #[arg(long)]
    detach: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let client = &invocation.connect().await?;
    let output = &mut invocation.output;
    for_each_path(&arguments.paths, output.format(), async |text| {
        let (path, lin) = resolve(client, text, None).await?;
        let request = |dry_run| v1::DefragmentRequest { lin: lin.0, dry_run };
        if !arguments.dry_run && !arguments.detach && output.is_verbose() {
            let started = client.defragment(request(true)).await.map_err(CliError::at(&path))?;
            let ended = Box::pin(job::watch(&job::name(&started)?, client, output)).await?;
            job::check_outcome(&ended)?;
            if let Some(estimate) = ended.unpack::<v1::DefragmentReport>().filter(|estimate| estimate.files > 0) {
                notify(output.format(), &format!("{path}: {}", describe(&estimate, "will rewrite")));
            }
        }
        let started = client.defragment(request(arguments.dry_run)).await.map_err(CliError::at(&path))?;
        Box::pin(job::follow(&started, arguments.detach, client, output)).await
    })
    .await
}

/// Prints what a job has rewritten or would rewrite, and what that costs. Fails if it could not read everything.
pub fn print_defragmented(job: &v1::Job, report: &v1::DefragmentReport, output: &mut Output) -> Result<()> {
    let path = printable(job.subject.as_bytes());
    let value = json!({
        "job": job.name,
        "path": job.subject,
        "dry_run": report.dry_run,
        "files": report.files,
        "extents_before": report.extents_before,
        "extents_after": report.extents_after,
        "rewritten_bytes": report.rewritten_bytes,
        "snapshot_bytes": report.snapshot_bytes,
        "unshared_bytes": report.unshared_bytes,
        "backup_bytes": report.backup_bytes,
        "unreadable_blocks": report.unreadable_blocks,
    });
    let verb = if report.dry_run { "would rewrite" } else { "rewrote" };
    output.result(format!("{path}: {}", describe(report, verb)), &value)?;
    if report.unreadable_blocks > 0 {
        output.flush()?;
        return Err(CliError::NotDefragmented { path, blocks: report.unreadable_blocks });
    }
    Ok(())
}

fn describe(report: &v1::DefragmentReport, verb: &str) -> String {
    if report.files == 0 {
        return "nothing to defragment".to_owned();
    }
    let mut parts = vec![format!(
        "{verb} {} of {}, from {} to {}",
        text::bytes(report.rewritten_bytes),
        text::plural(report.files, "file"),
        report.extents_before,
        text::plural(report.extents_after, "extent")
    )];
    let costs = [
        (report.snapshot_bytes, "snapshots keep an extra"),
        (report.unshared_bytes, "clones stop sharing"),
        (report.backup_bytes, "the next backup uploads up to an extra"),
    ];
    parts.extend(
        costs.iter().filter(|(bytes, _)| *bytes > 0).map(|(bytes, who)| format!("{who} {}", text::bytes(*bytes))),
    );
    parts.join("; ")
}
