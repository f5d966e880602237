//! What a new file takes from its directory. The cluster stores inodes as they are sent, so their creator applies it.

use bytes::Bytes;
use types::{Acl, FileKind, Lin, NewInode};

use crate::{Client, ClientError, Inode, Parts};

const SET_GID: u32 = 0o2000;

/// The default ACL of a directory, and its group if it has the set-group-ID bit.
#[derive(Clone, Debug, Default)]
pub struct Inheritance {
    default: Option<Bytes>,
    gid: Option<u32>,
}

impl Inheritance {
    /// Reads what a directory passes on.
    pub async fn read(client: &Client, directory: Lin) -> Result<Self, ClientError> {
        let parts = Parts { xattrs: true, content: false };
        Ok(Self::of(&client.describe(directory, parts, None).await?))
    }

    /// Returns what a directory passes on. It must have been described with its extended attributes.
    pub fn of(Inode { attributes, xattrs, .. }: &Inode) -> Self {
        Self {
            default: xattrs.iter().find(|(name, _)| name == Acl::DEFAULT).map(|(_, value)| value.clone()),
            gid: (attributes.mode & SET_GID != 0).then_some(attributes.gid),
        }
    }

    /// Returns whether the directory has a default ACL.
    pub const fn has_default_acl(&self) -> bool {
        self.default.is_some()
    }

    /// Returns whether a copy inherits. It keeps the source's permissions if that has an ACL, or the directory no default one.
    pub fn applies_to_copy(&self, source: &NewInode) -> bool {
        self.has_default_acl() && source.xattrs.iter().all(|(name, _)| name != Acl::ACCESS && name != Acl::DEFAULT)
    }

    /// Gives a copy what it inherits, and returns what it passes on to its own entries.
    #[expect(clippy::return_self_not_must_use, reason = "a file passes nothing on")]
    pub fn apply_to_copy(&self, source: &mut NewInode) -> Self {
        if !self.applies_to_copy(source) {
            return Self::default();
        }
        self.apply(source);
        self.clone()
    }

    /// Gives a new inode what it inherits. Its mode is taken to be reduced by a umask.
    pub fn apply(&self, inode: &mut NewInode) {
        if self.has_default_acl() && inode.kind != FileKind::Symlink {
            inode.mode = Acl::without_umask(inode.mode);
        }
        self.apply_within_mode(inode);
    }

    /// Like [`Self::apply`], for a mode that limits the inherited permissions.
    pub fn apply_within_mode(&self, inode: &mut NewInode) {
        let is_directory = inode.kind == FileKind::Directory;
        if let Some(gid) = self.gid {
            // A program must not run with a group that it was not meant for.
            let kept = if gid == inode.gid { inode.mode } else { inode.mode & !SET_GID };
            inode.mode = if is_directory { kept | SET_GID } else { kept };
            inode.gid = gid;
        }
        let default = self.default.as_ref().filter(|_| inode.kind != FileKind::Symlink);
        let Some(acl) = default.and_then(|value| Acl::decode(value)) else { return };
        inode.mode &= acl.mode() | !0o777;
        if !acl.is_minimal() {
            inode.xattrs.push((Bytes::from_static(Acl::ACCESS), acl.clone().with_mode(inode.mode).encode()));
        }
        if is_directory {
            inode.xattrs.push((Bytes::from_static(Acl::DEFAULT), acl.encode()));
        }
    }
}
