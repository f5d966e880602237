use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write as _};

use clap::Args;
use client::{Client, FilePath, Session};
use runtime::{Tasks, blocking};
use types::{Attributes, Change, ErrorKind, FileKind, Removal};

use super::destination::Location;
use super::{for_each_path, path};
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::transfer::{Remover, Settings};
use crate::ui::streams;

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
    /// Do not ask before removing a directory that has an export, a quota or a placement rule
    #[arg(short, long)]
    yes: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<(), CliError> {
    let session = invocation.open_session().await?;
    // The clients of an export cannot see these settings.
    let asks = arguments.recursive && !arguments.yes && !invocation.has_export();
    let settings = if asks { Box::pin(Settings::list(session.client())).await? } else { Settings::default() };
    for_each_path(&arguments.paths, invocation.output.format(), async |text| {
        match Target::find(session.client(), text).await {
            Err(error) if arguments.force && error.exit() == ErrorKind::NotFound.into() => Ok(()),
            target => {
                let target = target?;
                Box::pin(target.confirm(session.client(), &settings)).await?;
                remove(&session, &invocation.tasks, target, arguments.recursive).await
            }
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
        let (parent, name, found) = client.resolve_entry(&path).await?;
        Ok(Self { path, location: Location { parent, name }, found })
    }

    /// Asks whether to go on, if any of `settings` is on this directory or beneath it.
    async fn confirm(&self, client: &Client, settings: &Settings) -> Result<(), CliError> {
        let Some(affected) = settings.describe(client, &self.location.name, self.found.lin).await? else {
            return Ok(());
        };
        let warning = format!("{} has {affected}", self.path);
        if streams::simulated().is_some() || !io::stdin().is_terminal() {
            return Err(CliError::usage(format!("{warning}: use --yes to remove it")));
        }
        let is_confirmed = blocking(move || ask(&format!("{warning}. Remove it?"))).await.unwrap_or(false);
        if is_confirmed { Ok(()) } else { Err(CliError::usage(format!("{} was not removed", self.path))) }
    }
}

fn ask(question: &str) -> io::Result<bool> {
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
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
