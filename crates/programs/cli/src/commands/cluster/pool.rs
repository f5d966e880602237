//! `holdfast pool`: shows and scrubs pools, and sets their replica count, their erasure coding and how they recover.

use std::time::Duration;

use clap::{Args, Subcommand};
use client::printable;
use serde_json::{Value, json};
use types::ErrorKind;
use types::problem::{Problem, Remedy};
use wire::v1;

use crate::commands::examples;
use crate::commands::files::placement::warn_of_unmet_rules;
use crate::ui::{Output, row, text};
use crate::{CliError, Invocation, Result};

/// Pool commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the pools
    #[command(after_help = examples(&["holdfast pool list"]))]
    List,
    /// Show a pool's settings and the volumes that hold its replicas
    #[command(after_help = examples(&["holdfast pool show default"]))]
    Show {
        /// Name of the pool
        #[arg(default_value = "default")]
        name: String,
    },
    /// Change a pool; replicas are added or removed in the background
    ///
    /// Until --replicas is set, the default pool grows to three replicas as nodes join, and the other pools follow it.
    #[command(after_help = examples(&[
        "holdfast pool set default --replicas 3 --down-timeout 10m",
        "holdfast pool set default --recovery-share 50",
        "holdfast pool set default --erasure 4+2 --erasure-after 1h",
    ]))]
    Set {
        /// Name of the pool
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// Read every replica and shard of a pool, and every node's metadata, from the disks, and repair what is damaged
    ///
    /// Exits with 10 if blocks are lost or remain damaged, and with 6 if a node or disk could not be checked.
    #[command(after_help = examples(&["holdfast pool scrub default", "holdfast pool scrub default --detach"]))]
    Scrub {
        /// Name of the pool
        #[arg(default_value = "default")]
        name: String,
        /// Return as soon as the job has started
        #[arg(long)]
        detach: bool,
    },
}

/// The settings that `pool set` changes.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct Settings {
    /// Store each block on this many nodes
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u32>,
    /// Rebuild the replicas of a node or disk elsewhere once it has been down this long; applies to all pools
    #[arg(long, value_name = "DURATION", value_parser = text::parse_duration)]
    down_timeout: Option<Duration>,
    /// Give background work this percentage of the time of a disk that clients keep busy; applies to all pools
    #[arg(long, value_name = "PERCENT")]
    recovery_share: Option<u32>,
    /// Convert cold, large blocks to data and parity shards on distinct nodes, such as 4+2; `off` converts them back
    #[arg(long, value_name = "DATA+PARITY")]
    erasure: Option<String>,
    /// Convert a file once it has been unchanged for this long; at first 1h
    #[arg(long, value_name = "DURATION", value_parser = text::parse_duration)]
    erasure_after: Option<Duration>,
    /// With one parity shard, also convert files that have no verified backup; losing two nodes then destroys them
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    erasure_without_backup: Option<bool>,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    match command {
        Command::List => list(&client.pools().await?, output),
        Command::Show { name } => show(&client.pools().await?, &name, output),
        Command::Scrub { name, detach } => {
            let started = client.scrub_pool(v1::ScrubPoolRequest { name }).await?;
            Box::pin(super::job::follow(&started, detach, &client, output)).await
        }
        Command::Set { name, settings } => {
            let request = v1::UpdatePoolRequest {
                name,
                replicas: settings.replicas,
                down_timeout: settings.down_timeout.map(wire::duration_message),
                recovery_share_percent: settings.recovery_share,
                erasure: settings.erasure,
                erasure_after: settings.erasure_after.map(wire::duration_message),
                erasure_without_backup: settings.erasure_without_backup,
                validate_only: false,
            };
            let all = client.update_pool(request.clone()).await?;
            if request.replicas.is_some() {
                warn_of_unmet_rules(&client, output.format()).await;
            }
            let pool = find(&all, &request.name)?;
            output.result(summary(&all, pool), &value(&all, pool))
        }
    }
}

fn find<'a>(all: &'a v1::ListPoolsResponse, name: &str) -> Result<&'a v1::PoolStatus> {
    let found = all.pools.iter().find(|pool| pool.name == name);
    found.ok_or_else(|| CliError::NotFound { what: "pool", name: name.to_owned() })
}

fn list(all: &v1::ListPoolsResponse, output: &mut Output) -> Result<()> {
    let row = |pool: &v1::PoolStatus| {
        let replicas = scheme(pool).unwrap_or_else(|| pool.replicas.to_string());
        let [data, missing, free] =
            [pool.data_bytes, pool.under_replicated_bytes, pool.available_bytes].map(text::bytes);
        (row![pool.name, replicas, pool.placement_groups, data, missing, free, pool.constraint], value(all, pool))
    };
    let rows = all.pools.iter().map(row);
    output.table(&["POOL", "REPLICAS", "GROUPS", "DATA", "UNDER-REPLICATED", "AVAILABLE", "NODES"], rows)?;
    output.lines(erasure_lines(all))?;
    output.lines(all.pools.iter().filter(|pool| !pool.problem.is_empty()).map(|pool| format!("! {}", pool.problem)))
}

