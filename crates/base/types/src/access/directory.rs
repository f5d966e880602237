//! The names, IDs and memberships of all users and groups.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

use crate::problem::{Problem, Remedy, Span};
use crate::{
    ADMINISTRATORS_GID, AUTHENTICATED_GID, Account, BUILT_IN_GROUPS, Credentials, DOMAIN_IDS, DomainAccount,
    DomainMember, FormerId, LocalGroup, LocalUser, SmbDomain, Stored, Trustee, text,
};

const DOMAIN_ADMINS_GID: u32 = *DOMAIN_IDS.start() + 512;
/// The most characters of a name that an error repeats.
const QUOTED_LENGTH_MAX: usize = 300;

/// The records that a [`Directory`] is built from.
#[derive(Debug, Default)]
pub struct DirectoryRecords {
    /// The local users.
    pub users: Vec<Stored<LocalUser>>,
    /// The local groups.
    pub groups: Vec<Stored<LocalGroup>>,
    /// The domain, if the cluster has joined one.
    pub domain: Option<SmbDomain>,
    /// The domain's users and groups. They are ignored without a domain.
    pub domain_accounts: Vec<Stored<DomainAccount>>,
    /// The local groups of the domain's users.
    pub domain_members: Vec<Stored<DomainMember>>,
    /// The deleted users and groups.
    pub former_ids: Vec<Stored<FormerId>>,
}

/// An index of the built-in, local, domain and deleted accounts.
///
/// Names ignore case. A number is an ID, and needs no account. A local name comes next, and then `DOMAIN\name`, `name@realm`
/// or the bare name of a domain account.
#[derive(Debug, Default)]
pub struct Directory {
    users: Names,
    groups: Names,
    credentials: BTreeMap<u32, Credentials>,
    domain: Option<SmbDomain>,
    /// The local groups of the domain's users, by UID.
    domain_members: BTreeMap<u32, BTreeSet<u32>>,
    retired: BTreeSet<u32>,
}

/// The names of users, or those of groups.
#[derive(Debug, Default)]
struct Names {
    /// By name in lower case.
    ids: BTreeMap<String, u32>,
    names: BTreeMap<u32, String>,
}

impl Names {
    /// The first claim to a name or an ID stands.
    fn add(&mut self, name: String, id: u32) {
        self.ids.entry(name.to_lowercase()).or_insert(id);
        self.names.entry(id).or_insert(name);
    }

    fn add_deleted(&mut self, name: &str, id: u32) {
        if !self.names.contains_key(&id) {
            self.add(format!("{name} (deleted)"), id);
        }
    }

    fn id(&self, name: &str, domain: Option<&SmbDomain>) -> Option<u32> {
        if let Ok(id) = name.parse::<u32>() {
            // In an ACL and in `chown`, the largest number stands for no ID.
            return (id != u32::MAX).then_some(id);
        }
        let name = name.to_lowercase();
        let in_domain = || {
            let SmbDomain { realm, workgroup, .. } = domain?;
            let qualified = name.rsplit_once('@').filter(|(_, suffix)| suffix.eq_ignore_ascii_case(realm));
            let account = qualified.map_or(name.as_str(), |(account, _)| account);
            self.ids.get(&format!("{}\\{account}", workgroup.to_lowercase()))
        };
        self.ids.get(&name).or_else(in_domain).copied()
    }

    /// Returns the name if it leads back to the ID, and otherwise the number.
    fn unique_name(&self, id: u32) -> String {
        let name = self.names.get(&id).filter(|name| self.id(name, None) == Some(id));
        name.cloned().unwrap_or_else(|| id.to_string())
    }
}

/// The error for a name that the [`Directory`] does not have.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum UnknownAccount {
    /// No user or group has the name.
    #[error("there is no {kind} {name:?}")]
    Name {
        /// `user` or `group`.
        kind: &'static str,
        /// The name, as it was given.
        name: String,
        /// Whether the cluster has joined a domain.
        in_domain: bool,
    },
    /// The text does not have the form of a [`Trustee`].
    #[error("cannot grant permissions to {0:?}: expected user:NAME, group:NAME, everyone, owner or owning-group")]
    Malformed(String),
}

