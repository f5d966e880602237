//! The result of `holdfast pool scrub`.

use client::printable;
use serde_json::{Value, json};
use types::ErrorKind;
use wire::v1;

use crate::error::CliError;
use crate::ui::output::Output;
use crate::ui::text;

/// Prints the report of a scrub. Fails if damage remains, or if something could not be checked.
pub fn print(job: &v1::Job, report: &v1::ScrubReport, output: &mut Output) -> Result<(), CliError> {
    let total = |field: fn(&v1::NodeScrub) -> u64| report.nodes.iter().map(field).sum::<u64>();
    let found = total(|node| node.damaged + node.missing);
    let repaired = total(|node| node.repaired);
    let incomplete: Vec<_> =
        report.nodes.iter().filter(|node| !node.problems.is_empty()).map(|node| node.node.as_str()).collect();
    report.nodes.iter().try_for_each(|node| output.line(node_line(node)))?;
    let value = json!({
        "job": job.name,
        "pool": job.subject,
        "bytes_read": total(|node| node.bytes),
        "errors": found,
        "repaired": repaired,
        "lost_blocks": report.lost_blocks,
        "queued_replicas": report.queued_replicas,
        "complete": incomplete.is_empty(),
        "nodes": report.nodes.iter().map(node_value).collect::<Vec<_>>(),
    });
    let errors = text::count(found, "error", "errors");
    output
        .result(format!("scrubbed pool {}: {errors}, {repaired} repaired{}", job.subject, remainder(report)), &value)?;
    let findings = report.lost_blocks.max(found.saturating_sub(repaired));
    if findings > 0 {
        return Err(CliError::DamageFound { findings });
    }
    if incomplete.is_empty() {
        return Ok(());
    }
    let outcome = format!("could not verify everything on {}", incomplete.join(", "));
    Err(CliError::Job { job: job.name.clone(), outcome, kind: ErrorKind::Unavailable })
}

fn remainder(report: &v1::ScrubReport) -> String {
    match (report.lost_blocks, report.queued_replicas) {
        (0, 0) => String::new(),
        (0, queued) => format!("; {} queued for repair", text::count(queued, "replica or shard", "replicas or shards")),
        (lost, _) => format!("; {} lost: see `holdfast fs damaged`", text::count(lost, "block", "blocks")),
    }
}

fn node_line(node: &v1::NodeScrub) -> String {
    let v1::NodeScrub { damaged, missing, repaired, .. } = node;
    let blocks = text::count(node.blocks, "block", "blocks");
    let [bytes, metadata] = [node.bytes, node.metadata_bytes].map(text::bytes);
    let read = format!("read {blocks} ({bytes}) and {metadata} of metadata");
    let mut lines = vec![format!("{}: {read}; {damaged} damaged, {missing} missing, {repaired} repaired", node.node)];
    lines.extend(node.problems.iter().map(|problem| format!("! {}: {}", node.node, printable(problem.as_bytes()))));
    lines.join("\n")
}

fn node_value(node: &v1::NodeScrub) -> Value {
    json!({
        "name": node.node,
        "blocks": node.blocks,
        "bytes": node.bytes,
        "metadata_bytes": node.metadata_bytes,
        "damaged": node.damaged,
        "missing": node.missing,
        "repaired": node.repaired,
        "problems": node.problems,
    })
}
