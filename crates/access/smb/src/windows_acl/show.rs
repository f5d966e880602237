//! From an inode's POSIX ACLs to the Windows ACL that clients see, and that Samba checks.

use std::collections::BTreeMap;

use types::{ADMINISTRATORS_GID, Permissions, SYSTEM_GID, Trustee};
use vfs::FileAcls;

use super::ndr::{self, Ace, DACL_PRESENT, Dacl, Descriptor, SELF_RELATIVE};
use super::rights::{
    CHANGE_PERMISSIONS, CONTAINER_INHERIT, INHERIT, INHERIT_ONLY, INSPECT, NO_PROPAGATE, OBJECT_INHERIT, Rights, Scope,
    granted, is_group, mask_of, permissions_of, specific, without,
};
use super::sid::{Identity, Sid, Sids};
use super::translate::{Translation, Translator};

const ACL_REVISION: u16 = 2;
/// `SE_DACL_PROTECTED` and `SE_DACL_AUTO_INHERITED`.
const INHERITANCE_CONTROL: u16 = 0x1400;
/// Samba stores this version when it maps ACLs itself. It then adds *Full control* for everybody who may write.
const MAPPED_BY_SAMBA: u16 = 4;

/// Where an entry stands. In this order, Windows' check gives the same results as POSIX's.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    DenyUser,
    Allow,
    DenyGroup,
    AllowEveryone,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    position: Position,
    sid: Sid,
    mask: u32,
}

/// The Windows view of one inode.
pub struct View<'a> {
    pub sids: &'a Sids,
    pub file: &'a FileAcls,
}

impl View<'_> {
    pub fn descriptor(&self) -> Descriptor {
        self.stored().unwrap_or_else(|| Descriptor {
            control: SELF_RELATIVE | DACL_PRESENT,
            dacl: Some(Dacl { revision: ACL_REVISION, aces: self.derived(|_, _| true) }),
            sacl: None,
        })
    }

    /// Returns whether a descriptor says no more than the POSIX ACLs do, as the one that Samba sets on a new file usually does.
    pub fn is_implied(&self, new: &Descriptor) -> bool {
        new.control & INHERITANCE_CONTROL == 0
            && new.sacl.is_none()
            && new.dacl.as_ref().is_some_and(|dacl| summary(&dacl.aces) == summary(&self.derived(|_, _| true)))
            && self.stored().is_none()
    }

    /// Returns the stored descriptor, unless the POSIX ACLs have changed since.
    fn stored(&self) -> Option<Descriptor> {
        let value = self.file.windows.as_ref()?;
        let mut stored = Descriptor::decode(value)?;
        let current =
            Translation { access: Scope::Access.rights(self.file)?, default: Scope::Default.rights(self.file) };
        if Translator::new(self.sids, self.file, &[]).translate(&stored).ok()? != current {
            return None;
        }
        if ndr::version(value) == Some(MAPPED_BY_SAMBA) {
            let aces = &mut stored.dacl.as_mut()?.aces;
            self.reserve_control_for_owner(aces);
            self.let_readers_execute(aces);
        }
        if let Some(dacl) = &mut stored.dacl {
            self.name_inherited_group(&mut dacl.aces);
            self.name_substitutes(&mut dacl.aces);
            dacl.aces = [self.missing_denials(&dacl.aces), std::mem::take(&mut dacl.aces)].concat();
        }
        Some(stored)
    }

    fn reserve_control_for_owner(&self, aces: &mut [Ace]) {
        let owners = [Identity::User(self.file.uid), Identity::CreatorOwner].map(|owner| self.sids.sid(owner));
        for ace in aces.iter_mut().filter(|ace| !ace.is_deny && !owners.contains(&ace.sid)) {
            ace.mask = specific(ace.mask) & !CHANGE_PERMISSIONS;
        }
    }

    /// Samba has mapped the execute bit, which files from Windows lack.
    fn let_readers_execute(&self, aces: &mut [Ace]) {
        for ace in aces.iter_mut().filter(|ace| !ace.is_deny && !self.file.is_directory) {
            if permissions_of(ace.mask).contains(Permissions::READ) {
                ace.mask |= mask_of(Permissions::EXECUTE);
            }
        }
    }

    /// Samba would take CREATOR GROUP for the creator's primary group, even in a set-group-ID directory.
    fn name_inherited_group(&self, aces: &mut [Ace]) {
        let placeholder = self.sids.sid(Identity::CreatorGroup);
        for ace in aces.iter_mut().filter(|ace| ace.sid == placeholder && ace.flags & INHERIT != 0) {
            ace.sid = self.sid(Scope::Default.owning_group(self.file), Scope::Default);
            if ace.sid != placeholder {
                ace.flags |= INHERIT_ONLY;
            }
        }
    }

    /// No client is in `BUILTIN\Administrators`, so its entries go to the cluster's group. Denials for unknown SIDs go to everyone.
    fn name_substitutes(&self, aces: &mut [Ace]) {
        for ace in aces {
            if let Some(substitute @ (Identity::Group(ADMINISTRATORS_GID) | Identity::Everyone)) =
                self.sids.subject_of(ace)
            {
                ace.sid = self.sids.sid(substitute);
            }
        }
    }

    /// Returns the entries which show that a named user gains nothing from groups.
    fn missing_denials(&self, aces: &[Ace]) -> Vec<Ace> {
        let present = summary(aces);
        let is_present = |ace: &Ace| {
            summary(std::slice::from_ref(ace)).iter().all(|(key, mask)| {
                present.get(key).is_some_and(|denied| permissions_of(*denied).contains(permissions_of(*mask)))
            })
        };
        let mut denials = self.derived(|trustee, position| position == Position::DenyUser && trustee != Trustee::Owner);
        denials.retain(|ace| !is_present(ace));
        denials
    }

    /// Returns the wanted ones of the entries that express both POSIX ACLs.
    fn derived(&self, is_wanted: impl Fn(Trustee, Position) -> bool) -> Vec<Ace> {
        let mut flags = BTreeMap::new();
        for scope in [Scope::Access, Scope::Default] {
            let rights = self.shown_rights(scope);
            let shared = shared_permissions(&rights);
            for &trustee in rights.keys() {
                for (position, mask) in masks(&rights, trustee, shared) {
                    if mask != 0 && is_wanted(trustee, position) {
                        let entry = Entry { position, sid: self.sid(trustee, scope), mask };
                        let inherited = if scope == Scope::Access { 0 } else { INHERIT };
                        let alone = if scope == Scope::Access { 0 } else { INHERIT_ONLY };
                        *flags.entry(entry).or_insert(alone) |= inherited;
                    }
                }
            }
        }
        let denies = |position| matches!(position, Position::DenyUser | Position::DenyGroup);
        let ace = |(Entry { position, sid, mask }, flags)| Ace { is_deny: denies(position), flags, mask, sid };
        flags.into_iter().map(ace).collect()
    }

    fn shown_rights(&self, scope: Scope) -> Rights {
        let mut rights = scope.rights(self.file).unwrap_or_default();
        for permissions in rights.values_mut() {
            if !self.file.is_directory && permissions.contains(Permissions::READ) {
                *permissions = *permissions | Permissions::EXECUTE;
            }
        }
        rights
    }

    fn sid(&self, trustee: Trustee, scope: Scope) -> Sid {
        self.sids.sid(match trustee {
            Trustee::Owner if scope == Scope::Access => Identity::User(self.file.uid),
            Trustee::Owner => Identity::CreatorOwner,
            Trustee::OwningGroup => Identity::CreatorGroup,
            Trustee::User(uid) => Identity::User(uid),
            Trustee::Group(gid) => Identity::Group(gid),
            Trustee::Everyone => Identity::Everyone,
        })
    }
}

