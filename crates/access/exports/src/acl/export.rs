//! Creates the root directory of a new export, with an ACL that follows the export's access list.

use bytes::Bytes;
use cluster::ClusterError;
use types::{Acl, Change, Create, FileKind, Grant, Lin, Name, NewInode, Outcome, Permissions, Trustee, USERS_GID};

use super::{Walk, propose};
use crate::{ExportContext, Result};

const SET_GID: u32 = 0o2000;
const OWNER: Grant = Grant { trustee: Trustee::Owner, permissions: Permissions::ALL };

/// Returns the ACL that an `allow` list gives to a root directory whose owning group is `gid`.
fn root_acl(allow: &[Grant], gid: u32) -> Acl {
    Acl::from_grants(&[&[OWNER, owning_group(allow, gid)], allow].concat())
}

/// Returns the owning group's entry for an `allow` list that has none. In a POSIX ACL, the entry for everyone does not
/// apply to the members of that group. So they get the same permissions here, unless the list names their group and
/// gives it less.
fn owning_group(allow: &[Grant], gid: u32) -> Grant {
    let last = |trustee| allow.iter().rfind(|grant| grant.trustee == trustee).map(|grant| grant.permissions);
    let everyone = last(Trustee::Everyone).unwrap_or(Permissions::NONE);
    Grant { trustee: Trustee::OwningGroup, permissions: everyone & last(Trustee::Group(gid)).unwrap_or(everyone) }
}

/// Creates the missing directories of an export's path, and returns the last one, which becomes its root. Only that one
/// is created as `root` describes it.
pub async fn create_root(context: &ExportContext, walk: Walk, root: NewInode) -> Result<Lin> {
    let mut parent = walk.last();
    let Some((name, above)) = walk.missing().split_last() else { return Ok(parent) };
    for name in above {
        parent = create(context, parent, name, NewInode::new(FileKind::Directory, 0o755)).await?;
    }
    create(context, parent, name, root).await
}

/// Describes a new root directory with the ACL for `allow`. It belongs to the first group that may write, and has the
/// set-group-ID bit, so that all its files count against that group's quota. The ACL names the `alias` of the access
/// list in place of the users and groups, so that a change of the list touches no file.
pub fn root_inode(allow: &[Grant], alias: u32) -> NewInode {
    let writing_group = allow.iter().find_map(|grant| match grant.trustee {
        Trustee::Group(gid) if grant.permissions.contains(Permissions::WRITE) => Some(gid),
        _ => None,
    });
    let gid = writing_group.unwrap_or(USERS_GID);
    let listed = root_acl(allow, gid);
    let mut grants = listed.grants(listed.mode());
    grants.retain(|grant| !grant.trustee.is_named());
    grants.push(Grant { trustee: Trustee::Group(alias), permissions: Permissions::ALL });
    let acl = Acl::from_grants(&grants);
    NewInode {
        gid,
        xattrs: [Acl::ACCESS, Acl::DEFAULT].into_iter().map(|name| (Bytes::from_static(name), acl.encode())).collect(),
        ..NewInode::new(FileKind::Directory, SET_GID | acl.mode())
    }
}

async fn create(context: &ExportContext, parent: Lin, name: &Name, inode: NewInode) -> Result<Lin> {
    let change = Change::Create(Create::new(parent, name.clone(), inode));
    match propose(context, vec![change]).await?.pop().transpose()?.unwrap_or(Outcome::Done) {
        Outcome::Inode(created) => Ok(created.lin),
        other => Err(ClusterError::unexpected("creating a directory", &other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_for_everyone_covers_the_owning_group() {
        let grant = |trustee, bits| Grant { trustee, permissions: Permissions::of_bits(bits) };
        let has_owning_group = |allow: &[Grant], bits| {
            let acl = root_acl(allow, USERS_GID);
            acl.grants(acl.mode()).contains(&grant(Trustee::OwningGroup, bits))
        };
        let public = grant(Trustee::Everyone, 7);
        assert!(has_owning_group(&[public, grant(Trustee::Group(7), 5)], 7));
        assert!(has_owning_group(&[grant(Trustee::Group(7), 7)], 0));
        assert!(has_owning_group(&[public, grant(Trustee::Group(USERS_GID), 5)], 5));
        assert!(has_owning_group(&[public, grant(Trustee::OwningGroup, 0)], 0));
    }
}
