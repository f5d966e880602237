//! The ACL of an export's root directory. Below format level 3 there are no access lists, and this ACL takes their place.

use bytes::Bytes;
use cluster::ClusterError;
use namespace::{Accessor, View};
use types::{
    Acl, Change, Create, Directory, FileKind, Grant, Lin, Name, NewInode, Outcome, Permissions, Principal, Trustee,
    USERS_GID,
};
use wire::v1;

use super::edit::entry;
use super::{Acls, Edit, EditTree, Walk, change_file, propose, read};
use crate::{ExportContext, Result};

const SET_GID: u32 = 0o2000;
const OWNER: Grant = Grant { trustee: Trustee::Owner, permissions: Permissions::ALL };
const NOBODY_ELSE: Grant = Grant { trustee: Trustee::Everyone, permissions: Permissions::NONE };

/// Returns the ACL entries of an export's root directory, without the default ones that [`root_acl`] adds.
pub fn allowed(view: &View, directory: &Directory, root: Lin) -> Result<Vec<v1::AclEntry>> {
    let acls = match Acls::read(view, root) {
        Err(namespace::Failure::Rejected(_)) => return Ok(Vec::new()),
        found => found?,
    };
    let grants = acls.grants();
    let implied = [OWNER, owning_group(&grants, acls.file.gid), NOBODY_ELSE];
    Ok(grants.into_iter().filter(|grant| !implied.contains(grant)).map(|grant| entry(directory, grant, true)).collect())
}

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
/// set-group-ID bit, so that all its files count against that group's quota. With the `alias` of an access list, the
/// ACL has that in place of the users and groups.
pub fn root_inode(allow: &[Grant], alias: Option<u32>) -> NewInode {
    let writing_group = allow.iter().find_map(|grant| match grant.trustee {
        Trustee::Group(gid) if grant.permissions.contains(Permissions::WRITE) => Some(gid),
        _ => None,
    });
    let gid = writing_group.unwrap_or(USERS_GID);
    let mut acl = root_acl(allow, gid);
    if let Some(alias) = alias {
        let mut grants = acl.grants(acl.mode());
        grants.retain(|grant| !grant.trustee.is_named());
        grants.push(Grant { trustee: Trustee::Group(alias), permissions: Permissions::ALL });
        acl = Acl::from_grants(&grants);
    }
    let names = (!acl.is_minimal()).then_some(Acl::ACCESS).into_iter().chain([Acl::DEFAULT]);
    NewInode {
        gid,
        xattrs: names.map(|name| (Bytes::from_static(name), acl.encode())).collect(),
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

/// Returns whether `allow` gives anybody more than the ACL of an export's root does.
pub fn widens(root: &Acls, allow: &[Grant], accounts: &Directory) -> bool {
    let grants = root.grants();
    difference(root, allow).grants().iter().any(|new| {
        let own = grants.iter().find(|grant| grant.trustee == new.trustee).map(|grant| grant.permissions);
        !own.unwrap_or_else(|| root.granted(&grants, new.trustee, accounts)).contains(new.permissions)
    })
}

fn difference(root: &Acls, allow: &[Grant]) -> Edit {
    let acl = root_acl(allow, root.file.gid);
    Edit::difference(&root.grants(), &acl.grants(acl.mode()))
}

/// Takes what `allow` lacks from the ACL of an export's root. Returns the number of the job that takes it from the files
/// below, if one is needed.
pub async fn withdraw(
    context: &ExportContext,
    principal: Principal,
    root: Lin,
    allow: &[Grant],
) -> Result<Option<u64>> {
    let (current, path, directory) = read(context, move |view, directory| {
        view.check_leases(Accessor::default(), [root])?;
        Ok((Acls::read(view, root)?, view.directory_path(root)?, directory))
    })
    .await?;
    let edit = difference(&current, allow);
    let changes = current.narrowed(&edit, &directory);
    if changes.is_empty() {
        return Ok(None);
    }
    let path = client::printable(&path.unwrap_or_default());
    let summary = format!("{path}: {}", edit.summary(&directory));
    // The job is started before the root is changed. In the other order, a retry after a crash in between would find no
    // difference, and start no job.
    let tree = EditTree { root, path, edit, usual: None, skips_exports: true, repeats_root: false };
    let job = tree.start(context, principal.clone()).await?;
    change_file(context, principal, summary, changes).await?;
    Ok(job)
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
