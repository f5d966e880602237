use std::ffi::OsString;

use clap::Args;
use types::{Change, Name, Rename, RenameMode};

use super::destination::{Destination, Location};
use super::{for_each_path, path};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;

/// Arguments of `fs mv`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Sources, then the destination: an existing directory or a new path
    #[arg(required = true, num_args = 2.., value_name = "PATH")]
    paths: Vec<OsString>,
    /// Do not replace existing files
    #[arg(short, long)]
    no_clobber: bool,
    /// Swap two paths atomically
    #[arg(long, conflicts_with = "no_clobber")]
    exchange: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    if arguments.exchange {
        return exchange(&arguments.paths, invocation).await;
    }
    let Some((to, from)) = arguments.paths.split_last() else { return Ok(()) };
    let mode = if arguments.no_clobber { RenameMode::NoReplace } else { RenameMode::Replace };
    let session = invocation.open_session().await?;
    let client = session.client();
    let destination = Destination::find(client, &path(to)?).await?;
    destination.check_count(from.len())?;
    for_each_path(from, invocation.output.format(), async |text| {
        let from = path(text)?;
        let (from_parent, from_name, found) = client.resolve_entry(&from).await?;
        let to = destination.locate(from.last().map(Name::as_bytes), found.kind)?;
        let Location { parent: to_parent, name: to_name } = to;
        let rename = Rename { from_parent, from_name, to_parent, to_name, mode };
        session.execute_one("move", Change::Rename(rename)).await.map(drop).map_err(CliError::at(&from))
    })
    .await?;
    Ok(session.close().await?)
}

async fn exchange(paths: &[OsString], invocation: &mut Invocation) -> Result<()> {
    let [one, other] = paths else {
        return Err(CliError::usage("--exchange requires exactly two paths"));
    };
    let session = invocation.open_session().await?;
    let one = path(one)?;
    let other = path(other)?;
    let (from_parent, from_name, _) = session.client().resolve_entry(&one).await?;
    let (to_parent, to_name, _) = session.client().resolve_entry(&other).await?;
    let rename = Rename { from_parent, from_name, to_parent, to_name, mode: RenameMode::Exchange };
    session.execute_one("exchange", Change::Rename(rename)).await.map_err(CliError::at(&one))?;
    Ok(session.close().await?)
}
