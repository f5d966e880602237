//! `holdfast node`: lists, labels and diagnoses nodes, and takes them out of service or out of the cluster.

mod diagnose;
mod tasks;

use std::time::Duration;

use clap::{Args, Subcommand};
use client::Client;
use runtime::Clock;
use serde_json::{Value, json};
use wire::v1::NodeMode;
use wire::{ErrorCode, v1};

use crate::commands::cluster::drain::Drain;
use crate::commands::cluster::labels::{self, LabelOptions};
use crate::commands::cluster::role_name;
use crate::commands::examples;
use crate::commands::files::placement::warn_of_unmet_rules;
use crate::ui::{Output, Row, notify, text};
use crate::{CliError, Invocation, Result};

/// Polling interval of `node maintenance --wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Fewer nodes never have a quorum without one of them, so waiting would not help.
const NODES_MIN: usize = 3;

/// Node commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the nodes with their roles, states and data
    #[command(after_help = examples(&["holdfast node list"]))]
    List,
    /// Show a node
    #[command(after_help = examples(&["holdfast node show nas-1"]))]
    Show {
        /// Name or ID of the node
        node: String,
    },
    /// List the background tasks with their last success, errors and last error
    #[command(after_help = examples(&["holdfast node tasks", "holdfast node tasks nas-1"]))]
    Tasks {
        /// Name or ID of the node [default: all nodes]
        node: Option<String>,
    },
    /// Move all replicas and the vote off a node, which stays a member
    ///
    /// The drain continues if this command is interrupted; repeat the command to follow it again, or undo it with
    /// `node resume`.
    #[command(after_help = examples(&["holdfast node drain nas-3"]))]
    Drain {
        /// Name or ID of the node
        node: String,
        /// Return once the drain has started
        #[arg(long)]
        detach: bool,
    },
    /// Drain a node, whether it is running or lost, and remove it from the cluster for good
    ///
    /// The removal continues if this command is interrupted. To replace a node, join the new one first.
    #[command(after_help = examples(&["holdfast node remove nas-3"]))]
    Remove {
        /// Name or ID of the node
        node: String,
        /// Proceed even if the node is lost and had the only replica of some blocks
        #[arg(long)]
        accept_loss: bool,
        /// Return once the drain has started
        #[arg(long)]
        detach: bool,
    },
    /// Prepare to stop a node: its replicas and its vote stay however long it is down
    ///
    /// Fails if stopping the node would interrupt service, unless --wait is given. End the maintenance with `node resume`.
    #[command(after_help = examples(&["holdfast node maintenance nas-3 --wait"]))]
    Maintenance {
        /// Name or ID of the node
        node: String,
        /// Proceed even if stopping the node would interrupt service
        #[arg(long)]
        force: bool,
        /// Wait until the other nodes have a quorum and have caught up, as in a rolling restart
        #[arg(long, conflicts_with = "force")]
        wait: bool,
    },
    /// Return a node to service after maintenance or a drain, and cancel the retirement of its disks
    #[command(after_help = examples(&["holdfast node resume nas-3"]))]
    Resume {
        /// Name or ID of the node
        node: String,
    },
    /// Change a node's labels; data moves if a placement rule requires it
    #[command(after_help = examples(&["holdfast node update nas-1 --organization acme --location tokyo --rank A"]))]
    Update(UpdateArguments),
    /// Have peers measure a member, or a node that has not joined yet, and show the rank that it qualifies for
    ///
    /// Measures disks, network and CPU for a few seconds, and changes nothing. Label options apply to this diagnosis
    /// only.
    #[command(after_help = examples(&[
        "holdfast node diagnose nas-2",
        "holdfast node diagnose --token TOKEN --building A --power B",
    ]))]
    Diagnose(diagnose::Arguments),
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let (node, mode, force, wait) = match command {
        Command::List => return list(invocation).await,
        Command::Show { node } => return show(node, invocation).await,
        Command::Tasks { node } => return tasks::run(node, invocation).await,
        Command::Update(arguments) => return update(arguments, invocation).await,
        Command::Diagnose(arguments) => return diagnose::run(arguments, invocation).await,
        Command::Drain { node, detach } => (node, NodeMode::Draining, false, !detach),
        Command::Remove { node, accept_loss, detach } => (node, NodeMode::Removing, accept_loss, !detach),
        Command::Maintenance { node, force, wait } => (node, NodeMode::Maintenance, force, wait),
        Command::Resume { node } => (node, NodeMode::InService, false, false),
    };
    set_mode(&node, mode, force, wait, invocation).await
}

