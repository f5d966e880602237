//! What a server serves, and the text of Samba's files.
//!
//! Samba runs as root, and its configuration can name commands. So no path or free text goes into these files, and a server
//! checks every name again, since a record may come from a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use md4::{Digest as _, Md4};
use serde::{Deserialize, Serialize};
use types::{
    ADMINISTRATORS_GID, Credentials, DOMAIN_IDS, Export, Lin, LocalUser, Network, SmbDomain, Snapshot, Trustee,
};

use crate::audience::{self, Audience};
use crate::features::MODULES;
use crate::logins::Lockouts;
use crate::status::Membership;
use crate::{PORT, Problem};

/// A tmpfs. It is Samba's default, because `libnss_winbind` looks for its socket there.
pub const DIRECTORY: &str = "/run/samba";
pub const CONFIGURATION: &str = "/run/samba/smb.conf";
/// Local users have the RID `2 * UID + 1000` in this domain. Like the UIDs, the SIDs in ACLs then mean the same on every node, and in
/// every cluster that the files are restored to.
pub const LOCAL_SID: &str = "S-1-5-21-1752132708-1717662580-1936548352";
/// The RID of a larger one would overflow.
const UID_MAX: u32 = 2_000_000_000;
pub const DOMAIN_ADMINS_RID: u32 = 512;

/// Everything that a server needs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// A floating address, or [`Export::OWN_ADDRESS`].
    pub address: IpAddr,
    /// Whether this node has, or is about to have, a server on its own addresses.
    pub has_own_server: bool,
    pub shares: Vec<Export>,
    /// By name, each with the hash of its password.
    pub users: BTreeMap<String, (LocalUser, String)>,
    /// The GIDs of the cluster's local groups, by name.
    pub groups: BTreeMap<String, u32>,
    /// With the dump of `secrets.tdb`.
    pub domain: Option<(SmbDomain, String)>,
    /// By UID.
    pub domain_members: BTreeMap<u32, Membership>,
    /// The groups in the domain of each of its enabled users, by UID.
    pub domain_users: BTreeMap<u32, BTreeSet<u32>>,
    /// By the name of the share. A share without one is open to every user.
    pub audiences: BTreeMap<String, Audience>,
    pub lockouts: Lockouts,
    /// The UIDs of the blocked users.
    pub blocked: BTreeSet<u32>,
    /// The roots of the shares that grant leases and durable handles.
    pub caching: BTreeSet<Lin>,
    /// Changes with the access lists.
    pub access_version: u64,
}

fn is_word(text: &str, length_max: usize, punctuation: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || punctuation.contains(letter);
    text.len() <= length_max
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(is_allowed)
}

fn require(is_valid: bool, problem: &str) -> Result<(), Problem> {
    if is_valid { Ok(()) } else { Err(problem.to_owned()) }
}

/// Returns a share's name as Samba's parser compares it.
pub fn folded(name: &str) -> String {
    name.to_uppercase().to_lowercase().replace(' ', "")
}

/// Checks the name of an export, which follows the rules for a share on Windows (MS-FSCC 2.1.6). Samba would also substitute
/// `%`, merge blanks, and take a leading `-` for an option.
///
/// # Errors
/// The rule that it breaks.
pub fn check_export_name(name: &str) -> Result<(), Problem> {
    const FORBIDDEN: &str = "\"\\/[]:|<>+=;,*?%";
    let is_forbidden = |letter: &char| {
        FORBIDDEN.contains(*letter) || types::is_deceptive(*letter) || (letter.is_whitespace() && *letter != ' ')
    };
    if let Some(letter) = name.chars().find(is_forbidden) {
        return Err(format!("it cannot contain {letter:?}"));
    }
    // The name of a record has at most 255 bytes, and these take up to three each.
    require((1..=80).contains(&name.encode_utf16().count()), "it must have 1 to 80 characters")?;
    require(!name.starts_with(['-', '.', '$']), "it cannot start with `-`, `.` or `$`")?;
    require(!name.split(' ').any(str::is_empty), "it can have only single blanks, between words")
}

