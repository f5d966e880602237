use std::ffi::OsString;

use clap::Args;
use client::{LastLink, StatFs};
use serde_json::json;
use types::ErrorKind;

use super::path;
use crate::commands::cluster::pool::erasure_lines;
use crate::commands::protection::snapshot::retained_space;
use crate::error::Result;
use crate::invocation::Invocation;
use crate::ui::output::Format;
use crate::ui::text;

/// Arguments of `fs df`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Directory; shows the usage of its most restrictive quota, if it has one
    directory: Option<OsString>,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let client = invocation.connect().await?;
    let directory = match &arguments.directory {
        Some(text) => Some(client.resolve(&path(text)?, LastLink::Follow, None).await?.lin),
        None => None,
    };
    let StatFs { capacity_bytes, available_bytes, used_bytes, inodes, quota } = client.stat_fs(directory).await?;
    // Quotas do not count snapshots, and a client is not told about other exports.
    let retained = match quota {
        Some(_) => None,
        None => match retained_space(&client, &invocation.output).await {
            Err(error) if error.kind() == ErrorKind::Denied => None,
            result => Some(result?),
        },
    };
    let has_shards = retained.as_ref().is_some_and(|space| space.has_shard_pools);
    let value = json!({
        "capacity_bytes": capacity_bytes,
        "available_bytes": available_bytes,
        "used_bytes": used_bytes,
        "inodes": inodes,
        "quota": quota,
        "snapshot_bytes": retained.as_ref().map(|space| space.snapshot_bytes),
        "backup_base_bytes": retained.as_ref().map(|space| space.base_bytes),
        "freeing_bytes": retained.as_ref().map(|space| space.freeing_bytes),
    });
    let mut headings = vec!["CAPACITY", "USED", "AVAILABLE", "INODES"];
    let mut row =
        vec![text::bytes(capacity_bytes), text::bytes(used_bytes), text::bytes(available_bytes), inodes.to_string()];
    if let Some(space) = retained {
        headings.extend(["SNAPSHOTS", "BACKUP BASES", "FREEING"]);
        row.extend([space.snapshot_bytes, space.base_bytes, space.freeing_bytes].map(text::bytes));
    }
    invocation.output.table(&headings, &[(row, value)])?;
    if !has_shards || invocation.output.format() == Format::Json {
        return Ok(());
    }
    match client.pools().await {
        Err(error) if error.kind() == ErrorKind::Denied => Ok(()),
        pools => erasure_lines(&pools?).into_iter().try_for_each(|line| invocation.output.line(line)),
    }
}
