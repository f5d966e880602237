//! `holdfast fsck`: checks a node's metadata and prints the inconsistencies.

use serde_json::json;
use wire::v1;

use crate::ui::text;
use crate::{CliError, Invocation, Result};

pub async fn run(invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let v1::FsckReport { node, revision, inodes, inconsistencies, total, complete } = client.fsck().await?;
    let name = client.status().await.unwrap_or_default().node_name(node);
    for found @ v1::Inconsistency { family, key, message } in &inconsistencies {
        invocation.output.result(format!("{family} row {key}: {message}"), &json!(found))?;
    }
    let listed = inconsistencies.len() as u64;
    let errors = match total {
        0 => "no errors".to_owned(),
        _ if listed < total => format!("{total} errors, {listed} shown"),
        _ => text::plural(total, "error"),
    };
    let stopped = if complete { "" } else { "; stopped early at an unreadable row" };
    let inode_count = text::plural(inodes, "inode");
    let line = format!("checked {inode_count} on node {name} at revision {revision}: {errors}{stopped}");
    let value = json!({ "node": node, "revision": revision, "inodes": inodes, "errors": total, "complete": complete });
    invocation.output.result(line, &value)?;
    match total {
        0 => invocation.output.line("no file data was read: `holdfast pool scrub` checks the replicas and shards"),
        findings => Err(CliError::DamageFound { findings }),
    }
}