/// Checks the name of an export that is an SMB share.
///
/// # Errors
/// The rule that it breaks.
pub fn check_share_name(name: &str) -> Result<(), Problem> {
    let is_reserved = ["global", "globals", "homes", "printers", "ipc$"].contains(&folded(name).as_str());
    require(!is_reserved, &format!("Samba reserves the share name {name:?}: choose another"))?;
    check_export_name(name).map_err(|rule| format!("invalid share name {name:?}: {rule}"))
}

/// Checks the name of a local account.
///
/// # Errors
/// The rule that it breaks.
pub fn check_user_name(name: &str) -> Result<(), Problem> {
    let is_lower_case = name.starts_with(char::is_alphabetic) && name == name.to_ascii_lowercase();
    let rule = "the name of an SMB user has 1 to 20 lower-case letters, digits or `._-`, and starts with a letter";
    require(is_word(name, 20, "._-") && is_lower_case, rule)?;
    require(!["root", "nobody"].contains(&name), "the names root and nobody are reserved: choose another")
}

/// Checks the IDs of a local account.
///
/// # Errors
/// The reason why one of them is reserved.
pub fn check_ids(Credentials { uid, gid, groups }: &Credentials) -> Result<(), Problem> {
    let is_root = *uid == 0 || *gid == 0 || groups.contains(&0);
    require(!is_root, "an SMB user cannot have the UID or GID 0: make it an administrator of files instead")?;
    let is_reserved = *uid == Credentials::NOBODY.uid || *uid > UID_MAX || DOMAIN_IDS.contains(uid);
    require(!is_reserved, &format!("the UID {uid} is reserved: choose one below {}", DOMAIN_IDS.start()))?;
    require(*gid != u32::MAX && !groups.contains(&u32::MAX), "4294967295 is not a GID")
}

/// Checks the names that an admin supplies to join a domain.
pub fn check_join(realm: &str, computer: &str, server: Option<&str>) -> Result<(), Problem> {
    require(is_word(realm, 253, ".-"), "expected the DNS name of the domain, such as ad.example.org")?;
    require(is_word(computer, 15, "-"), "a computer name has 1 to 15 letters, digits or hyphens")?;
    require(server.is_none_or(|host| is_word(host, 253, ".-:")), "expected the host name of a domain controller")
}

pub fn check_domain_user(name: &str) -> Result<(), Problem> {
    require(is_word(name, 256, "._-@"), "expected the name of a domain user, such as Administrator")
}

pub fn check_workgroup(name: &str) -> Result<(), Problem> {
    require(is_word(name, 15, "._-"), "the domain's NetBIOS name has unsupported characters")
}

pub fn check_domain(domain: &SmbDomain) -> Result<(), Problem> {
    check_join(&domain.realm, &domain.computer, domain.server.as_deref())?;
    check_workgroup(&domain.workgroup)?;
    require(is_word(&domain.sid, 64, "-"), "the domain's SID is invalid")
}

/// Returns the NT hash of a password, in hexadecimal.
pub fn password_hash(password: &str) -> String {
    hex::encode_upper(Md4::digest(password.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()))
}

/// Returns where an export is mounted. That changes when a restore gives it another directory.
pub fn mount_point(share: &Export) -> String {
    format!("{DIRECTORY}/shares/{:016x}-{}", share.id, share.root.0)
}

/// Splits a path that starts with a [`mount_point`] into the share's directory and the rest.
pub fn split_mount_point(path: &str) -> Option<(Lin, &str)> {
    let path = path.strip_prefix(DIRECTORY)?.strip_prefix("/shares/")?;
    let (name, rest) = path.split_once('/').unwrap_or((path, ""));
    Some((Lin(name.split_once('-')?.1.parse().ok()?), rest))
}