/// Returns what Windows might give a user through a group. Nearly every ACL names the two groups that no ordinary user is in.
fn shared_permissions(rights: &Rights) -> Permissions {
    let is_ordinary =
        |trustee| is_group(trustee) && !matches!(trustee, Trustee::Group(SYSTEM_GID | ADMINISTRATORS_GID));
    let groups = rights.iter().filter(|(trustee, _)| is_ordinary(**trustee));
    groups.fold(granted(rights, Trustee::Everyone), |all, (_, permissions)| all | *permissions)
}

/// Returns what to allow a trustee, and what to deny. Windows adds up the entries of a user, its groups and everyone; POSIX does not.
fn masks(rights: &Rights, trustee: Trustee, shared: Permissions) -> [(Position, u32); 2] {
    let own = granted(rights, trustee);
    let allowed = if own == Permissions::NONE { 0 } else { mask_of(own) | INSPECT };
    let deny_user = (Position::DenyUser, mask_of(without(shared, own)));
    let deny_group = (Position::DenyGroup, mask_of(without(granted(rights, Trustee::Everyone), own)));
    match trustee {
        Trustee::Owner => [(Position::Allow, allowed | INSPECT | CHANGE_PERMISSIONS), deny_user],
        Trustee::User(_) => [(Position::Allow, allowed), deny_user],
        Trustee::OwningGroup | Trustee::Group(_) => [(Position::Allow, allowed), deny_group],
        Trustee::Everyone => [(Position::AllowEveryone, allowed), deny_group],
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Effect {
    sid: Sid,
    is_deny: bool,
    /// An inheritance flag, or 0 for the inode itself.
    reach: u8,
}

/// Adds up entries, regardless of their order and of how they are split.
fn summary(aces: &[Ace]) -> BTreeMap<Effect, u32> {
    let mut masks = BTreeMap::new();
    for ace in aces {
        let inherited =
            [OBJECT_INHERIT, CONTAINER_INHERIT, NO_PROPAGATE].into_iter().filter(|flag| ace.flags & flag != 0);
        for reach in inherited.chain((ace.flags & INHERIT_ONLY == 0).then_some(0)) {
            *masks.entry(Effect { sid: ace.sid.clone(), is_deny: ace.is_deny, reach }).or_insert(0) |= ace.mask;
        }
    }
    masks
}
