//! `holdfast fs mkdir`, `ln`, `clone`, `mv` and `rm`: change the entries of directories, without transferring data.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::Args;
use client::{ClientError, FilePath, Inheritance, LastLink, Session};
use runtime::blocking;
use serde_json::json;
use types::{Change, Create, ErrorKind, FileKind, Name, NewInode, Removal, Rename, RenameMode};

use super::destination::{Destination, Location};
use super::{At, for_each_path, new_inode, new_inode_in, path};
use crate::transfer::{Remover, Settings};
use crate::ui::confirmation::is_attended;
use crate::ui::text;
use crate::{CliError, Invocation, Result};

/// Mode bits that a clone inherits. Set-ID bits are dropped, because the clone may have a different owner.
const CLONED_PERMISSIONS: u32 = 0o777;

/// Arguments of `fs mkdir`.
#[derive(Debug, Args)]
pub struct MkdirArguments {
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

pub async fn mkdir(arguments: MkdirArguments, invocation: &mut Invocation) -> Result<()> {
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

fn parse_mode(text: &str) -> Result<u32, &'static str> {
    u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777).ok_or("expected an octal mode up to 7777")
}

/// Arguments of `fs ln`.
#[derive(Debug, Args)]
pub struct LinkArguments {
    /// Link target
    target: OsString,
    /// New path, or an existing directory
    link: OsString,
    /// Create a symbolic link; the target need not exist
    #[arg(short, long)]
    symbolic: bool,
}

pub async fn link(arguments: LinkArguments, invocation: &mut Invocation) -> Result<()> {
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

/// Arguments of `fs clone`.
#[derive(Debug, Args)]
pub struct CloneArguments {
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

pub async fn clone(arguments: CloneArguments, invocation: &mut Invocation) -> Result<()> {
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
    let inode = new_inode_in(client, parent, FileKind::File, source.mode & CLONED_PERMISSIONS).await?;
    let target = Create { replace: arguments.replace, ..Create::new(parent, name, inode) };
    let created = session.clone_file(source.lin, snapshot, target).await.map_err(|error| {
        let path = if matches!(error, ClientError::CloneConflict { .. }) { &from } else { &to };
        CliError::at(path)(error)
    })?;
    session.close().await?;
    let line = format!("cloned {}", text::bytes(created.size));
    invocation.output.summary(line, &json!({ "lin": created.lin.get(), "bytes": created.size }))
}

/// Arguments of `fs mv`.
#[derive(Debug, Args)]
pub struct RenameArguments {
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

pub async fn rename(arguments: RenameArguments, invocation: &mut Invocation) -> Result<()> {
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

/// Arguments of `fs rm`.
#[derive(Debug, Args)]
pub struct RemoveArguments {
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

pub async fn remove(arguments: RemoveArguments, invocation: &mut Invocation) -> Result<()> {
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
    if !is_attended() {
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
