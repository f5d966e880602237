//! `holdfast disk`: lists, adds, replaces and retires the volumes of nodes.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use client::printable;
use serde_json::json;
use types::DiskClass;
use wire::{AlertCode, v1};

use crate::commands::cluster::drain::Drain;
use crate::commands::examples;
use crate::commands::protection::site::site_of_kit;
use crate::ui::{Output, Row, row, text};
use crate::{CliError, Invocation, Result};

/// Disk commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the disks of all nodes
    #[command(after_help = examples(&["holdfast disk list"]))]
    List,
    /// Add a disk to the local node; data moves onto it in the background
    ///
    /// The node remembers the disk, so its configuration file need not change. To correct the class of a disk, add it again
    /// with --class.
    #[command(after_help = examples(&["holdfast disk add /srv/disk3", "holdfast disk add /srv/nvme1 --class ssd"]))]
    Add {
        /// Empty directory on the disk, or a volume that has left this cluster
        dir: PathBuf,
        /// Class of the disk, instead of the detected one: ssd or hdd
        #[arg(long)]
        class: Option<DiskClass>,
    },
    /// Add a new disk, give it the replicas of an old one that works or has failed, and remove the old one
    ///
    /// This is a job, which continues if the command is interrupted. After `job cancel`, both disks stay in service.
    #[command(after_help = examples(&["holdfast disk replace nas-2 /srv/disk3 /srv/new", "holdfast disk replace 1 /srv/disk1 /srv/new --kit nas.kit"]))]
    Replace(Replace),
    /// Move all replicas off a disk, whether it works or has failed, and remove it from its node
    ///
    /// The retirement continues if this command is interrupted; cancel it with `node resume`.
    #[command(after_help = examples(&["holdfast disk remove nas-2 /srv/disk3"]))]
    Remove {
        /// Name or ID of the node
        node: String,
        /// Directory or UUID of the disk, as shown by `disk list`
        disk: String,
        /// Proceed even if the disk has failed and had the only replica of some blocks, or a hold keeps blocks
        #[arg(long)]
        accept_loss: bool,
        /// Return once the retirement has started
        #[arg(long)]
        detach: bool,
    },
}

/// Arguments of `disk replace`.
#[derive(Debug, Args)]
pub struct Replace {
    /// Name or ID of the node
    node: String,
    /// Directory or UUID of the old disk, as shown by `disk list`
    old: String,
    /// Absolute path of an empty directory on the new disk; over the network, its mount point
    new: String,
    /// Class of the new disk, instead of the detected one: ssd or hdd
    #[arg(long)]
    class: Option<DiskClass>,
    /// Recovery kit of a site: give up the old disk if it has failed, bring back from the backups what only it had, and name the files that they lack
    #[arg(long, value_name = "FILE")]
    kit: Option<PathBuf>,
    /// Proceed even if the old disk has failed and had the only replica of some blocks, or a hold keeps blocks
    #[arg(long)]
    accept_loss: bool,
    /// Return once the job has started
    #[arg(long)]
    detach: bool,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    match command {
        Command::List => {
            let nodes = invocation.connect().await?.status().await?.nodes;
            let rows = nodes.iter().flat_map(|node| node.volumes.iter().map(move |volume| row(node, volume)));
            let identity = ["NODE", "DIRECTORY", "UUID", "STATE"];
            let usage = ["GROUPS", "DATA", "FREE", "CAPACITY"];
            let hardware = ["CLASS", "LATENCY", "DEVICE", "SERIAL"];
            invocation.output.table(&[identity, usage, hardware].concat(), rows)
        }
        Command::Add { dir, class } => add(dir, class, invocation).await,
        Command::Replace(replace) => Box::pin(replace.run(invocation)).await,
        Command::Remove { node, disk, accept_loss, detach } => {
            retire(&node, disk, accept_loss, !detach, invocation).await
        }
    }
}

impl Replace {
    async fn run(self, invocation: &mut Invocation) -> Result<()> {
        let Self { node, old, new, class, kit, mut accept_loss, detach } = self;
        let client = invocation.connect().await?;
        let output = &mut invocation.output;
        let status = client.status().await?;
        let node = super::node::resolve(&status, &node)?;
        let volume = resolve(&status, node, &old)?;
        let heal = match kit {
            Some(file) => {
                let private_key = site_of_kit(&client, &file).await?.1.private.expose().to_vec().into();
                Some(v1::HealRequest { private_key, ..Default::default() })
            }
            None => None,
        };
        // The kit is consent to give up a failed disk only if the backups can take its place.
        if let Some(heal) = heal.as_ref().filter(|_| !accept_loss && status.has_failed(node, &volume)) {
            client.heal(v1::HealRequest { validate_only: true, ..heal.clone() }).await?;
            accept_loss = true;
        }
        let disk_class = class.map(|class| class.to_string());
        let request = v1::ReplaceVolumeRequest { node, volume, dir: new.clone(), disk_class, accept_loss };
        let job = client.replace_volume(request).await?;
        let device = |path: &str| Path::new(path).metadata().ok().map(|found| found.dev());
        if device(&format!("{new}/volume")) == device("/") {
            let advice = "if its disk should be mounted there, stop this with `holdfast job cancel`";
            output.warn(format!("{new} is on the root file system: {advice}"));
        }
        let Some(heal) = heal else {
            if accept_loss {
                output.warn("afterwards, `holdfast fs damaged` lists the files that lost data");
            }
            return Box::pin(super::job::follow(&job, detach, &client, output)).await;
        };
        let healing = client.heal(v1::HealRequest { after_job: Some(job.name.clone()), ..heal }).await?;
        Box::pin(super::job::follow(&job, detach, &client, output)).await?;
        Box::pin(super::job::follow(&healing, detach, &client, output)).await
    }
}

