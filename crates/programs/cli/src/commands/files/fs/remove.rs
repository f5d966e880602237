use std::ffi::OsString;

use clap::Args;
use client::{Client, FilePath, Session};
use runtime::Tasks;
use types::{Attributes, Change, ErrorKind, FileKind, Removal};

use super::destination::Location;
use super::{for_each_path, path};
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::transfer::Remover;

/// Arguments of `fs rm`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Files or directories to remove
    #[arg(required = true)]
    paths: Vec<OsString>,
    /// Remove directories and their contents
    #[arg(short, long)]
    recursive: bool,
    /// Ignore paths that do not exist
    #[arg(short, long)]
    force: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<(), CliError> {
    let session = invocation.open_session().await?;
    for_each_path(&arguments.paths, invocation.output.format(), async |text| {
        match Target::find(session.client(), text).await {
            Err(error) if arguments.force && error.exit() == ErrorKind::NotFound.into() => Ok(()),
            target => remove(&session, &invocation.tasks, target?, arguments.recursive).await,
        }
    })
    .await?;
    Ok(session.close().await?)
}

/// An existing entry to remove.
struct Target {
    path: FilePath,
    location: Location,
    found: Attributes,
}

impl Target {
    async fn find(client: &Client, text: &OsString) -> Result<Self, CliError> {
        let path = path(text)?;
        let (location, found) = Location::existing(client, &path).await?;
        Ok(Self { path, location, found })
    }
}

async fn remove(session: &Session, tasks: &Tasks, target: Target, recursive: bool) -> Result<(), CliError> {
    let Target { path, location: Location { parent, name }, found } = target;
    let mut remover = Remover::new(session, tasks);
    match found.kind {
        FileKind::Directory if recursive => remover.tree(found.lin, parent, name).await.map_err(CliError::at(&path))?,
        FileKind::Directory => {
            return Err(CliError::usage(format!("{path} is a directory: use --recursive")));
        }
        _ => remover.add(Change::Remove { parent, name, expect: Removal::NotDirectory }).await?,
    }
    remover.flush().await.map_err(CliError::at(&path))
}
