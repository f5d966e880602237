//! Samba's Windows ACL, which a file server's mounts keep in agreement with the POSIX ACLs.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use rustix::io::Errno;
use types::{Acl, AttributeChanges, Attributes, Change, FileKind, Lin, XattrMode};
use wire::v1;

use crate::attributes::acl_among;
use crate::{Node, Result, Vfs};

/// The extended attribute in which Samba keeps a Windows ACL.
pub const WINDOWS_ACL: &[u8] = b"security.NTACL";
/// How many IDs the cluster resolves in one request.
const RESOLVED_IDS_MAX: usize = 1000;
const ACTION: &str = "set the ACL";

/// Everything that decides who may access an inode.
#[derive(Clone, Debug)]
pub struct FileAcls {
    /// Whether it is a directory.
    pub is_directory: bool,
    /// Its permission bits, with the set-ID and sticky bits.
    pub mode: u32,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its access ACL, or the one that its mode expresses.
    pub access: Acl,
    /// The default ACL of a directory.
    pub default: Option<Acl>,
    /// The stored value of [`WINDOWS_ACL`], which may be out of date.
    pub windows: Option<Bytes>,
}

/// The POSIX ACLs that enforce a Windows ACL.
#[derive(Clone, Debug)]
pub struct AclUpdate {
    /// The access ACL, which also gives the permission bits.
    pub access: Acl,
    /// The default ACL. `None` removes it.
    pub default: Option<Acl>,
    /// Whether inheritance is disabled. The inode then stops following an access list, even if its entries stay the same.
    pub is_protected: bool,
}

/// Translates between values of [`WINDOWS_ACL`] and POSIX ACLs.
pub trait WindowsAcls: Send + Sync {
    /// Returns the value to show for an inode, or `None` if it would be too large.
    fn show(&self, file: &FileAcls) -> Option<Vec<u8>>;

    /// Returns the IDs in a new value that could be those of users or of groups.
    fn ambiguous_ids(&self, file: &FileAcls, value: &[u8]) -> Vec<u32>;

    /// Asks the domain which of the IDs that a value denies are no groups. Unlike the cluster's copy of its accounts, the domain
    /// can tell a deleted account from a new group. Returns none if it does not answer.
    fn denied_users<'a>(&'a self, value: &'a [u8]) -> BoxFuture<'a, Vec<u32>>;

    /// Returns the ACLs for a new value, or `None` if it changes nothing. `users` are the ambiguous IDs that belong to users.
    ///
    /// # Errors
    /// The reason why the value cannot be enforced.
    fn translate(&self, file: &FileAcls, value: &[u8], users: &[u32]) -> Result<Option<AclUpdate>, String>;
}

impl Vfs {
    /// Sets the translator that [`Self::windows_acl`] and [`Self::set_windows_acl`] use.
    pub fn translate_windows_acls(&self, translator: Arc<dyn WindowsAcls>) {
        *self.windows_acls.lock() = Some(translator);
    }

    fn translator(&self) -> Result<Arc<dyn WindowsAcls>> {
        Ok(self.windows_acls.lock().clone().ok_or(Errno::OPNOTSUPP)?)
    }

    async fn acls(&self, node: Node, attributes: &Attributes) -> Result<FileAcls> {
        let details = self.xattrs_of(node, true).await?;
        let xattrs = details.as_ref().map(|details| details.xattrs.as_slice()).unwrap_or_default();
        let is_directory = attributes.kind == FileKind::Directory;
        Ok(FileAcls {
            is_directory,
            mode: attributes.mode & 0o7777,
            uid: attributes.uid,
            gid: attributes.gid,
            access: self.expand(acl_among(xattrs, Acl::ACCESS).unwrap_or_else(|| Acl::of_mode(attributes.mode))),
            default: acl_among(xattrs, Acl::DEFAULT).filter(|_| is_directory).map(|acl| self.expand(acl)),
            windows: xattrs.iter().find(|(name, _)| name == WINDOWS_ACL).map(|(_, value)| value.clone()),
        })
    }

    /// Returns the Windows ACL that describes an inode's permissions.
    ///
    /// # Errors
    /// `ESTALE` if the inode has been deleted; `E2BIG` for an ACL with thousands of entries; `EOPNOTSUPP` without a translator.
    pub async fn windows_acl(&self, node: Node) -> Result<Bytes> {
        let attributes = self.stat(node).await?.attributes;
        let file = self.acls(node, &attributes).await?;
        Ok(self.translator()?.show(&file).ok_or(Errno::TOOBIG)?.into())
    }

