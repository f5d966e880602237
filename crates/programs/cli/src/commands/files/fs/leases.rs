use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use clap::Args;
use client::printable;
use serde_json::{Value, json};
use wire::v1;

use crate::error::Result;
use crate::invocation::Invocation;
use crate::ui::text;

/// Arguments of `fs leases`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Only this directory and those beneath it, by its path from the cluster's root
    path: Option<OsString>,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let mut leases = invocation.connect().await?.leases().await?;
    if let Some(path) = arguments.path {
        // Resolving the path would recall the leases along it.
        let path = Path::new("/").join(path);
        leases.retain(|lease| Path::new(OsStr::from_bytes(&lease.path)).starts_with(&path));
    }
    leases.sort_by(|one, other| one.path.cmp(&other.path));
    let rows: Vec<_> = leases.iter().map(row).collect();
    invocation.output.table(&["PATH", "MODE", "RECALLED", "SESSION", "USER", "ADDRESS", "CLIENT"], &rows)
}

fn row(lease: &v1::Lease) -> (Vec<String>, Value) {
    let mode = if lease.mode() == v1::LeaseMode::Exclusive { "exclusive" } else { "shared" };
    let cells = vec![
        printable(&lease.path),
        mode.to_owned(),
        if lease.recalled { "yes" } else { "no" }.to_owned(),
        lease.session.to_string(),
        printable(lease.user.as_bytes()),
        if lease.address.is_empty() { "-".to_owned() } else { printable(lease.address.as_bytes()) },
        printable(lease.label.as_bytes()),
    ];
    let value = json!({
        "path": text::name(&lease.path),
        "lin": lease.directory,
        "mode": mode,
        "recalled": lease.recalled,
        "session": lease.session,
        "user": lease.user,
        "address": Some(&lease.address).filter(|address| !address.is_empty()),
        "label": lease.label,
    });
    (cells, value)
}
