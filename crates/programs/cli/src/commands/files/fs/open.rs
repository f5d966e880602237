//! `holdfast fs open`: lists and closes open files.

use std::ffi::OsString;

use clap::Args;
use client::printable;
use serde_json::{Value, json};
use wire::v1;

use super::path;
use crate::commands::cluster::file_audit::{actor_cells, actor_value};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::ui::output::warn;
use crate::ui::text;

/// Arguments of `fs open`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Only this file, or those beneath this directory, by its path from the cluster's root
    path: Option<OsString>,
    /// End the session or SMB connection with this ID, which closes all of its files and releases its locks
    #[arg(long, value_name = "ID")]
    close: Option<String>,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let top = path(&arguments.path.unwrap_or_else(|| "/".into()))?;
    let client = invocation.connect().await?;
    if let Some(id) = arguments.close {
        client.close_open_file(v1::CloseOpenFileRequest { id: id.clone() }).await?;
        return invocation.output.summary(format!("ended {id}, and closed its files"), &json!({ "id": id }));
    }
    let request = v1::ListOpenFilesRequest { path: top.as_bytes().to_vec().into(), local: false };
    let listing = client.open_files(request).await.map_err(CliError::at(&top))?;
    let rows: Vec<_> = listing.files.iter().map(row).collect();
    let output = &mut invocation.output;
    output.table(&["ID", "USER", "ADDRESS", "PROTOCOL", "MODE", "LOCKED", "PATH", "CLIENT"], &rows)?;
    if listing.files.iter().any(|file| file.mode == "lease") {
        output.line("a mount with a lease may have files open that are not listed: name a file to be sure")?;
    }
    if listing.truncated {
        warn(output.format(), &format!("only {} files are listed: name a directory", rows.len()));
    }
    for node in &listing.unreachable_nodes {
        warn(output.format(), &format!("left out the SMB clients of node {node}, which did not list them"));
    }
    Ok(())
}

fn row(file: &v1::OpenFile) -> (Vec<String>, Value) {
    let actor = file.actor.clone().unwrap_or_default();
    let [user, address, protocol] = actor_cells(&actor);
    let cells = vec![
        file.id.clone(),
        user,
        address,
        protocol,
        file.mode.clone(),
        if file.locked { "yes" } else { "no" }.to_owned(),
        printable(&file.path),
        printable(file.label.as_bytes()),
    ];
    let fields = json!({
        "id": file.id,
        "path": text::name(&file.path),
        "mode": file.mode,
        "locked": file.locked,
        "label": file.label,
    });
    (cells, text::merged(fields, actor_value(&actor)))
}
