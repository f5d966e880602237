//! `stat`, `chmod`, `chown`, `utimensat`, `truncate` and `readlink`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use client::{ClientError, Inode, Parts};
use futures::future::BoxFuture;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use rustix::io::Errno;
use types::{
    Acl, AttributeChanges, Attributes, Change, Credentials, Device, FileKind, FileOwner, Headroom, Lin, NAME_CHARGE,
    Revision, SPARSE_SIZE_MIN, without_set_id,
};

use crate::cache::Stamp;
use crate::file::Pending;
use crate::session::Tenure;
use crate::{FileHandle, Node, Result, Vfs, View};

pub const SET_GID: u32 = 0o2000;
pub const SET_ID: u32 = 0o6000;

const DETAILS_CACHE_BYTES: u64 = 16 << 20;

/// The attributes of an inode, including the effect of this client's uncommitted changes.
#[derive(Clone, Debug)]
pub struct Stat {
    /// The inode.
    pub node: Node,
    /// Its attributes.
    pub attributes: Attributes,
    /// The device number of a character or block device.
    pub device: Option<Device>,
    /// Whether data that was cached earlier is still valid.
    pub version: Version,
}

/// Changes whenever an inode may have changed, other than by this client's writes under a lease, which keep its caches current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    revision: Revision,
    /// How often a change that the client had cached has failed to commit, which leaves the revision as it was.
    discards: u64,
}

impl Version {
    /// Returns whether this is `other`, or the version of a later revision with no discard in between.
    pub(crate) fn is_at_least(self, other: Self) -> bool {
        self.discards == other.discards && self.revision >= other.revision
    }

    /// Returns the version of another revision.
    pub(crate) const fn at(self, revision: Revision) -> Self {
        Self { revision, ..self }
    }
}

/// Records that `bytes` were written to a file that already has its new size. They may all have filled holes.
pub fn allocate(file: &mut Attributes, bytes: u64) {
    let allocated = file.allocated.saturating_add(bytes).min(file.size);
    file.allocated = if file.size <= SPARSE_SIZE_MIN { file.size } else { allocated };
}

/// What an inode has besides its attributes and data.
#[derive(Debug, Default)]
pub struct Details {
    pub xattrs: Vec<(Bytes, Bytes)>,
    pub target: Bytes,
    pub device: Option<Device>,
}

/// Decodes the ACL that is stored in the extended attribute `name`.
pub fn acl_among(xattrs: &[(Bytes, Bytes)], name: &[u8]) -> Option<Acl> {
    xattrs.iter().find(|(key, _)| key == name).and_then(|(_, value)| Acl::decode(value))
}

pub type DetailsCache = Cache<Node, (Version, Arc<Details>), DetailsSize>;

#[derive(Clone)]
pub struct DetailsSize;

impl Weighter<Node, (Version, Arc<Details>)> for DetailsSize {
    fn weight(&self, _: &Node, (_, details): &(Version, Arc<Details>)) -> u64 {
        const OVERHEAD_BYTES: usize = 256;
        let xattrs: usize = details.xattrs.iter().map(|xattr| size_of_val(xattr) + xattr.0.len() + xattr.1.len()).sum();
        (OVERHEAD_BYTES + xattrs + details.target.len()) as u64
    }
}

pub fn details_cache() -> DetailsCache {
    Cache::with_weighter(4096, DETAILS_CACHE_BYTES, DetailsSize)
}

impl Vfs {
    /// Returns the attributes of an inode. Without a lease, they may be [`crate::CACHE_TTL`] old.
    ///
    /// # Errors
    /// `ESTALE` if the inode or its snapshot has been deleted.
    #[runtime::boxed]
    pub async fn stat(&self, node: Node) -> Result<Stat> {
        // Sampled first: if write-back completes during the request, the response may predate it.
        let pending = self.open_file(node).and_then(|file| file.pending());
        self.stat_after(pending, node, self.attributes(node).await?).await
    }

    /// Like [`Self::stat_of`], with the effect of buffered writes.
    pub(crate) async fn stat_after(&self, writes: Option<Pending>, node: Node, committed: Attributes) -> Result<Stat> {
        let mut stat = self.stat_of(node, committed).await?;
        writes.inspect(|writes| writes.apply_to(&mut stat.attributes));
        Ok(stat)
    }

