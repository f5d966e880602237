use std::ffi::OsString;

use clap::Args;
use client::{ClientError, FilePath, LastLink, Session};
use serde_json::json;
use types::{Attributes, Change, Create, ErrorKind, FileKind, Lin};

use super::destination::Location;
use super::{new_inode_in, path};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::transfer::read_stream;
use crate::ui::text;

/// Arguments of `fs append`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// File to append to; created if missing
    file: OsString,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let session = invocation.open_session().await?;
    let path = path(&arguments.file)?;
    let lin = find_or_create(&session, &path).await.map_err(CliError::at(&path))?;
    let mut pieces = read_stream(&invocation.tasks);
    let mut bytes = 0;
    while let Some(piece) = pieces.recv().await {
        let piece = piece?.bytes;
        bytes += piece.len() as u64;
        session.append(lin, piece).await.map_err(CliError::at(&path))?;
    }
    session.close().await?;
    invocation.output.summary(format!("appended {}", text::bytes(bytes)), &json!({ "lin": lin.get(), "bytes": bytes }))
}

async fn find_or_create(session: &Session, path: &FilePath) -> Result<Lin, ClientError> {
    match find(session, path).await {
        Err(error) if error.kind() == ErrorKind::NotFound => match create_file(session, path).await {
            // Another client created it first.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => find(session, path).await,
            created => created,
        },
        found => found,
    }
}

async fn find(session: &Session, path: &FilePath) -> Result<Lin, ClientError> {
    let Attributes { lin, kind, .. } = session.client().resolve(path, LastLink::Follow, None).await?;
    if kind == FileKind::File { Ok(lin) } else { Err(ClientError::NotAFile { lin }) }
}

async fn create_file(session: &Session, path: &FilePath) -> Result<Lin, ClientError> {
    path.check_new(FileKind::File)?;
    let Location { parent, name } = Location::find(session.client(), path).await?;
    let create = Create::new(parent, name, new_inode_in(session.client(), parent, FileKind::File, 0o644).await?);
    Ok(session.execute_on_inode("create the file", Change::Create(create)).await?.lin)
}