/// Prints the report of a job that has healed lost blocks, and fails if some files still lack data.
pub fn print_healed(job: &v1::Job, report: &v1::HealReport, output: &mut Output) -> Result<()> {
    let v1::HealReport { healed_blocks, healed_bytes, damaged_files, damaged_paths } = report;
    for path in damaged_paths {
        let line = format!("{}: the backups lack some of its data", printable(path));
        output.result(line, &json!({ "path": text::name(path), "healed": false }))?;
    }
    let (blocks, bytes) = (text::plural(*healed_blocks, "block"), text::bytes(*healed_bytes));
    let line = format!(
        "healed {blocks} ({bytes}) from site {}; {} left",
        job.subject,
        text::plural(*damaged_files, "damaged file")
    );
    let value = json!({
        "job": job.name,
        "site": job.subject,
        "blocks_healed": healed_blocks,
        "bytes_healed": healed_bytes,
        "damaged_files": damaged_files,
    });
    output.result(line, &value)?;
    if *healed_blocks > 0 {
        output.line("the status and the list of damaged files may take a minute to show this")?;
    }
    if *damaged_files == 0 {
        return Ok(());
    }
    output.line("`holdfast fs damaged` lists them all. The backups may have an earlier version to restore")?;
    Err(CliError::DamageFound { findings: *damaged_files })
}

async fn add(dir: PathBuf, class: Option<DiskClass>, invocation: &mut Invocation) -> Result<()> {
    invocation.cluster.select_local_node()?;
    let dir = std::path::absolute(&dir).unwrap_or(dir).display().to_string();
    let client = invocation.connect().await?;
    let request = v1::AddVolumeRequest { node: 0, dir: dir.clone(), disk_class: class.map(|class| class.to_string()) };
    let v1::AddVolumeResponse { volume, existed } = client.add_volume(request).await?;
    let value = json!({ "volume": volume, "directory": dir });
    if let Some(class) = class.filter(|_| existed) {
        return invocation.output.summary(format!("disk {dir} now has the class {class}"), &value);
    }
    // The disk has been added even if the status cannot be read.
    let alerts = client.status().await.unwrap_or_default().alerts;
    if let Some(alert) = alerts.iter().find(|alert| alert.is(AlertCode::DisksNotMirrored)) {
        invocation.output.warn(format_args!("{} {}", alert.summary, alert.remedy));
    }
    invocation.output.summary(format!("added disk {dir} as {volume}"), &value)
}

async fn retire(node: &str, disk: String, accept_loss: bool, wait: bool, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let status = client.status().await?;
    let node = super::node::resolve(&status, node)?;
    let volume = resolve(&status, node, &disk)?;
    client.retire_volume(v1::RetireVolumeRequest { node, volume: volume.clone(), accept_loss }).await?;
    let subject = format!("disk {disk} of node {}", status.node_name(node));
    if wait {
        let request = v1::DrainProgressRequest { node, volume: volume.clone() };
        let drain = Drain { subject: subject.clone(), request, until_removed: true, asks_subject: false };
        drain.wait(&client, &invocation.output).await?;
    }
    let state = if wait { "retired" } else { "retiring" };
    let value = json!({ "node": node, "volume": volume, "state": state });
    invocation.output.summary(format!("{subject} is {state}"), &value)
}

/// Returns the UUID of the volume of a node that `disk` names.
fn resolve(status: &v1::ClusterStatus, node: u64, disk: &str) -> Result<String> {
    let is_named = |found: &&v1::VolumeStatus| {
        found.volume == disk || (!disk.is_empty() && Path::new(&found.dir) == Path::new(disk))
    };
    let found = status.member(node).and_then(|owner| owner.volumes.iter().find(is_named));
    if found.is_none() && status.member(node).is_some_and(|owner| !owner.reachable) {
        let name = status.node_name(node);
        return Err(CliError::usage(format!("node {name} is unreachable, so its disks are known only by UUID")));
    }
    found.map(|found| found.volume.clone()).ok_or_else(|| CliError::NotFound { what: "disk", name: disk.to_owned() })
}

fn row(node: &v1::NodeStatus, volume: &v1::VolumeStatus) -> Row {
    let v1::Node { id, name, .. } = node.node.clone().unwrap_or_default();
    let failure = node.failed_volumes.iter().find(|failed| failed.volume == volume.volume);
    let state = match failure {
        _ if volume.retiring => "retiring",
        _ if volume.out => "out",
        _ if !node.reachable => node.health_name(),
        Some(_) => "failed",
        None if volume.free_bytes == 0 => "full",
        None if volume.slow => "slow",
        None => "ok",
    };
    let latency = volume.latency.and_then(|latency| Duration::try_from(latency).ok());
    let latency_ms = latency.map(|latency| latency.as_micros() as f64 / 1000.0);
    let [device, serial] = [&volume.device, &volume.serial_number].map(|text| (!text.is_empty()).then(|| text.clone()));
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
        "class": volume.disk_class,
        "latency_ms": latency_ms,
        "slow": volume.slow,
        "device": device,
        "serial": serial,
    });
    let size = |bytes: u64| if volume.capacity_bytes > 0 { text::bytes(bytes) } else { "?".to_owned() };
    let dir = if volume.dir.is_empty() { "?" } else { volume.dir.as_str() };
    let mut cells = row![name, dir, volume.volume, state, volume.placement_groups];
    cells.extend([volume.block_bytes, volume.free_bytes, volume.capacity_bytes].map(size));
    let details = [volume.disk_class.clone(), latency_ms.map(|latency| format!("{latency:.1} ms")), device, serial];
    cells.extend(details.map(text::or_dash));
    (cells, value)
}
