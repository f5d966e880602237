//! `holdfast cluster` (bootstrap, membership and status), and the other commands that manage the cluster.

pub mod apply;
pub mod audit;
pub mod console;
pub mod disk;
pub mod drain;
pub mod file_audit;
pub mod fsck;
pub mod health;
pub mod job;
pub mod labels;
pub mod node;
pub mod notify;
pub mod pool;
pub mod status;
pub mod upgrade;

use std::time::Duration;

use clap::Subcommand;
use client::ClientError;
use runtime::Clock;
use serde_json::{Value, json};
use types::Timestamp;
use wire::{AlertCode, ErrorCode, v1};
use zeroize::Zeroizing;

use crate::commands::cluster::labels::LabelOptions;
use crate::commands::examples;
use crate::commands::recovery::import::{self, standby};
use crate::config::AdminIdentity;
use crate::ui::confirmation::Confirmation;
use crate::ui::{notify, problem, row, text};
use crate::{CliError, Invocation, Result};

/// Polling interval of `cluster status --wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long it waits before it says what for.
const SILENT_WAIT: Duration = Duration::from_secs(3);

/// Cluster commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cluster on the local node and save the admin credentials as a context
    #[command(after_help = examples(&[
        "holdfast cluster init --bootstrap-expect 3",
    ]))]
    Init {
        /// Wait for this many nodes (1, 3 or 5) before accepting writes
        #[arg(long, value_name = "COUNT", default_value = "3", value_parser = parse_node_count)]
        bootstrap_expect: u32,
        /// Save the context under this name
        #[arg(long, default_value = "holdfast")]
        name: String,
        #[command(flatten)]
        labels: LabelOptions,
    },
    /// Join the local node to a cluster
    #[command(after_help = examples(&["holdfast cluster join TOKEN", "holdfast cluster join TOKEN --location osaka --rank A"]))]
    Join {
        /// One-time token from `cluster init` or `cluster token`
        token: String,
        #[command(flatten)]
        labels: LabelOptions,
    },
    /// Show the health, the nodes, any problems and the progress of recovery
    ///
    /// Also updates the node addresses stored in the context.
    #[command(after_help = examples(&["holdfast cluster status", "holdfast cluster status --wait"]))]
    Status {
        /// Wait until the cluster accepts writes, and say what for; a node that does not answer gets two minutes
        #[arg(long)]
        wait: bool,
        /// Exit with 1 if the cluster is degraded or unavailable
        #[arg(long)]
        check: bool,
    },
    /// Show why unused blocks are being kept, how much they are, and how to go on
    ///
    /// The cluster sets a hold when its metadata may lack files whose blocks are still on the volumes, as after a rollback of a
    /// system disk. The hold lasts until you release it.
    #[command(after_help = examples(&["holdfast cluster holds", "holdfast cluster holds --release metadata_reverted"]))]
    Holds {
        /// Release this hold, and let the blocks that it keeps be deleted for good
        #[arg(long, value_name = "ID")]
        release: Option<String>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Create one-time join tokens
    #[command(after_help = examples(&["holdfast cluster token --count 2"]))]
    Token {
        /// Create this many tokens
        #[arg(long, default_value_t = 1)]
        count: u32,
    },
    /// Show the cluster's format level, or raise it after all nodes have been upgraded
    ///
    /// Until the level is raised, a new release writes only what the previous one can read, and you can go back. Raising
    /// it needs every node to be online and to support the level. It cannot be undone: older releases then refuse to start.
    #[command(after_help = examples(&["holdfast cluster upgrade", "holdfast cluster upgrade --to 2"]))]
    Upgrade {
        /// Raise the cluster to this format level
        #[arg(long, value_name = "LEVEL")]
        to: Option<u32>,
    },
    /// Replace the key and root certificate of the cluster's certificate authority, while everything keeps running
    ///
    /// Do this after removing a node, or if a node's disk or keystore may have been copied. Nodes get new certificates at
    /// once, running mounts within ten seconds, and other contexts with their next command. Unused join tokens end. Run a
    /// backup afterwards, so that a recovery has the new root.
    #[command(after_help = examples(&["holdfast cluster rotate-ca"]))]
    RotateCa {
        /// Return as soon as the job has started
        #[arg(long)]
        detach: bool,
    },
    /// Restore all files, policies, schedules, exports and quotas into a new, empty cluster, and adopt the repository
    ///
    /// The job runs on all nodes and continues if this command is interrupted; `holdfast job wait` follows it again.
    /// The cluster is read-only until all files are back or, with --instant, their metadata. Adoption fences the old
    /// cluster, whose backups then fail; a rehearsal needs --no-adopt. The nodes keep the site's credentials, but hold the
    /// private key only while some data is not in the cluster.
    #[command(after_help = examples(&[
        "holdfast cluster recover --kit cloud.kit",
        "holdfast cluster recover --kit cloud.kit --instant",
        "holdfast cluster recover --kit cloud.kit --at 2027-01-05T10:41:07Z",
        "holdfast cluster recover --kit cloud.kit --no-adopt",
    ]))]
    Recover(Box<import::Recover>),
    /// Make this cluster a standby, which applies each backup and journal entry that the primary adds to the repository
    ///
    /// The cluster must be empty, or the former primary. It is read-only until `cluster promote`. Its nodes hold the private
    /// key meanwhile. Credentials that can only read suffice. A former primary first keeps its files in a snapshot.
    ///
    /// It also ends `cluster promote --test`, and discards the changes of the test. That needs no options.
    #[command(after_help = examples(&["holdfast cluster follow --kit cloud.kit"]))]
    Follow(Box<standby::Follow>),
    /// Make this standby the primary, or undo `cluster demote`
    ///
    /// The standby fences the primary at the site, applies the rest of its changes, and becomes writable. That needs
    /// credentials that may write. The former primary becomes read-only when it next tries to write to the site.
    #[command(after_help = examples(&["holdfast cluster promote --dry-run", "holdfast cluster promote --test", "holdfast cluster promote"]))]
    Promote(standby::Promote),
    /// Make this primary read-only and back it up, so that a standby can take over without a loss
    #[command(after_help = examples(&["holdfast cluster demote"]))]
    Demote {
        /// Go on without the unsent changes of mounts that do not answer
        #[arg(long)]
        force: bool,
    },
    /// Accept a clock jump reported by `cluster status`, or set cluster time back
    ///
    /// Cluster time follows the leader's clock, but runs at most ten minutes ahead of the time that is known to have
    /// elapsed. After a longer outage of the whole cluster, or if a clock is set wrongly, cluster time advances slowly
    /// from its last value and nothing expires by age. This lasts until the clock is corrected or you accept its time.
    ///
    /// If cluster time is ahead of clocks that are right, it stands still until you set it back with --rewind.
    #[command(after_help = examples(&["holdfast cluster accept-time 2026-01-31T12:00:00Z", "holdfast cluster accept-time --rewind 2026-01-31T12:00:00Z"]))]
    AcceptTime {
        /// Set cluster time back to the nodes' clocks
        #[arg(long)]
        rewind: bool,
        /// Current time, which the leader's clock must show to within ten minutes
        #[arg(value_parser = text::parse_time)]
        time: Timestamp,
    },
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    match command {
        Command::Init { bootstrap_expect, name, labels } => init(bootstrap_expect, &name, labels, invocation).await,
        Command::Join { token, labels } => join(token, labels, invocation).await,
        Command::Status { wait, check } => {
            let status =
                if wait { wait_until_ready(invocation).await? } else { invocation.connect().await?.status().await? };
            show_status(&status, invocation)?;
            if check && status.health() != v1::ClusterHealth::Healthy {
                return Err(CliError::Unhealthy { subjects: format!("cluster ({})", status.health_name()) });
            }
            Ok(())
        }
        Command::Token { count } => {
            let tokens = invocation.connect().await?.create_tokens(count).await?;
            invocation.output.result(tokens.join("\n"), &json!({ "tokens": tokens }))
        }
        Command::Holds { release, confirmation } => holds(release, confirmation, invocation).await,
        Command::Upgrade { to } => upgrade::run(to, invocation).await,
        Command::RotateCa { detach } => {
            let client = invocation.connect().await?;
            let started = client.rotate_authority(v1::RotateAuthorityRequest {}).await?;
            Box::pin(job::follow(&started, detach, &client, &mut invocation.output)).await?;
            invocation.update_context(&client).await;
            let advice = "once the CA is rotated, run `holdfast backup run`: clients no longer trust the root in earlier backups";
            notify(invocation.output.format(), &advice);
            let advice = "a context from before a `cluster recover` trusts the lost cluster's root until it runs `holdfast user renew`";
            notify(invocation.output.format(), &advice);
            Ok(())
        }
        Command::Recover(arguments) => Box::pin(import::recover(*arguments, invocation)).await,
        Command::Follow(arguments) => Box::pin(standby::follow(*arguments, invocation)).await,
        Command::Promote(arguments) => Box::pin(standby::promote(arguments, invocation)).await,
        Command::Demote { force } => Box::pin(standby::demote(force, invocation)).await,
        Command::AcceptTime { rewind, time } => {
            let client = invocation.connect().await?;
            let now = if rewind { client.rewind_time(time).await? } else { client.accept_time(time).await? };
            let now = text::exact_time(now);
            invocation.output.result(format!("cluster time is now {now}"), &json!({ "state_time": now }))
        }
    }
}