    pub(crate) async fn stat_of(&self, node: Node, mut attributes: Attributes) -> Result<Stat> {
        let device = if attributes.kind.is_device() { self.details(node, &attributes).await?.device } else { None };
        if node.view == View::SnapshotList {
            attributes = Attributes { mode: 0o555, nlink: 2, size: 0, ..attributes };
        }
        Ok(Stat { node, version: self.version(&attributes), attributes, device })
    }

    pub(crate) fn version(&self, attributes: &Attributes) -> Version {
        Version { revision: attributes.revision, discards: self.discards.load(Ordering::SeqCst) }
    }

    /// Changes the version of all inodes.
    pub(crate) fn discard_cached_data(&self) {
        self.discards.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn leased_attributes(&self, node: Node) -> Option<Attributes> {
        self.leases()?.tree.attributes(node.writable().ok()?).cloned()
    }

    pub(crate) fn cached_attributes(&self, node: Node) -> Option<Attributes> {
        self.leased_attributes(node).or_else(|| self.attributes.get(node))
    }

    /// Returns attributes without the effect of buffered writes.
    pub(crate) async fn attributes(&self, node: Node) -> Result<Attributes> {
        match self.cached_attributes(node) {
            Some(attributes) => Ok(attributes),
            // `ls -l` must not cost the writers in the subdirectories their leases. A gateway takes no leases, and its clients
            // validate their cached names by a directory's times.
            None if node.view == View::Head && self.front_end.strongest_lease().is_some() => {
                Ok(self.fetch_inode_with(node, Box::pin(self.client.describe_committed(node.lin))).await?.attributes)
            }
            None => Ok(self.fetch_inode(node, false).await?.attributes),
        }
    }

    /// Like [`Self::attributes`], but never out of date.
    pub(crate) async fn current_attributes(&self, node: Node) -> Result<Attributes> {
        match self.leased_attributes(node) {
            Some(attributes) => Ok(attributes),
            None => Ok(self.fetch_inode(node, false).await?.attributes),
        }
    }

    /// Fetches and caches an inode with its extended attributes, which permission checks usually need next.
    pub(crate) async fn fetch_inode(&self, node: Node, with_content: bool) -> Result<Inode> {
        let parts = Parts { xattrs: true, content: with_content };
        self.fetch_inode_with(node, self.client.describe(node.lin, parts, node.snapshot())).await
    }

    async fn fetch_inode_with(&self, node: Node, describe: BoxFuture<'_, Result<Inode, ClientError>>) -> Result<Inode> {
        self.drain_changes_to(node.lin).await?;
        let stamp = self.attributes.stamp();
        let extents_stamp = self.stamp_extents(node.lin);
        let mut inode = describe.await?;
        let Some(current) = self.remember(node, &inode.attributes, stamp) else { return Ok(inode) };
        inode.attributes = current;
        let version = self.version(&inode.attributes);
        if inode.attributes.xattrs > 0 || !matches!(inode.attributes.kind, FileKind::File | FileKind::Directory) {
            self.remember_details(node, version, &inode, stamp);
        }
        if let Some(content) = &inode.content {
            self.extents.learn_content(node, version, content, extents_stamp);
        }
        Ok(inode)
    }

    /// Caches attributes that were requested at `sent`, and returns the current ones. Returns `None` if they are too old
    /// to be cached, or if a local change or a newer response may have overtaken them.
    pub(crate) fn remember(&self, node: Node, attributes: &Attributes, sent: Stamp) -> Option<Attributes> {
        let mut local = self.local.lock();
        if !self.attributes.is_fresh(node.lin, sent) || local.log.pending(node.lin).is_some() {
            self.attributes.supersede(node, attributes);
            return None;
        }
        let is_covered = node.view == View::Head && local.tree.learn_attributes(attributes, sent);
        if is_covered {
            // The lease can end at any moment, and must not uncover what was cached before it began.
            self.attributes.supersede(node, attributes);
        }
        drop(local);
        if let Some(leased) = self.leased_attributes(node).filter(|_| is_covered) {
            return Some(leased);
        }
        self.attributes.insert(node, sent, attributes.clone()).then(|| attributes.clone())
    }

    /// Caches the details of an inode whose attributes [`Self::remember`] has accepted.
    pub(crate) fn remember_details(&self, node: Node, version: Version, inode: &Inode, sent: Stamp) {
        let details = Details { xattrs: inode.xattrs.clone(), target: inode.target.clone(), device: inode.device };
        // A logged extended attribute leaves the version as it is, so none may come between the check and the insertion.
        let _local = self.local.lock();
        if self.attributes.is_fresh(node.lin, sent) {
            self.details.insert(node, (version, Arc::new(details)));
        }
    }

    /// Discards the cached attributes of an inode.
    pub(crate) fn invalidate_attributes(&self, lin: Lin) {
        let mut local = self.local.lock();
        local.tree.forget_attributes(lin);
        self.attributes.invalidate(lin);
    }

    /// Discards the cached attributes and extents of an inode.
    pub(crate) fn invalidate(&self, lin: Lin) {
        self.invalidate_attributes(lin);
        self.extents.remove(Node::head(lin));
    }

    pub(crate) fn cached_details(&self, node: Node, attributes: &Attributes) -> Option<Arc<Details>> {
        self.details.get(&node).filter(|(version, _)| *version == self.version(attributes)).map(|(_, details)| details)
    }

    async fn details(&self, node: Node, attributes: &Attributes) -> Result<Arc<Details>> {
        let Some(cached) = self.cached_details(node, attributes) else { return self.fetch_details(node).await };
        Ok(cached)
    }

    pub(crate) async fn fetch_details(&self, node: Node) -> Result<Arc<Details>> {
        let Inode { xattrs, target, device, .. } = self.fetch_inode(node, false).await?;
        Ok(Arc::new(Details { xattrs, target, device }))
    }

    /// Changes mode, owner, size or times. A new mode also updates the file's ACL.
    ///
    /// # Errors
    /// `EROFS` in a snapshot; `EDQUOT` or `EFBIG` for a size or owner that exceeds a limit.
    #[runtime::boxed]
    pub async fn set_attributes(&self, node: Node, changes: AttributeChanges) -> Result<Stat> {
        self.change_attributes(node, None, changes).await
    }

    /// Like [`Self::set_attributes`], through an open file (`ftruncate(2)`).
    ///
    /// # Errors
    /// Also `EIO` if a lock acquired through the handle has been lost.
    pub async fn set_attributes_through(&self, handle: &FileHandle, changes: AttributeChanges) -> Result<Stat> {
        self.change_attributes(handle.node(), Some(handle), changes).await
    }

    async fn change_attributes(
        &self,
        node: Node,
        handle: Option<&FileHandle>,
        changes: AttributeChanges,
    ) -> Result<Stat> {
        let lin = node.writable()?;
        let tenure = handle.map_or_else(|| self.tenure(), |handle| self.tenure_of(handle));
        self.resume_cached_writes(lin).await;
        handle.map_or(Ok(()), |handle| self.check_locks(handle).and(self.check_client_cache(handle)))?;
        if handle.is_none() && changes.size.is_some() {
            self.check_may_overwrite(lin).await?;
        }
        // A later write-back would otherwise undo a truncation or overwrite the new mtime.
        self.write_back_node(node).await;
        let changes_acl = match changes.mode {
            Some(mode) => self.access_acl(node).await?.is_some_and(|acl| acl.mode() != mode & 0o777),
            None => false,
        };
        let is_emptied = changes.size == Some(0);
        // The cluster updates the ACL, because the cached one may have entries that another client has just removed.
        let logged = if changes_acl { None } else { self.log_attributes(lin, tenure, changes.clone()).await };
        let attributes = match logged {
            Some(logged) => Some(logged),
            None => Box::pin(self.commit_attributes(lin, tenure, &changes)).await?,
        };
        if is_emptied {
            self.local.lock().losses.forget(lin);
        }
        if let Some(attributes) = attributes { self.stat_of(node, attributes).await } else { self.stat(node).await }
    }

    pub(crate) async fn log_attributes(
        &self,
        lin: Lin,
        tenure: Tenure,
        changes: AttributeChanges,
    ) -> Option<Attributes> {
        let current = self.own(lin).await?;
        let owner = FileOwner { uid: changes.uid.unwrap_or(current.uid), gid: changes.gid.unwrap_or(current.gid) };
        let names = u64::from(current.nlink.saturating_sub(1)) * NAME_CHARGE;
        let bytes = if current.kind == FileKind::Directory { 0 } else { current.size + names };
        let changes_owner = owner != current.owner();
        // The charge for extended attributes is not known here.
        if changes_owner && (current.xattrs > 0 || !self.reserve(lin, owner, Headroom { bytes, inodes: 1 }).await) {
            return None;
        }
        // Windows sets the size of a copy before it writes the data.
        if let Some(bytes) = changes.size.filter(|size| *size > 0) {
            let may_extend = self.is_smb_server() && current.size == 0;
            (may_extend && self.reserve(lin, owner, Headroom { bytes, inodes: 0 }).await).then_some(())?;
        }
        // Checked last, because the lease may belong to a session that has just replaced the one with the locks.
        self.check_tenure(tenure).ok()?;
        let is_emptied = changes.size.is_some();
        let attributes = self.log_change(&Change::SetAttributes { lin, changes })?.attributes?;
        if is_emptied {
            self.extents.clear(lin, self.version(&attributes));
        }
        Some(attributes)
    }

    /// Returns the new attributes, if the cluster's response has all of them.
    async fn commit_attributes(
        &self,
        lin: Lin,
        tenure: Tenure,
        changes: &AttributeChanges,
    ) -> Result<Option<Attributes>> {
        let commit = |session: client::Session| async move {
            match changes.clone() {
                AttributeChanges { size: Some(size), mode: None, uid: None, gid: None, atime: None, mtime: None } => {
                    // Unlike a plain attribute change, this also frees a block of which little remains.
                    session.truncate(lin, size).await.map(|()| None)
                }
                changes => {
                    session.execute_on_inode("set attributes", Change::SetAttributes { lin, changes }).await.map(Some)
                }
            }
        };
        let result = self.within(tenure, commit).await;
        self.invalidate(lin);
        // The result of a change lacks the holes of a file whose inode does not count them.
        Ok(result?.filter(|attributes| attributes.size <= SPARSE_SIZE_MIN))
    }

    /// Like [`Self::set_attributes`], but may add the change to the file's buffered writes. Without an exclusive lease, `tar`,
    /// `cp -p` and similar programs then need one commit for data, times, owner and mode.
    ///
    /// # Errors
    /// As [`Self::set_attributes`].
    pub async fn set_attributes_buffered(&self, node: Node, changes: AttributeChanges) -> Result<Stat> {
        let is_buffered = self.buffer_attributes(node, &changes);
        if is_buffered { self.stat(node).await } else { self.set_attributes(node, changes).await }
    }

    /// Buffers a change if it cannot fail and commutes with writes. Returns whether it did.
    fn buffer_attributes(&self, node: Node, changes: &AttributeChanges) -> bool {
        let Some(file) = self.open_file(node) else { return false };
        let Some(current) = self.cached_attributes(node) else { return false };
        let mode = changes.mode.map(|mode| mode & 0o7777);
        changes.size.is_none()
            && self.stopped_by().is_none()
            && self.credentials().is_none_or(|who| who.owns(&current))
            && changes.uid.is_none_or(|uid| uid == current.uid)
            && changes.gid.is_none_or(|gid| gid == current.gid)
            && (current.mode | mode.unwrap_or(0)) & SET_ID == 0
            // An ACL or a capability would have to change too.
            && current.xattrs == 0
            && file.buffer_attributes(&AttributeChanges { mode, uid: None, gid: None, ..changes.clone() }, self.now())
    }

    /// Clears a file's set-ID bits, before a process without `CAP_FSETID` changes its data. Returns whether it had any.
    ///
    /// # Errors
    /// As [`Self::set_attributes`].
    pub async fn clear_set_id(&self, node: Node, by: impl FnOnce() -> Credentials) -> Result<bool> {
        let Attributes { mode: current, gid, .. } = self.attributes(node).await?;
        let mut mode = without_set_id(current);
        // Without group execute permission, Linux leaves this bit to the members of the group.
        if mode & SET_GID != 0 && !by().is_in_group(gid) {
            mode &= !SET_GID;
        }
        if mode != current {
            let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
            self.set_attributes(node, changes).await?;
        }
        Ok(mode != current)
    }

    /// Returns the target of a symbolic link.
    ///
    /// # Errors
    /// `EINVAL` for any other file type.
    pub async fn read_link(&self, node: Node) -> Result<Bytes> {
        let attributes = self.attributes(node).await?;
        if attributes.kind != FileKind::Symlink {
            return Err(Errno::INVAL.into());
        }
        Ok(self.details(node, &attributes).await?.target.clone())
    }
}
