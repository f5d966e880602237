use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write as _};

use clap::Args;
use client::FilePath;
use runtime::blocking;
use types::{Change, ErrorKind, FileKind, Removal};

use super::{for_each_path, path};
use crate::error::{CliError, Result};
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

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let session = invocation.open_session().await?;
    // The clients of an export cannot see these settings.
    let asks = arguments.recursive && !arguments.yes && !invocation.has_export();
    let settings = if asks { Box::pin(Settings::list(session.client())).await? } else { Settings::default() };
    for_each_path(&arguments.paths, invocation.output.format(), async |text| {
        // As in POSIX, the empty path does not exist.
        if arguments.force && text.is_empty() {
            return Ok(());
        }
        let path = path(text)?;
        let (parent, name, found) = match session.client().resolve_entry(&path).await {
            Err(error) if arguments.force && error.kind() == ErrorKind::NotFound => return Ok(()),
            entry => entry?,
        };
        if let Some(affected) = Box::pin(settings.describe(session.client(), &name, found.lin)).await? {
            confirm(&path, &affected).await?;
        }
        let mut remover = Remover::new(&session, &invocation.tasks);
        if found.kind != FileKind::Directory {
            remover.add(Change::Remove { parent, name, expect: Removal::NotDirectory }).await?;
        } else if arguments.recursive {
            remover.tree(found.lin, parent, name).await.map_err(CliError::at(&path))?;
        } else {
            return Err(CliError::usage(format!("{path} is a directory: use --recursive")));
        }
        remover.flush().await.map_err(CliError::at(&path))
    })
    .await?;
    Ok(session.close().await?)
}

/// Asks whether to remove a directory, given the settings that would end with it.
async fn confirm(path: &FilePath, affected: &str) -> Result<()> {
    let warning = format!("{path} has {affected}");
    if streams::simulated().is_some() || !io::stdin().is_terminal() {
        return Err(CliError::usage(format!("{warning}: use --yes to remove it")));
    }
    let is_confirmed = blocking(move || ask(&format!("{warning}. Remove it?"))).await.unwrap_or(false);
    if is_confirmed { Ok(()) } else { Err(CliError::usage(format!("{path} was not removed"))) }
}

fn ask(question: &str) -> io::Result<bool> {
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