impl UnknownAccount {
    /// Returns the error with its remedies.
    pub fn explain(&self) -> Problem {
        let Self::Name { kind, name, in_domain } = self else { return self.to_string().into() };
        let (subject, list) = match *kind {
            "group" => (Span::group(name.escape_debug()), Remedy::list_groups()),
            _ => (Span::user(name.escape_debug()), Remedy::list_users()),
        };
        text!("there is no {} \"{}\"", *kind, subject)
            .remedy(list)
            .with_remedies(in_domain.then(Remedy::refresh_domain))
    }
}

impl Directory {
    /// Indexes the records.
    pub fn new(records: DirectoryRecords) -> Self {
        let DirectoryRecords { users, groups, domain, domain_accounts, domain_members, former_ids } = records;
        let mut directory = Self::default();
        directory.add_built_in();
        for Stored { name, value, .. } in users {
            directory.add_user(name, value.run_as, value.is_admin);
        }
        for Stored { name, value, .. } in groups {
            directory.groups.add(name, value.gid);
        }
        if let Some(domain) = &domain {
            let members = domain_members.into_iter().filter(|member| member.value.domain_sid == domain.sid);
            directory.domain_members =
                members.filter_map(|member| Some((member.name.parse::<u32>().ok()?, member.value.groups))).collect();
            for account in domain_accounts {
                directory.add_domain_account(&domain.workgroup, account);
            }
        }
        for former in &former_ids {
            directory.add_former(former);
        }
        Self { domain, ..directory }
    }

    fn add_built_in(&mut self) {
        self.users.add("root".to_owned(), Credentials::ROOT.uid);
        self.users.add("nobody".to_owned(), Credentials::NOBODY.uid);
        self.groups.add("root".to_owned(), Credentials::ROOT.gid);
        for (name, gid) in BUILT_IN_GROUPS {
            self.groups.add(name.to_owned(), gid);
        }
    }

    fn add_user(&mut self, name: String, Credentials { uid, gid, groups }: Credentials, is_admin: bool) {
        // The built-in groups come first, so that the limit never drops them.
        let built_in = [AUTHENTICATED_GID].into_iter().chain(is_admin.then_some(ADMINISTRATORS_GID));
        self.users.add(name, uid);
        self.credentials.entry(uid).or_insert_with(|| with_groups(Credentials::new(uid, gid), built_in.chain(groups)));
    }

    fn add_domain_account(&mut self, workgroup: &str, stored: Stored<DomainAccount>) {
        let Ok(id) = stored.name.parse::<u32>() else { return };
        let DomainAccount { name, is_group, gid, groups, is_disabled } = stored.value;
        let name = format!("{workgroup}\\{name}");
        if is_group {
            self.groups.add(name, id);
        } else {
            let groups = self.local_groups(id).into_iter().chain(groups).collect();
            let credentials = Credentials { uid: id, gid, groups };
            let is_admin = credentials.is_in_group(DOMAIN_ADMINS_GID);
            self.add_user(name, credentials, is_admin);
            self.retired.extend(is_disabled.then_some(id));
        }
    }

    fn add_former(&mut self, former: &Stored<FormerId>) {
        if let Some(uid) = FormerId::uid(&former.name) {
            self.users.add_deleted(&former.value.name, uid);
            self.retired.extend((!self.credentials.contains_key(&uid)).then_some(uid));
        } else if let Some(gid) = FormerId::gid(&former.name) {
            self.groups.add_deleted(&former.value.name, gid);
        }
    }

    /// Returns the UIDs of the users that have been deleted, or disabled in the domain. Nobody may act as them.
    pub const fn retired_uids(&self) -> &BTreeSet<u32> {
        &self.retired
    }

    /// Returns the UID that a name or number stands for.
    pub fn uid(&self, name: &str) -> Option<u32> {
        self.users.id(name, self.domain.as_ref())
    }

