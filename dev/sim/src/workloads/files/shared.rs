//! Writes the file that each directory has for all mounts.

use std::sync::Arc;

use runtime::Seed;
use rustix::io::Errno;
use types::{AttributeChanges, FileKind, Lin};
use vfs::{FileHandle, NewFile, Node, OpenMode, Vfs, WriteMode};

use super::Journal;
use super::writer::ROOT_USER;
use crate::workloads::name;

/// The name of the file. The names of its conflict copies begin with it.
const NAME: &str = "shared";

/// Returns whether a path is that of a shared file, or of a conflict copy of one.
pub(super) fn is_shared(path: &str) -> bool {
    path.rsplit_once('/').is_some_and(|(_, file)| file.starts_with(NAME))
}

/// One write of a shared file.
pub(super) struct SharedWrite<'a> {
    pub(super) vfs: &'a Arc<Vfs>,
    pub(super) seed: &'a Seed,
    /// The mount that writes.
    pub(super) journal: &'a Journal,
}

impl SharedWrite<'_> {
    /// Creates or overwrites the file in the subdirectory `number` of `owner`, and describes the outcome.
    pub(super) async fn run(&self, owner: &Journal, number: u64) -> vfs::Result<String> {
        let path = format!("{}/{number}/{NAME}", owner.root);
        let Some(root) = self.find(Node::head(Lin::ROOT), &owner.root).await? else { return Ok(missed(&path)) };
        let Some(directory) = self.find(root, &number.to_string()).await? else { return Ok(missed(&path)) };
        let file = self.find(directory, NAME).await?;
        // The content is in the namespace, or in a block.
        let lines = if number.is_multiple_of(2) { 10 } else { 1000 };
        self.journal.unsynced_shared.borrow_mut().push(path.clone());
        let versions = &self.journal.versions;
        let version = versions.borrow_mut().begin(&self.journal.root, path.clone(), lines, file.is_none());
        match Box::pin(self.store(directory, file, version)).await {
            Ok(()) => versions.borrow_mut().close(version),
            // Another mount has created the file first, or a conflict has failed the descriptor.
            Err(error) if [Errno::EXIST, Errno::IO].contains(&error.0) => {
                return Ok(format!("gave up version {version} of {path}: {error}"));
            }
            Err(error) => return Err(error),
        }
        Ok(format!("wrote version {version} of {path}"))
    }

    async fn find(&self, parent: Node, text: &str) -> vfs::Result<Option<Node>> {
        match Box::pin(self.vfs.lookup(parent, &name(text))).await {
            Err(error) if error.0 == Errno::NOENT => Ok(None),
            found => Ok(Some(found?.node)),
        }
    }

    async fn store(&self, directory: Node, file: Option<Node>, version: usize) -> vfs::Result<()> {
        let new = NewFile::new(FileKind::File, 0o644, ROOT_USER);
        let (_, handle) = match file {
            Some(file) => Box::pin(self.vfs.open(file, OpenMode::Write)).await?,
            None => Box::pin(self.vfs.create_and_open(directory, name(NAME), new)).await?,
        };
        let truncates = file.is_some() && self.seed.below(2) == 0;
        let written = self.write(&handle, version, truncates).await;
        Box::pin(self.vfs.release(&handle)).await;
        written
    }

    async fn write(&self, handle: &FileHandle, version: usize, truncates: bool) -> vfs::Result<()> {
        if truncates {
            let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
            Box::pin(self.vfs.set_attributes_through(handle, changes)).await?;
        }
        let content = self.journal.versions.borrow().content(version).to_vec();
        Box::pin(self.vfs.write(handle, WriteMode::At(0), &content)).await?;
        Box::pin(self.vfs.flush(handle)).await
    }
}

/// Describes a write to a directory that its mount has not committed yet.
fn missed(path: &str) -> String {
    format!("found no directory for {path}")
}