/// Returns the start of `smb.conf`, which keeps all of Samba's state in [`DIRECTORY`].
pub fn global_section(domain: Option<&SmbDomain>) -> String {
    let role =
        domain.map_or_else(|| "server role = standalone server\nnetbios name = HOLDFAST\n".to_owned(), membership);
    format!(
        "[global]
private dir = {DIRECTORY}/private
state directory = {DIRECTORY}/state
cache directory = {DIRECTORY}/cache
lock directory = {DIRECTORY}/lock
pid directory = {DIRECTORY}
ncalrpc dir = {DIRECTORY}/ncalrpc
log file = {DIRECTORY}/log
max log size = 1000
enable core files = no
disable netbios = yes
passdb backend = smbpasswd:{DIRECTORY}/private/smbpasswd
{role}"
    )
}

/// Every ID follows from a RID, and none is allocated, so all nodes agree. Only the nodes' keystores could keep a new password
/// of the computer account, so Samba must not change it.
fn membership(SmbDomain { realm, workgroup, computer, server, .. }: &SmbDomain) -> String {
    let server = server.as_deref().unwrap_or("*");
    let first = DOMAIN_IDS.start();
    let last = DOMAIN_IDS.end();
    format!(
        "security = ads
realm = {realm}
workgroup = {workgroup}
netbios name = {computer}
password server = {server}
machine password timeout = 0
allow trusted domains = no
# Otherwise Samba adds nobody to `BUILTIN\\Users`, and Domain Admins not to `administrators`.
winbind nested groups = yes
idmap config * : backend = tdb
idmap config * : range = 99999000-99999999
idmap config * : read only = yes
idmap config {workgroup} : backend = rid
idmap config {workgroup} : range = {first}-{last}
"
    )
}

/// Samba reads a prefix length of three digits as a mask.
fn host_pattern(network: &Network) -> String {
    match network.address() {
        IpAddr::V4(_) => network.to_string(),
        IpAddr::V6(address) => {
            let mask = u128::MAX.checked_shl(128 - network.prefix_length()).unwrap_or(0);
            format!("{address}/{}", Ipv6Addr::from_bits(mask).segments().map(|part| format!("{part:x}")).join(":"))
        }
    }
}

fn allowed_hosts(share: &Export) -> String {
    let clients: Vec<_> = share.clients.iter().map(host_pattern).collect();
    if clients.is_empty() { "ALL".to_owned() } else { clients.join(" ") }
}

fn except(hosts: String, exceptions: &[String]) -> String {
    if exceptions.is_empty() { hosts } else { format!("{hosts} EXCEPT {}", exceptions.join(" ")) }
}

impl Settings {
    pub fn check(&self) -> Result<(), Problem> {
        self.shares.iter().try_for_each(|share| check_share_name(&share.name))?;
        for (name, (user, hash)) in &self.users {
            check_user_name(name).and(check_ids(&user.run_as))?;
            require(is_word(hash, 32, ""), &format!("the password of {name} is damaged: set it again"))?;
        }
        self.domain.iter().try_for_each(|(domain, _)| check_domain(domain))
    }

