//! Who sees a share and may connect to it: whoever its access list admits or, without one, may search its root.
//!
//! The cluster checks every request anyway. So where Samba's lists cannot express an ACL, they admit too many, never too few.

use std::collections::{BTreeMap, BTreeSet};

use namespace::View;
use serde::{Deserialize, Serialize};
use types::{ADMINISTRATORS_GID, AUTHENTICATED_GID, Acl, Grant, Lin, Permissions, Trustee};

use crate::Result;
use crate::groups::AUTHENTICATED_USERS_SID;
use crate::settings::DOMAIN_ADMINS_RID;

/// No token has it. An empty list would admit everybody.
const NULL_SID: &str = "S-1-0-0";

/// The entries of a root's ACL, with IDs in place of the owner and the owning group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audience {
    allowed: BTreeSet<Trustee>,
    refused: BTreeSet<Trustee>,
}

impl Audience {
    /// Returns `None` if the root has been removed.
    pub fn read(view: &View, root: Lin) -> Result<Option<Self>> {
        let Some(file) = control::optional(view.attributes(root))? else { return Ok(None) };
        let lists = view.access_lists()?;
        if let Some(list) = lists.of(root).filter(|list| list.is_enforced) {
            return Ok(Some(Self::new(0, 0, &list.entries)));
        }
        let acl = control::optional(view.xattr(root, &Acl::ACCESS.into()))?.and_then(|value| Acl::decode(&value));
        let acl = acl.map(|acl| view.confined_acl(root, acl)).transpose()?;
        let grants = lists.expand(acl.unwrap_or_else(|| Acl::of_mode(file.mode))).grants(file.mode);
        Ok(Some(Self::new(file.uid, file.gid, &grants)))
    }

    /// Takes the grants in the order of an ACL.
    pub fn new(owner: u32, group: u32, grants: &[Grant]) -> Self {
        let mut may_search = BTreeMap::new();
        for grant in grants {
            let trustee = match grant.trustee {
                Trustee::User(uid) if uid == owner => continue,
                Trustee::Owner => Trustee::User(owner),
                Trustee::OwningGroup => Trustee::Group(group),
                other => other,
            };
            *may_search.entry(trustee).or_insert(false) |= grant.permissions.contains(Permissions::EXECUTE);
        }
        // No SMB user has these IDs.
        may_search.retain(|trustee, _| !matches!(trustee, Trustee::User(0) | Trustee::Group(0)));
        let those = |wanted: bool| -> BTreeSet<Trustee> {
            may_search.iter().filter(|(_, may)| **may == wanted).map(|(trustee, _)| *trustee).collect()
        };
        Self { allowed: those(true), refused: those(false) }
    }

    /// Returns the value of `valid users`. `admins` are the SIDs of those who act as root.
    pub fn valid_users(&self, admins: &[String], domain_sid: Option<&str>) -> String {
        let mut list = vec![NULL_SID.to_owned()];
        list.extend(self.allowed.iter().copied().map(sid));
        if self.allowed.contains(&Trustee::Group(ADMINISTRATORS_GID)) {
            list.extend(domain_sid.map(|domain| format!("{domain}-{DOMAIN_ADMINS_RID}")));
        }
        list.extend_from_slice(admins);
        list.join(" ")
    }

    /// Returns the value of `invalid users`, which overrides `valid users`. `may_be_root` tells who may be among the admins.
    pub fn invalid_users(&self, may_be_root: impl Fn(Trustee) -> bool) -> String {
        // A member of a refused group may get in through any entry but that of everyone.
        let refuses_groups = self.allowed.iter().all(|trustee| *trustee == Trustee::Everyone);
        let is_certain = |trustee: &Trustee| match trustee {
            Trustee::User(_) => true,
            Trustee::Group(_) => refuses_groups,
            _ => false,
        };
        let refused = self.refused.iter().copied().filter(is_certain).filter(|trustee| !may_be_root(*trustee));
        [NULL_SID.to_owned()].into_iter().chain(refused.map(sid)).collect::<Vec<_>>().join(" ")
    }
}

/// Samba adds the SIDs `S-1-22-*` of a client's UID and GIDs to its token, for local and domain accounts alike.
pub fn sid(trustee: Trustee) -> String {
    match trustee {
        Trustee::Everyone | Trustee::Group(AUTHENTICATED_GID) => AUTHENTICATED_USERS_SID.to_owned(),
        Trustee::User(uid) => format!("S-1-22-1-{uid}"),
        Trustee::Group(gid) => format!("S-1-22-2-{gid}"),
        Trustee::Owner | Trustee::OwningGroup => NULL_SID.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns both lists for a root of `owner` and the group 100.
    fn lists(owner: u32, entries: &[(Trustee, &str)]) -> [String; 2] {
        let grant =
            |(trustee, letters): &(Trustee, &str)| Grant { trustee: *trustee, permissions: letters.parse().unwrap() };
        let acl = Acl::from_grants(&entries.iter().map(grant).collect::<Vec<_>>());
        let audience = Audience::new(owner, 100, &acl.grants(acl.mode()));
        [audience.valid_users(&[], None), audience.invalid_users(|_| false)]
    }

    #[test]
    fn lists_name_those_who_may_search_the_root() {
        let department =
            [(Trustee::Owner, "rwx"), (Trustee::User(7), "r-x"), (Trustee::User(8), "---"), (Trustee::Group(9), "rwx")];
        assert_eq!(lists(0, &department), ["S-1-0-0 S-1-22-1-7 S-1-22-2-9", "S-1-0-0 S-1-22-1-8"]);
        assert_eq!(lists(8, &department), ["S-1-0-0 S-1-22-1-7 S-1-22-1-8 S-1-22-2-9", "S-1-0-0"]);
        assert_eq!(lists(0, &[(Trustee::Owner, "rwx")])[0], "S-1-0-0");
        assert_eq!(lists(0, &[(Trustee::Group(100), "r-x")]), ["S-1-0-0 S-1-22-2-100", "S-1-0-0"]);
    }

    #[test]
    fn group_is_refused_only_if_no_member_can_get_in() {
        let everyone = (Trustee::Everyone, "r-x");
        assert_eq!(lists(0, &[everyone]), ["S-1-0-0 S-1-5-11", "S-1-0-0 S-1-22-2-100"]);
        assert_eq!(lists(0, &[everyone, (Trustee::User(7), "r-x")])[1], "S-1-0-0");
    }
}
