//! `holdfast fs df` and `du`: the space that files use.

use std::ffi::OsString;
use std::pin::pin;

use clap::Args;
use client::{LastLink, StatFs, printable};
use futures::TryStreamExt as _;
use serde_json::json;
use types::{ErrorKind, FileKind};
use wire::v1::EntryUsage;

use super::{At, path};
use crate::commands::cluster::pool::erasure_lines;
use crate::commands::protection::snapshot::retained_space;
use crate::ui::{Format, Row, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `fs df`.
#[derive(Debug, Args)]
pub struct DfArguments {
    /// Directory; shows the usage of its most restrictive quota, if it has one
    directory: Option<OsString>,
}

pub async fn df(arguments: DfArguments, invocation: &mut Invocation) -> Result<()> {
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
    invocation.output.table(&headings, [(row, value)])?;
    if !has_shards || invocation.output.format() == Format::Json {
        return Ok(());
    }
    match client.pools().await {
        Err(error) if error.kind() == ErrorKind::Denied => Ok(()),
        pools => invocation.output.lines(erasure_lines(&pools?)),
    }
}

/// Arguments of `fs du`.
#[derive(Debug, Args)]
pub struct DuArguments {
    /// Directory
    #[arg(default_value = "/")]
    directory: OsString,
    #[command(flatten)]
    at: At,
}

pub async fn du(arguments: DuArguments, invocation: &mut Invocation) -> Result<()> {
    let path = path(&arguments.directory)?;
    let view = arguments.at.open("fs du", invocation).await?;
    let directory = view.client.resolve(&path, LastLink::Follow, view.snapshot).await?;
    if directory.kind != FileKind::Directory {
        return Err(CliError::usage(format!("{path} is not a directory: use `holdfast fs stat`")));
    }
    let mut pages = pin!(view.client.disk_usage(directory.lin, view.snapshot).await.map_err(CliError::at(&path))?);
    let mut total = EntryUsage::default();
    let mut rows = Vec::new();
    while let Some(entries) = pages.try_next().await? {
        for entry in entries {
            total.bytes = total.bytes.saturating_add(entry.bytes);
            total.allocated_bytes = total.allocated_bytes.saturating_add(entry.allocated_bytes);
            total.inodes += entry.inodes;
            total.denied += entry.denied;
            let child = [path.as_bytes().strip_suffix(b"/").unwrap_or(path.as_bytes()), b"/", &entry.name].concat();
            if entry.denied > 0 {
                let denied = text::count(entry.denied, "directory", "directories");
                invocation.output.warn(format!("{}: permission denied for {denied}", printable(&child)));
            }
            rows.push(row(&entry, &child, false));
        }
    }
    view.finish().await?;
    rows.push(row(&total, path.as_bytes(), true));
    invocation.output.table(&["SIZE", "ALLOCATED", "INODES", "PATH"], rows)?;
    if total.denied == 0 { Ok(()) } else { Err(CliError::Partial { failed: total.denied, what: "path" }) }
}

fn row(usage: &EntryUsage, path: &[u8], is_total: bool) -> Row {
    let EntryUsage { bytes, allocated_bytes, inodes, denied, .. } = *usage;
    let label = if is_total { "total".to_owned() } else { printable(path) };
    let value = json!({
        "path": text::name(path),
        "total": is_total,
        "bytes": bytes,
        "allocated_bytes": allocated_bytes,
        "inodes": inodes,
        "denied": denied,
    });
    (vec![text::bytes(bytes), text::bytes(allocated_bytes), inodes.to_string(), label], value)
}
