//! `holdfast fs access`: what a user may do with a file, and which entry decides.

use std::ffi::OsString;

use clap::Args;
use client::printable;
use serde_json::{Value, json};
use wire::v1;

use super::acl::{cluster_path, entry_text};
use crate::error::Result;
use crate::invocation::Invocation;
use crate::ui::text;

/// Arguments of `fs access`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// File or directory
    path: OsString,
    /// Local or domain user, or a UID
    #[arg(long, value_name = "NAME")]
    user: String,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let request = v1::CheckAccessRequest { path: cluster_path(&arguments.path, invocation)?, user: arguments.user };
    let client = invocation.connect().await?;
    let rows: Vec<_> = client.check_access(request).await?.verdicts.iter().map(row).collect();
    invocation.output.table(&["ACTION", "ALLOWED", "ENTRY", "OF", "RULE"], &rows)
}

fn row(v1::AccessVerdict { action, allowed, path, entry, reason }: &v1::AccessVerdict) -> (Vec<String>, Value) {
    let cells = vec![
        action.clone(),
        if *allowed { "yes" } else { "no" }.to_owned(),
        entry.as_ref().map_or_else(|| "-".to_owned(), entry_text),
        printable(path),
        reason.clone(),
    ];
    let value = json!({
        "action": action,
        "allowed": allowed,
        "path": text::name(path),
        "entry": entry,
        "reason": reason,
    });
    (cells, value)
}