    /// Returns the GID that a name or number stands for.
    pub fn gid(&self, name: &str) -> Option<u32> {
        self.groups.id(name, self.domain.as_ref())
    }

    /// Like [`Self::uid`], for a user that must exist.
    ///
    /// # Errors
    /// No user has the name.
    pub fn require_uid(&self, name: &str) -> Result<u32, UnknownAccount> {
        self.uid(name).ok_or_else(|| self.unknown("user", name))
    }

    /// Like [`Self::gid`], for a group that must exist.
    ///
    /// # Errors
    /// No group has the name.
    pub fn require_gid(&self, name: &str) -> Result<u32, UnknownAccount> {
        self.gid(name).ok_or_else(|| self.unknown("group", name))
    }

    fn unknown(&self, kind: &'static str, name: &str) -> UnknownAccount {
        UnknownAccount::Name { kind, name: shortened(name), in_domain: self.domain.is_some() }
    }

    /// Returns a user's name for display: `ann`, `OFFICE\ann` or `ann (deleted)`.
    pub fn user_name(&self, uid: u32) -> Option<String> {
        self.users.names.get(&uid).cloned()
    }

    /// Like [`Self::user_name`], for a group.
    pub fn group_name(&self, gid: u32) -> Option<String> {
        self.groups.names.get(&gid).cloned()
    }

    /// Returns the subject of a quota for display, such as `user ann`. One without a name keeps its number.
    pub fn account_name(&self, account: Account) -> String {
        let name = match account {
            Account::User(uid) => self.user_name(uid).map(|name| format!("user {name}")),
            Account::Group(gid) => self.group_name(gid).map(|name| format!("group {name}")),
            Account::Directory(_) => None,
        };
        name.unwrap_or_else(|| account.to_string())
    }

    /// Returns the SID of the domain, if the cluster has joined one.
    pub fn domain_sid(&self) -> Option<&str> {
        self.domain.as_ref().map(|domain| domain.sid.as_str())
    }

    /// Returns the local groups that a user of the domain has been added to.
    pub fn local_groups(&self, uid: u32) -> BTreeSet<u32> {
        self.domain_members.get(&uid).cloned().unwrap_or_default()
    }

    /// Returns the UIDs of the domain's current users that have been added to a local group.
    pub fn domain_members(&self, gid: u32) -> Vec<u32> {
        let members = self.domain_members.iter().filter(|(_, groups)| groups.contains(&gid));
        members.map(|(uid, _)| *uid).filter(|uid| self.credentials.contains_key(uid)).collect()
    }

    /// Returns the IDs of a local or domain user, including its built-in groups.
    pub fn credentials(&self, uid: u32) -> Option<Credentials> {
        self.credentials.get(&uid).cloned()
    }

    /// Adds the groups of the account that has the asserted UID, up to [`Credentials::GROUPS_MAX`].
    pub fn complete(&self, asserted: Credentials) -> Credentials {
        match self.credentials.get(&asserted.uid) {
            Some(account) => with_groups(asserted, [account.gid].into_iter().chain(account.groups.iter().copied())),
            None => asserted,
        }
    }

    /// Returns the credentials of a user, or those of somebody who has nothing but the entry for a group or for everyone.
    pub fn representative(&self, trustee: Trustee) -> Credentials {
        // Not `nobody`, who owns the files of squashed clients.
        let stranger = Credentials::new(u32::MAX, u32::MAX);
        match trustee {
            Trustee::User(uid) => self.complete(Credentials { uid, ..stranger }),
            Trustee::Group(gid) => Credentials { gid, groups: vec![AUTHENTICATED_GID], ..stranger },
            Trustee::Owner | Trustee::OwningGroup | Trustee::Everyone => stranger,
        }
    }

    /// Iterates over all local and domain accounts, by UID.
    pub fn accounts(&self) -> impl Iterator<Item = &Credentials> {
        self.credentials.values()
    }

    /// Iterates over the accounts that are known to be in a group.
    pub fn members(&self, gid: u32) -> impl Iterator<Item = &Credentials> {
        self.accounts().filter(move |account| account.is_in_group(gid))
    }

