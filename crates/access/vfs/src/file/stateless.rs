//! Support for servers whose clients do not open files, and do their own caching.

use super::FileHandle;
use crate::{Node, Result, Stat, Vfs};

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

    /// Like [`Self::stat`], but always asks the cluster.
    ///
    /// # Errors
    /// `ESTALE` if the inode or its snapshot has been deleted.
    pub async fn revalidate(&self, node: Node) -> Result<Stat> {
        self.discard_attributes(node);
        self.stat(node).await
    }

    /// Discards the cached attributes of an inode.
    pub fn discard_attributes(&self, node: Node) {
        self.invalidate_attributes(node.lin);
    }
}