    pub fn smb_conf(&self) -> String {
        let global = global_section(self.domain.as_ref().map(|(domain, _)| domain));
        let listening = self.listening();
        let shares: String = self.shares.iter().map(|share| self.share_section(share)).collect();
        let hosts: Vec<_> = self.shares.iter().map(allowed_hosts).collect();
        let locked_out: Vec<_> = self.lockouts.hosts.iter().map(IpAddr::to_string).collect();
        let hosts = except(hosts.join(" "), &locked_out);
        format!(
            "{global}server string = Holdfast
{listening}
smb ports = {PORT}
server min protocol = SMB2_10
server multi channel support = no
# A dead client keeps its locks until its connection ends, which would take over two hours. The last option is in milliseconds.
socket options = TCP_NODELAY SO_KEEPALIVE TCP_KEEPIDLE=10 TCP_KEEPINTVL=5 TCP_KEEPCNT=6 TCP_USER_TIMEOUT=40000
server signing = mandatory
restrict anonymous = 2
# The daemon counts the failed logins in the log.
log level = 0 auth_json_audit:2
access based share enum = yes
max smbd processes = 1024
# A host that no share admits must not be able to occupy those.
hosts allow = {hosts}
hosts deny = ALL
# Domain Admins would otherwise take ownership of any file, in spite of root squashing.
enable privileges = no
load printers = no
disable spoolss = yes
printcap name = /dev/null
usershare max shares = 0
# A password that a client changed here would not reach the other nodes.
unix password sync = yes
passwd program = /bin/false
# The server tells Samba of the changes through NFS and mounts, which inotify would not see.
kernel change notify = no
# Whoever watches a tree must not learn the names in directories that they cannot list.
honor change notify privilege = yes
map archive = no
# The mount only buffers a small write, which takes less time than handing it to a thread.
aio write size = 65536
vfs objects = {MODULES}
# The server takes reads and denials from these lines of the log.
full_audit:syslog = no
full_audit:prefix = %I|%u
full_audit:failure = create_file openat unlinkat
# The mounts translate Windows ACLs, so Samba must not. It then forces these masks.
acl_xattr:ignore system acls = yes
create mask = 0666
directory mask = 0777
# Only a user can own a file here. One that a group owned on Windows goes to whoever copies it.
force unknown acl user = yes
# Characters that Windows forbids, such as `:`, are stored as Linux and macOS show them.
# The mappings also apply to the names of streams, where Windows allows `*`, `?` and control characters. So those are left out.
catia:mappings = 0x22:0xf020,0x3a:0xf022,0x3c:0xf023,0x3e:0xf024,0x5c:0xf026,0x7c:0xf027
fruit:metadata = stream
fruit:nfs_aces = no
# Samba 4.22.6 would crash at a request without an ACL, such as a change of owner. The mounts ignore an empty ACL instead.
fruit:ignore_zero_aces = no
# Archives and disks from Macs contain `._` files, which could otherwise not be copied to a share.
fruit:veto_appledouble = no
shadow:snapdir = .snapshot
# A search for `.snapshot` in each directory would follow symbolic links out of the share.
shadow:snapdirseverywhere = no
shadow:sort = desc
{shares}"
        )
    }

    /// Returns the options that choose the server's addresses. The wildcard follows whatever DHCP does. Avahi, with which Samba
    /// registers if it runs, leads clients to the host's name, and so only to the node's own addresses.
    fn listening(&self) -> String {
        match self.address {
            Export::OWN_ADDRESS => "mdns name = mdns".to_owned(),
            ip => format!("interfaces = {ip}\nbind interfaces only = yes\nmulticast dns register = no"),
        }
    }

    /// Returns who acts as root in a share. Nobody does in a home, which only its owner can connect to.
    pub fn admins(&self, share: &Export) -> Vec<String> {
        if share.root_squash || share.homes {
            return Vec::new();
        }
        let local = self.users.values().filter(|(user, _)| user.is_admin);
        let local = local.map(|(user, _)| format!("{LOCAL_SID}-{}", 2 * user.run_as.uid + 1000));
        let members = self.domain_members.iter().filter(|(_, member)| member.groups.contains(&ADMINISTRATORS_GID));
        let rids = members.filter_map(|(uid, _)| uid.checked_sub(*DOMAIN_IDS.start())).chain([DOMAIN_ADMINS_RID]);
        local.chain(rids.filter_map(|rid| Some(format!("{}-{rid}", self.domain_sid()?)))).collect()
    }

    /// Returns the UIDs of the known users who act as root in some share.
    pub fn admin_uids(&self) -> BTreeSet<u32> {
        if self.shares.iter().all(|share| share.root_squash) {
            return BTreeSet::new();
        }
        let local = self.users.values().filter(|(user, _)| user.is_admin).map(|(user, _)| user.run_as.uid);
        let members = self.domain_members.iter().filter(|(_, member)| member.groups.contains(&ADMINISTRATORS_GID));
        let domain_admins = DOMAIN_IDS.start() + DOMAIN_ADMINS_RID;
        let of_domain = self.domain_users.iter().filter(|(_, groups)| groups.contains(&domain_admins));
        local.chain(members.map(|(uid, _)| *uid)).chain(of_domain.map(|(uid, _)| *uid)).collect()
    }

