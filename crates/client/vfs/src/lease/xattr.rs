//! Logging extended attributes, which a file server sets on every new file.

use std::sync::Arc;

use bytes::Bytes;
use types::{
    Change, FileKind, Headroom, Lin, Timestamp, XATTR_CAPABILITY, XATTR_NAME_LENGTH_MAX, XATTR_VALUE_LENGTH_MAX,
    XATTRS_MAX, XattrMode, xattr_length,
};

use super::tree::LeasedTree;
use crate::attributes::Details;
use crate::{Node, Vfs};

impl Vfs {
    /// Logs a change that sets an extended attribute, if it can be.
    pub(crate) async fn log_xattr(&self, change: &Change) -> Option<()> {
        let Change::SetXattr { lin, name, value, .. } = change else { return None };
        let is_valid = (1..=XATTR_NAME_LENGTH_MAX).contains(&name.len())
            && !name.contains(&0)
            && value.len() <= XATTR_VALUE_LENGTH_MAX;
        if !self.is_smb_server() || !is_valid || name == XATTR_CAPABILITY.as_bytes() {
            return None;
        }
        let inode = self.own(*lin).await?;
        self.xattrs_of(Node::head(*lin), true).await.ok()?;
        let fits = self.reserve(*lin, inode.owner(), Headroom { bytes: xattr_length(name, value), inodes: 0 }).await;
        fits.then(|| self.log_change(change))?.map(drop)
    }

    /// Like [`LeasedTree::apply`], for an extended attribute. All of the inode's others must be cached.
    pub(super) fn apply_xattr(
        &self,
        tree: &mut LeasedTree,
        lin: Lin,
        xattr: (Bytes, Bytes),
        mode: XattrMode,
        now: Timestamp,
    ) -> Option<Vec<Lin>> {
        let node = Node::head(lin);
        let inode = tree.owned(lin).filter(|inode| matches!(inode.kind, FileKind::File | FileKind::Directory))?;
        let mut xattrs = if inode.xattrs == 0 { Vec::new() } else { self.cached_details(node, inode)?.xattrs.clone() };
        if xattrs.len() != inode.xattrs as usize || xattrs.len() >= XATTRS_MAX {
            return None;
        }
        match (xattrs.iter_mut().find(|(name, _)| *name == xattr.0), mode) {
            (Some(_), XattrMode::Create) | (None, XattrMode::Replace) => return None,
            (Some(old), _) => *old = xattr,
            (None, _) => xattrs.push(xattr),
        }
        let inode = tree.attributes_mut(lin)?;
        inode.xattrs = u32::try_from(xattrs.len()).ok()?;
        inode.ctime = now;
        // The cache refuses an entry that is too large, and must not keep the old one then.
        self.details.remove(&node);
        self.details.insert(node, (self.version(inode), Arc::new(Details { xattrs, ..Details::default() })));
        Some(vec![lin])
    }
}
