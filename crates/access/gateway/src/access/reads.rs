//! Reads of the node's own copy of the replicated state (docs/protocols/access.md#gateway-reads).

use bytes::Bytes;
use client::StoredContent;
use cluster::ClusterError;
use namespace::{Accessor, Failure, FileExtents, Need};
use rustix::io::Errno;
use types::{Attributes, Lin, Name};
use vfs::{Error, Node, Result, Stat, View};

use super::Access;
use crate::{errno, retry};

/// Enough for most files. The `Vfs` fetches the rest.
const EXTENTS_MAX: usize = 256;

/// A read of the state, which may be repeated on a newer view.
pub trait Query<T>: FnOnce(namespace::View) -> Result<T, Failure> + Clone + Send + Sync + 'static {}

impl<T, F: FnOnce(namespace::View) -> Result<T, Failure> + Clone + Send + Sync + 'static> Query<T> for F {}

/// The rows that a query reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rows {
    /// Those behind an inode's attributes and authorization, and at most one of its entries. If it was used just now, they are
    /// normally in memory, and reading them takes less time than a round trip to the blocking pool.
    OfInode,
    Any,
}

impl Access {
    /// Returns the current attributes of an inode that the caller has been allowed to find or change. It checks no permission.
    pub async fn stat_unchecked(&self, node: Node) -> Result<Stat> {
        let read = self.read_state(node, Rows::OfInode, move |view| view.stat(node.lin));
        self.vfs().stat_with(node, Box::pin(read)).await
    }

    pub(super) async fn stat_for(&self, node: Node, need: Need) -> Result<Stat> {
        let read = self.read_authorized(node, need, move |view| view.stat(node.lin));
        self.vfs().stat_with(node, Box::pin(read)).await
    }

    pub(super) async fn authorize(&self, node: Node, need: Need) -> Result<()> {
        self.read_authorized(node, need, |_| Ok(())).await
    }

    /// Looks up a name that is not virtual.
    pub(super) async fn find_entry(&self, directory: Node, name: Name) -> Result<Node> {
        let entry = self.read_authorized(directory, Need::Search, move |view| view.lookup(directory.lin, &name));
        Ok(Node { lin: entry.await?.lin, ..directory })
    }

    /// Returns the inode behind a name that is about to change. It checks no permission, so the client must not learn the result.
    pub async fn find_unchecked(&self, directory: Node, name: Bytes) -> Result<Lin> {
        let name = Name::new(name)?;
        let sent = self.vfs().stamp();
        let entry = self.read_state(directory, Rows::OfInode, move |view| view.lookup(directory.lin, &name)).await?;
        if directory.view == View::Head {
            self.vfs().note_entry(directory.lin, &entry.name, entry.lin, entry.kind, sent);
        }
        Ok(entry.lin)
    }

    /// Returns the committed attributes of an inode with its encoded ACL of this name. It checks no permission.
    pub(super) async fn with_acl(&self, node: Node, name: &'static [u8]) -> Result<(Attributes, Option<Bytes>)> {
        self.read_state(node, Rows::OfInode, move |view| {
            let attributes = view.attributes(node.lin)?;
            let acl =
                if attributes.xattrs == 0 { None } else { control::optional(view.xattr(node.lin, &name.into()))? };
            Ok((attributes, acl))
        })
        .await
    }

    /// Saves the `Vfs` from listing a file's extents again after the nodes have rewritten some.
    pub(super) async fn keep_extents(&self, file: &Stat) -> Result<()> {
        let node = file.node;
        let read = self.read_state(node, Rows::OfInode, move |view| {
            Ok(view.last_modification(node.lin)?.ok_or(types::OperationError::NoInode { lin: node.lin })?)
        });
        self.vfs().keep_extents_with(file, Box::pin(read)).await
    }

    /// Saves the `Vfs` its request for the first extents of a regular file.
    pub(super) async fn load_content(&self, file: &Stat) -> Result<()> {
        let node = file.node;
        let read = self.read_state(node, Rows::Any, move |view| first_content(&view, node.lin));
        self.vfs().load_content_with(file, Box::pin(read)).await
    }

    async fn read_authorized<T: Send + 'static>(&self, node: Node, need: Need, read: impl Query<T>) -> Result<T> {
        if !matches!(need, Need::Attributes | Need::Open) {
            self.ensure_unblocked(node)?;
        }
        let subject = self.subject().cloned();
        let read = move |view: namespace::View| {
            subject.map_or(Ok(()), |subject| view.authorize(&subject, node.lin, need))?;
            read(view)
        };
        let result = self.read_state(node, Rows::OfInode, read).await;
        if matches!(result, Err(Error(Errno::ACCESS | Errno::ROFS))) {
            self.audit_denial(node);
        }
        result
    }

    /// Reads the version of the file system that `node` belongs to. The local state was current when the request began, but
    /// on a follower it may lack what the gateway has changed or created since. An exclusive lease on the inode is recalled.
    pub(super) async fn read_state<T: Send + 'static>(&self, node: Node, rows: Rows, read: impl Query<T>) -> Result<T> {
        let reader = Accessor { session: None, root: self.subject().map(|subject| subject.root) };
        let read = move |view: namespace::View| match node.view {
            View::Snapshot(id) => view.at_covered(id).ok().map(read).transpose().map_err(ClusterError::from),
            View::Head | View::SnapshotList => {
                view.check_leases(reader, [node.lin])?;
                Ok(Some(read(view.served()?)?))
            }
        };
        if !self.files.has_caught_up(node) {
            self.files.catch_up(&self.state).await?;
        }
        let is_cached = rows == Rows::OfInode && self.is_in_use(node);
        let local = if is_cached { self.state.peek(read.clone()) } else { self.state.read_local(read.clone()).await };
        let result = match local.map_err(errno) {
            Err(Error(Errno::STALE | Errno::AGAIN)) => {
                let latest = || self.state.read_leased(read.clone());
                retry(&self.files.clock, || self.state.recalling(latest)).await
            }
            result => result,
        };
        Ok(result?.ok_or(Errno::STALE)?)
    }

    /// Returns whether an inode has been used so recently that its rows are probably in memory. Every path starts at the root.
    pub(super) fn is_in_use(&self, node: Node) -> bool {
        node == self.root() || self.vfs().is_recently_used(node) || self.files.is_open(node)
    }
}

fn first_content(view: &namespace::View, lin: Lin) -> Result<StoredContent, Failure> {
    if let namespace::StoredContent::Inline(bytes) = view.content(lin)? {
        return Ok(StoredContent::Inline(bytes));
    }
    let FileExtents { extents, next, since, .. } = view.list_extents(lin, 0, EXTENTS_MAX)?;
    Ok(StoredContent::Extents { extents, next_offset: next, since: since.unwrap_or_default() })
}