    /// Returns the users of the domain who are disabled or deleted in `new`, or have lost a group.
    pub fn demoted_in(&self, new: &Self) -> Vec<u32> {
        let lost =
            |uid: &u32, groups: &BTreeSet<u32>| new.domain_users.get(uid).is_none_or(|now| !groups.is_subset(now));
        self.domain_users.iter().filter(|(uid, groups)| lost(uid, groups)).map(|(uid, _)| *uid).collect()
    }

    /// Returns whether a share blocks an address in `new`, and did not before.
    pub fn is_newly_blocked_in(&self, new: &Self, address: IpAddr) -> bool {
        let was_blocked = |id| self.shares.iter().any(|share| share.id == id && share.blocks(address));
        new.shares.iter().any(|share| share.blocks(address) && !was_blocked(share.id))
    }

    pub fn domain_sid(&self) -> Option<&str> {
        self.domain.as_ref().map(|(domain, _)| domain.sid.as_str())
    }

    /// Returns whether a user, or a member of a group, may be among the admins of a share.
    fn may_be_root(&self, share: &Export, trustee: Trustee) -> bool {
        let mut admins = self.users.values().filter(|(user, _)| user.is_admin).map(|(user, _)| &user.run_as);
        let is_admin = match trustee {
            Trustee::User(id) | Trustee::Group(id) if DOMAIN_IDS.contains(&id) => true,
            Trustee::User(uid) => admins.any(|admin| admin.uid == uid),
            _ => true,
        };
        is_admin && !share.root_squash && !share.homes
    }

    /// Names every option, because a reload keeps those that are left out.
    fn share_section(&self, share: &Export) -> String {
        let admins = self.admins(share);
        let audience = self.audiences.get(&share.name);
        let valid = audience.map(|audience| audience.valid_users(&admins, self.domain_sid()));
        let invalid = audience.map(|audience| audience.invalid_users(|trustee| self.may_be_root(share, trustee)));
        let blocked_users = self.blocked.iter().map(|uid| audience::sid(Trustee::User(*uid)));
        let mount_point = mount_point(share);
        let path = if share.homes { format!("{mount_point}/%u") } else { mount_point.clone() };
        let check_owner = if share.homes { format!("test -O '{path}'") } else { String::new() };
        let is_caching = self.caching.contains(&share.root);
        let blocked_hosts: Vec<_> = share.blocked.iter().map(host_pattern).collect();
        format!(
            "
[{}]
path = {path}
shadow:mountpoint = {mount_point}
# This runs as the user, whose lookup makes the mount create a missing home. One that has another owner is refused.
preexec = {check_owner}
preexec close = yes
# The mount learns from this file who uses the connection. Samba replaces quotes, `%` and line breaks in the name, so it cannot leave its quotes.
root preexec = sh -c '/bin/echo user \"$0\" >> {mount_point}.%d' '%u'
read only = {}
oplocks = {is_caching}
level2 oplocks = {is_caching}
durable handles = {is_caching}
server smb encrypt = {}
hosts allow = {}
hosts deny = ALL
admin users = {}
valid users = {}
invalid users = {}
full_audit:success = create_file{}
",
            share.name,
            share.read_only,
            if share.smb_encrypt { "required" } else { "default" },
            except(allowed_hosts(share), &blocked_hosts),
            admins.join(" "),
            valid.unwrap_or_default(),
            invalid.into_iter().chain(blocked_users).collect::<Vec<_>>().join(" "),
            if share.audit_reads { " pread pread_recv" } else { "" },
        )
    }

