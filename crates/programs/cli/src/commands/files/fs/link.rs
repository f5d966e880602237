use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::Args;
use client::LastLink;
use types::{Change, Create, FileKind, NewInode};

use super::destination::{Destination, Location};
use super::{new_inode, path};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;

/// Arguments of `fs ln`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Link target
    target: OsString,
    /// New path, or an existing directory
    link: OsString,
    /// Create a symbolic link; the target need not exist
    #[arg(short, long)]
    symbolic: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let session = invocation.open_session().await?;
    let link = path(&arguments.link)?;
    let destination = Destination::find(session.client(), &link).await?;
    let last = types::path_components(arguments.target.as_bytes()).next_back();
    // Any non-directory type works here: neither kind of link can be a directory.
    let Location { parent, name } = destination.locate(last, FileKind::Symlink)?;
    let change = if arguments.symbolic {
        let target = Bytes::copy_from_slice(arguments.target.as_bytes());
        Change::Create(Create::new(parent, name, NewInode { target, ..new_inode(FileKind::Symlink, 0o777) }))
    } else {
        let lin = session.client().resolve(&path(&arguments.target)?, LastLink::Keep, None).await?.lin;
        Change::Link { lin, parent, name }
    };
    session.execute_one("create the link", change).await.map_err(CliError::at(&link))?;
    Ok(session.close().await?)
}
