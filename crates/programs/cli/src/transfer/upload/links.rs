//! Hard links in an upload. They are created last, once the first name of each file exists.

use std::collections::{BTreeMap, HashMap};

use client::{CHANGES_MAX, Session};
use types::{AttributeChanges, Change, ErrorKind, Lin, Name};

use super::tally::Tally;
use crate::Result;
use crate::transfer::local::source::FileId;

/// Hard-linked files seen so far, and the links still to create.
#[derive(Default)]
pub struct Links {
    uploaded: HashMap<FileId, Option<Lin>>,
    pending: Vec<PendingLink>,
    /// Times to restore on the directories that receive links.
    times: BTreeMap<Lin, AttributeChanges>,
}

/// A hard link to create.
pub struct PendingLink {
    pub id: FileId,
    pub parent: Lin,
    pub name: Name,
}

impl Links {
    /// Registers a file for upload. Returns false if it was already registered.
    pub fn register(&mut self, id: FileId) -> bool {
        let is_new = !self.is_registered(id);
        self.uploaded.entry(id).or_default();
        is_new
    }

    pub fn is_registered(&self, id: FileId) -> bool {
        self.uploaded.contains_key(&id)
    }

    /// Returns the LIN of a file, once its upload has finished.
    pub fn uploaded(&self, id: FileId) -> Option<Lin> {
        self.uploaded.get(&id).copied().flatten()
    }

    /// Records the LIN of an uploaded file.
    pub fn set_uploaded(&mut self, id: FileId, lin: Lin) {
        self.uploaded.insert(id, Some(lin));
    }

    /// Queues a link, with the times to restore on its directory afterwards.
    pub fn add(&mut self, link: PendingLink, directory: Option<AttributeChanges>) {
        self.times.extend(directory.map(|times| (link.parent, times)));
        self.pending.push(link);
    }

    /// Drains the queued links, each with its target's LIN, or `None` if that upload failed.
    pub fn take(&mut self) -> Vec<(PendingLink, Option<Lin>)> {
        let pending = std::mem::take(&mut self.pending);
        let with_lin = |link: PendingLink| {
            let lin = self.uploaded(link.id);
            (link, lin)
        };
        pending.into_iter().map(with_lin).collect()
    }

    /// Returns whether a directory has yet to receive links, and so must not get its final times and mode.
    pub fn is_pending_in(&self, directory: Lin) -> bool {
        self.times.contains_key(&directory)
    }

    /// Drains the directory times to restore.
    pub fn take_times(&mut self) -> Vec<(Lin, AttributeChanges)> {
        std::mem::take(&mut self.times).into_iter().collect()
    }
}

/// Creates all queued hard links.
pub async fn create_all(session: &Session, links: &mut Links, tally: &mut Tally) -> Result<()> {
    let mut links = links.take().into_iter().peekable();
    while links.peek().is_some() {
        let mut batch = Vec::new();
        for (pending, lin) in links.by_ref().take(CHANGES_MAX) {
            match lin {
                Some(lin) => batch.push((pending, lin)),
                None => tally.failed(&format!("{}: the upload of the link target failed", describe(&pending))),
            }
        }
        create_batch(session, batch, tally).await?;
    }
    Ok(())
}

async fn create_batch(session: &Session, batch: Vec<(PendingLink, Lin)>, tally: &mut Tally) -> Result<()> {
    let changes =
        batch.iter().map(|(link, lin)| Change::Link { lin: *lin, parent: link.parent, name: link.name.clone() });
    let results = session.execute(changes.collect()).await?;
    for ((pending, lin), result) in batch.iter().zip(results) {
        let result = match result {
            Err(failure) if failure.kind == ErrorKind::AlreadyExists => {
                session.link_replacing(*lin, pending.parent, pending.name.clone()).await?
            }
            result => result,
        };
        match result {
            Ok(_) => tally.linked(),
            Err(failure) => tally.failed(&format!("{}: {failure}", describe(pending))),
        }
    }
    Ok(())
}

fn describe(PendingLink { name, parent, .. }: &PendingLink) -> String {
    format!("{name} in directory {parent}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_queued_after_upload_resolves_to_its_lin() {
        let id: FileId = (1, 2);
        let mut links = Links::default();
        assert!(links.register(id));
        links.set_uploaded(id, Lin(7));
        assert!(!links.register(id));
        links.add(PendingLink { id, parent: Lin(1), name: Name::new("b").unwrap() }, None);
        assert_eq!(links.take().first().and_then(|(_, lin)| *lin), Some(Lin(7)));
    }
}