    /// Returns the Windows ACL of a directory that only root may use.
    ///
    /// # Errors
    /// `EOPNOTSUPP` without a translator.
    pub fn closed_windows_acl(&self) -> Result<Bytes> {
        let mode = 0o700;
        let access = Acl::of_mode(mode);
        let file = FileAcls { is_directory: true, mode, uid: 0, gid: 0, access, default: None, windows: None };
        Ok(self.translator()?.show(&file).ok_or(Errno::TOOBIG)?.into())
    }

    /// Stores a Windows ACL, with the POSIX ACLs and the mode that enforce it.
    ///
    /// # Errors
    /// `EINVAL` if it cannot be enforced, which changes nothing. The reason is logged.
    pub async fn set_windows_acl(&self, node: Node, value: Bytes) -> Result<()> {
        let lin = node.writable()?;
        let translator = self.translator()?;
        // A change of the mode may be buffered.
        self.write_back_node(node).await;
        let attributes = self.current_attributes(node).await?;
        let file = self.acls(node, &attributes).await?;
        let mut users = self.users_among(&translator.ambiguous_ids(&file, &value)).await?;
        let mut translated = translator.translate(&file, &value, &users);
        if translated.is_err() {
            users.extend(translator.denied_users(&value).await);
            translated = translator.translate(&file, &value, &users);
        }
        let update = translated.map_err(|reason| {
            tracing::warn!(lin = lin.0, "refused a Windows ACL, because {reason}");
            Errno::INVAL
        })?;
        let Some(mut update) = update else { return Ok(()) };
        if !update.is_protected {
            self.keep_equivalent(node, Acl::ACCESS, &mut update.access).await?;
            if let Some(default) = &mut update.default {
                self.keep_equivalent(node, Acl::DEFAULT, default).await?;
            }
        }
        self.store_acls(lin, &file, &update, value).await
    }

    /// Replaces a new ACL by the stored one if that follows an access list, and grants the same at the moment.
    async fn keep_equivalent(&self, node: Node, name: &[u8], new: &mut Acl) -> Result<()> {
        if let Some(stored) = self.stored_acl(node, name).await?.filter(|stored| stored.alias().is_some())
            && self.expand(stored.clone()).grants(stored.mode()) == new.grants(new.mode())
        {
            *new = stored;
        }
        Ok(())
    }

    async fn users_among(&self, ids: &[u32]) -> Result<Vec<u32>> {
        let mut users = Vec::new();
        for ids in ids.chunks(RESOLVED_IDS_MAX) {
            let request = v1::ResolveRequest { uids: ids.to_vec(), ..v1::ResolveRequest::default() };
            users.extend(Box::pin(self.client.resolve_accounts(request)).await?.users.iter().map(|user| user.id));
        }
        Ok(users)
    }

    /// The mode comes last and only after the rest, because its group bits would widen the old ACL. Until then the stored Windows
    /// ACL does not agree with the inode, and is not shown.
    async fn store_acls(&self, lin: Lin, file: &FileAcls, update: &AclUpdate, value: Bytes) -> Result<()> {
        let set = |name, value| Change::SetXattr { lin, name: Bytes::from_static(name), value, mode: XattrMode::Any };
        let default = match &update.default {
            Some(acl) => Some(set(Acl::DEFAULT, acl.encode())),
            None => file.default.as_ref().map(|_| Change::RemoveXattr { lin, name: Bytes::from_static(Acl::DEFAULT) }),
        };
        let access = set(Acl::ACCESS, update.access.encode());
        let mut unlogged = Vec::new();
        for change in [access, set(WINDOWS_ACL, value)].into_iter().chain(default) {
            if !unlogged.is_empty() || self.log_xattr(&change).await.is_none() {
                unlogged.push(change);
            }
        }
        if !unlogged.is_empty() {
            self.commit_acls(lin, &unlogged).await?;
        }
        let mode = file.mode & !0o777 | update.access.mode();
        if mode != file.mode {
            let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
            if self.log_attributes(lin, self.tenure(), changes.clone()).await.is_none() {
                self.commit_acls(lin, &[Change::SetAttributes { lin, changes }]).await?;
            }
        }
        Ok(())
    }

    async fn commit_acls(&self, lin: Lin, changes: &[Change]) -> Result<()> {
        let result = self.after_log(|session| async move { session.execute_all(ACTION, changes.to_vec()).await }).await;
        self.invalidate_attributes(lin);
        result.map(drop)
    }
}
