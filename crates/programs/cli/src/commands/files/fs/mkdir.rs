use std::ffi::OsString;

use clap::Args;
use client::{ClientError, FilePath, LastLink, Session};
use types::{Change, Create, ErrorKind, FileKind};

use super::destination::Location;
use super::{for_each_path, new_inode, path};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::transfer::Inheritance;

/// Arguments of `fs mkdir`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Directories to create
    #[arg(required = true)]
    paths: Vec<OsString>,
    /// Create missing parents, and ignore directories that already exist
    #[arg(short, long)]
    parents: bool,
    /// Set the permissions, in octal [default: those that the parent passes on, or else 755]
    #[arg(short, long, value_parser = parse_mode)]
    mode: Option<u32>,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let session = invocation.open_session().await?;
    for_each_path(&arguments.paths, invocation.output.format(), async |text| {
        let path = path(text)?;
        let result = match arguments.parents {
            true => create_with_parents(&session, &path, arguments.mode).await,
            false => create_directory(&session, &path, arguments.mode).await,
        };
        result.map_err(CliError::at(&path))
    })
    .await?;
    Ok(session.close().await?)
}

async fn create_directory(session: &Session, path: &FilePath, mode: Option<u32>) -> Result<(), ClientError> {
    let Location { parent, name } = Location::find(session.client(), path).await?;
    let inheritance = Inheritance::read(session.client(), parent).await?;
    let unlimited = if inheritance.has_default_acl() { 0o777 } else { 0o755 };
    let mut inode = new_inode(FileKind::Directory, mode.unwrap_or(unlimited));
    inheritance.apply_within_mode(&mut inode);
    let create = Create::new(parent, name, inode);
    session.execute_one("create the directory", Change::Create(create)).await.map(drop)
}

/// Creates each missing component of `path`, tolerating concurrent creation by other clients.
async fn create_with_parents(session: &Session, path: &FilePath, mode: Option<u32>) -> Result<(), ClientError> {
    for prefix in path.prefixes() {
        match session.client().resolve(&prefix, LastLink::Follow, None).await {
            Ok(found) if found.kind == FileKind::Directory => {}
            Err(error) if error.kind() == ErrorKind::NotFound => match create_directory(session, &prefix, mode).await {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                result => result?,
            },
            // A non-directory has this name: let the cluster report the error.
            Ok(_) => create_directory(session, &prefix, mode).await?,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn parse_mode(text: &str) -> Result<u32, String> {
    match u32::from_str_radix(text, 8) {
        Ok(mode) if mode <= 0o7777 => Ok(mode),
        _ => Err("expected an octal mode up to 7777".to_owned()),
    }
}
