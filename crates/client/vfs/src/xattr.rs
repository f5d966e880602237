//! Extended attributes, including those that store ACLs.
//!
//! Those of listed files are prefetched, because Samba reads them for each entry that it sends to a client. A listing alone fetches
//! nothing, because Samba also lists a directory to search it for a name.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use client::Parts;
use parking_lot::Mutex;
use rustix::io::Errno;
use types::{Acl, AttributeChanges, Attributes, Change, Credentials, FileKind, Lin, XattrMode};

use crate::attributes::{Details, SET_GID, acl_among};
use crate::{DirectoryEntry, Node, Result, Vfs, View};

/// The files in one request.
const GROUP_FILES: usize = 128;
const GROUPS_MAX: usize = 128;
/// Files with more extended attributes are left out, which bounds the size of a response.
const XATTRS_PER_FILE_MAX: u32 = 8;

impl Vfs {
    /// Returns the names and values of all extended attributes.
    ///
    /// # Errors
    /// `ESTALE` if the inode has been deleted.
    pub async fn list_xattrs(&self, node: Node) -> Result<Vec<(Bytes, Bytes)>> {
        let details = self.xattrs_of(node, false).await?;
        Ok(details.map(|details| details.xattrs.clone()).unwrap_or_default())
    }

    /// Returns `None` if there are none. `is_public` says that the caller needs only those that everybody may read.
    pub(crate) async fn xattrs_of(&self, node: Node, is_public: bool) -> Result<Option<Arc<Details>>> {
        let attributes = self.attributes(node).await?;
        if attributes.xattrs == 0 {
            return Ok(None);
        }
        if self.cached_details(node, &attributes).is_none() {
            Box::pin(self.prefetch_xattrs(node)).await;
        }
        // Whether they may be read in a snapshot also depends on today's permissions.
        let is_readable =
            |details: &Details| node.view == View::Head && self.would_fetch_the_same(&attributes, details);
        match self.cached_details(node, &attributes) {
            Some(details) if is_public || is_readable(&details) => Ok(Some(details)),
            _ => self.fetch_details(node).await.map(Some),
        }
    }

    /// The cache holds what some requester was allowed to see, which may be more or less than the current one is.
    fn would_fetch_the_same(&self, file: &Attributes, Details { xattrs, .. }: &Details) -> bool {
        let may_read_all = |who: Credentials| {
            let acl = acl_among(xattrs, Acl::ACCESS).map(|acl| self.expand(acl));
            xattrs.iter().all(|(name, _)| who.may_read_xattr(file, acl.as_ref(), name))
        };
        xattrs.len() == file.xattrs as usize && self.credentials().is_none_or(may_read_all)
    }

