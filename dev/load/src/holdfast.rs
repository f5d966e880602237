//! Holdfast workloads: creating small files, and churning a fixed set of files.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use client::{Client, Options, Session};
use runtime::{Seed, Tasks};
use types::{AttributeChanges, Change, Content, Create, FileKind, Lin, Name, NewInode, Outcome, Rename, RenameMode};
use wire::Endpoint;

use crate::load::Writer;

/// A client that creates files in its own directory.
pub struct FileWriter {
    session: Session,
    directory: Lin,
    value: Bytes,
}

/// A client that creates, writes, chmods and renames files in its own directory, keeping at most `files + 1` of them.
pub struct ChurningWriter {
    session: Session,
    directory: Lin,
    value: Bytes,
    files: u64,
    /// The most recently created file.
    current: Lin,
}

/// Connects clients for the create workload.
pub async fn writers(
    sockets: &[PathBuf],
    clients: usize,
    value: &Bytes,
    seed: &Seed,
    tasks: &Tasks,
) -> Result<Vec<FileWriter>> {
    let opened = open(sockets, clients, seed, tasks).await?;
    Ok(opened.into_iter().map(|(session, directory)| FileWriter { session, directory, value: value.clone() }).collect())
}

/// Connects clients for the churn workload.
pub async fn churning_writers(
    sockets: &[PathBuf],
    clients: usize,
    (value, files): (&Bytes, u64),
    seed: &Seed,
    tasks: &Tasks,
) -> Result<Vec<ChurningWriter>> {
    let writer = |(session, directory)| {
        let value = value.clone();
        let files = files.max(1);
        ChurningWriter { session, directory, value, files, current: Lin::ROOT }
    };
    Ok(open(sockets, clients, seed, tasks).await?.into_iter().map(writer).collect())
}

/// Opens one session and directory per client. Clients start on different nodes and fail over to the others.
async fn open(sockets: &[PathBuf], clients: usize, seed: &Seed, tasks: &Tasks) -> Result<Vec<(Session, Lin)>> {
    let mut opened = Vec::with_capacity(clients);
    let mut parent = None;
    for number in 0..clients {
        let nodes = sockets.iter().cycle().skip(number % sockets.len().max(1)).take(sockets.len());
        let session = connect(nodes, tasks).await?.open_session("load").await?;
        let parent = match parent {
            Some(parent) => parent,
            None => *parent.insert(create_directory(&session, Lin::ROOT, &format!("load-{}", seed.uuid())).await?),
        };
        let directory = create_directory(&session, parent, &number.to_string()).await?;
        opened.push((session, directory));
    }
    Ok(opened)
}

/// Connects to the first responding node.
pub async fn connect<'a>(sockets: impl Iterator<Item = &'a PathBuf>, tasks: &Tasks) -> Result<Client> {
    let endpoints = sockets.map(|socket| Endpoint::Unix(socket.clone())).collect();
    Ok(Client::connect(Options::new(endpoints, tasks.clone())).await?)
}

pub async fn create_directory(session: &Session, parent: Lin, name: &str) -> Result<Lin> {
    let create = create(parent, name, FileKind::Directory, Content::Empty)?;
    lin_of(&session.execute_one("create a directory", Change::Create(create)).await?)
}

fn lin_of(outcome: &Outcome) -> Result<Lin> {
    match outcome {
        Outcome::Inode(attributes) => Ok(attributes.lin),
        other => bail!("expected an inode, got {other:?}"),
    }
}

fn create(parent: Lin, name: &str, kind: FileKind, content: Content) -> Result<Create> {
    let size = if let Content::Inline(bytes) = &content { bytes.len() as u64 } else { 0 };
    let mode = if kind == FileKind::Directory { 0o755 } else { 0o644 };
    let inode = NewInode { content, size, ..NewInode::new(kind, mode) };
    Ok(Create::new(parent, named(name)?, inode))
}

fn named(name: &str) -> Result<Name> {
    Name::new(name.to_owned()).context("invalid file name")
}

impl Writer for FileWriter {
    async fn write(&mut self, number: u64) -> Result<()> {
        let content = Content::Inline(self.value.clone());
        let create = create(self.directory, &number.to_string(), FileKind::File, content)?;
        self.session.execute_one("create a file", Change::Create(create)).await?;
        Ok(())
    }
}

/// A new file's name until it replaces an older file.
const NEW: &str = "new";

impl ChurningWriter {
    /// Returns the next of the four changes in each file's cycle.
    fn change(&self, number: u64) -> Result<Change> {
        let directory = self.directory;
        Ok(match number % 4 {
            0 => Change::Create(Create { replace: true, ..create(directory, NEW, FileKind::File, Content::Empty)? }),
            1 => Change::Write { lin: self.current, content: Content::Inline(self.value.clone()), mtime: None },
            2 => {
                let changes = AttributeChanges { mode: Some(0o600), ..AttributeChanges::default() };
                Change::SetAttributes { lin: self.current, changes }
            }
            _ => Change::Rename(Rename {
                from_parent: directory,
                from_name: named(NEW)?,
                to_parent: directory,
                to_name: named(&(number / 4 % self.files).to_string())?,
                mode: RenameMode::Replace,
            }),
        })
    }
}

impl Writer for ChurningWriter {
    async fn write(&mut self, number: u64) -> Result<()> {
        let outcome = self.session.execute_one("change a file", self.change(number)?).await?;
        if number.is_multiple_of(4) {
            self.current = lin_of(&outcome)?;
        }
        Ok(())
    }
}