    /// Returns the asserted groups that the cluster knows, and that the account with the asserted UID is not in.
    pub fn unconfirmed_groups(&self, asserted: &Credentials) -> Vec<u32> {
        let Some(account) = self.credentials.get(&asserted.uid) else { return Vec::new() };
        let groups = asserted.groups.iter().copied().chain([asserted.gid]);
        groups.filter(|gid| self.groups.names.contains_key(gid) && !account.is_in_group(*gid)).collect()
    }

    /// Parses `user:NAME`, `group:NAME`, `everyone`, `owner` or `owning-group`.
    ///
    /// # Errors
    /// The text has another form, or nobody has the name.
    pub fn trustee(&self, who: &str) -> Result<Trustee, UnknownAccount> {
        match (who, who.split_once(':')) {
            ("owner", _) => Ok(Trustee::Owner),
            ("owning-group", _) => Ok(Trustee::OwningGroup),
            ("everyone", _) => Ok(Trustee::Everyone),
            (_, Some(("user", name))) => self.require_uid(name).map(Trustee::User),
            (_, Some(("group", name))) => self.require_gid(name).map(Trustee::Group),
            _ => Err(UnknownAccount::Malformed(shortened(who))),
        }
    }

    /// Returns the text that [`Self::trustee`] parses as this trustee.
    pub fn describe(&self, trustee: Trustee) -> String {
        match trustee {
            Trustee::Owner => "owner".to_owned(),
            Trustee::User(uid) => format!("user:{}", self.users.unique_name(uid)),
            Trustee::OwningGroup => "owning-group".to_owned(),
            Trustee::Group(gid) => format!("group:{}", self.groups.unique_name(gid)),
            Trustee::Everyone => "everyone".to_owned(),
        }
    }
}

/// Appends the groups that the credentials lack, as far as they fit.
fn with_groups(mut credentials: Credentials, groups: impl Iterator<Item = u32>) -> Credentials {
    let mut known: BTreeSet<u32> = credentials.groups.iter().copied().chain([credentials.gid]).collect();
    let room = Credentials::GROUPS_MAX.saturating_sub(credentials.groups.len());
    credentials.groups.extend(groups.filter(|gid| known.insert(*gid)).take(room));
    credentials
}

