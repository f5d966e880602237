//! What both directions of the translation share: access masks, and POSIX ACLs in a form that can be compared.

use std::collections::BTreeMap;

use types::{Acl, Grant, Permissions, Trustee};
use vfs::FileAcls;

pub const OBJECT_INHERIT: u8 = 0x01;
pub const CONTAINER_INHERIT: u8 = 0x02;
pub const NO_PROPAGATE: u8 = 0x04;
pub const INHERIT_ONLY: u8 = 0x08;
pub const INHERIT: u8 = OBJECT_INHERIT | CONTAINER_INHERIT;

/// `WRITE_DAC` and `WRITE_OWNER`.
pub const CHANGE_PERMISSIONS: u32 = 0x000c_0000;
/// `SYNCHRONIZE`, `READ_CONTROL` and `FILE_READ_ATTRIBUTES`, which POSIX gives to whoever can reach a file.
pub const INSPECT: u32 = 0x0012_0080;
/// `FILE_ADD_FILE`, `FILE_ADD_SUBDIRECTORY` and `SYNCHRONIZE`.
pub const CREATE_ENTRIES: u32 = 0x0010_0006;
pub const FULL_CONTROL: u32 = 0x001f_01ff;
const SET_GID: u32 = 0o2000;

/// The Windows rights that correspond to a POSIX permission.
struct Correspondence {
    permission: Permissions,
    /// Any of these needs the permission.
    data: u32,
    /// The permission allows all of these.
    all: u32,
}

const CORRESPONDENCES: [Correspondence; 3] = [
    Correspondence { permission: Permissions::READ, data: 0x01, all: 0x09 },
    // Whoever may write to a directory may delete what is in it.
    Correspondence { permission: Permissions::WRITE, data: 0x06, all: 0x0001_0156 },
    Correspondence { permission: Permissions::EXECUTE, data: 0x20, all: 0x20 },
];

/// Returns the rights that permissions allow, apart from [`INSPECT`].
pub fn mask_of(permissions: Permissions) -> u32 {
    CORRESPONDENCES.iter().filter(|one| permissions.contains(one.permission)).fold(0, |mask, one| mask | one.all)
}

/// Returns the permissions that rights need.
pub fn permissions_of(mask: u32) -> Permissions {
    CORRESPONDENCES.iter().filter(|one| mask & one.data != 0).fold(Permissions::NONE, |all, one| all | one.permission)
}

/// Replaces `GENERIC_ALL`, `GENERIC_EXECUTE`, `GENERIC_WRITE` and `GENERIC_READ` with the rights that they mean for files.
pub fn specific(mask: u32) -> u32 {
    let meanings = [FULL_CONTROL, 0x0012_00a0, 0x0012_0116, 0x0012_0089];
    let generic = (28..32_u32).zip(meanings).filter(|(bit, _)| mask & (1_u32 << *bit) != 0);
    generic.fold(mask & 0x0fff_ffff, |all, (_, meaning)| all | meaning)
}

pub const fn without(permissions: Permissions, removed: Permissions) -> Permissions {
    Permissions::of_bits(permissions.bits() & !removed.bits())
}

pub const fn is_group(trustee: Trustee) -> bool {
    matches!(trustee, Trustee::OwningGroup | Trustee::Group(_))
}

/// The effective entries of a POSIX ACL, with one for each person or group. Those of a regular file lack execute permission,
/// because an SMB client may run whatever it can read.
pub type Rights = BTreeMap<Trustee, Permissions>;

pub fn granted(rights: &Rights, trustee: Trustee) -> Permissions {
    rights.get(&trustee).copied().unwrap_or(Permissions::NONE)
}

/// One of an inode's two POSIX ACLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Access,
    Default,
}

impl Scope {
    /// Returns the trustee that stands for the owning group. That of future files is known only in a set-group-ID directory.
    pub fn owning_group(self, file: &FileAcls) -> Trustee {
        if self == Self::Access || file.mode & SET_GID != 0 { Trustee::Group(file.gid) } else { Trustee::OwningGroup }
    }

    /// Returns what the inode has now.
    pub fn rights(self, file: &FileAcls) -> Option<Rights> {
        let grants = match self {
            Self::Access => file.access.grants(file.mode),
            Self::Default => file.default.as_ref().map(|acl| acl.grants(acl.mode()))?,
        };
        let mut rights = Rights::new();
        for Grant { trustee, permissions } in grants {
            let trustee = if trustee == Trustee::OwningGroup { self.owning_group(file) } else { trustee };
            // The owner's entry overrides one that names the owner.
            if self == Self::Default || trustee != Trustee::User(file.uid) {
                rights.insert(trustee, granted(&rights, trustee) | (permissions & relevant(file)));
            }
        }
        Some(rights)
    }

    /// Returns the ACL that has these rights. A file that is executable stays so for those who may read it.
    pub fn acl(self, file: &FileAcls, rights: &Rights) -> Acl {
        let mut rights = rights.clone();
        if let Trustee::Group(gid) = self.owning_group(file) {
            // Like a Windows entry, a named one stays with its group when the file gets another.
            let [group, everyone] = [Trustee::Group(gid), Trustee::Everyone].map(|trustee| granted(&rights, trustee));
            rights.insert(Trustee::OwningGroup, group & everyone);
            if group == everyone {
                rights.remove(&Trustee::Group(gid));
            }
        }
        let grant = |(trustee, permissions): (Trustee, Permissions)| {
            let bits = if trustee == Trustee::Owner { 0o100 } else { 0o011 };
            let executes = !file.is_directory && file.mode & bits != 0 && permissions.contains(Permissions::READ);
            Grant { trustee, permissions: if executes { permissions | Permissions::EXECUTE } else { permissions } }
        };
        Acl::from_grants(&rights.into_iter().map(grant).collect::<Vec<_>>())
    }
}

/// Returns the permissions that [`Rights`] has for an inode.
pub const fn relevant(file: &FileAcls) -> Permissions {
    if file.is_directory { Permissions::ALL } else { without(Permissions::ALL, Permissions::EXECUTE) }
}
