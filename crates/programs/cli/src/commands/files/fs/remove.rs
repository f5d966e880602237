use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write as _};

use bytes::Bytes;
use clap::Args;
use client::{Client, FilePath, LastLink, Session};
use runtime::{Tasks, blocking};
use types::{Attributes, Change, ErrorKind, FileKind, Lin, Removal};

use super::destination::Location;
use super::{for_each_path, path};
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::transfer::Remover;
use crate::ui::streams;

/// The most exports, quotas and rules that the question names.
const NAMED_MAX: usize = 10;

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
    let settings = if asks { Box::pin(Setting::list(session.client())).await? } else { Vec::new() };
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
        let (location, found) = Location::existing(client, &path).await?;
        Ok(Self { path, location, found })
    }

    /// Asks whether to go on, if any of `settings` is on this directory or beneath it.
    async fn confirm(&self, client: &Client, settings: &[Setting]) -> Result<(), CliError> {
        let affected = self.affected(client, settings).await?;
        if affected.is_empty() {
            return Ok(());
        }
        let named = Vec::from_iter(affected.iter().take(NAMED_MAX).map(String::as_str)).join(", ");
        let others = affected.len().saturating_sub(NAMED_MAX);
        let others = if others > 0 { format!(" and {others} more") } else { String::new() };
        let warning = format!("{} has {named}{others}", self.path);
        if streams::simulated().is_some() || !io::stdin().is_terminal() {
            return Err(CliError::usage(format!("{warning}: use --yes to remove it")));
        }
        let is_confirmed = blocking(move || ask(&format!("{warning}. Remove it?"))).await.unwrap_or(false);
        if is_confirmed { Ok(()) } else { Err(CliError::usage(format!("{} was not removed", self.path))) }
    }

    /// Compares LINs, because the argument may lead through symbolic links.
    async fn affected(&self, client: &Client, settings: &[Setting]) -> Result<Vec<String>, CliError> {
        let mut lins = BTreeMap::<Vec<u8>, Option<Lin>>::new();
        let mut affected = Vec::new();
        for Setting { path, description } in settings {
            let mut candidates = path.prefixes();
            candidates.retain(|prefix| prefix.last() == Some(&self.location.name));
            for candidate in candidates {
                let key = candidate.as_bytes().to_vec();
                let lin = match lins.get(&key).copied() {
                    Some(known) => known,
                    None => match client.resolve(&candidate, LastLink::Keep, None).await {
                        Err(error) if error.kind() == ErrorKind::NotFound => None,
                        found => Some(found?.lin),
                    },
                };
                lins.insert(key, lin);
                affected.extend((lin == Some(self.found.lin)).then(|| format!("{description} on {path}")));
            }
        }
        Ok(affected)
    }
}

/// An export, a quota or a placement rule.
struct Setting {
    path: FilePath,
    description: String,
}

impl Setting {
    async fn list(client: &Client) -> Result<Vec<Self>, CliError> {
        let new = |path: Bytes, description: String| Some(Self { path: FilePath::new(path).ok()?, description });
        let exports = client.exports().await?.into_iter();
        let mut all =
            Vec::from_iter(exports.filter_map(|export| new(export.current_path, format!("export {:?}", export.name))));
        all.extend(client.quotas().await?.into_iter().filter_map(|quota| new(quota.path, "a quota".to_owned())));
        all.extend(client.rules().await?.into_iter().filter_map(|rule| new(rule.path, "a placement rule".to_owned())));
        Ok(all)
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
