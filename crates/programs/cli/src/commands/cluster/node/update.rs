//! `holdfast node update`: changes a node's labels.

use clap::Args;
use serde_json::json;
use wire::v1;

use crate::commands::cluster::labels::{self, LabelOptions};
use crate::commands::files::placement::warn_of_unmet_rules;
use crate::error::CliError;
use crate::invocation::Invocation;

/// Arguments of `node update`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Name or ID of the node
    node: String,
    #[command(flatten)]
    labels: LabelOptions,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<(), CliError> {
    let changes = v1::NodeLabels::from(arguments.labels);
    if changes == v1::NodeLabels::default() {
        return Err(CliError::usage("specify a label to change, such as --location or --rank"));
    }
    let client = invocation.connect().await?;
    let status = client.status().await?;
    let node = super::resolve(&status, &arguments.node)?;
    let name = status.node_name(node);
    let labels = labels::of(Some(&client.set_labels(v1::SetLabelsRequest { node, labels: Some(changes) }).await?));
    warn_of_unmet_rules(&client, invocation.output.format()).await;
    let line = format!("node {name}: {labels}, building {}, power {}", labels.building, labels.power);
    invocation.output.summary(line, &json!({ "node": node, "name": name, "labels": labels::value(&labels) }))
}
