//! Support for servers whose clients do not open files, and do their own caching. Such a server runs on a node, so it can
//! read the replicated state itself.

use client::StoredContent;
use types::{Attributes, FileKind, Lin, Name, Revision};

use super::FileHandle;
use crate::lease::tree::Entry;
use crate::{Node, Result, Stamp, Stat, Vfs, View};

impl Vfs {
    /// Returns a handle without telling the cluster, so it does not keep a removed file alive. For a file that was just
    /// created, `created_in` is its directory.
    pub fn open_stateless(&self, node: Node, created_in: Option<Node>) -> FileHandle {
        let file = node.writable().ok().map(|lin| self.add_handle(lin, false));
        if let (Some(file), Some(directory)) = (&file, created_in) {
            file.writes.lock().note_creation(directory.lin, self.clock.now());
        }
        FileHandle::new(node, file)
    }

    /// Marks the present, for [`Self::is_unchanged_since`].
    pub fn stamp(&self) -> Stamp {
        self.attributes.stamp()
    }

    /// Returns whether `stamp` is at most [`crate::CACHE_TTL`] old, and this client has committed no change to the inode since.
    pub fn is_unchanged_since(&self, node: Node, stamp: Stamp) -> bool {
        self.attributes.is_fresh(node.lin, stamp)
    }

    /// Returns whether an inode's attributes have been fetched within [`crate::CACHE_TTL`].
    pub fn is_recently_used(&self, node: Node) -> bool {
        self.attributes.is_recent(node)
    }

    /// Like [`Self::stat`], with the attributes from `read`. Those must include all that this client has committed before
    /// `read` is first polled.
    ///
    /// # Errors
    /// Those of `read`.
    pub async fn stat_with(&self, node: Node, read: impl Future<Output = Result<Attributes>>) -> Result<Stat> {
        let pending = self.open_file(node).and_then(|file| file.pending());
        let sent = self.stamp();
        let attributes = read.await?;
        self.remember(node, &attributes, sent);
        self.stat_after(pending, node, attributes).await
    }

    /// Saves the next removal or replacement of a name its request for the inode. The name was looked up after `sent`.
    pub fn note_entry(&self, parent: Lin, name: &Name, lin: Lin, kind: FileKind, sent: Stamp) {
        self.attributes.insert_lookup(parent, name, sent, Entry::Present { lin, kind });
    }

    /// Keeps a file's cached extents if only this client's writes and rewrites have changed it since. `read` returns the revision of
    /// its last change that was not a rewrite, and must be at least as new as `file`.
    ///
    /// # Errors
    /// Those of `read`.
    pub async fn keep_extents_with(&self, file: &Stat, read: impl Future<Output = Result<Revision>>) -> Result<()> {
        self.await_own_revision(file).await;
        if file.node.view == View::Head && self.extents.is_behind(file.node, file.version) {
            self.extents.keep(file.node.lin, file.version.at(read.await?), file.version);
        }
        Ok(())
    }

    /// Caches the start of a file's content, unless some of it is known. The rule of [`Self::stat_with`] applies to `read`.
    ///
    /// # Errors
    /// Those of `read`.
    pub async fn load_content_with(
        &self,
        file: &Stat,
        read: impl Future<Output = Result<StoredContent>>,
    ) -> Result<()> {
        if !self.extents.contains(file.node, file.version) {
            let sent = self.stamp_extents(file.node.lin);
            self.extents.learn_content(file.node, file.version, &read.await?, sent);
        }
        Ok(())
    }

    /// Discards the cached attributes of an inode.
    pub fn discard_attributes(&self, node: Node) {
        self.invalidate_attributes(node.lin);
    }
}