fn show(all: &v1::ListPoolsResponse, name: &str, output: &mut Output) -> Result<()> {
    let pool = find(all, name)?;
    output.result(summary(all, pool), &value(all, pool))?;
    let [data, missing, available, capacity] =
        [pool.data_bytes, pool.under_replicated_bytes, pool.available_bytes, pool.capacity_bytes].map(text::bytes);
    let groups = text::plural(pool.placement_groups.into(), "placement group");
    let usage = format!("{data} in {groups}, {missing} under-replicated; {available} of {capacity} available");
    output.line(usage)?;
    let row = |of: &v1::PoolVolume| row![of.node, of.volume, of.placement_groups, text::bytes(of.data_bytes)];
    output.text_table(&["NODE", "VOLUME", "GROUPS", "DATA"], pool.volumes.iter().map(row))
}

fn summary(all: &v1::ListPoolsResponse, pool: &v1::PoolStatus) -> String {
    let replicas = text::plural(pool.replicas.into(), "replica");
    let replicas = scheme(pool).map_or(replicas, |scheme| format!("{scheme} shards"));
    let erasure = erasure_summary(all, pool).map(|summary| format!("\n{summary}")).unwrap_or_default();
    let automatic = if pool.replicas_fixed { "" } else { " (automatic)" };
    let timeout = text::exact_duration(Duration::from_secs(all.down_timeout.map_or(0, wire::whole_seconds)));
    let problem = if pool.problem.is_empty() { String::new() } else { format!("\n! {}", pool.problem) };
    let risks: String = location_risks(all, pool).iter().flat_map(|risk| ["\n! ", *risk]).collect();
    format!(
        "pool {}: {replicas}{automatic} on {}; down timeout {timeout}, recovery share {}%{erasure}{problem}{risks}",
        pool.name, pool.constraint, all.recovery_share_percent
    )
}

/// Says why a pool, or one of its shard pools, does not survive the loss of a location.
fn location_risks<'a>(all: &'a v1::ListPoolsResponse, pool: &v1::PoolStatus) -> Vec<&'a str> {
    let is_own = |part: &&v1::PoolStatus| {
        part.id == pool.id || part.shards.as_ref().is_some_and(|shards| shards.parent == pool.name)
    };
    all.pools.iter().filter(is_own).map(|part| part.location_risk.as_str()).filter(|risk| !risk.is_empty()).collect()
}

/// Returns the scheme of a shard pool.
fn scheme(pool: &v1::PoolStatus) -> Option<String> {
    pool.shards.as_ref().map(|shards| format!("{}+{}", shards.data_shards, shards.parity_shards))
}

/// Says which blocks of a pool are converted.
fn erasure_summary(all: &v1::ListPoolsResponse, pool: &v1::PoolStatus) -> Option<String> {
    let Some(erasure) = &pool.erasure else {
        let is_own = |part: &&v1::PoolStatus| part.shards.as_ref().is_some_and(|shards| shards.parent == pool.name);
        let coded: u64 = all.pools.iter().filter(is_own).map(|part| part.data_bytes).sum();
        return (coded > 0)
            .then(|| format!("erasure coding is off: converting {} back to replicas", text::bytes(coded)));
    };
    let after = text::exact_duration(Duration::from_secs(erasure.after.map_or(0, wire::whole_seconds)));
    let small = text::bytes(types::ErasurePolicy::BLOCK_LENGTH_MIN.into());
    let note = if erasure.needs_backup {
        "\nwith one parity shard, only files in a verified backup are converted (see `holdfast repo verify \
         --read-data`); --erasure-without-backup converts the others too"
    } else if erasure.scheme.ends_with("+1") {
        "\nfiles without a verified backup are converted too: losing two nodes or disks can destroy them"
    } else {
        ""
    };
    Some(format!(
        "erasure coding {} of files unchanged for {after}, in the background; blocks under {small} stay replicated{note}",
        erasure.scheme
    ))
}

/// Says for each shard pool how much it holds, what that takes, and how many losses it survives.
pub fn erasure_lines(all: &v1::ListPoolsResponse) -> Vec<String> {
    let line = |pool: &v1::PoolStatus| {
        let shards = pool.shards.as_ref()?;
        let parent = find(all, &shards.parent).ok()?;
        let factor = f64::from(pool.replicas) / f64::from(shards.data_shards);
        Some(format!(
            "Pool {}: {} coded as {} ({factor:.2} times its size, room for {} more) {}; {} replicated {}",
            parent.name,
            text::bytes(pool.data_bytes),
            scheme(pool)?,
            text::bytes(pool.available_bytes),
            survival(pool.survivable_losses),
            text::bytes(parent.data_bytes),
            survival(parent.survivable_losses),
        ))
    };
    all.pools.iter().filter_map(line).collect()
}

