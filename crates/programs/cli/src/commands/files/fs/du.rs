use std::ffi::OsString;
use std::pin::pin;

use clap::Args;
use client::{LastLink, printable};
use futures::TryStreamExt as _;
use serde_json::{Value, json};
use types::FileKind;
use wire::v1::EntryUsage;

use super::{At, path};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::ui::output::warn;
use crate::ui::text;

/// Arguments of `fs du`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Directory
    #[arg(default_value = "/")]
    directory: OsString,
    #[command(flatten)]
    at: At,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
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
                warn(invocation.output.format(), &format!("{}: permission denied for {denied}", printable(&child)));
            }
            rows.push(row(&entry, &child, false));
        }
    }
    view.finish().await?;
    rows.push(row(&total, path.as_bytes(), true));
    invocation.output.table(&["SIZE", "ALLOCATED", "INODES", "PATH"], &rows)?;
    match total.denied {
        0 => Ok(()),
        failed => Err(CliError::Partial { failed, what: "path" }),
    }
}

fn row(usage: &EntryUsage, path: &[u8], is_total: bool) -> (Vec<String>, Value) {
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
