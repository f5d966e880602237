//! The change log of a file server, whose clients expect what they have closed to survive the loss of its node.
//!
//! Only the creator's changes to a *new file* wait in the log, until it is closed, so that they commit together. So do those
//! to a *temporary directory*, until it is renamed. The front end runs any other change through [`Vfs::durably`]. A client therefore learns of each failure before it can build on the change,
//! and the server needs no rescue directory.

use std::sync::atomic::Ordering;

use types::{Lin, Name};

use crate::log::queue::{Body, Record};
use crate::{CACHE_TTL, Error, FileHandle, FrontEnd, NewFile, Node, Requester, Result, Stat, StatFs, Vfs};

/// Each of Samba's processes has at most one at a time.
pub const TEMPORARY_DIRECTORIES_MAX: usize = 4096;
/// Samba asks mostly for the roots of its shares, of which a cluster has at most 256.
pub const USAGES_MAX: usize = 1024;

impl Vfs {
    pub(crate) fn is_smb_server(&self) -> bool {
        self.front_end == FrontEnd::SmbServer
    }

    /// Makes the server raise an alert for its conflicts, under the name `server`. It still neither rescues changes nor stops.
    pub fn report_conflicts_as(&self, server: String) {
        self.stop_after_loss(server, std::path::PathBuf::new());
    }

    /// SMB clients ask for the free space with each listing. A current answer takes a commit and a request to every node.
    pub(crate) async fn recent_usage(&self, node: Node) -> Result<StatFs> {
        let now = self.clock.now();
        if let Some((_, usage)) = self.recent_usage.get(&node).filter(|(expires, _)| now < *expires) {
            return Ok(usage);
        }
        let usage = Box::pin(self.fetch_usage(node)).await?;
        self.recent_usage.insert(node, (now + CACHE_TTL, usage));
        Ok(usage)
    }

    /// Returns whether `user` has created a file, and has yet to flush the handle that created it.
    fn is_new_file(&self, node: Node, user: Option<u32>) -> bool {
        let file = self.open_file(node).filter(|file| file.is_new.load(Ordering::SeqCst));
        file.is_some_and(|file| file.opener.as_ref().and_then(Requester::user) == user)
    }

    /// Runs a change and waits until it has been committed, unless `target` is a temporary directory, or a file that the same user
    /// has created and not flushed.
    ///
    /// # Errors
    /// That of the change, or the one with which the cluster has refused a change of the same user meanwhile. `EIO` if the
    /// cluster is unreachable, or if a replay has met a conflict.
    pub async fn durably<T>(&self, target: Option<Node>, change: impl Future<Output = Result<T>>) -> Result<T> {
        let before = self.local.lock().losses.count;
        let result = change.await?;
        let user = Requester::current().as_ref().and_then(Requester::user);
        if target.is_some_and(|node| self.is_new_file(node, user) || self.temporary.contains_key(&node.lin)) {
            return Ok(result);
        }
        self.drain_changes().await?;
        self.local.lock().losses.of_user_since(user, before).map_or(Ok(result), Err)
    }

    /// Creates a directory that no client sees until the server has renamed it, and has called [`Self::finish_temporary`].
    ///
    /// # Errors
    /// As [`Self::create`].
    pub async fn create_temporary(&self, parent: Node, name: Name, new: NewFile) -> Result<Stat> {
        let losses = self.local.lock().losses.count;
        let stat = self.create(parent, name, new).await?;
        self.temporary.insert(stat.node.lin, losses);
        Ok(stat)
    }

    /// Ends the temporary state of an inode that has been renamed [durably](Self::durably), if it has one.
    ///
    /// # Errors
    /// The one with which the cluster has refused a change of the same user since the directory was created.
    pub fn finish_temporary(&self, lin: Lin) -> Result<()> {
        let Some((_, losses)) = self.temporary.remove(&lin) else { return Ok(()) };
        let user = Requester::current().as_ref().and_then(Requester::user);
        self.local.lock().losses.of_user_since(user, losses).map_or(Ok(()), Err)
    }

    /// Commits the logged changes to an open file. Its creator learns of any that were lost.
    pub(crate) async fn commit_logged(&self, handle: &FileHandle) -> Result<()> {
        let lin = handle.node().lin;
        self.drain_changes_to(lin).await?;
        let Some(file) = self.open_file(handle.node()).filter(|_| handle.is_creator) else { return Ok(()) };
        file.is_new.store(false, Ordering::SeqCst);
        // Another thread may have changed the file while it was still new.
        self.drain_changes_to(lin).await?;
        self.local.lock().losses.of(lin).map_or(Ok(()), Err)
    }

    /// Records that a logged change has not been applied as it was made.
    pub(crate) fn record_loss(&self, record: &Record, error: Error) {
        let is_new = |lin: &Lin| self.is_new_file(Node::head(*lin), record.user());
        let is_acknowledged = !self.is_smb_server()
            || matches!(record.body, Body::Write(_))
            || record.affected.first().is_some_and(is_new);
        let losses = &mut self.local.lock().losses;
        if is_acknowledged { losses.record(record, error) } else { losses.record_for_user(record.user(), error) }
    }
}
