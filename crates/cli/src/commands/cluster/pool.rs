//! `holdfast pool`: shows pools, and sets their replica count and how they recover.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use wire::v1;

use crate::commands::examples;
use crate::commands::files::placement::warn_of_unmet_rules;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::{Format, Output};
use crate::ui::text;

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
    ]))]
    Set {
        /// Name of the pool
        name: String,
        #[command(flatten)]
        settings: Settings,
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
    /// Let a node copy replicas for this percentage of the time while clients are active; applies to all pools
    #[arg(long, value_name = "PERCENT")]
    recovery_share: Option<u32>,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let output = &mut invocation.output;
    match command {
        Command::List => list(&client.pools().await?, output),
        Command::Show { name } => show(&client.pools().await?, &name, output),
        Command::Set { name, settings } => {
            let request = v1::UpdatePoolRequest {
                name,
                replicas: settings.replicas,
                down_timeout: settings.down_timeout.map(wire::duration_message),
                recovery_share_percent: settings.recovery_share,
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

fn find<'a>(all: &'a v1::ListPoolsResponse, name: &str) -> Result<&'a v1::PoolStatus, CliError> {
    let found = all.pools.iter().find(|pool| pool.name == name);
    found.ok_or_else(|| CliError::NotFound { what: "pool", name: name.to_owned() })
}

fn list(all: &v1::ListPoolsResponse, output: &mut Output) -> Result<(), CliError> {
    let row = |pool: &v1::PoolStatus| {
        let counts = [pool.replicas, pool.placement_groups].map(|count| count.to_string());
        let sizes = [pool.data_bytes, pool.under_replicated_bytes, pool.available_bytes].map(text::bytes);
        (
            [vec![pool.name.clone()], counts.to_vec(), sizes.to_vec(), vec![pool.constraint.clone()]].concat(),
            value(all, pool),
        )
    };
    let rows: Vec<_> = all.pools.iter().map(row).collect();
    output.table(&["POOL", "REPLICAS", "GROUPS", "DATA", "UNDER-REPLICATED", "AVAILABLE", "NODES"], &rows)?;
    for pool in all.pools.iter().filter(|pool| !pool.problem.is_empty()) {
        output.line(format!("! {}", pool.problem))?;
    }
    Ok(())
}

fn show(all: &v1::ListPoolsResponse, name: &str, output: &mut Output) -> Result<(), CliError> {
    let pool = find(all, name)?;
    output.result(summary(all, pool), &value(all, pool))?;
    if output.format() == Format::Json {
        return Ok(());
    }
    let [data, missing, available, capacity] =
        [pool.data_bytes, pool.under_replicated_bytes, pool.available_bytes, pool.capacity_bytes].map(text::bytes);
    let groups = text::count(pool.placement_groups.into(), "placement group", "placement groups");
    let usage = format!("{data} in {groups}, {missing} under-replicated; {available} of {capacity} available");
    output.line(usage)?;
    let row = |volume: &v1::PoolVolume| {
        let groups = volume.placement_groups.to_string();
        let data = text::bytes(volume.data_bytes);
        (vec![volume.node.clone(), volume.volume.clone(), groups, data], Value::Null)
    };
    output.table(&["NODE", "VOLUME", "GROUPS", "DATA"], &pool.volumes.iter().map(row).collect::<Vec<_>>())
}

fn summary(all: &v1::ListPoolsResponse, pool: &v1::PoolStatus) -> String {
    let replicas = text::count(pool.replicas.into(), "replica", "replicas");
    let automatic = if pool.replicas_fixed { "" } else { " (automatic)" };
    let timeout = text::exact_duration(Duration::from_secs(all.down_timeout.map_or(0, wire::whole_seconds)));
    let problem = if pool.problem.is_empty() { String::new() } else { format!("\n! {}", pool.problem) };
    format!(
        "pool {}: {replicas}{automatic} on {}; down timeout {timeout}, recovery share {}%{problem}",
        pool.name, pool.constraint, all.recovery_share_percent
    )
}

fn value(all: &v1::ListPoolsResponse, pool: &v1::PoolStatus) -> Value {
    let volume = |volume: &v1::PoolVolume| {
        json!({
            "node": volume.node,
            "volume": volume.volume,
            "placement_groups": volume.placement_groups,
            "data_bytes": volume.data_bytes,
        })
    };
    json!({
        "pool": pool.id,
        "name": pool.name,
        "replicas": pool.replicas,
        "replicas_fixed": pool.replicas_fixed,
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
        "volumes": pool.volumes.iter().map(volume).collect::<Vec<_>>(),
    })
}