/// Resolves the name or the ID of a node to its ID. Names are never numbers.
pub fn resolve(status: &v1::ClusterStatus, text: &str) -> Result<u64> {
    let named = status.nodes.iter().filter_map(|status| status.node.as_ref()).find(|node| node.name == text);
    let id = named.map(|node| node.id).or_else(|| text.parse().ok());
    id.ok_or_else(|| CliError::NotFound { what: "node", name: text.to_owned() })
}

async fn set_mode(node: &str, mode: NodeMode, force: bool, wait: bool, invocation: &mut Invocation) -> Result<()> {
    let mut client = invocation.connect().await?;
    let status = client.status().await?;
    let id = resolve(&status, node)?;
    let name = status.node_name(id);
    let request = v1::SetNodeModeRequest { node: id, mode: mode.into(), force };
    if mode == NodeMode::Maintenance && wait {
        enter_maintenance(&client, request, &invocation.output).await?;
    } else {
        client.set_node_mode(request).await?;
    }
    if mode == NodeMode::Maintenance || (mode == NodeMode::Draining && wait) {
        crate::commands::sharing::address::wait_until_moved(&client, &name, invocation.output.format()).await?;
    }
    let is_removal = mode == NodeMode::Removing;
    if is_removal {
        // The context may know no other node than the one that is leaving.
        let others = status.nodes.iter().filter_map(|status| status.node.as_ref()).filter(|other| other.id != id);
        let addresses: Vec<_> = others.map(|other| other.address.clone()).collect();
        invocation.cluster.update_endpoints(&invocation.cluster.selected_cluster()?, &addresses)?;
        client = invocation.connect().await?;
    }
    if wait && mode != NodeMode::Maintenance {
        let subject = format!("node {name}");
        let request = v1::DrainProgressRequest { node: id, volume: String::new() };
        let drain = Drain { subject, request, until_removed: is_removal, asks_subject: status.answered_by == id };
        drain.wait(&client, &invocation.output).await?;
    }
    let (state, outcome) = match (mode, wait) {
        (NodeMode::Draining, true) => ("drained", "is drained: it has no replicas and no vote"),
        (NodeMode::Removing, true) => ("removed", "has been removed"),
        (NodeMode::Draining, false) => (mode_name(mode), "is draining"),
        (NodeMode::Removing, false) => (mode_name(mode), "will be removed once it is drained"),
        (NodeMode::Maintenance, _) => (mode_name(mode), "is in maintenance and can be stopped"),
        (NodeMode::InService | NodeMode::Unspecified, _) => (mode_name(mode), "is in service"),
    };
    if is_removal {
        let advice = "the disks of a removed node hold keys that can pose as the cluster to clients: once it is removed, run \
                      `holdfast cluster rotate-ca`";
        notify(invocation.output.format(), &advice);
    }
    invocation.output.summary(format!("node {name} {outcome}"), &json!({ "node": id, "name": name, "state": state }))
}

async fn list(invocation: &mut Invocation) -> Result<()> {
    let status = invocation.connect().await?.status().await?;
    let state = ["NODE", "ID", "ADDRESS", "ROLE", "MODE", "HEALTH", "VERSION"];
    let headings = [&state[..], &["GROUPS", "DATA", "CAPACITY"], &["RANK", "LOCATION", "ORGANIZATION"]].concat();
    invocation.output.table(&headings, status.nodes.iter().map(|node| row(node, status.leader)))
}

async fn show(name: String, invocation: &mut Invocation) -> Result<()> {
    let status = invocation.connect().await?.status().await?;
    let found = status.member(resolve(&status, &name)?).ok_or(CliError::NotFound { what: "node", name })?;
    let (_, value) = row(found, status.leader);
    invocation.output.record(&text::merged(value, json!({ "luks": luks(found) })))
}

/// Says whether the data directory and each volume are on LUKS.
fn luks(status: &v1::NodeStatus) -> Value {
    let word = |luks: Option<bool>| luks.map_or("unknown", |luks| if luks { "yes" } else { "no" });
    let volumes = status.volumes.iter().map(|volume| {
        let name = if volume.dir.is_empty() { &volume.volume } else { &volume.dir };
        (name.clone(), word(volume.luks))
    });
    [("data_dir".to_owned(), word(status.data_dir_luks))].into_iter().chain(volumes).collect()
}

