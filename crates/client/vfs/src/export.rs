//! Working inside an export, where the cluster checks every request against the current [`Requester`].

use client::Attachment;
use rustix::io::Errno;
use types::{Acl, Attributes, Credentials, Lin, Permissions};
use wire::Requester;

use crate::attributes::acl_among;
use crate::{Node, Result, Vfs};

impl Vfs {
    /// Returns the root directory: that of the export, if the client is attached to one.
    pub fn root(&self) -> Lin {
        self.client.root_directory()
    }

    /// Returns the name of the export that the client is attached to.
    pub fn export(&self) -> Option<&str> {
        self.client.attachment().map(|attached| attached.name.as_str())
    }

    /// Returns whether the cluster takes all requests for those of one account. The host knows nothing of that account, so the
    /// front end must leave permission checks to [`Self::check_open`], [`Self::check_access`] and the cluster.
    pub fn is_pinned(&self) -> bool {
        self.client.attachment().is_some_and(Attachment::is_pinned)
    }

    /// Returns whether the client has been pinned since it attached. It learns that within a second.
    pub fn is_newly_pinned(&self) -> bool {
        !self.is_pinned() && self.local.lock().attachment.as_ref().is_some_and(Attachment::is_pinned)
    }

    /// Answers `access(2)` for the current task.
    ///
    /// # Errors
    /// `EACCES`.
    pub async fn check_access(&self, node: Node, wanted: Permissions) -> Result<()> {
        let Some(who) = self.credentials() else { return Ok(()) };
        Box::pin(self.check_limit(node, wanted)).await?;
        Box::pin(self.check_pinned(node, &who, wanted)).await
    }

    async fn check_pinned(&self, node: Node, who: &Credentials, wanted: Permissions) -> Result<()> {
        if self.allows(node, who, wanted).await? {
            return Ok(());
        }
        // The account may have just joined a group, or the file's permissions may have changed.
        let export = Box::pin(self.client.current_attachment()).await?;
        let who = export.map_or_else(|| who.clone(), |export| export.effective(who.clone()));
        self.current_attributes(node).await?;
        if self.allows(node, &who, wanted).await? { Ok(()) } else { Err(Errno::ACCESS.into()) }
    }

    async fn allows(&self, node: Node, who: &Credentials, wanted: Permissions) -> Result<bool> {
        let file = self.stat(node).await?.attributes;
        Ok(who.may(&file, self.access_acl(node).await?.as_ref(), wanted))
    }

    /// Predicts whether the cluster will allow reads or writes of a file, so that `open(2)` can fail instead. The front end's
    /// own check knows nothing of squashing, and cached data or buffered writes would hide the cluster's.
    ///
    /// # Errors
    /// `EACCES`, or `EROFS` if the export has become read-only.
    pub async fn check_open(&self, node: Node, wanted: Permissions) -> Result<()> {
        let Some(Requester { credentials, .. }) = Requester::confining() else { return Ok(()) };
        Box::pin(self.check_limit(node, wanted)).await?;
        // A lease that was granted just after a change to the export comes with the settings of the last poll.
        let known = self.leases().and_then(|local| {
            let is_current = !wanted.contains(Permissions::WRITE) || local.tree.owned(node.lin).is_some();
            local.attachment.clone().filter(|_| is_current && local.tree.covered(node.lin).is_some())
        });
        if let Some(export) = known
            && self.check_open_in(&export, &credentials, node, wanted).await.is_ok()
        {
            return Ok(());
        }
        let Some(export) = Box::pin(self.client.current_attachment()).await? else { return Ok(()) };
        self.check_open_in(&export, &credentials, node, wanted).await
    }

    async fn check_open_in(
        &self,
        export: &Attachment,
        credentials: &Credentials,
        node: Node,
        wanted: Permissions,
    ) -> Result<()> {
        if export.read_only && wanted.contains(Permissions::WRITE) {
            return Err(Errno::ROFS.into());
        }
        if export.blocks(credentials) {
            return Err(Errno::ACCESS.into());
        }
        let effective = export.effective(credentials.clone());
        if self.is_pinned() {
            return Box::pin(self.check_pinned(node, &effective, wanted)).await;
        }
        if effective == *credentials {
            return Ok(());
        }
        let file = self.current_attributes(node).await?;
        let acl = self.access_acl(node).await?;
        let granted = effective.data_permissions(&file, acl.as_ref());
        if granted.contains(wanted) { Ok(()) } else { Err(Errno::ACCESS.into()) }
    }

    /// Fails with `EACCES` if the current task's user is known to be blocked. The cluster would refuse that user's logged
    /// changes, which would then have to be rescued.
    pub(crate) fn ensure_unblocked(&self) -> Result<()> {
        let Some(Requester { credentials, .. }) = Requester::confining() else { return Ok(()) };
        let blocks_user = |export: &Attachment| export.blocks(&credentials);
        // The settings are current only while the leases are being renewed. Nothing is logged otherwise.
        let is_blocked = self.leases().is_some_and(|local| local.attachment.as_ref().is_some_and(blocks_user));
        if is_blocked { Err(Errno::ACCESS.into()) } else { Ok(()) }
    }

    /// Returns the credentials that the cluster checks the current task's requests against, or `None` if they are unrestricted.
    pub(crate) fn credentials(&self) -> Option<Credentials> {
        let current = Requester::confining().and_then(|requester| {
            self.local.lock().attachment.as_ref().map(|export| export.effective(requester.credentials))
        });
        current.or_else(|| self.client.credentials())
    }

    /// Returns whether the cluster would grant the current task permissions on an inode. What is done under a lease is checked
    /// here, and left to the cluster if the answer is no.
    pub(crate) async fn is_permitted(&self, lin: Lin, wanted: Permissions) -> bool {
        let Some(who) = self.credentials() else { return true };
        if self.ensure_unblocked().is_err() || !self.is_listed(&who, wanted).await {
            return false;
        }
        let node = Node::head(lin);
        let Ok(attributes) = self.current_attributes(node).await else { return false };
        self.access_acl(node).await.is_ok_and(|acl| who.may(&attributes, acl.as_ref(), wanted))
    }

    /// Returns an inode's access ACL, or `None` if it is not cached.
    pub(crate) fn cached_acl(&self, inode: &Attributes) -> Option<Option<Acl>> {
        if inode.xattrs == 0 {
            return Some(None);
        }
        let details = self.cached_details(Node::head(inode.lin), inode)?;
        Some(acl_among(&details.xattrs, Acl::ACCESS).map(|acl| self.expand(acl)))
    }
}