fn shortened(name: &str) -> String {
    name.chars().take(QUOTED_LENGTH_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Revision;

    const DOMAIN_ANN: u32 = 100_001_103;
    const CAROL: u32 = 100_001_104;
    const DOMAIN_USERS: u32 = 100_000_513;

    fn stored<R>(name: &str, value: R) -> Stored<R> {
        Stored { name: name.to_owned(), created: Revision(1), modified: Revision(1), value }
    }

    fn who(text: &str) -> Credentials {
        text.parse().unwrap()
    }

    fn records() -> DirectoryRecords {
        let user = |name, ids, is_admin| {
            stored(name, LocalUser { run_as: who(ids), is_admin, secret: None, full_name: String::new() })
        };
        let former = |key, name: &str| stored(key, FormerId { name: name.to_owned() });
        let account = |id: u32, name: &str, is_group, groups| {
            stored(
                &id.to_string(),
                DomainAccount { name: name.to_owned(), is_group, gid: DOMAIN_USERS, groups, is_disabled: false },
            )
        };
        DirectoryRecords {
            users: vec![user("ann", "70000:100:70000", false), user("boss", "70001:100", true)],
            groups: vec![stored("finance", LocalGroup { gid: 70_000 })],
            domain: Some(SmbDomain {
                realm: "AD.EXAMPLE.ORG".to_owned(),
                workgroup: "OFFICE".to_owned(),
                sid: "S-1-5-21-1-2-3".to_owned(),
                computer: "NAS".to_owned(),
                server: None,
                secret: 1,
            }),
            domain_accounts: vec![
                account(DOMAIN_USERS, "Domain Users", true, Vec::new()),
                account(DOMAIN_ANN, "Ann", false, (1..600).collect()),
                account(CAROL, "carol", false, vec![DOMAIN_ADMINS_GID]),
            ],
            domain_members: Vec::new(),
            former_ids: vec![
                former("g70002", "sales"),
                former("u70001", "boss"),
                former("u70002", "eve"),
                former("u70003", "eve"),
            ],
        }
    }

    #[test]
    fn local_names_come_before_those_of_the_domain() {
        let directory = Directory::new(records());
        for (name, uid) in [
            ("ann", Some(70_000)),
            ("Ann", Some(70_000)),
            ("office\\ANN", Some(DOMAIN_ANN)),
            ("ann@ad.example.org", Some(DOMAIN_ANN)),
            ("carol", Some(CAROL)),
            ("12", Some(12)),
            ("4294967295", None),
            ("OTHER\\carol", None),
            ("carol@example.org", None),
            ("eve", None),
            ("finance", None),
            ("", None),
        ] {
            assert_eq!(directory.uid(name), uid, "{name}");
        }
        assert_eq!(["users", "domain users"].map(|name| directory.gid(name)), [Some(100), Some(DOMAIN_USERS)]);
        assert_eq!(Directory::new(DirectoryRecords { domain: None, ..records() }).credentials(CAROL), None);
    }

    #[test]
    fn deleted_accounts_keep_their_names_until_the_id_is_reused() {
        let directory = Directory::new(records());
        let names = [70_001, 70_002, CAROL, 5].map(|uid| directory.user_name(uid).unwrap_or_default());
        assert_eq!(names, ["boss", "eve (deleted)", "OFFICE\\carol", ""]);
        assert_eq!(directory.group_name(70_002).unwrap(), "sales (deleted)");
        assert_eq!(directory.credentials(70_002), None);
    }

    #[test]
    fn asserted_credentials_gain_the_groups_of_the_account() {
        let directory = Directory::new(records());
        assert_eq!(directory.complete(who("70000:5:70000")), who("70000:5:70000,100,99999545"));
        assert_eq!(directory.complete(who("70001:100")), who("70001:100:99999545,99999544"));
        assert_eq!(directory.complete(Credentials::NOBODY), Credentials::NOBODY);
        assert!(directory.credentials(CAROL).unwrap().is_in_group(ADMINISTRATORS_GID));
        let many = directory.complete(Credentials::new(DOMAIN_ANN, 9000));
        assert!(many.groups.len() == Credentials::GROUPS_MAX && many.is_in_group(AUTHENTICATED_GID));
    }

    #[test]
    fn local_groups_of_a_domain_user_count_only_in_that_domain() {
        for (sid, is_member) in [("S-1-5-21-1-2-3", true), ("S-1-5-21-1-2-4", false)] {
            let member = DomainMember { domain_sid: sid.to_owned(), groups: BTreeSet::from([70_000]) };
            let domain_members = vec![stored("100001103", member.clone()), stored("100009999", member)];
            let directory = Directory::new(DirectoryRecords { domain_members, ..records() });
            assert_eq!(directory.complete(Credentials::new(DOMAIN_ANN, 5)).is_in_group(70_000), is_member);
            assert_eq!(directory.domain_members(70_000), Vec::from_iter(is_member.then_some(DOMAIN_ANN)));
        }
    }

    #[test]
    fn trustees_round_trip_through_text() {
        let directory = Directory::new(records());
        let named = ["user:ann", "user:OFFICE\\Ann", "user:eve (deleted)", "user:70003", "group:finance", "group:7"];
        for text in named.into_iter().chain(["owner", "owning-group", "everyone"]) {
            assert_eq!(directory.describe(directory.trustee(text).unwrap()), text);
        }
        assert_eq!(directory.trustee("ann"), Err(UnknownAccount::Malformed("ann".to_owned())));
        let message = directory.trustee("group:ann").unwrap_err().explain().for_shell();
        assert!(message.contains("no group \"ann\"") && message.contains("smb refresh"), "{message}");
    }
}
