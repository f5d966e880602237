//! `holdfast cluster replace`: reassigns the replicas of a lost node.

use std::collections::BTreeMap;

use clap::Args;
use client::Replacement;
use serde_json::{Value, json};
use types::{NodeId, VolumeId};

use crate::commands::node_names::NodeNames;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::Format;
use crate::ui::text;

/// Arguments of `cluster replace`.
#[derive(Debug, Args)]
pub struct Replace {
    /// Name or ID of the lost node
    node: String,
    /// Move all replicas to this node [default: spread them over all eligible nodes]
    #[arg(long, value_name = "NODE")]
    with: Option<String>,
    /// Treat a volume that hangs or is still opening as lost (repeatable); `cluster status --json` shows its UUID
    #[arg(long, value_name = "UUID")]
    lost_volume: Vec<VolumeId>,
    /// Proceed even if the lost node has the only replica of some blocks
    #[arg(long)]
    accept_loss: bool,
    /// Show the plan without executing it
    #[arg(long)]
    dry_run: bool,
}

/// Prints the plan, then executes it.
pub async fn run(arguments: Replace, invocation: &mut Invocation) -> Result<(), CliError> {
    let Replace { node, with, lost_volume, accept_loss, dry_run } = arguments;
    let client = invocation.connect().await?;
    let names = NodeNames::fetch(&client).await?;
    let (id, with) = (names.resolve(&node)?, with.map(|with| names.resolve(&with)).transpose()?);
    let node = names.name(id.0);
    let plan = client.plan_replacement(id, with, &lost_volume).await?;
    invocation.output.result(plan_lines(&node, &plan, &names).join("\n"), &plan_value(id, &plan))?;
    if dry_run {
        return Ok(());
    }
    if plan.replicas.is_empty() {
        return Err(CliError::NoMatch { what: format!("replica on node {node} can be moved to another node") });
    }
    if plan.last_replicas > 0 && !accept_loss {
        return Err(CliError::LastReplicas { node, blocks: plan.last_replicas });
    }
    // Make the plan visible before it takes effect.
    invocation.output.flush()?;
    client.reassign_replicas(plan.replicas).await?;
    let advice = "replicas reassigned; `holdfast cluster status` shows the backfill progress";
    if invocation.output.format() == Format::Text { invocation.output.summary(advice, &Value::Null) } else { Ok(()) }
}

/// Returns the number of placement groups assigned to each node.
fn targets(plan: &Replacement) -> BTreeMap<NodeId, u64> {
    let mut targets = BTreeMap::new();
    for replica in &plan.replicas {
        *targets.entry(replica.to).or_default() += 1;
    }
    targets
}

fn plan_lines(node: &str, plan: &Replacement, names: &NodeNames) -> Vec<String> {
    let groups = |count| text::count(count, "placement group", "placement groups");
    let lost = (plan.replicas.len() + plan.unassigned.len()) as u64;
    if lost == 0 {
        return vec![format!(
            "node {node} has no lost replicas: it stores none, or it is online and its volumes are healthy or may \
             recover; use --lost-volume for a volume that will not"
        )];
    }
    let mut lines = vec![format!("node {node} has lost its replicas of {}", groups(lost))];
    lines.extend(
        targets(plan)
            .into_iter()
            .map(|(target, count)| format!("  move {} to node {}", groups(count), names.name(target.0))),
    );
    if !plan.unassigned.is_empty() {
        let unassigned = groups(plan.unassigned.len() as u64);
        lines.push(format!(
            "! cannot move {unassigned}: this needs a node that has no replica of the group, and a complete replica to copy \
             from"
        ));
    }
    if plan.last_replicas > 0 {
        lines.push(format!(
            "! node {node} has the only replica of {}",
            text::count(plan.last_replicas, "block", "blocks")
        ));
    }
    lines
}

fn plan_value(node: NodeId, plan: &Replacement) -> Value {
    let targets =
        targets(plan).into_iter().map(|(target, groups)| json!({ "node": target, "placement_groups": groups }));
    json!({
        "node": node,
        "targets": targets.collect::<Vec<_>>(),
        "unassigned_groups": plan.unassigned,
        "last_replica_blocks": plan.last_replicas,
    })
}

#[cfg(test)]
mod tests {
    use types::{PgId, PgVersion, ReplicaChange};

    use super::*;

    #[test]
    fn plan_lists_targets_and_unrecoverable_data() {
        let volume: VolumeId = "6ba7b810-9dad-11d1-80b4-00c04fd430c8".parse().unwrap();
        let replica =
            |pg, to| ReplicaChange { pg: PgId(pg), version: PgVersion(1), from: NodeId(3), to: NodeId(to), volume };
        let plan = Replacement {
            replicas: vec![replica(1, 9), replica(2, 4), replica(3, 9)],
            unassigned: vec![PgId(7)],
            last_replicas: 1,
        };
        let lines = [
            "node c has lost its replicas of 4 placement groups",
            "  move 1 placement group to node d",
            "  move 2 placement groups to node 9",
            "! cannot move 1 placement group: this needs a node that has no replica of the group, and a complete \
             replica to copy from",
            "! node c has the only replica of 1 block",
        ];
        let names = NodeNames([(4, "d".to_owned())].into());
        assert_eq!(plan_lines("c", &plan, &names), lines);
        let nothing = Replacement { replicas: Vec::new(), unassigned: Vec::new(), last_replicas: 0 };
        assert!(plan_lines("c", &nothing, &names)[0].starts_with("node c has no lost replicas"));
    }
}
