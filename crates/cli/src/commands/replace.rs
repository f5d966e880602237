//! `holdfast cluster replace`: others take the place of a node that is lost.

use std::collections::BTreeMap;

use clap::Args;
use client::Replacement;
use serde_json::{Value, json};
use types::{NodeId, VolumeId};

use crate::error::CliError;
use crate::invocation::Invocation;
use crate::output::Format;
use crate::text;

/// Replace a node.
#[derive(Debug, Args)]
pub struct Replace {
    /// The number of the node that is lost
    node: NodeId,
    /// The node that takes its place; without it, all that can share its blocks
    #[arg(long, value_name = "NODE")]
    with: Option<NodeId>,
    /// Count a volume of it as lost that hangs or is still being opened; `cluster status --json` has its UUID
    #[arg(long, value_name = "VOLUME")]
    give_up: Vec<VolumeId>,
    /// Go on though some blocks have their only copy on the lost node
    #[arg(long)]
    accept_loss: bool,
    /// Only show who would take what
    #[arg(long)]
    dry_run: bool,
}

/// Prints the plan, then does it.
pub async fn run(arguments: Replace, invocation: &mut Invocation) -> Result<(), CliError> {
    let Replace { node, with, give_up, accept_loss, dry_run } = arguments;
    let client = invocation.connect().await?;
    let plan = client.plan_replacement(node, with, &give_up).await?;
    invocation.output.result(plan_lines(node, &plan).join("\n"), &plan_value(node, &plan))?;
    if dry_run {
        return Ok(());
    }
    if plan.replicas.is_empty() {
        return Err(CliError::Nothing { what: format!("replica of node {node} that another node can take") });
    }
    if plan.only_copies > 0 && !accept_loss {
        return Err(CliError::OnlyCopies { node, copies: plan.only_copies });
    }
    // Whoever reads the plan sees it before it is done.
    invocation.output.flush()?;
    client.reassign_replicas(plan.replicas).await?;
    let advice = "done: `holdfast cluster status` shows how many copies are still to be made";
    if invocation.output.format() == Format::Text { invocation.output.summary(advice, &Value::Null) } else { Ok(()) }
}

/// How many placement groups each node takes.
fn takers(plan: &Replacement) -> BTreeMap<NodeId, u64> {
    let mut takers = BTreeMap::new();
    for replica in &plan.replicas {
        *takers.entry(replica.to).or_default() += 1;
    }
    takers
}

fn plan_lines(node: NodeId, plan: &Replacement) -> Vec<String> {
    let groups = |count| text::count(count, "placement group", "placement groups");
    let lost = (plan.replicas.len() + plan.left.len()) as u64;
    if lost == 0 {
        return vec![format!(
            "nothing on node {node} is lost: it has no blocks, or it answers and its volumes work, or may do so soon; \
             --give-up names one that never will"
        )];
    }
    let mut lines = vec![format!("what node {node} had of {} is lost", groups(lost))];
    lines.extend(takers(plan).into_iter().map(|(taker, count)| format!("  node {taker} takes {}", groups(count))));
    if !plan.left.is_empty() {
        let left = groups(plan.left.len() as u64);
        lines.push(format!(
            "! nobody can take {left}: that needs a node without their blocks, and one with all of them"
        ));
    }
    if plan.only_copies > 0 {
        lines.push(format!("! the only copy of {} is there", text::count(plan.only_copies, "block", "blocks")));
    }
    lines
}

fn plan_value(node: NodeId, plan: &Replacement) -> Value {
    let takers = takers(plan).into_iter().map(|(taker, groups)| json!({ "node": taker, "placement_groups": groups }));
    json!({
        "node": node,
        "takers": takers.collect::<Vec<_>>(),
        "left": plan.left,
        "only_copies": plan.only_copies,
    })
}

#[cfg(test)]
mod tests {
    use types::{PgId, PgVersion, ReplicaChange};

    use super::*;

    #[test]
    fn a_plan_says_who_takes_how_much_and_what_cannot_be_saved() {
        let volume: VolumeId = "6ba7b810-9dad-11d1-80b4-00c04fd430c8".parse().unwrap();
        let replica =
            |pg, to| ReplicaChange { pg: PgId(pg), version: PgVersion(1), from: NodeId(3), to: NodeId(to), volume };
        let plan = Replacement {
            replicas: vec![replica(1, 9), replica(2, 4), replica(3, 9)],
            left: vec![PgId(7)],
            only_copies: 1,
        };
        let lines = [
            "what node 3 had of 4 placement groups is lost",
            "  node 4 takes 1 placement group",
            "  node 9 takes 2 placement groups",
            "! nobody can take 1 placement group: that needs a node without their blocks, and one with all of them",
            "! the only copy of 1 block is there",
        ];
        assert_eq!(plan_lines(NodeId(3), &plan), lines);
        let nothing = Replacement { replicas: Vec::new(), left: Vec::new(), only_copies: 0 };
        assert!(plan_lines(NodeId(3), &nothing)[0].starts_with("nothing on node 3 is lost"));
    }
}
