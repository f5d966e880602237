//! Access lists, which say who may use the directory of an export (docs/protocols/storage-cluster.md#access-lists).
//!
//! A list limits what the ACLs below its directory can grant. It also has an *alias*: a reserved GID which, in an ACL, stands
//! for the users and groups that the list names at the moment. Files that have inherited the alias thus follow the list.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{BitOr, Range};

use serde::{Deserialize, Serialize};

use crate::{AUTHENTICATED_GID, Acl, Credentials, Grant, Lin, Permissions, Record, Subject, Timestamp, Trustee};

/// All access lists of a cluster. They share one record, because a permission check may need any of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessLists {
    /// The lists by their aliases. A directory has at most one.
    pub by_alias: BTreeMap<u32, AccessList>,
}

/// Who may use a directory and everything below it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessList {
    /// The directory.
    pub directory: Lin,
    /// Its path when the list was set, by which a restore finds the list of a removed directory.
    pub path: String,
    /// The entries for users, for groups and for everyone else.
    pub entries: Vec<Grant>,
    /// Whether the list limits access. The default list of a new export does not, and only gives its alias a meaning.
    pub is_enforced: bool,
    /// Set while lease holders may not know of the last change yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<FormerAccessList>,
    /// The directories that `directory` has replaced, oldest first. The list still binds them, as in snapshots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<Lin>,
}

/// A list before its last change. Mounts may still commit the changes that they have accepted under it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerAccessList {
    /// See [`AccessList::entries`].
    pub entries: Vec<Grant>,
    /// See [`AccessList::is_enforced`].
    pub is_enforced: bool,
    /// When it lapses, unless it has been removed before.
    pub until: Timestamp,
}

impl Record for AccessLists {
    const KIND: &'static str = "access lists";
}

impl AccessLists {
    /// The name of the only record.
    pub const NAME: &'static str = "cluster";
    /// The GIDs of aliases. They are drawn at random, so that a file from another cluster matches no list.
    pub const ALIASES: Range<u32> = 3_000_000_000..4_000_000_000;

    /// Returns the list of a directory.
    pub fn of(&self, directory: Lin) -> Option<&AccessList> {
        let own = self.by_alias.values().find(|list| list.directory == directory);
        own.or_else(|| self.by_alias.values().find(|list| list.predecessors.contains(&directory)))
    }

    /// Returns a directory's own list, for changing it.
    pub fn of_mut(&mut self, directory: Lin) -> Option<&mut AccessList> {
        self.by_alias.values_mut().find(|list| list.directory == directory)
    }

    /// Iterates over the lists that limit access.
    pub fn enforced(&self) -> impl Iterator<Item = &AccessList> {
        self.by_alias.values().filter(|list| list.is_enforced)
    }

    /// Returns the most that the list of one directory lets a subject do.
    pub fn limit(&self, directory: Lin, subject: &Subject) -> Permissions {
        self.of(directory).map_or(Permissions::ALL, |list| list.limit(subject))
    }

    /// Replaces the aliases in a stored ACL by the entries of their lists.
    pub fn expand(&self, acl: Acl) -> Acl {
        acl.expanded(|alias| Some(self.by_alias.get(&alias)?.entries.as_slice()))
    }

    /// Returns the lists as a lease holder may still know them, or `None` if none has just changed.
    pub fn former(&self, now: Timestamp) -> Option<Self> {
        let mut lists = self.clone();
        let mut has_changed = false;
        for list in lists.by_alias.values_mut() {
            if let Some(former) = list.former.take().filter(|former| now < former.until) {
                list.entries = former.entries;
                list.is_enforced = former.is_enforced;
                has_changed = true;
            }
        }
        has_changed.then_some(lists)
    }
}

impl AccessList {
    /// Makes the list bind one more earlier directory. It keeps the last 64.
    pub fn add_predecessor(&mut self, directory: Lin) {
        self.predecessors.push(directory);
        self.predecessors.drain(..self.predecessors.len().saturating_sub(64));
    }

    /// Returns the most that the list lets a subject do. As in an ACL, the user's own entry decides, or else those of its groups,
    /// or else the one for everyone. Root is exempt.
    pub fn limit(&self, subject: &Subject) -> Permissions {
        let who = &subject.credentials;
        if !self.is_enforced || who.is_root() {
            return Permissions::ALL;
        }
        let is_member = |gid| who.is_in_group(gid) && !subject.unconfirmed_groups.contains(&gid);
        self.union(|trustee| trustee == Trustee::User(who.uid))
            .or_else(|| self.union(|trustee| matches!(trustee, Trustee::Group(gid) if is_member(gid))))
            .or_else(|| self.union(|trustee| trustee == Trustee::Everyone))
            .unwrap_or(Permissions::NONE)
    }

