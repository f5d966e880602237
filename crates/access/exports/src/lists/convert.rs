//! Derives an access list from the ACL of an exported directory, without changing what anybody may do by path.
//!
//! An export without a list is governed by its ACLs alone, and gets the derived list with its first change. That applies to an
//! existing directory that was exported without entries, and to an export from a backup that has no lists.

use std::collections::BTreeMap;

use types::{AccessLists, Grant, Permissions, Trustee};

use super::writer;
use crate::acl::Acls;

/// Lists, with `write`, whoever may search a directory. The ACLs go on restricting them. Copying the directory's levels
/// instead would make a `/home` of mode 755 read-only.
pub fn derive(root: &Acls) -> Vec<Grant> {
    let mut may_search = BTreeMap::new();
    for Grant { trustee, permissions } in root.grants() {
        let named = named(root, trustee);
        *may_search.entry(named).or_insert(false) |=
            trustee == Trustee::Owner || permissions.contains(Permissions::EXECUTE);
    }
    if may_search.values().all(|may| *may) {
        return vec![writer(Trustee::Everyone)];
    }
    let is_public = may_search.get(&Trustee::Everyone) == Some(&true);
    let entry = |(trustee, may): (Trustee, bool)| match trustee {
        _ if listable(root, trustee).is_none() => None,
        _ if may => Some(writer(trustee)),
        _ => (is_public || matches!(trustee, Trustee::User(_)))
            .then_some(Grant { trustee, permissions: Permissions::NONE }),
    };
    may_search.into_iter().filter_map(entry).collect()
}

/// Returns how an access list names a trustee of a directory's ACL, unless a list has no use for it.
pub fn listable(root: &Acls, trustee: Trustee) -> Option<Trustee> {
    match named(root, trustee) {
        Trustee::User(0) => None,
        // Its list is gone, so it admits nobody.
        Trustee::Group(gid) if AccessLists::ALIASES.contains(&gid) => None,
        named => Some(named),
    }
}

/// Replaces the owner and the owning group by the user and the group that they stand for.
const fn named(root: &Acls, trustee: Trustee) -> Trustee {
    match trustee {
        Trustee::Owner => Trustee::User(root.file.uid),
        Trustee::OwningGroup => Trustee::Group(root.file.gid),
        other => other,
    }
}
