//! `holdfast placement`: manages the placement rules of directories.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use client::{Client, printable};
use runtime::Clock;
use serde_json::{Value, json};
use types::{Constraint, DiskClass, Rank};
use wire::{ErrorCode, v1};

use super::fs::resolve;
use crate::commands::cluster::labels;
use crate::commands::examples;
use crate::ui::{Format, text, warn};
use crate::{CliError, Invocation, Result};

/// Polling interval of `placement set --wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Placement commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Set or replace a directory's rule; it applies to everything below that has no nearer rule
    ///
    /// Existing data moves in the background. Metadata, files of up to 4 KiB and recent small appends are stored on
    /// every node, whatever the rule. Without --best-effort, a rule that the nodes cannot meet is refused, and writes fail
    /// while too few allowed nodes are available.
    #[command(after_help = examples(&[
        "holdfast placement set /finance --rank A --locations tokyo,osaka",
        "holdfast placement set /render --organizations studio --max-distance 5ms --wait",
        "holdfast placement set /vms --class ssd",
    ]))]
    Set {
        /// Directory in the cluster
        path: OsString,
        #[command(flatten)]
        constraint: ConstraintOptions,
        /// Write to other nodes while too few allowed ones are available, and move the data later
        #[arg(long)]
        best_effort: bool,
        /// Wait until the existing data has moved
        #[arg(long)]
        wait: bool,
    },
    /// List the rules and whether they are met
    #[command(after_help = examples(&["holdfast placement list"]))]
    List,
    /// Show the rule that applies to a path, and the nodes that hold a file's data
    #[command(after_help = examples(&["holdfast placement show /finance/2026/ledger.db"]))]
    Show {
        /// File or directory in the cluster
        path: OsString,
    },
    /// Delete a directory's rule, so that it inherits its parent's
    #[command(after_help = examples(&["holdfast placement delete /finance"]))]
    Delete {
        /// Directory in the cluster, or the former path of one that only snapshots contain
        path: OsString,
    },
}

/// The nodes and disks that a rule allows.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct ConstraintOptions {
    /// Allow only nodes of this rank or better: A, B or C
    #[arg(long)]
    pub rank: Option<Rank>,
    /// Allow only nodes in these locations
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub locations: Vec<String>,
    /// Allow only nodes of these organizations
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub organizations: Vec<String>,
    /// Keep the replicas of each block within this round-trip time of each other, such as 20ms
    #[arg(long, value_name = "DURATION", value_parser = text::parse_duration)]
    pub max_distance: Option<Duration>,
    /// Keep the data on disks of this class: ssd or hdd
    #[arg(long)]
    pub class: Option<DiskClass>,
}

impl From<ConstraintOptions> for Constraint {
    fn from(ConstraintOptions { rank, locations, organizations, max_distance, class }: ConstraintOptions) -> Self {
        Self {
            rank: rank.unwrap_or_default(),
            locations: locations.into_iter().collect(),
            organizations: organizations.into_iter().collect(),
            max_distance_us: max_distance.map(|limit| u64::try_from(limit.as_micros()).unwrap_or(u64::MAX)),
            class,
        }
    }
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let rules = match command {
        Command::Set { path, constraint, best_effort, wait } => {
            let rule = client.set_rule(resolve(&client, &path, None).await?.1, constraint.into(), best_effort).await?;
            warn_of_unknown_labels(&client, &rule, invocation.output.format()).await;
            vec![if wait { wait_until_met(&client, rule).await? } else { rule }]
        }
        Command::List => client.rules().await?,
        Command::Show { path } => {
            let found = client.explain(resolve(&client, &path, None).await?.1, None).await?;
            return invocation.output.result(explanation_lines(&found).join("\n"), &explanation_value(&found));
        }
        Command::Delete { path } => return delete(&client, &path).await,
    };
    let cells = |rule: &v1::PlacementRule| vec![path(rule), description(rule), rule.pool.clone(), state(rule)];
    let rows = rules.iter().map(|rule| (cells(rule), rule_value(rule)));
    invocation.output.table(&["PATH", "RULE", "POOL", "STATE"], rows)
}

/// Deletes the rule of the directory at `path`, or else that of a removed directory that was there.
async fn delete(client: &Client, path: &OsStr) -> Result<()> {
    let rules = client.rules().await?;
    let wanted = Path::new("/").join(path);
    let is_wanted = |listed: &[u8]| Path::new(OsStr::from_bytes(listed)) == wanted;
    let existing = rules.iter().find(|rule| is_wanted(&rule.path));
    let listed = existing.or_else(|| rules.iter().find(|rule| is_wanted(&rule.former_path)));
    let directory = match listed {
        Some(rule) => rule.directory,
        None => resolve(client, path, None).await?.1.get(),
    };
    client.unset_rule(v1::UnsetRuleRequest { directory }).await?;
    Ok(())
}

/// Warns of each rule that is not met. Ignores errors, because the change that precedes it has succeeded.
pub async fn warn_of_unmet_rules(client: &Client, format: Format) {
    let Ok(rules) = client.rules().await else { return };
    for rule in rules.iter().filter(|rule| !rule.problem.is_empty()) {
        warn(format, &format!("the placement rule of {} is not met: {}", path(rule), rule.problem));
    }
}

/// Warns of locations and organizations that no node has, which may be misspelled.
async fn warn_of_unknown_labels(client: &Client, rule: &v1::PlacementRule, format: Format) {
    let Ok(status) = client.status().await else { return };
    let mut unknown = constraint(rule);
    for node in &status.nodes {
        let known = labels::of(node.labels.as_ref());
        unknown.locations.remove(&known.location);
        unknown.organizations.remove(&known.organization);
    }
    for (label, names) in [("location", unknown.locations), ("organization", unknown.organizations)] {
        for name in names {
            warn(format, &format!("no node has the {label} {name}"));
        }
    }
}