    /// Returns this list without what a `later` version withdraws. A user who is not among `accounts` may lose more.
    #[must_use]
    pub fn intersection(&self, later: &Self, accounts: &[Credentials]) -> Self {
        let trustees: BTreeSet<_> = self.entries.iter().chain(&later.entries).map(|entry| entry.trustee).collect();
        let common = |trustee| self.assured(trustee, accounts) & later.assured(trustee, accounts);
        // An entry that gives nothing is needed only if it overrides another.
        let is_needed = |entry: &Grant| {
            entry.permissions != Permissions::NONE
                || matches!(entry.trustee, Trustee::User(_))
                || common(Trustee::Everyone) != Permissions::NONE
                || self.entries.contains(entry)
        };
        let entries = trustees.into_iter().map(|trustee| Grant { trustee, permissions: common(trustee) });
        let is_enforced = self.is_enforced || later.is_enforced;
        Self { entries: entries.filter(is_needed).collect(), is_enforced, ..self.clone() }
    }

    /// Returns what the entries are certain to give to a user, or to the accounts in a group that have no entry of their own.
    fn assured(&self, trustee: Trustee, accounts: &[Credentials]) -> Permissions {
        let everyone = self.union(|other| other == Trustee::Everyone).unwrap_or(Permissions::NONE);
        if trustee == Trustee::Everyone {
            return everyone;
        }
        let account = accounts.iter().find(|account| trustee == Trustee::User(account.uid));
        let is_member = |gid| gid == AUTHENTICATED_GID || account.is_some_and(|account| account.is_in_group(gid));
        let groups = self.entries.iter().filter(|entry| matches!(entry.trustee, Trustee::Group(_)));
        self.union(|other| other == trustee)
            .or_else(|| self.union(|other| matches!(other, Trustee::Group(gid) if is_member(gid))))
            .unwrap_or_else(|| groups.fold(everyone, |least, entry| least & entry.permissions))
    }

    fn union(&self, matches: impl Fn(Trustee) -> bool) -> Option<Permissions> {
        self.entries.iter().filter(|entry| matches(entry.trustee)).map(|entry| entry.permissions).reduce(BitOr::bitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Export;
    use crate::Trustee::{Everyone, Group, User};

    fn list(entries: &[(Trustee, u32)]) -> AccessList {
        let grant = |&(trustee, bits): &(Trustee, u32)| Grant { trustee, permissions: Permissions::of_bits(bits) };
        AccessList { entries: entries.iter().map(grant).collect(), is_enforced: true, ..AccessList::default() }
    }

    fn subject(credentials: &str) -> Subject {
        Export::default().subject(credentials.parse().unwrap())
    }

    #[test]
    fn own_entry_comes_before_confirmed_groups() {
        let list = list(&[(User(1), 5), (Group(7), 7), (Group(8), 0)]);
        assert_eq!(["1:7", "2:8:7", "2:8", "0:0"].map(|who| list.limit(&subject(who)).bits()), [5, 7, 0, 0]);
        assert_eq!(list.limit(&Subject { unconfirmed_groups: vec![7], ..subject("2:7") }), Permissions::NONE);
    }

    #[test]
    fn intersection_gives_no_more_than_either_list() {
        let lists = [
            list(&[(User(1), 5), (Group(7), 7)]),
            list(&[(Group(7), 5), (Group(8), 7)]),
            list(&[(Group(8), 0), (Everyone, 7)]),
            list(&[(User(2), 0), (Everyone, 5)]),
        ];
        for (earlier, later) in lists.iter().flat_map(|earlier| lists.iter().map(move |later| (earlier, later))) {
            let common = earlier.intersection(later, &[Credentials::new(1, 7)]);
            assert!(earlier != later || common == *earlier, "{common:?}");
            for who in ["1:7", "2:7", "3:7:8", "3:8", "3:9"].map(subject) {
                assert!((earlier.limit(&who) & later.limit(&who)).contains(common.limit(&who)), "{who:?}: {common:?}");
            }
        }
    }
}
