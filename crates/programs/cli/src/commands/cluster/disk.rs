//! `holdfast disk`: lists, adds and retires the volumes of nodes.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use serde_json::{Value, json};
use wire::{AlertCode, v1};

use crate::commands::cluster::drain::Drain;
use crate::commands::examples;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::warn;
use crate::ui::text;

/// Disk commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the disks of all nodes
    #[command(after_help = examples(&["holdfast disk list"]))]
    List,
    /// Add a disk to the local node; data moves onto it in the background
    ///
    /// The node remembers the disk, so its configuration file need not change.
    #[command(after_help = examples(&["holdfast disk add /srv/disk3"]))]
    Add {
        /// Empty directory on the disk, or a volume that has left this cluster
        dir: PathBuf,
    },
    /// Move all replicas off a disk, whether it works or has failed, and remove it from its node
    ///
    /// The retirement continues if this command is interrupted; cancel it with `node resume`.
    #[command(after_help = examples(&["holdfast disk remove nas-2 /srv/disk3"]))]
    Remove {
        /// Name or ID of the node
        node: String,
        /// Directory or UUID of the disk, as shown by `disk list`
        disk: String,
        /// Proceed even if the disk has failed and had the only replica of some blocks
        #[arg(long)]
        accept_loss: bool,
        /// Return once the retirement has started
        #[arg(long)]
        detach: bool,
    },
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    match command {
        Command::List => {
            let nodes = invocation.connect().await?.status().await?.nodes;
            let rows: Vec<_> =
                nodes.iter().flat_map(|node| node.volumes.iter().map(move |volume| row(node, volume))).collect();
            invocation
                .output
                .table(&["NODE", "DIRECTORY", "UUID", "STATE", "GROUPS", "DATA", "FREE", "CAPACITY"], &rows)
        }
        Command::Add { dir } => add(dir, invocation).await,
        Command::Remove { node, disk, accept_loss, detach } => {
            retire(&node, disk, accept_loss, !detach, invocation).await
        }
    }
}

async fn add(dir: PathBuf, invocation: &mut Invocation) -> Result<(), CliError> {
    invocation.cluster.select_local_node()?;
    let dir = std::path::absolute(&dir).unwrap_or(dir).display().to_string();
    let client = invocation.connect().await?;
    let volume = client.add_volume(v1::AddVolumeRequest { dir: dir.clone() }).await?.volume;
    // The disk has been added even if the status cannot be read.
    let alerts = client.status().await.unwrap_or_default().alerts;
    if let Some(alert) = alerts.iter().find(|alert| alert.is(AlertCode::DisksNotMirrored)) {
        warn(invocation.output.format(), &format_args!("{} {}", alert.summary, alert.remedy));
    }
    invocation.output.summary(format!("added disk {dir} as {volume}"), &json!({ "volume": volume, "directory": dir }))
}

async fn retire(
    node: &str,
    disk: String,
    accept_loss: bool,
    wait: bool,
    invocation: &mut Invocation,
) -> Result<(), CliError> {
    let client = invocation.connect().await?;
    let status = client.status().await?;
    let node = super::node::resolve(&status, node)?;
    let owner = status.member(node);
    let is_named = |found: &&v1::VolumeStatus| {
        found.volume == disk || (!disk.is_empty() && Path::new(&found.dir) == Path::new(&disk))
    };
    let volume = owner.and_then(|owner| owner.volumes.iter().find(is_named)).map(|found| found.volume.clone());
    let volume = volume.ok_or_else(|| CliError::NotFound { what: "disk", name: disk.clone() })?;
    client.retire_volume(v1::RetireVolumeRequest { node, volume: volume.clone(), accept_loss }).await?;
    let subject = format!("disk {disk} of node {}", status.node_name(node));
    if wait {
        let request = v1::DrainProgressRequest { node, volume: volume.clone() };
        let drain = Drain { subject: subject.clone(), request, until_removed: true, asks_subject: false };
        drain.wait(&client, &invocation.output).await?;
    }
    let state = if wait { "retired" } else { "retiring" };
    invocation
        .output
        .summary(format!("{subject} is {state}"), &json!({ "node": node, "volume": volume, "state": state }))
}

fn row(node: &v1::NodeStatus, volume: &v1::VolumeStatus) -> (Vec<String>, Value) {
    let v1::Node { id, name, .. } = node.node.clone().unwrap_or_default();
    let failure = node.failed_volumes.iter().find(|failed| failed.volume == volume.volume);
    let state = match failure {
        _ if volume.retiring => "retiring",
        _ if volume.out => "out",
        _ if !node.reachable => node.health_name(),
        Some(_) => "failed",
        None if volume.free_bytes == 0 => "full",
        None => "ok",
    };
    let value = json!({
        "node": id,
        "name": name,
        "directory": volume.dir,
        "volume": volume.volume,
        "state": state,
        "problem": failure.map(|failed| &failed.reason),
        "placement_groups": volume.placement_groups,
        "block_bytes": volume.block_bytes,
        "free_bytes": volume.free_bytes,
        "capacity_bytes": volume.capacity_bytes,
    });
    let size = |bytes: u64| if volume.capacity_bytes > 0 { text::bytes(bytes) } else { "?".to_owned() };
    let dir = if volume.dir.is_empty() { "?" } else { volume.dir.as_str() };
    let mut cells =
        vec![name, dir.to_owned(), volume.volume.clone(), state.to_owned(), volume.placement_groups.to_string()];
    cells.extend([volume.block_bytes, volume.free_bytes, volume.capacity_bytes].map(size));
    (cells, value)
}
