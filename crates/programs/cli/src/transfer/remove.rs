//! Removes trees from the cluster.

use std::collections::VecDeque;

use client::{CHANGES_MAX, ClientError, Entry, Pending, Session};
use runtime::Tasks;
use types::{Change, ErrorKind, FileKind, Lin, Name, Removal};

/// Directory listings to prefetch.
const LIST_PREFETCH: usize = 16;

/// Batches removals in order, so that each directory is removed after its contents.
pub struct Remover<'a> {
    session: &'a Session,
    tasks: &'a Tasks,
    changes: Vec<Change>,
}

type Listing = Pending<Result<(Vec<Entry>, bool), ClientError>>;

impl<'a> Remover<'a> {
    pub const fn new(session: &'a Session, tasks: &'a Tasks) -> Self {
        Self { session, tasks, changes: Vec::new() }
    }

    /// Walks the tree breadth first and removes its files, then removes the directories in reverse order of discovery.
    pub async fn tree(&mut self, lin: Lin, parent: Lin, name: Name) -> Result<(), ClientError> {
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
                    _ => self.add(Change::Remove { parent: directory, name, expect: Removal::NotDirectory }).await?,
                }
            }
            let Some(next) = next else { return Ok(subdirectories) };
            listing = next;
        }
    }

    pub async fn add(&mut self, change: Change) -> Result<(), ClientError> {
        self.changes.push(change);
        if self.changes.len() >= CHANGES_MAX { self.flush().await } else { Ok(()) }
    }

    pub async fn flush(&mut self) -> Result<(), ClientError> {
        let results = self.session.execute(std::mem::take(&mut self.changes)).await?;
        // Another client may have removed an entry first.
        let failure = results.into_iter().filter_map(Result::err).find(|failure| failure.kind != ErrorKind::NotFound);
        failure.map_or(Ok(()), |failure| Err(ClientError::Rejected { action: "remove", failure }))
    }
}