    pub fn smbpasswd(&self) -> String {
        let no_lanman_hash = "X".repeat(32);
        let line = |(name, (user, hash)): (&String, &(LocalUser, String))| {
            let flags = if self.lockouts.users.contains(name) { "ULX" } else { "UX" };
            format!("{name}:{}:{no_lanman_hash}:{hash}:[{flags:<11}]:LCT-60000000:\n", user.run_as.uid)
        };
        self.users.iter().map(line).collect()
    }

    /// `glusterfs_fuse` examines every mount that is listed here, and tells their files apart by the first field.
    pub fn mtab(&self) -> String {
        self.shares.iter().map(mount_point).map(|path| format!("{path} {path} fuse.holdfast rw 0 0\n")).collect()
    }

    pub fn passwd(&self) -> String {
        let users = self.users.iter().map(|(name, (user, _))| (name.as_str(), user.run_as.clone()));
        let all = [("root", Credentials::ROOT), ("nobody", Credentials::NOBODY)].into_iter().chain(users);
        all.map(|(name, ids)| format!("{name}:x:{}:{}::/nonexistent:/bin/false\n", ids.uid, ids.gid)).collect()
    }
}

/// The most snapshots that Previous Versions offers. Each takes 50 bytes of a single reply, and a client whose buffer of 64 KiB is too
/// small for that gets none.
const VERSIONS_MAX: usize = 1000;

/// Returns whether each snapshot is offered: the newest, and of the others the first of each period, which doubles until they are few
/// enough. A new snapshot thus changes little. `snapshots` starts with the oldest.
fn offered_versions(snapshots: &[Snapshot]) -> Vec<bool> {
    let mut offered = vec![true; snapshots.len()];
    let older = snapshots.len().saturating_sub(VERSIONS_MAX / 2);
    for shift in 0..i64::BITS {
        if offered.iter().filter(|is_offered| **is_offered).count() <= VERSIONS_MAX {
            break;
        }
        let mut previous = None;
        for (is_offered, snapshot) in offered.iter_mut().zip(snapshots).take(older) {
            let period = snapshot.created.seconds >> shift;
            *is_offered = previous.replace(period) != Some(period);
        }
    }
    offered
}

/// Names snapshots as Previous Versions requires. Those that it does not offer lack the `@`, so Samba passes over them.
pub fn name_by_time(snapshots: &mut [Snapshot]) {
    snapshots.sort_by_key(|snapshot| (snapshot.created.seconds, snapshot.id));
    let offered = offered_versions(snapshots);
    let mut previous = i64::MIN;
    for (snapshot, is_offered) in snapshots.iter_mut().zip(offered) {
        // SMB identifies a version by its second, so one that is taken moves the snapshot to the next.
        previous = snapshot.created.seconds.max(previous.saturating_add(1));
        if let Ok(time) = jiff::Timestamp::from_second(previous) {
            let mark = if is_offered { "@" } else { "" };
            snapshot.name = format!("{mark}{}", time.strftime("GMT-%Y.%m.%d-%H.%M.%S"));
        }
    }
}

#[cfg(test)]
pub mod tests {
    use types::{Acl, Revision, SnapshotId, SnapshotState, Timestamp};

    use super::*;

    #[test]
    fn only_domain_users_who_lose_rights_are_demoted() {
        let users = |users: &[(u32, &[u32])]| Settings {
            domain_users: users.iter().map(|(uid, groups)| (*uid, groups.iter().copied().collect())).collect(),
            ..example()
        };
        let old = users(&[(1, &[7]), (2, &[7, 8]), (3, &[7])]);
        assert_eq!(old.demoted_in(&users(&[(1, &[7, 8]), (2, &[7]), (4, &[7])])), [2, 3]);
    }

