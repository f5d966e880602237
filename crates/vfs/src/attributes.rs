//! `stat`, `chmod`, `chown`, `utimensat`, `truncate` and `readlink`.

use bytes::Bytes;
use client::{Inode, Parts};
use rustix::io::Errno;
use types::{Acl, AttributeChanges, Attributes, Change, Device, FileKind, SPARSE_SIZE_MIN};

use crate::cache::Stamp;
use crate::{Node, Result, Vfs, View};

/// The attributes of an inode, including the effect of this client's buffered writes.
#[derive(Clone, Debug)]
pub struct Stat {
    /// The inode.
    pub node: Node,
    /// Its attributes.
    pub attributes: Attributes,
    /// The device number of a character or block device.
    pub device: Option<Device>,
}

impl Vfs {
    /// Returns the attributes of an inode, at most [`crate::CACHE_TTL`] old.
    ///
    /// # Errors
    /// `ESTALE` if the inode or its snapshot has been deleted.
    pub async fn stat(&self, node: Node) -> Result<Stat> {
        // Sampled first: if write-back completes during the request, the response may predate it.
        let pending = self.open_file(node).and_then(|file| file.pending());
        let (mut attributes, device) = match self.attributes.get(node) {
            Some(attributes) if !attributes.kind.is_device() => (attributes, None),
            _ => self.fetch_inode(node).await.map(|inode| (inode.attributes, inode.device))?,
        };
        if let Some(pending) = pending {
            pending.apply_to(&mut attributes);
        }
        if node.view == View::SnapshotList {
            (attributes.mode, attributes.nlink, attributes.size) = (0o555, 2, 0);
        }
        Ok(Stat { node, attributes, device })
    }

    /// Fetches an inode with its extended attributes, which permission checks usually need next, and caches both.
    pub(crate) async fn fetch_inode(&self, node: Node) -> Result<Inode> {
        let stamps = (self.attributes.stamp(), self.xattrs.stamp());
        let inode = self.client.describe(node.lin, Parts { xattrs: true, content: false }, node.snapshot()).await?;
        self.attributes.insert(node, stamps.0, inode.attributes.clone());
        self.xattrs.insert(node, stamps.1, inode.xattrs.as_slice().into());
        Ok(inode)
    }

    /// Turns attributes from a request sent at `stamp` into a [`Stat`], refetching them if they may be stale.
    pub(crate) async fn stat_from(&self, view: View, attributes: Attributes, stamp: Stamp) -> Result<Stat> {
        let node = Node { lin: attributes.lin, view };
        let is_open = self.open_file(node).is_some();
        if is_open || attributes.kind.is_device() || !self.attributes.is_fresh(node.lin, stamp) {
            return self.stat(node).await;
        }
        self.attributes.insert(node, stamp, attributes.clone());
        Ok(Stat { node, attributes, device: None })
    }

    /// Changes mode, owner, size or times. A new mode also updates the file's ACL.
    ///
    /// # Errors
    /// `EROFS` in a snapshot; `EDQUOT` or `EFBIG` for a size or owner that exceeds a limit.
    pub async fn set_attributes(&self, node: Node, changes: AttributeChanges) -> Result<Stat> {
        let lin = node.writable()?;
        // A later write-back would otherwise undo a truncation or overwrite the new mtime.
        self.write_back_node(node).await;
        if let Some(mode) = changes.mode
            && let Some(value) = self.find_xattr(node, Acl::ACCESS).await?
            && let Some(acl) = Acl::decode(&value)
        {
            self.store_xattr(lin, Acl::ACCESS, Some(acl.with_mode(mode).encode())).await?;
        }
        let drops_capabilities = changes.uid.is_some() || changes.gid.is_some();
        let result = match changes {
            AttributeChanges { size: Some(size), mode: None, uid: None, gid: None, atime: None, mtime: None } => {
                // Unlike a plain attribute change, this also frees a block of which little remains.
                self.sessions.run(|session| async move { session.truncate(lin, size).await }).await.map(|()| None)
            }
            changes => self.commit_inode("set attributes", Change::SetAttributes { lin, changes }).await.map(Some),
        };
        self.invalidate(lin);
        if drops_capabilities {
            self.xattrs.invalidate(lin);
        }
        match result? {
            // The result of a change reports neither a device number nor holes.
            Some(attributes) if !attributes.kind.is_device() && attributes.size <= SPARSE_SIZE_MIN => {
                Ok(Stat { node, attributes, device: None })
            }
            _ => self.stat(node).await,
        }
    }

    /// Like [`Self::set_attributes`], but may add the change to the file's buffered writes. `tar`, `cp -p` and similar
    /// programs then need one commit for data, times, owner and mode.
    ///
    /// # Errors
    /// As [`Self::set_attributes`].
    pub async fn set_attributes_buffered(&self, node: Node, changes: AttributeChanges) -> Result<Stat> {
        if self.buffer_attributes(node, &changes) {
            self.stat(node).await
        } else {
            self.set_attributes(node, changes).await
        }
    }

    /// Buffers a change if it cannot fail and commutes with writes. Returns whether it did.
    fn buffer_attributes(&self, node: Node, changes: &AttributeChanges) -> bool {
        const SET_ID: u32 = 0o6000;
        let (Some(file), Some(current)) = (self.open_file(node), self.attributes.get(node)) else { return false };
        changes.size.is_none()
            && self.client.credentials().is_none_or(|who| who.owns(&current))
            && changes.uid.is_none_or(|uid| uid == current.uid)
            && changes.gid.is_none_or(|gid| gid == current.gid)
            && (current.mode | changes.mode.unwrap_or(0)) & SET_ID == 0
            // An ACL or a capability would have to change too.
            && self.xattrs.get(node).is_some_and(|xattrs| xattrs.is_empty())
            && file.buffer_attributes(&AttributeChanges { mode: changes.mode.map(|mode| mode & 0o7777), ..changes.clone() }, self.now())
    }

    /// Returns the target of a symbolic link.
    ///
    /// # Errors
    /// `EINVAL` for any other file type.
    pub async fn read_link(&self, node: Node) -> Result<Bytes> {
        let inode = self.fetch_inode(node).await?;
        if inode.attributes.kind == FileKind::Symlink { Ok(inode.target) } else { Err(Errno::INVAL.into()) }
    }
}
