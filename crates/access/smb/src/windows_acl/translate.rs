//! From a Windows ACL to the POSIX ACLs that enforce it.

use std::collections::{BTreeMap, BTreeSet};

use types::{AUTHENTICATED_GID, Permissions, Trustee};
use vfs::FileAcls;

use super::ndr::{Ace, Descriptor};
use super::rights::{
    CONTAINER_INHERIT, CREATE_ENTRIES, FULL_CONTROL, INHERIT, INHERIT_ONLY, NO_PROPAGATE, OBJECT_INHERIT, Rights,
    Scope, granted, is_group, permissions_of, relevant, specific, without,
};
use super::sid::{Identity, Sid, Sids};

/// Why a Windows ACL cannot be enforced.
#[derive(Debug, PartialEq, Eq, derive_more::Display)]
pub enum Refusal {
    #[display("it is malformed, or has a conditional or object entry: remove that")]
    Unsupported,
    #[display("it denies the group {_0} what it allows others: deny users, or allow a smaller group")]
    GroupDenied(Sid),
}

/// The rights in both POSIX ACLs of an inode.
#[derive(Debug, PartialEq, Eq)]
pub struct Translation {
    pub access: Rights,
    pub default: Option<Rights>,
}

/// An entry whose SID has been resolved.
#[derive(Clone, Copy)]
struct Entry<'a> {
    ace: &'a Ace,
    trustee: Trustee,
}

impl Entry<'_> {
    /// Returns whether this is *Create files* or *Create folders* for a tree of folders, as a new Windows Server volume gives
    /// to *Users*. POSIX cannot allow that without also allowing the deletion of other people's files.
    const fn only_creates(self) -> bool {
        !self.ace.is_deny && self.ace.flags & INHERIT == CONTAINER_INHERIT && self.ace.mask & !CREATE_ENTRIES == 0
    }

    /// Memberships are not known here. The owner gets what any group does, since an owner can change the ACL anyway.
    fn applies_to(self, trustee: Trustee) -> bool {
        let is_user = matches!(trustee, Trustee::Owner | Trustee::User(_));
        self.trustee == trustee
            || self.trustee == Trustee::Everyone
            || (is_user && self.trustee == Trustee::Group(AUTHENTICATED_GID))
            || (trustee == Trustee::Owner && is_group(self.trustee) && !self.ace.is_deny)
    }
}

/// The state of Windows' access check for one trustee. The first entry that mentions a right decides it.
#[derive(Default)]
struct Check<'a> {
    allowed: u32,
    denied: u32,
    /// What earlier entries deny to other groups, of which the same person may be a member.
    denied_to_groups: Vec<(&'a Sid, u32)>,
}

impl<'a> Check<'a> {
    fn step(&mut self, trustee: Trustee, entry: Entry<'a>, relevant: Permissions) -> Result<(), Refusal> {
        let undecided = specific(entry.ace.mask) & !(self.allowed | self.denied);
        match (entry.applies_to(trustee), entry.ace.is_deny) {
            (true, true) => self.denied |= undecided,
            (true, false) => {
                let conflicts = |mask: u32| permissions_of(mask & undecided) & relevant != Permissions::NONE;
                if let Some((group, _)) = self.denied_to_groups.iter().find(|(_, mask)| conflicts(*mask)) {
                    return Err(Refusal::GroupDenied(Sid::clone(group)));
                }
                self.allowed |= undecided;
            }
            (false, true) if is_group(entry.trustee) && !matches!(trustee, Trustee::Owner | Trustee::Everyone) => {
                let known = self.denied_to_groups.iter().fold(0_u32, |all, (_, mask)| all | *mask);
                if undecided & !known != 0 {
                    self.denied_to_groups.push((&entry.ace.sid, undecided));
                }
            }
            (false, _) => {}
        }
        Ok(())
    }
}

/// Translates Windows ACLs for one inode.
pub struct Translator<'a> {
    sids: &'a Sids,
    file: &'a FileAcls,
    /// The IDs of the domain that are users. Any other is taken for a group, which also works over SMB if it is a user:
    /// winbind makes each user a member of the group with the same ID.
    users: BTreeSet<u32>,
}

impl<'a> Translator<'a> {
    /// `users` adds to those that the inode already names.
    pub fn new(sids: &'a Sids, file: &'a FileAcls, users: &[u32]) -> Self {
        let named = trustees_of(file).filter_map(|trustee| match trustee {
            Trustee::User(uid) => Some(uid),
            _ => None,
        });
        Self { sids, file, users: named.chain(users.iter().copied()).collect() }
    }