    /// Returns one share, and a file admin who is in the group 2000.
    pub fn example() -> Settings {
        let share = Export {
            name: "Human Resources".to_owned(),
            id: 1,
            root: Lin(2),
            path: "/hr".to_owned(),
            clients: Vec::new(),
            read_only: false,
            root_squash: true,
            nfs: false,
            insecure: false,
            smb_address: None,
            smb_encrypt: false,
            smb_no_caching: false,
            audit_reads: false,
            blocked: Vec::new(),
            block_suspects: false,
            no_snapshots: false,
            homes: false,
            recycle_bin: None,
            home_quota: None,
        };
        let boss = LocalUser {
            run_as: "70000:100:2000".parse().unwrap(),
            is_admin: true,
            secret: Some(1),
            full_name: String::new(),
        };
        Settings {
            address: IpAddr::from([192, 0, 2, 51]),
            has_own_server: false,
            shares: vec![share],
            users: BTreeMap::from([("boss".to_owned(), (boss, password_hash("a long password")))]),
            groups: BTreeMap::new(),
            domain: None,
            domain_members: BTreeMap::new(),
            domain_users: BTreeMap::new(),
            audiences: BTreeMap::new(),
            lockouts: Lockouts::default(),
            blocked: BTreeSet::new(),
            caching: BTreeSet::new(),
            access_version: 0,
        }
    }

    #[test]
    fn password_hash_matches_the_example_of_ms_nlmp() {
        assert_eq!(password_hash("Password"), "A4F49C406510BDCAB6824EE7C30FD852");
    }