    /// Returns the value of an extended attribute, or `None` if it does not exist.
    ///
    /// # Errors
    /// `ESTALE` if the inode has been deleted.
    pub async fn find_xattr(&self, node: Node, name: &[u8]) -> Result<Option<Bytes>> {
        let is_public = name.starts_with(b"system.") || name.starts_with(b"security.");
        let Some(details) = self.xattrs_of(node, is_public).await? else { return Ok(None) };
        Ok(details.xattrs.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone()))
    }

    /// Returns an inode's access ACL, if it has one.
    ///
    /// # Errors
    /// `ESTALE` if the inode has been deleted.
    pub async fn access_acl(&self, node: Node) -> Result<Option<Acl>> {
        Ok(self.stored_acl(node, Acl::ACCESS).await?.map(|acl| self.expand(acl)))
    }

    /// Sets an extended attribute (`setxattr(2)`). Setting the access ACL also sets the permission bits.
    ///
    /// # Errors
    /// `EEXIST` or `ENODATA` according to `mode`; `EINVAL` for a malformed ACL; `E2BIG` above 64 KiB.
    #[runtime::boxed]
    pub async fn set_xattr(
        &self,
        node: Node,
        name: Bytes,
        value: Bytes,
        mode: XattrMode,
        by: &Credentials,
    ) -> Result<()> {
        let lin = node.writable()?;
        // A write drops `security.capability`, so earlier writes must commit first.
        self.write_back_node(node).await;
        if name == Acl::ACCESS {
            let acl = self.keep_alias(node, Acl::ACCESS, Acl::decode(&value).ok_or(Errno::INVAL)?).await?;
            return self.set_access_acl(lin, &acl, by).await;
        }
        let value = match Acl::decode(&value).filter(|_| name == Acl::DEFAULT) {
            Some(acl) => self.keep_alias(node, Acl::DEFAULT, acl).await?.encode(),
            None => value,
        };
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

    async fn set_access_acl(&self, lin: Lin, acl: &Acl, by: &Credentials) -> Result<()> {
        let node = Node::head(lin);
        let current = self.current_attributes(node).await?;
        let mut mode = current.mode & !0o777 | acl.mode();
        // As in `chmod(2)`.
        let by = self.credentials().filter(|_| self.is_pinned()).unwrap_or_else(|| by.clone());
        if !by.is_root() && !by.is_in_group(current.gid) {
            mode &= !SET_GID;
        }
        let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
        // `cp -a` and `tar --acls` set the mode of every file this way.
        if acl.is_minimal() && current.xattrs == 0 {
            return self.set_attributes(node, changes).await.map(drop);
        }
        self.store_xattr(lin, Acl::ACCESS, (!acl.is_minimal()).then(|| acl.encode())).await?;
        self.commit_xattr(lin, Change::SetAttributes { lin, changes }).await
    }

    /// Sets or removes an attribute regardless of whether it exists.
    async fn store_xattr(&self, lin: Lin, name: &[u8], value: Option<Bytes>) -> Result<()> {
        if value.is_none() && self.leased_attributes(Node::head(lin)).is_some_and(|inode| inode.xattrs == 0) {
            return Ok(());
        }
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
        if Box::pin(self.log_xattr(&change)).await.is_some() {
            return Ok(());
        }
        let result = self.commit(self.tenure(), "change an extended attribute", change).await;
        self.invalidate_attributes(lin);
        result.map(drop)
    }

    /// Remembers the files of a listing whose extended attributes are not cached. Reading those of a subdirectory could recall
    /// another client's lease.
    pub(crate) fn note_listed(&self, entries: &[DirectoryEntry]) {
        let is_wanted = |DirectoryEntry { node, attributes, .. }: &&DirectoryEntry| {
            attributes.kind == FileKind::File
                && (1..=XATTRS_PER_FILE_MAX).contains(&attributes.xattrs)
                && self.cached_details(*node, attributes).is_none()
        };
        if self.is_smb_server() {
            self.listed.add(&entries.iter().filter(is_wanted).map(|entry| entry.node).collect::<Vec<_>>());
        }
    }

    /// Caches the extended attributes of a listed file and of its neighbours. The caller's own request reports any error.
    async fn prefetch_xattrs(&self, file: Node) {
        let Some(group) = self.listed.take_group_of(file) else { return };
        let lins: Vec<_> = group.iter().map(|node| node.lin).collect();
        let stamp = self.attributes.stamp();
        let describe = self.client.describe_all(&lins, Parts { xattrs: true, content: false }, file.snapshot());
        for inode in Box::pin(describe).await.into_iter().flatten().flatten() {
            let node = Node { lin: inode.attributes.lin, ..file };
            if let Some(current) = self.remember(node, &inode.attributes, stamp) {
                self.remember_details(node, self.version(&current), &inode, stamp);
            }
        }
    }
}

/// Groups of neighbours from the latest listings, oldest first.
#[derive(Default)]
pub struct ListedFiles(Mutex<VecDeque<Vec<Node>>>);

impl ListedFiles {
    fn add(&self, files: &[Node]) {
        let mut groups = self.0.lock();
        groups.extend(files.chunks(GROUP_FILES).map(<[Node]>::to_vec));
        let excess = groups.len().saturating_sub(GROUPS_MAX);
        groups.drain(..excess);
    }

    fn take_group_of(&self, file: Node) -> Option<Vec<Node>> {
        let mut groups = self.0.lock();
        let index = groups.iter().rposition(|group| group.contains(&file))?;
        groups.remove(index)
    }
}
