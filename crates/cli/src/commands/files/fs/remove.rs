use std::collections::VecDeque;
use std::ffi::OsString;

use clap::Args;
use client::{CHANGES_MAX, Client, ClientError, Entry, FilePath, Pending, Session};
use runtime::Tasks;
use types::{Attributes, Change, ErrorKind, FileKind, Lin, Name, Removal};

use super::destination::Location;
use super::{for_each_path, path};
use crate::error::CliError;
use crate::invocation::Invocation;

const REMOVE: &str = "remove";
/// Directory listings to prefetch.
const LIST_PREFETCH: usize = 16;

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
    let mut remover = Remover { session, tasks, changes: Vec::new() };
    match found.kind {
        FileKind::Directory if recursive => remover.tree(found.lin, parent, name).await.map_err(CliError::at(&path))?,
        FileKind::Directory => {
            return Err(CliError::usage(format!("{path} is a directory: use --recursive")));
        }
        _ => remover.add(Change::Remove { parent, name, expect: Removal::NotDirectory }).await?,
    }
    remover.flush().await.map_err(CliError::at(&path))
}

/// Batches removals in order, so that each directory is removed after its contents.
struct Remover<'a> {
    session: &'a Session,
    tasks: &'a Tasks,
    changes: Vec<Change>,
}

type Listing = Pending<Result<(Vec<Entry>, bool), ClientError>>;

impl Remover<'_> {
    /// Walks the tree breadth first and removes its files, then removes the directories in reverse order of discovery.
    async fn tree(&mut self, lin: Lin, parent: Lin, name: Name) -> Result<(), ClientError> {
        let mut found = vec![(parent, name)];
        let mut queue = VecDeque::from([lin]);
        let mut listings = VecDeque::new();
        loop {
            while listings.len() < LIST_PREFETCH
                && let Some(directory) = queue.pop_front()
            {
                listings.push_back((directory, self.list(directory, None)));
            }
            let Some((directory, listing)) = listings.pop_front() else { break };
            for (name, lin) in self.remove_files(directory, listing).await? {
                found.push((directory, name));
                queue.push_back(lin);
            }
        }
        for (parent, name) in found.into_iter().rev() {
            self.add(Change::Remove { parent, name, expect: Removal::Directory }).await?;
        }
        Ok(())
    }

    fn list(&self, directory: Lin, after: Option<Name>) -> Listing {
        let client = self.session.client().clone();
        let list = async move { client.read_directory(directory, after.as_ref(), None).await };
        Pending::start(self.tasks, "list a directory", list)
    }

    /// Removes the files in a directory and returns its subdirectories.
    async fn remove_files(&mut self, directory: Lin, mut listing: Listing) -> Result<Vec<(Name, Lin)>, ClientError> {
        let mut subdirectories = Vec::new();
        loop {
            let (entries, more) = match listing.finish().await? {
                // Another client has removed the directory.
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(subdirectories),
                page => page?,
            };
            let next = entries.last().filter(|_| more).map(|last| self.list(directory, Some(last.name.clone())));
            for Entry { name, lin, kind, .. } in entries {
                match kind {
                    FileKind::Directory => subdirectories.push((name, lin)),
                    _ => {
                        let expect = Removal::NotDirectory;
                        self.add(Change::Remove { parent: directory, name, expect }).await?;
                    }
                }
            }
            match next {
                Some(next) => listing = next,
                None => return Ok(subdirectories),
            }
        }
    }

    async fn add(&mut self, change: Change) -> Result<(), ClientError> {
        self.changes.push(change);
        if self.changes.len() >= CHANGES_MAX { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<(), ClientError> {
        let results = self.session.execute(std::mem::take(&mut self.changes)).await?;
        for failure in results.into_iter().filter_map(Result::err) {
            // Another client may have removed it first.
            if failure.kind != ErrorKind::NotFound {
                return Err(ClientError::Rejected { action: REMOVE, failure });
            }
        }
        Ok(())
    }
}
