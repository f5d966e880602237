//! The groups that Samba knows, and their SIDs.
//!
//! Samba checks a client's SIDs against the Windows ACL, and shows the names of SIDs. So each group needs a name, a SID and a GID. None
//! is allocated here, so all nodes agree.

use std::collections::{BTreeMap, BTreeSet};

use types::{ADMINISTRATORS_GID, AUTHENTICATED_GID, BUILT_IN_GROUPS, DOMAIN_IDS, SYSTEM_GID, USERS_GID};

use crate::settings::{DOMAIN_ADMINS_RID, LOCAL_SID, Settings};

/// The RID of `users`. Samba makes it the primary group of a user whose own has no SID.
const USERS_RID: u32 = 513;
pub const AUTHENTICATED_USERS_SID: &str = "S-1-5-11";
const SYSTEM_SID: &str = "S-1-5-18";
const BUILTIN_USERS_SID: &str = "S-1-5-32-545";
/// Samba would create these groups if they were missing. They get GIDs that nobody has: a member of `BUILTIN\Administrators` can set
/// any user's password through SAMR, and then log in as that user. `administrators` is a local group instead.
const EMPTY_BUILTIN_GROUPS: [(&str, u32, &str); 2] =
    [("S-1-5-32-544", 99_999_543, "Administrators"), ("S-1-5-32-546", 99_999_546, "Guests")];

/// `SID_NAME_USE` of MS-SAMR.
#[derive(Clone, Copy)]
enum SidType {
    Group = 2,
    Alias = 4,
}

/// The keys and values of Samba's `group_mapping.tdb`.
pub type Mapping = BTreeMap<Vec<u8>, Vec<u8>>;

/// The groups of the cluster, of the host and of the local users, by GID.
pub struct Groups<'a>(BTreeMap<u32, Group<'a>>);

struct Group<'a> {
    name: String,
    members: BTreeSet<&'a str>,
    /// Whether clients can name it even if it has no members.
    is_of_cluster: bool,
}

impl Group<'_> {
    const fn empty(name: String) -> Self {
        Self { name, members: BTreeSet::new(), is_of_cluster: false }
    }
}

impl<'a> Groups<'a> {
    /// Takes only the names of groups from `host`, which is the text of the host's `/etc/group`. The cluster's names and IDs prevail.
    pub fn new(settings: &'a Settings, host: &str) -> Self {
        let parse = |line: &str| match line.split(':').collect::<Vec<_>>()[..] {
            [name, _, gid, _] => Some((gid.parse::<u32>().ok()?, Group::empty(name.to_owned()))),
            _ => None,
        };
        let mut groups: BTreeMap<_, _> = host.lines().filter_map(parse).collect();
        // A record may come from a backup, and must not add fields or lines.
        let is_safe = |name: &str| !name.contains(|letter: char| letter.is_control() || ":,".contains(letter));
        let stored = settings.groups.iter().map(|(name, gid)| (name.as_str(), *gid));
        let own: BTreeMap<&str, u32> = stored.filter(|(name, _)| is_safe(name)).chain(BUILT_IN_GROUPS).collect();
        groups.retain(|_, group| !own.contains_key(group.name.to_lowercase().as_str()));
        for (name, gid) in own {
            groups.insert(gid, Group { is_of_cluster: true, ..Group::empty(name.to_owned()) });
        }
        for (name, (user, _)) in &settings.users {
            let administrators = user.is_admin.then_some(&ADMINISTRATORS_GID);
            for gid in user.run_as.groups.iter().chain([&user.run_as.gid]).chain(administrators) {
                groups.entry(*gid).or_insert_with(|| Group::empty(format!("group{gid}"))).members.insert(name);
            }
        }
        for member in settings.domain_members.values().filter(|member| is_safe(&member.name)) {
            for gid in &member.groups {
                if let Some(group) = groups.get_mut(gid).filter(|group| group.is_of_cluster) {
                    group.members.insert(&member.name);
                }
            }
        }
        Self(groups)
    }

    /// Returns the text of `/etc/group`.
    pub fn file(&self) -> String {
        let line = |(gid, Group { name, members, .. }): (&u32, &Group<'_>)| {
            format!("{name}:x:{gid}:{}\n", Vec::from_iter(members.iter().copied()).join(","))
        };
        self.0.iter().map(line).collect()
    }