async fn init(bootstrap_expect: u32, name: &str, labels: LabelOptions, invocation: &mut Invocation) -> Result<()> {
    invocation.cluster.select_local_node()?;
    // The admin key is issued only once, so check first that it can be saved.
    invocation.cluster.prepare(name)?;
    let admin = std::env::var("USER").unwrap_or_else(|_| "admin".to_owned());
    let request = v1::InitializeRequest { bootstrap_expect, admin, labels: Some(labels.into()) };
    let created = invocation.connect().await?.initialize(request).await?;
    let v1::InitializeResponse { cluster, address, tokens, .. } = created;
    let identity = AdminIdentity {
        cluster: cluster.clone(),
        endpoints: vec![address.clone()],
        authority_pem: created.authority_pem,
        certificate_pem: created.admin_certificate_pem,
        key_pem: Zeroizing::new(created.admin_key_pem),
    };
    // Even if saving fails, the cluster now exists and its tokens must be printed.
    let saved = invocation.cluster.add(name, identity);
    let mut lines = vec![format!("created cluster {cluster} at {address} (expected nodes: {bootstrap_expect})")];
    if let Ok(file) = &saved {
        lines.push(format!("saved the admin credentials as context {name:?} in {}", file.display()));
    }
    if !tokens.is_empty() {
        lines.push("run one of these commands on each of the other nodes:".to_owned());
        lines.extend(tokens.iter().map(|token| format!("  holdfast cluster join {token}")));
    }
    let context = saved.is_ok().then_some(name);
    let config = saved.as_ref().ok();
    let value =
        json!({ "cluster": cluster, "address": address, "context": context, "config": config, "tokens": tokens });
    invocation.output.result(lines.join("\n"), &value)?;
    saved.map(drop)
}

