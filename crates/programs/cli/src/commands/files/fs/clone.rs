use std::ffi::OsString;

use clap::Args;
use client::{ClientError, LastLink};
use serde_json::json;
use types::{Create, FileKind, Name};

use super::destination::{Destination, Location};
use super::{At, new_inode_in, path};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::ui::text;

/// Mode bits that a clone inherits. Set-ID bits are dropped, because the clone may have a different owner.
const PERMISSIONS: u32 = 0o777;

/// Arguments of `fs clone`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// File to clone
    source: OsString,
    /// New path, or an existing directory
    destination: OsString,
    /// Replace an existing file
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    at: At,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let session = invocation.open_session().await?;
    let client = session.client();
    let from = path(&arguments.source)?;
    let to = path(&arguments.destination)?;
    let snapshot = arguments.at.pin("fs clone", &session).await?;
    let source = client.resolve(&from, LastLink::Follow, snapshot).await.map_err(CliError::at(&from))?;
    if source.kind != FileKind::File {
        return Err(CliError::at(&from)(ClientError::NotAFile { lin: source.lin }));
    }
    let destination = Destination::find(client, &to).await?;
    let Location { parent, name } = destination.locate(from.last().map(Name::as_bytes), FileKind::File)?;
    let inode = new_inode_in(client, parent, FileKind::File, source.mode & PERMISSIONS).await?;
    let target = Create { replace: arguments.replace, ..Create::new(parent, name, inode) };
    let created = session.clone_file(source.lin, snapshot, target).await.map_err(|error| {
        let path = if matches!(error, ClientError::CloneConflict { .. }) { &from } else { &to };
        CliError::at(path)(error)
    })?;
    session.close().await?;
    let line = format!("cloned {}", text::bytes(created.size));
    invocation.output.summary(line, &json!({ "lin": created.lin.get(), "bytes": created.size }))
}