fn row(status: &v1::NodeStatus, leader: Option<u64>) -> Row {
    let v1::Node { id, name, address, .. } = status.node.clone().unwrap_or_default();
    let role = if leader == Some(id) { "leader" } else { role_name(status.role()) };
    let mode = mode_name(status.mode());
    let groups = status.volumes.iter().map(|volume| volume.placement_groups).sum::<u32>();
    let health = status.health_name();
    let size = |bytes: u64| if status.reachable { text::bytes(bytes) } else { "?".to_owned() };
    let labels = labels::of(status.labels.as_ref());
    let value = json!({
        "node": id,
        "name": name,
        "address": address,
        "role": role,
        "mode": mode,
        "health": health,
        "version": status.reachable.then_some(&status.version),
        "format_level": status.reachable.then_some(status.format_level),
        "labels": labels::value(&labels),
        "placement_groups": groups,
        "block_bytes": status.reachable.then_some(status.block_bytes),
        "capacity_bytes": status.reachable.then_some(status.capacity_bytes),
    });
    let mut cells = vec![name, id.to_string(), address];
    cells.extend([role, mode, health, if status.reachable { status.version.as_str() } else { "?" }].map(str::to_owned));
    cells.extend([groups.to_string(), size(status.block_bytes), size(status.capacity_bytes)]);
    cells.extend([labels.rank.to_string(), labels.location, labels.organization]);
    (cells, value)
}

const fn mode_name(mode: NodeMode) -> &'static str {
    match mode {
        NodeMode::InService | NodeMode::Unspecified => "in-service",
        NodeMode::Maintenance => "maintenance",
        NodeMode::Draining => "draining",
        NodeMode::Removing => "removing",
    }
}

/// Arguments of `node update`.
#[derive(Debug, Args)]
pub struct UpdateArguments {
    /// Name or ID of the node
    node: String,
    #[command(flatten)]
    labels: LabelOptions,
}

async fn update(arguments: UpdateArguments, invocation: &mut Invocation) -> Result<()> {
    let changes = v1::NodeLabels::from(arguments.labels);
    if changes == v1::NodeLabels::default() {
        return Err(CliError::usage("specify a label to change, such as --location or --rank"));
    }
    let client = invocation.connect().await?;
    let status = client.status().await?;
    let node = resolve(&status, &arguments.node)?;
    let name = status.node_name(node);
    let labels = labels::of(Some(&client.set_labels(v1::SetLabelsRequest { node, labels: Some(changes) }).await?));
    warn_of_unmet_rules(&client, invocation.output.format()).await;
    let line = format!("node {name}: {labels}, building {}, power {}", labels.building, labels.power);
    invocation.output.summary(line, &json!({ "node": node, "name": name, "labels": labels::value(&labels) }))
}

/// Waits until a node can be stopped without interruption or loss of redundancy.
///
/// Puts it into maintenance as soon as the others have a quorum without it. Then waits until they have repaired
/// the replicas that they were missing, typically because one of them has just been restarted.
async fn enter_maintenance(client: &Client, request: v1::SetNodeModeRequest, output: &Output) -> Result<()> {
    let mut reported = String::new();
    let mut pause = async |reason: String| {
        if reason != reported {
            notify(output.format(), &format!("waiting: {reason}"));
            reported = reason;
        }
        Clock::real().sleep(POLL_INTERVAL).await;
    };
    let can_have_quorum = client.status().await?.nodes.len() >= NODES_MIN;
    let mut entered = None;
    // A node can fail while it catches up, so every wait is followed by another check of the quorum.
    loop {
        while let Err(error) = client.set_node_mode(request).await {
            if error.code() != ErrorCode::Quorum || !can_have_quorum {
                return Err(error.into());
            }
            pause("the other nodes have no quorum without this one; see `holdfast node list`".to_owned()).await;
        }
        let mut status = client.status().await?;
        let since = *entered.get_or_insert(status.state_time.unwrap_or_default());
        if catching_up(&status, request.node, since).is_none() {
            return Ok(());
        }
        while let Some(name) = catching_up(&status, request.node, since) {
            pause(format!("node {name} is missing replicas")).await;
            status = client.status().await?;
        }
    }
}

/// Returns the name of another online node that has been missing replicas since `time` or earlier. Under load, every
/// node briefly misses newer ones, because a write waits only for a quorum.
fn catching_up(status: &v1::ClusterStatus, except: u64, time: v1::Timestamp) -> Option<String> {
    let is_earlier = |since: v1::Timestamp| (since.seconds, since.nanos) <= (time.seconds, time.nanos);
    let behind = status.nodes.iter().filter(|node| node.reachable && node.missing_since.is_some_and(is_earlier));
    behind.filter_map(|status| status.node.as_ref()).find(|node| node.id != except).map(|node| node.name.clone())
}