    #[test]
    fn names_cannot_carry_directives_or_substitutions() {
        for name in ["", "a\nroot preexec = id", "a]", "a%U", "a:0", "a\\", "a  b", "a ", "$", "-a", "a,b", "a/b"] {
            assert!(check_share_name(name).is_err(), "{name}");
            assert!(check_user_name(name).is_err(), "{name}");
            assert!(check_domain_user(name).is_err(), "{name}");
            assert!(check_workgroup(name).is_err(), "{name}");
            assert!(check_join(name, "nas", None).is_err(), "{name}");
            assert!(check_join("example.org", name, None).is_err(), "{name}");
        }
        assert!(check_join("example.org", "nas", Some("dc\ninclude = /x")).is_err());
        for name in ["Global", "glo bal", "IPC$", "..", " a", "a\tb", "a\u{a0}b", "a\u{202e}b", &"ü".repeat(81)] {
            assert!(check_share_name(name).is_err(), "{name}");
        }
        for name in ["Human Resources", "scans$", "R&D", "Büro", "Ann's (old) #1", "営業", &"€".repeat(80)] {
            assert_eq!(check_share_name(name), Ok(()));
            assert!(check_user_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn names_are_compared_without_case_in_any_script() {
        assert_eq!(folded("BÜRO 1"), folded("büro1"));
        assert_ne!(folded("Büro"), folded("Buro"));
    }

    #[test]
    fn files_show_lockouts_encryption_and_who_may_connect() {
        let mut settings = example();
        let has_line = |settings: &Settings, wanted: &str| settings.smb_conf().lines().any(|line| line == wanted);
        for line in
            ["[Human Resources]", "server smb encrypt = default", "valid users = ", "server signing = mandatory"]
        {
            assert!(has_line(&settings, line), "{line}");
        }
        assert!(!settings.smb_conf().contains("EXCEPT") && settings.smbpasswd().contains(":[UX         ]:"));

        settings.lockouts.hosts.insert(IpAddr::from([192, 0, 2, 7]));
        settings.lockouts.users.insert("boss".to_owned());
        settings.shares[0].smb_encrypt = true;
        settings.audiences.insert("Human Resources".to_owned(), Audience::new(70_000, 0, &Acl::of_mode(0).grants(0)));
        for line in [
            "hosts allow = ALL EXCEPT 192.0.2.7",
            "server smb encrypt = required",
            "invalid users = S-1-0-0 S-1-22-1-70000",
        ] {
            assert!(has_line(&settings, line), "{line}");
        }
        assert!(settings.smbpasswd().contains(":[ULX        ]:"));

        // No ACL keeps out an admin who acts as root.
        settings.shares[0].root_squash = false;
        assert!(has_line(&settings, &format!("valid users = S-1-0-0 {LOCAL_SID}-141000")));
        assert!(has_line(&settings, "invalid users = S-1-0-0"));
    }

    #[test]
    fn share_refuses_blocked_users_and_hosts_and_logs_reads_on_request() {
        let has_line = |settings: &Settings, wanted: &str| settings.smb_conf().lines().any(|line| line == wanted);
        let old = example();
        assert!(has_line(&old, "invalid users = ") && has_line(&old, "full_audit:success = create_file"));
        let mut new = Settings { blocked: BTreeSet::from([70_000]), ..example() };
        new.shares[0].blocked = vec!["192.0.2.0/28".parse().unwrap()];
        new.shares[0].audit_reads = true;
        // A file admin is blocked too.
        new.shares[0].root_squash = false;
        for line in [
            "invalid users = S-1-22-1-70000",
            "hosts allow = ALL EXCEPT 192.0.2.0/28",
            "full_audit:success = create_file pread pread_recv",
        ] {
            assert!(has_line(&new, line), "{line}");
        }
        let [inside, outside] = [7, 17].map(|host| IpAddr::from([192, 0, 2, host]));
        assert!(old.is_newly_blocked_in(&new, inside));
        assert!(!old.is_newly_blocked_in(&new, outside) && !new.is_newly_blocked_in(&new, inside));
    }

    #[test]
    fn share_records_the_tree_connects_of_each_process() {
        let settings = example();
        let line = format!(" >> {}.%d' '%u'\n", mount_point(&settings.shares[0]));
        assert!(settings.smb_conf().contains(&line));
    }

    #[test]
    fn mount_point_follows_the_directory() {
        let share = example().shares.remove(0);
        let restored = mount_point(&Export { root: Lin(9), ..share.clone() });
        assert_ne!(restored, mount_point(&share));
        assert_eq!(split_mount_point(&format!("{restored}/a-b/c")), Some((Lin(9), "a-b/c")));
        assert_eq!([split_mount_point(&restored), split_mount_point("/etc/1-2")], [Some((Lin(9), "")), None]);
    }

    #[test]
    fn samba_neither_drops_nor_widens_windows_acls() {
        let text = example().smb_conf();
        assert!(text.contains("\nfruit:ignore_zero_aces = no\n") && !text.contains("acl allow execute always"));
    }

    const fn snapshot(id: u64, seconds: i64) -> Snapshot {
        Snapshot {
            id: SnapshotId(id),
            name: String::new(),
            revision: Revision(id),
            created: Timestamp { seconds, nanoseconds: 0 },
            state: SnapshotState::Live,
            pins: 0,
            locked_until: None,
            root: None,
        }
    }

    #[test]
    fn versions_of_a_year_of_hourly_snapshots_fit_into_one_reply() {
        let offered_hours = |hours: u32| {
            let mut snapshots: Vec<_> = (0..hours).map(|hour| snapshot(hour.into(), i64::from(hour) * 3600)).collect();
            name_by_time(&mut snapshots);
            let offered = snapshots.into_iter().filter(|snapshot| snapshot.name.starts_with("@GMT-"));
            offered.map(|snapshot| snapshot.id.0).collect::<Vec<_>>()
        };
        assert_eq!(offered_hours(1000).len(), 1000);
        let year = offered_hours(8760);
        assert!(year.len() * 50 < 60_000, "{} versions", year.len());
        assert!(year[0] == 0 && year.windows(2).all(|pair| pair[1] - pair[0] <= 24), "a day has no version");
        assert!(year.ends_with(&Vec::from_iter(8260..8760)));
    }

    #[test]
    fn snapshots_of_one_second_get_distinct_names() {
        let mut snapshots = [(4, 9), (2, 5), (1, 5), (3, 6)].map(|(id, seconds)| snapshot(id, seconds));
        name_by_time(&mut snapshots);
        let expected =
            [(1, 5), (2, 6), (3, 7), (4, 9)].map(|(id, second)| (id, format!("@GMT-1970.01.01-00.00.0{second}")));
        assert_eq!(snapshots.map(|snapshot| (snapshot.id.0, snapshot.name)), expected);
    }
}