async fn wait_until_met(client: &Client, mut rule: v1::PlacementRule) -> Result<v1::PlacementRule> {
    while rule.moving && rule.problem.is_empty() {
        Clock::real().sleep(POLL_INTERVAL).await;
        let current = client.rules().await?.into_iter().find(|current| current.directory == rule.directory);
        rule = current.ok_or_else(|| CliError::NotFound { what: "placement rule", name: path(&rule) })?;
    }
    if rule.problem.is_empty() {
        return Ok(rule);
    }
    let text =
        format!("the rule of {} is set but not met, and the cluster keeps trying: {}", path(&rule), rule.problem);
    let failure = wire::Failure::new(types::ErrorKind::Unavailable, ErrorCode::RuleNotMet, text);
    Err(client::ClientError::Rejected { action: "move the data", failure }.into())
}

pub fn path(rule: &v1::PlacementRule) -> String {
    if rule.path.is_empty() { format!("{} (removed)", printable(&rule.former_path)) } else { printable(&rule.path) }
}

pub fn constraint(rule: &v1::PlacementRule) -> Constraint {
    rule.constraint.clone().and_then(|message| message.try_into().ok()).unwrap_or_default()
}

fn description(rule: &v1::PlacementRule) -> String {
    if rule.best_effort { format!("{}; best effort", constraint(rule)) } else { constraint(rule).to_string() }
}

const fn state_name(rule: &v1::PlacementRule) -> &'static str {
    match (rule.problem.is_empty(), rule.moving) {
        (false, _) => "not met",
        (true, true) => "moving",
        (true, false) => "met",
    }
}

fn state(rule: &v1::PlacementRule) -> String {
    let name = state_name(rule);
    if rule.problem.is_empty() { name.to_owned() } else { format!("{name}: {}", rule.problem) }
}

fn rule_value(rule: &v1::PlacementRule) -> Value {
    let Constraint { rank, locations, organizations, max_distance_us, class } = constraint(rule);
    json!({
        "path": text::name(&rule.path),
        "former_path": rule.path.is_empty().then(|| text::name(&rule.former_path)),
        "directory": rule.directory,
        "rank": rank,
        "locations": locations,
        "organizations": organizations,
        "max_distance_ms": max_distance_us.map(|micros| micros as f64 / 1000.0),
        "class": class,
        "best_effort": rule.best_effort,
        "pool": rule.pool,
        "state": state_name(rule),
        "problem": text::non_empty(&rule.problem),
    })
}

/// Describes the placement of a file or directory, in the columns of `fs stat`.
pub fn explanation_lines(found: &v1::Explanation) -> Vec<String> {
    let rule = found.rule.as_ref();
    let mut lines = vec![match rule {
        Some(rule) => format!("rule    {} (set on {})", description(rule), path(rule)),
        None => "rule    none".to_owned(),
    }];
    let kind = if found.coded_bytes.is_empty() { "replica" } else { "node   " };
    for holder in &found.nodes {
        let labels = labels::of(holder.labels.as_ref());
        let marks = [
            (!holder.allowed).then(|| " (not allowed)".to_owned()),
            holder.offline.then(|| " (down)".to_owned()),
            (holder.missing_bytes > 0).then(|| format!(" ({} to copy)", text::bytes(holder.missing_bytes))),
        ];
        let marks: String = marks.into_iter().flatten().collect();
        lines.push(format!("{kind} {}: {}; {labels}{marks}", holder.name, text::bytes(holder.bytes)));
    }
    let coded: std::collections::BTreeMap<_, _> = found.coded_bytes.iter().collect();
    lines.extend(coded.iter().map(|(scheme, bytes)| format!("coded   {} as {scheme} shards", text::bytes(**bytes))));
    if !coded.is_empty() {
        lines.push(format!("safety  {}", crate::commands::cluster::pool::survival(found.survivable_losses)));
    }
    if found.inline_bytes > 0 {
        lines.push(format!("inline  {}, stored with the metadata on every node", text::bytes(found.inline_bytes)));
    }
    if found.misplaced_bytes > 0 {
        lines.push(format!("placed  {} against the rule", text::bytes(found.misplaced_bytes)));
    } else if rule.is_some() && !found.nodes.is_empty() {
        lines.push("placed  as the rule requires".to_owned());
    }
    lines.extend(found.examined_until.map(|end| format!("note    only the first {} were examined", text::bytes(end))));
    let unsettled = rule.filter(|rule| rule.moving || !rule.problem.is_empty());
    lines.extend(unsettled.map(|rule| format!("note    {} is {}", path(rule), state(rule))));
    lines
}

pub fn explanation_value(found: &v1::Explanation) -> Value {
    let holder = |holder: &v1::ReplicaHolder| {
        let labels = labels::value(&labels::of(holder.labels.as_ref()));
        json!({
            "node": holder.node,
            "name": holder.name,
            "labels": labels,
            "bytes": holder.bytes,
            "missing_bytes": holder.missing_bytes,
            "allowed": holder.allowed,
            "down": holder.offline,
        })
    };
    json!({
        "rule": found.rule.as_ref().map(rule_value),
        "nodes": found.nodes.iter().map(holder).collect::<Vec<_>>(),
        "complies": found.misplaced_bytes == 0,
        "misplaced_bytes": found.misplaced_bytes,
        "inline_bytes": found.inline_bytes,
        "coded_bytes": found.coded_bytes,
        "survivable_losses": found.survivable_losses,
        "examined_until": found.examined_until,
    })
}
