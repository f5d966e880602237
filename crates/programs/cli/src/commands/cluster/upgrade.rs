//! `holdfast cluster upgrade`: shows the cluster's format level, or raises it.

use serde_json::json;
use wire::v1;

use crate::ui::{Output, row};
use crate::{Invocation, Result};

pub async fn run(to: Option<u32>, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let Some(level) = to else { return show(&client.status().await?, &mut invocation.output) };
    let former = client.raise_format_level(v1::RaiseFormatLevelRequest { level }).await?.former_level;
    let line = match former == level {
        true => format!("the cluster is at format level {level}"),
        false => format!("raised the format level from {former} to {level}"),
    };
    invocation.output.result(line, &json!({ "format_level": level, "former_level": former }))
}

fn show(status: &v1::ClusterStatus, output: &mut Output) -> Result<()> {
    let level = status.format_level;
    let supported = status.supported_format_level();
    let value = json!({ "format_level": level, "supported_level": supported });
    output.result(format!("the cluster is at format level {level}"), &value)?;
    output.text_table(&["NODE", "RELEASE", "SUPPORTED LEVEL"], status.nodes.iter().map(cells))?;
    output.line(match supported {
        None => "the level cannot be raised while a node is offline".to_owned(),
        Some(next) if next > level => {
            format!("to raise it, which cannot be undone, run: holdfast cluster upgrade --to {next}")
        }
        Some(_) => "that is the highest level that all nodes support".to_owned(),
    })
}

fn cells(status: &v1::NodeStatus) -> Vec<String> {
    let name = status.node.as_ref().map(|node| node.name.clone()).unwrap_or_default();
    if status.reachable { row![name, status.version, status.format_level] } else { row![name, "?", "?"] }
}
