//! Extended attributes, including those that store ACLs.

use std::sync::Arc;

use bytes::Bytes;
use rustix::io::Errno;
use types::{Acl, AttributeChanges, Change, Lin, XattrMode};

use crate::namespace::SET_GID;
use crate::{Creator, Node, Result, Vfs};

/// The names and values of an inode's extended attributes.
pub type Xattrs = Arc<[(Bytes, Bytes)]>;

pub fn heap_size(xattrs: &Xattrs) -> usize {
    xattrs.iter().map(|xattr| size_of_val(xattr) + xattr.0.len() + xattr.1.len()).sum()
}

impl Vfs {
    /// Returns the names and values of all extended attributes.
    ///
    /// # Errors
    /// `ESTALE` if the inode has been deleted.
    pub async fn list_xattrs(&self, node: Node) -> Result<Arc<[(Bytes, Bytes)]>> {
        self.xattrs_of(node, self.client.credentials().is_none()).await
    }

    /// In an export, the cache may hold what another user was allowed to see.
    async fn xattrs_of(&self, node: Node, may_use_cache: bool) -> Result<Xattrs> {
        match self.xattrs.get(node).filter(|_| may_use_cache) {
            Some(xattrs) => Ok(xattrs),
            None => Ok(self.fetch_inode(node).await?.xattrs.into()),
        }
    }

    /// Returns the value of an extended attribute, or `None` if it does not exist.
    ///
    /// # Errors
    /// `ESTALE` if the inode has been deleted.
    pub async fn find_xattr(&self, node: Node, name: &[u8]) -> Result<Option<Bytes>> {
        let is_public = name.starts_with(b"system.") || name.starts_with(b"security.");
        let xattrs = self.xattrs_of(node, is_public || self.client.credentials().is_none()).await?;
        Ok(xattrs.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone()))
    }

    /// Sets an extended attribute (`setxattr(2)`). Setting the access ACL also sets the permission bits.
    ///
    /// # Errors
    /// `EEXIST` or `ENODATA` according to `mode`; `EINVAL` for a malformed ACL; `E2BIG` above 64 KiB.
    pub async fn set_xattr(&self, node: Node, name: Bytes, value: Bytes, mode: XattrMode, by: Creator) -> Result<()> {
        let lin = node.writable()?;
        // A write drops `security.capability`, so earlier writes must commit first.
        self.write_back_node(node).await;
        if name == Acl::ACCESS {
            return self.set_access_acl(lin, &Acl::decode(&value).ok_or(Errno::INVAL)?, by).await;
        }
        self.commit_xattr(lin, Change::SetXattr { lin, name, value, mode }).await
    }

    /// Removes an extended attribute.
    ///
    /// # Errors
    /// `ENODATA` if it does not exist, unless it is an ACL.
    pub async fn remove_xattr(&self, node: Node, name: Bytes) -> Result<()> {
        let lin = node.writable()?;
        if name == Acl::ACCESS || name == Acl::DEFAULT {
            return self.store_xattr(lin, &name, None).await;
        }
        self.commit_xattr(lin, Change::RemoveXattr { lin, name }).await
    }

    async fn set_access_acl(&self, lin: Lin, acl: &Acl, by: Creator) -> Result<()> {
        let current = self.fetch_inode(Node::head(lin)).await?.attributes;
        let mut mode = current.mode & !0o777 | acl.mode();
        // As in `chmod(2)`. Supplementary groups are unknown here, so this errs on the side of clearing the bit.
        if by.uid != 0 && by.gid != current.gid && current.kind != types::FileKind::Directory {
            mode &= !SET_GID;
        }
        self.store_xattr(lin, Acl::ACCESS, (!acl.is_minimal()).then(|| acl.encode())).await?;
        let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
        self.commit_xattr(lin, Change::SetAttributes { lin, changes }).await
    }

    /// Sets or removes an attribute regardless of whether it exists.
    pub(crate) async fn store_xattr(&self, lin: Lin, name: &[u8], value: Option<Bytes>) -> Result<()> {
        let name = Bytes::copy_from_slice(name);
        let change = match value {
            Some(value) => Change::SetXattr { lin, name, value, mode: XattrMode::Any },
            None => Change::RemoveXattr { lin, name },
        };
        match self.commit_xattr(lin, change).await {
            Err(error) if error.0 == Errno::NODATA => Ok(()),
            result => result,
        }
    }

    async fn commit_xattr(&self, lin: Lin, change: Change) -> Result<()> {
        let result = self.commit("change an extended attribute", change).await;
        self.xattrs.invalidate(lin);
        self.attributes.invalidate(lin);
        result.map(drop)
    }
}