    pub fn translate(&self, descriptor: &Descriptor) -> Result<Translation, Refusal> {
        let open = [Ace { is_deny: false, flags: 0, mask: FULL_CONTROL, sid: self.sids.sid(Identity::Everyone) }];
        let aces = descriptor.dacl.as_ref().map_or(open.as_slice(), |dacl| dacl.aces.as_slice());
        let access = self.entries(aces, Scope::Access);
        let inheritable = self.entries(aces, Scope::Default);
        // Without a default ACL, new files would be open to everyone. Windows gives them only to their owner.
        let has_default = !inheritable.is_empty() || self.file.default.is_some();
        Ok(Translation {
            access: self.evaluate(&access, Scope::Access, |entry| !entry.only_creates())?,
            default: has_default.then(|| self.inherited(&inheritable)).transpose()?,
        })
    }

    fn entries<'b>(&self, aces: &'b [Ace], scope: Scope) -> Vec<Entry<'b>> {
        let mut entries = Vec::new();
        for ace in aces {
            let Some(identity) = self.sids.subject_of(ace) else { continue };
            let applies = match scope {
                Scope::Access => ace.flags & INHERIT_ONLY == 0,
                Scope::Default => self.file.is_directory && ace.flags & INHERIT != 0,
            };
            entries.extend(self.trustee(identity, scope).filter(|_| applies).map(|trustee| Entry { ace, trustee }));
        }
        entries
    }

    fn trustee(&self, identity: Identity, scope: Scope) -> Option<Trustee> {
        let is_access = scope == Scope::Access;
        let user = |uid| if is_access && uid == self.file.uid { Trustee::Owner } else { Trustee::User(uid) };
        Some(match identity {
            Identity::CreatorOwner | Identity::CreatorGroup if is_access => return None,
            Identity::CreatorOwner | Identity::OwnerRights => Trustee::Owner,
            Identity::CreatorGroup => scope.owning_group(self.file),
            Identity::Everyone => Trustee::Everyone,
            Identity::User(uid) => user(uid),
            Identity::Domain(id) if self.users.contains(&id) => user(id),
            Identity::Group(gid) | Identity::Domain(gid) => Trustee::Group(gid),
        })
    }

    /// One default ACL serves files and directories at every depth, so it gets only what all of them would inherit. Owners are
    /// exempt, since they can change it anyway.
    fn inherited(&self, entries: &[Entry<'_>]) -> Result<Rights, Refusal> {
        let reaches = |entry: &Entry<'_>, kind: u8| {
            let is_owner = [Trustee::Owner, Trustee::User(self.file.uid)].contains(&entry.trustee);
            is_owner || (entry.ace.flags & kind != 0 && (entry.ace.is_deny || entry.ace.flags & NO_PROPAGATE == 0))
        };
        let files = self.evaluate(entries, Scope::Default, |entry| reaches(entry, OBJECT_INHERIT))?;
        let mut rights = self.evaluate(entries, Scope::Default, |entry| reaches(entry, CONTAINER_INHERIT))?;
        for (trustee, permissions) in &mut rights {
            *permissions = *permissions & (granted(&files, *trustee) | Permissions::EXECUTE);
        }
        Ok(rights)
    }

    /// Returns what Windows would allow each trustee of `entries`, by those entries that count.
    fn evaluate(
        &self,
        entries: &[Entry<'_>],
        scope: Scope,
        counts: impl Fn(&Entry<'_>) -> bool,
    ) -> Result<Rights, Refusal> {
        let required = [Trustee::Owner, scope.owning_group(self.file), Trustee::Everyone];
        let trustees = entries.iter().map(|entry| entry.trustee).chain(required);
        let mut checks: BTreeMap<_, _> = trustees.map(|trustee| (trustee, Check::default())).collect();
        let relevant = relevant(self.file);
        for entry in entries.iter().filter(|entry| counts(entry)) {
            for (trustee, check) in &mut checks {
                check.step(*trustee, *entry, relevant)?;
            }
        }
        let mut rights: Rights =
            checks.iter().map(|(trustee, check)| (*trustee, permissions_of(check.allowed) & relevant)).collect();
        // Samba reads a file's attributes in the client's name, also when an owner only wants to repair the ACL.
        let has_entry = entries.iter().any(|entry| entry.trustee == Trustee::Owner);
        let least = if has_entry { without(relevant, Permissions::WRITE) } else { relevant };
        rights.insert(Trustee::Owner, granted(&rights, Trustee::Owner) | least);
        Ok(rights)
    }
}

/// Returns the users and groups that an inode and its ACLs name.
pub fn trustees_of(file: &FileAcls) -> impl Iterator<Item = Trustee> {
    let grants = file.default.iter().chain([&file.access]).flat_map(|acl| acl.grants(0));
    grants.map(|grant| grant.trustee).chain([Trustee::User(file.uid), Trustee::Group(file.gid)])
}
