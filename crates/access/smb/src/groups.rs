//! The groups that Samba knows, and their SIDs.
//!
//! Samba displays a Windows ACL, and derives from it the POSIX ACL that is enforced. It leaves out every entry whose SID has no ID, so
//! each group that a client is a member of needs both a SID and a GID. Neither is allocated, so all nodes agree.

use std::collections::{BTreeMap, BTreeSet};

use types::{AUTHENTICATED_GID, DOMAIN_IDS, USERS_GID};

use crate::settings::{LOCAL_SID, Settings};

/// The RID of `users`. Samba makes it the primary group of a user whose own has no SID.
const USERS_RID: u32 = 513;
const AUTHENTICATED_USERS_SID: &str = "S-1-5-11";
const BUILTIN_USERS_SID: &str = "S-1-5-32-545";

/// `SID_NAME_USE` of MS-SAMR.
#[derive(Clone, Copy)]
enum SidType {
    Group = 2,
    Alias = 4,
}

/// The groups of the host and of the local users, by GID.
pub struct Groups<'a>(BTreeMap<u32, Group<'a>>);

struct Group<'a> {
    name: String,
    members: BTreeSet<&'a str>,
}

impl Group<'_> {
    const fn empty(name: String) -> Self {
        Self { name, members: BTreeSet::new() }
    }
}

impl<'a> Groups<'a> {
    /// Takes only the names of groups from `host`, which is the text of the host's `/etc/group`.
    pub fn new(settings: &'a Settings, host: &str) -> Self {
        let parse = |line: &str| match line.split(':').collect::<Vec<_>>()[..] {
            [name, _, gid, _] => Some((gid.parse::<u32>().ok()?, Group::empty(name.to_owned()))),
            _ => None,
        };
        let mut groups: BTreeMap<_, _> = host.lines().filter_map(parse).collect();
        for (name, (user, _)) in &settings.users {
            for gid in user.run_as.groups.iter().chain([&user.run_as.gid]) {
                groups.entry(*gid).or_insert_with(|| Group::empty(format!("group{gid}"))).members.insert(name);
            }
        }
        Self(groups)
    }

    /// Returns the text of `/etc/group`.
    pub fn file(&self) -> String {
        let line = |(gid, Group { name, members }): (&u32, &Group<'_>)| {
            format!("{name}:x:{gid}:{}\n", Vec::from_iter(members.iter().copied()).join(","))
        };
        self.0.iter().map(line).collect()
    }

    /// Returns the keys and values of Samba's `group_mapping.tdb`.
    pub fn mapping(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let local = self.0.iter().filter(|(_, group)| !group.members.is_empty()).filter_map(|(gid, group)| {
            Some(mapping_record(&format!("{LOCAL_SID}-{}", rid(*gid)?), *gid, SidType::Group, &group.name))
        });
        let builtin_users = mapping_record(BUILTIN_USERS_SID, AUTHENTICATED_GID, SidType::Alias, "Users");
        let membership = (
            format!("MEMBEROF/{AUTHENTICATED_USERS_SID}\0").into_bytes(),
            format!("{BUILTIN_USERS_SID}\0").into_bytes(),
        );
        local.chain([builtin_users, membership]).collect()
    }
}

/// Returns the RID of a local group; those of users are even. A group of the domain has its SID there.
fn rid(gid: u32) -> Option<u32> {
    match gid {
        USERS_GID => Some(USERS_RID),
        _ if DOMAIN_IDS.contains(&gid) => None,
        _ => gid.checked_mul(2)?.checked_add(1001),
    }
}

/// The value ends with the name and an empty comment.
fn mapping_record(sid: &str, gid: u32, kind: SidType, name: &str) -> (Vec<u8>, Vec<u8>) {
    let value = [&gid.to_le_bytes()[..], &(kind as u32).to_le_bytes(), name.as_bytes(), b"\0\0"].concat();
    (format!("UNIXGROUP/{sid}\0").into_bytes(), value)
}

/// Returns the key, value and lifetime of the entry in Samba's cache that gives Authenticated Users a GID. Samba does not look for
/// that SID in its table of groups.
pub fn authenticated_users_entry() -> [String; 3] {
    [format!("IDMAP/SID2XID/{AUTHENTICATED_USERS_SID}"), format!("{AUTHENTICATED_GID}:G"), "1000w".to_owned()]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored ACLs contain these.
    #[test]
    fn rids_follow_from_gids() {
        assert_eq!(
            [100, 1, 2000, 100_000_513, 3_000_000_000].map(rid),
            [Some(513), Some(1003), Some(5001), None, None]
        );
    }
}