    pub fn mapping(&self, domain_sid: Option<&str>) -> Mapping {
        let has_well_known_sid = |gid: u32| [AUTHENTICATED_GID, SYSTEM_GID].contains(&gid);
        let known = self.0.iter().filter(|(_, group)| group.is_of_cluster || !group.members.is_empty());
        let local = known.filter(|(gid, _)| !has_well_known_sid(**gid)).filter_map(|(gid, group)| {
            // Only an alias can have members from the domain.
            let kind = if *gid == ADMINISTRATORS_GID { SidType::Alias } else { SidType::Group };
            Some(mapping_record(&local_sid(*gid)?, *gid, kind, &group.name))
        });
        let builtin_users = mapping_record(BUILTIN_USERS_SID, AUTHENTICATED_GID, SidType::Alias, "Users");
        let empty = EMPTY_BUILTIN_GROUPS.map(|(sid, gid, name)| mapping_record(sid, gid, SidType::Alias, name));
        let accounts = membership_record(AUTHENTICATED_USERS_SID, BUILTIN_USERS_SID);
        let domain_admins = domain_sid
            .zip(local_sid(ADMINISTRATORS_GID))
            .map(|(domain, alias)| membership_record(&format!("{domain}-{DOMAIN_ADMINS_RID}"), &alias));
        local.chain([builtin_users, accounts]).chain(empty).chain(domain_admins).collect()
    }
}

fn local_sid(gid: u32) -> Option<String> {
    Some(format!("{LOCAL_SID}-{}", rid(gid)?))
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

fn membership_record(member: &str, alias: &str) -> (Vec<u8>, Vec<u8>) {
    (format!("MEMBEROF/{member}\0").into_bytes(), format!("{alias}\0").into_bytes())
}

/// Returns the key, value and lifetime of the entries in Samba's cache that give Authenticated Users and SYSTEM their GIDs. Samba does
/// not look for those SIDs in its table of groups.
pub fn cache_entries() -> [[String; 3]; 2] {
    [(AUTHENTICATED_USERS_SID, AUTHENTICATED_GID), (SYSTEM_SID, SYSTEM_GID)]
        .map(|(sid, gid)| [format!("IDMAP/SID2XID/{sid}"), format!("{gid}:G"), "1000w".to_owned()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_the_cluster_replace_those_of_the_host() {
        let mut settings = crate::settings::tests::example();
        settings.groups = BTreeMap::from([("finance".to_owned(), 70_000), ("a:x:0:boss\nb".to_owned(), 2000)]);
        let groups = Groups::new(&settings, "finance:x:1005:eve\nstaff:x:50:\n");
        let expected = "staff:x:50:\nusers:x:100:boss\ngroup2000:x:2000:boss\nfinance:x:70000:\nsystem:x:99999018:\n\
                        administrators:x:99999544:boss\nauthenticated:x:99999545:\n";
        assert_eq!(groups.file(), expected);
        let is_mapped =
            |rid: u32| groups.mapping(None).contains_key(format!("UNIXGROUP/{LOCAL_SID}-{rid}\0").as_bytes());
        assert_eq!([513, 5001, 141_001, 1101].map(is_mapped), [true, true, true, false]);
    }

    #[test]
    fn users_of_the_domain_are_listed_in_their_local_groups() {
        let mut settings = crate::settings::tests::example();
        settings.groups = BTreeMap::from([("finance".to_owned(), 70_000)]);
        for (uid, name) in [(100_001_103, "OFFICE\\ann"), (100_001_104, "OFFICE\\eve,boss")] {
            let member = crate::status::Membership { name: name.to_owned(), groups: BTreeSet::from([0, 70_000]) };
            settings.domain_members.insert(uid, member);
        }
        let file = Groups::new(&settings, "root:x:0:\n").file();
        assert!(file.starts_with("root:x:0:\n") && file.contains("\nfinance:x:70000:OFFICE\\ann\n"), "{file}");
    }

    #[test]
    fn admins_are_in_a_local_group_and_not_in_the_builtin_one() {
        let settings = crate::settings::tests::example();
        let mapping = Groups::new(&settings, "").mapping(Some("S-1-5-21-1-2-3"));
        let value = |key: &str| mapping[format!("{key}\0").as_bytes()].clone();
        let local = format!("{LOCAL_SID}-200000089");
        assert_eq!(value("MEMBEROF/S-1-5-21-1-2-3-512"), format!("{local}\0").into_bytes());
        let is_of_admins =
            |sid: &str| value(&format!("UNIXGROUP/{sid}")).starts_with(&ADMINISTRATORS_GID.to_le_bytes());
        assert!(is_of_admins(&local) && !is_of_admins("S-1-5-32-544"));
    }

    /// Stored ACLs contain these.
    #[test]
    fn rids_follow_from_gids() {
        assert_eq!(
            [100, 1, 2000, 100_000_513, 3_000_000_000].map(rid),
            [Some(513), Some(1003), Some(5001), None, None]
        );
    }
}