/// Describes how many more nodes some data can lose.
pub fn survival(losses: Option<u32>) -> String {
    match losses {
        None => "may be partly unreadable".to_owned(),
        Some(0) => "survives no further loss".to_owned(),
        Some(losses) => format!("survives the loss of {}", text::plural(losses.into(), "node")),
    }
}

/// Returns the shard pools for JSON output.
pub fn erasure_value(all: &v1::ListPoolsResponse) -> Value {
    all.pools.iter().filter(|pool| pool.shards.is_some()).map(|pool| value(all, pool)).collect()
}

fn value(all: &v1::ListPoolsResponse, pool: &v1::PoolStatus) -> Value {
    json!({
        "pool": pool.id,
        "name": pool.name,
        "replicas": pool.replicas,
        "replicas_fixed": pool.replicas_fixed,
        "erasure": pool.erasure.as_ref().map(|erasure| &erasure.scheme),
        "erasure_after_seconds": pool.erasure.as_ref().and_then(|erasure| erasure.after).map(wire::whole_seconds),
        "erasure_without_backup": pool.erasure.as_ref().map(|erasure| erasure.without_backup),
        "shards": scheme(pool),
        "shards_of": pool.shards.as_ref().map(|shards| &shards.parent),
        "survivable_losses": pool.survivable_losses,
        "survivable_locations": pool.survivable_locations,
        "location_risks": location_risks(all, pool),
        "constraint": pool.constraint,
        "down_timeout_seconds": all.down_timeout.map_or(0, wire::whole_seconds),
        "recovery_share_percent": all.recovery_share_percent,
        "placement_groups": pool.placement_groups,
        "blocks": pool.blocks,
        "data_bytes": pool.data_bytes,
        "under_replicated_bytes": pool.under_replicated_bytes,
        "capacity_bytes": pool.capacity_bytes,
        "available_bytes": pool.available_bytes,
        "problem": (!pool.problem.is_empty()).then_some(&pool.problem),
        "volumes": pool.volumes,
    })
}

/// Prints the report of a scrub. Fails if damage remains, or if something could not be checked.
pub fn print_scrub(job: &v1::Job, report: &v1::ScrubReport, output: &mut Output) -> Result<()> {
    let total = |field: fn(&v1::NodeScrub) -> u64| report.nodes.iter().map(field).sum::<u64>();
    let found = total(|node| node.damaged + node.missing);
    let repaired = total(|node| node.repaired);
    let incomplete: Vec<_> =
        report.nodes.iter().filter(|node| !node.problems.is_empty()).map(|node| node.node.as_str()).collect();
    output.lines(report.nodes.iter().map(node_scrub_line))?;
    let value = json!({
        "job": job.name,
        "pool": job.subject,
        "bytes_read": total(|node| node.bytes),
        "errors": found,
        "repaired": repaired,
        "lost_blocks": report.lost_blocks,
        "queued_replicas": report.queued_replicas,
        "complete": incomplete.is_empty(),
        "nodes": report.nodes.iter().map(node_scrub_value).collect::<Vec<_>>(),
    });
    let errors = text::plural(found, "error");
    let remainder = scrub_remainder(report);
    output.result(format!("scrubbed pool {}: {errors}, {repaired} repaired{remainder}", job.subject), &value)?;
    let findings = report.lost_blocks.max(found.saturating_sub(repaired));
    if findings > 0 {
        return Err(CliError::DamageFound { findings });
    }
    if incomplete.is_empty() {
        return Ok(());
    }
    let outcome = Problem::opaque(format!("could not verify everything on {}; see above", incomplete.join(", ")))
        .with_remedies([Remedy::show_nodes(), Remedy::scrub_pool(&job.subject)]);
    Err(CliError::Job { job: job.name.clone(), outcome, kind: ErrorKind::Unavailable })
}

fn scrub_remainder(report: &v1::ScrubReport) -> String {
    match (report.lost_blocks, report.queued_replicas) {
        (0, 0) => String::new(),
        (0, queued) => format!("; {} queued for repair", text::count(queued, "replica or shard", "replicas or shards")),
        (lost, _) => format!("; {} lost: see `holdfast fs damaged`", text::plural(lost, "block")),
    }
}

fn node_scrub_line(node: &v1::NodeScrub) -> String {
    let v1::NodeScrub { damaged, missing, repaired, .. } = node;
    let blocks = text::plural(node.blocks, "block");
    let [bytes, metadata] = [node.bytes, node.metadata_bytes].map(text::bytes);
    let read = format!("read {blocks} ({bytes}) and {metadata} of metadata");
    let mut lines = vec![format!("{}: {read}; {damaged} damaged, {missing} missing, {repaired} repaired", node.node)];
    lines.extend(node.problems.iter().map(|problem| format!("! {}: {}", node.node, printable(problem.as_bytes()))));
    lines.join("\n")
}

fn node_scrub_value(node: &v1::NodeScrub) -> Value {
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