async fn join(token: String, labels: LabelOptions, invocation: &mut Invocation) -> Result<()> {
    invocation.cluster.select_local_node()?;
    let client = invocation.connect().await?;
    let joined = client.join(token, Some(labels.into())).await?;
    // The join has succeeded even if the name cannot be looked up.
    let status = client.status().await.unwrap_or_default();
    if let Some(alert) = status.alerts.iter().find(|alert| alert.is(AlertCode::TwoNodes)) {
        invocation.output.warn(format_args!("{} {}", alert.summary, alert.remedy));
    }
    let name = status.node_name(joined.node);
    let line = format!("joined cluster {} as node {name}", joined.cluster);
    invocation.output.result(line, &json!({ "node": joined.node, "name": name, "cluster": joined.cluster }))
}

/// Polls until the cluster is ready. Once that takes a while, it says what it waits for, and again whenever that changes.
async fn wait_until_ready(invocation: &Invocation) -> Result<v1::ClusterStatus> {
    let client = invocation.wait_for_node().await?;
    // The usual client retries in silence while a node is starting, which can take as long as the upgrade of the other nodes.
    let defaults = client::Options::new(invocation.cluster.endpoints()?, invocation.tasks.clone());
    let impatient = invocation.connect_with(client::Options { retry_timeout: SILENT_WAIT, ..defaults }).await?;
    let is_starting = |error: &ClientError| error.code() == ErrorCode::Starting;
    let clock = Clock::real();
    let silent_until = clock.now() + SILENT_WAIT;
    let mut announced = None;
    loop {
        let status = match impatient.status().await {
            // The node may be restarting.
            Err(error) if !is_starting(&error) => invocation.wait_for_node().await?.status().await,
            answer => answer,
        };
        let obstacle = match status {
            Ok(status) if status.ready => {
                invocation.update_context(&client).await;
                return Ok(status);
            }
            Ok(status) => {
                status.alerts.first().map(|alert| format!("waiting: {}", problem::line(alert.summary_text())))
            }
            Err(error) if is_starting(&error) => Some(format!("waiting: {error}")),
            Err(error) => return Err(error.into()),
        };
        if let Some(obstacle) = obstacle.filter(|new| clock.now() >= silent_until && announced.as_ref() != Some(new)) {
            notify(invocation.output.format(), &obstacle);
            announced = Some(obstacle);
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

fn show_status(status: &v1::ClusterStatus, invocation: &mut Invocation) -> Result<()> {
    invocation.output.result(summary(status), &value(status))?;
    let rows = status.nodes.iter().map(|node| cells(node, status));
    invocation.output.text_table(&["NODE", "ID", "ADDRESS", "ROLE", "STATE", "DATA", "DISK USED", "CAPACITY"], rows)?;
    invocation.output.lines(health::lines(&status.alerts, status).into_iter().chain(clock_jump_hint(status)))
}

/// Describes a clock jump, if any, and the command that accepts it.
fn clock_jump_hint(status: &v1::ClusterStatus) -> Option<String> {
    let state = text::exact_time_of(status.state_time)?;
    let shown = text::exact_time_of(status.time_jump?.shown)?;
    Some(format!(
        "  cluster time is {state}, but the leader's clock shows {shown}; if the clock is correct, run:\n  holdfast \
         cluster accept-time {shown}"
    ))
}

fn summary(status: &v1::ClusterStatus) -> String {
    let members = status.nodes.len();
    let state = if status.pools.is_empty() { "forming" } else { status.health_name() };
    let leader =
        status.leader.map_or_else(|| "no leader".to_owned(), |id| format!("leader is node {}", status.node_name(id)));
    let reachable = status.nodes.iter().filter(|node| node.reachable).count();
    let members = text::plural(members as u64, "node");
    format!("cluster {}: {state}; {reachable} of {members} up, {leader}", status.cluster)
}

fn cells(node: &v1::NodeStatus, status: &v1::ClusterStatus) -> Vec<String> {
    let record = node.node.clone().unwrap_or_default();
    let is_leader = node.role() == v1::NodeRole::Voter && status.leader == Some(record.id);
    let role = if is_leader { "leader" } else { role_name(node.role()) };
    let used = node.capacity_bytes.saturating_sub(node.free_bytes);
    let sizes =
        [text::bytes(node.block_bytes), percentage(used, node.capacity_bytes), text::bytes(node.capacity_bytes)];
    let [data, used, capacity] = sizes.map(|size| if node.reachable { size } else { "?".to_owned() });
    row![record.name, record.id, record.address, role, state(node), data, used, capacity]
}

fn state(node: &v1::NodeStatus) -> String {
    let v1::NodeStatus { missing_secrets, failed_volumes, missing_replicas, .. } = node;
    let volumes = node.node.as_ref().map_or(0, |record| record.volumes.len());
    let problems = [
        (!missing_secrets.is_empty()).then(|| format!("missing secrets: {}", missing_secrets.join(", "))),
        (!failed_volumes.is_empty()).then(|| format!("{} of {volumes} volumes failed", failed_volumes.len())),
        (*missing_replicas > 0).then(|| text::plural(*missing_replicas, "missing replica")),
        node.diverged.then(|| "state diverged".to_owned()),
    ];
    let problems: Vec<_> = problems.into_iter().flatten().collect();
    if node.reachable && !problems.is_empty() { problems.join("; ") } else { node.health_name().to_owned() }
}

/// Formats a percentage, rounded down so that a nearly full disk is not shown as full.
fn percentage(part: u64, total: u64) -> String {
    let percent = (u128::from(part) * 100).checked_div(u128::from(total)).unwrap_or(0);
    format!("{percent}%")
}

pub const fn role_name(role: v1::NodeRole) -> &'static str {
    match role {
        v1::NodeRole::Voter => "voter",
        v1::NodeRole::Learner => "learner",
        v1::NodeRole::Unspecified => "unknown",
    }
}

pub fn value(status: &v1::ClusterStatus) -> Value {
    let node = |node: &v1::NodeStatus| {
        let record = node.node.clone().unwrap_or_default();
        json!({
            "node": record.id,
            "name": record.name,
            "address": record.address,
            "volumes": record.volumes,
            "role": role_name(node.role()),
            "health": node.health_name(),
            "reachable": node.reachable,
            "version": node.reachable.then_some(&node.version),
            "format_level": node.reachable.then_some(node.format_level),
            "labels": labels::value(&labels::of(node.labels.as_ref())),
            "capacity_bytes": node.capacity_bytes,
            "free_bytes": node.free_bytes,
            "block_bytes": node.block_bytes,
            "missing_secrets": node.missing_secrets,
            "missing_replicas": node.missing_replicas,
            "missing_since": text::exact_time_of(node.missing_since),
            "damaged_blocks": node.damaged_blocks,
            "backfilling_groups": node.backfilling_groups,
            "state_diverged": node.diverged,
            "unreconciled_volumes": node.unreconciled_volumes,
            "failed_volumes": node.failed_volumes.iter().map(failed_volume).collect::<Vec<_>>(),
        })
    };
    json!({
        "cluster": status.cluster,
        "answered_by": status.answered_by,
        "leader": status.leader,
        "term": status.term,
        "applied_index": status.applied_index,
        "bootstrap_expect": status.bootstrap_expect,
        "format_level": status.format_level,
        "ready": status.ready,
        "health": status.health_name(),
        "recovery": health::recovery_value(status),
        "survival": status.survival.as_ref().map(health::survival_value),
        "placement_groups": status.placement_groups,
        "state_time": text::exact_time_of(status.state_time),
        "time_jump": status.time_jump.map(|jump| {
            json!({ "from": text::exact_time_of(jump.from), "leader_clock": text::exact_time_of(jump.shown) })
        }),
        "nodes": status.nodes.iter().map(node).collect::<Vec<_>>(),
        "alerts": health::alerts_value(&status.alerts),
    })
}

fn failed_volume(failed: &v1::FailedVolume) -> Value {
    json!({ "volume": failed.volume, "directory": failed.dir, "reason": failed.reason })
}

fn parse_node_count(text: &str) -> Result<u32, &'static str> {
    let count = text.parse().ok().filter(|count| [1, 3, 5].contains(count));
    count.ok_or("expected 1, 3 or 5: an even number of nodes tolerates no more failures than one node fewer")
}

/// Shows why blocks are being kept, or releases a hold.
async fn holds(release: Option<String>, confirmation: Confirmation, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    if let Some(id) = release {
        confirmation.require(format!("The data that only the hold {id} keeps is deleted for good.")).await?;
        client.release_hold(v1::ReleaseHoldRequest { id: id.clone() }).await?;
        let line = format!("released the hold {id}; the blocks that only it has kept will be deleted");
        return invocation.output.summary(line, &json!({ "released": id }));
    }
    let holds = client.holds().await?;
    if holds.is_empty() {
        return invocation.output.line("there is no hold: unused blocks are deleted as usual");
    }
    holds.iter().try_for_each(|hold| invocation.output.result(describe_hold(hold), &hold_value(hold)))
}

fn describe_hold(hold: &v1::Hold) -> String {
    let since = text::time_of(hold.start_time).map(|time| format!(", since {}", text::time(time))).unwrap_or_default();
    let kept = hold.kept_bytes.map_or_else(|| "blocks that are still being counted".to_owned(), text::bytes);
    let summary = client::printable(hold.summary.as_bytes());
    format!("{}{since}: keeps {kept}\n  {summary}\n  {}\n  {}", hold.id, hold.risk, hold.remedy)
}

fn hold_value(hold: &v1::Hold) -> Value {
    json!({
        "id": hold.id,
        "since": text::exact_time_of(hold.start_time),
        "kept_bytes": hold.kept_bytes,
        "summary": hold.summary,
        "risk": hold.risk,
        "remedy": hold.remedy,
        "remedies": hold.alert.as_ref().map(|alert| &alert.remedies),
    })
}
