//! POSIX.1e access control lists, in the extended attribute encoding of Linux (`linux/posix_acl_xattr.h`).
//!
//! The owner, group (or mask) and other entries of an access ACL mirror the file's permission bits; see `acl(5)`.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{AccessLists, Attributes, Credentials, Permissions};

const VERSION: [u8; 4] = 2_u32.to_le_bytes();
const USER_OBJ: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;
/// The ID of an entry that names nobody: `ACL_UNDEFINED_ID`.
const NO_ID: u32 = u32::MAX;

/// Whom an ACL entry applies to. The order is that of the entries in an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Trustee {
    /// The file's owner.
    Owner,
    /// The user with this UID.
    User(u32),
    /// The file's group.
    OwningGroup,
    /// The group with this GID.
    Group(u32),
    /// Whoever matches no other entry.
    Everyone,
}

impl Trustee {
    /// Returns whether the entry has the ID of a user or group.
    pub const fn is_named(self) -> bool {
        matches!(self, Self::User(_) | Self::Group(_))
    }

    /// Returns whether the ACL's mask limits the entry.
    const fn is_masked(self) -> bool {
        !matches!(self, Self::Owner | Self::Everyone)
    }
}

/// An entry of an ACL, other than the mask.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Whom it applies to.
    pub trustee: Trustee,
    /// What it allows.
    pub permissions: Permissions,
}

/// An access or default ACL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl(Vec<Entry>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    tag: u16,
    permissions: u16,
    id: [u8; 4],
}

impl Entry {
    const fn new(tag: u16, id: u32, permissions: Permissions) -> Self {
        Self { tag, permissions: permissions.bits() as u16, id: id.to_le_bytes() }
    }

    const fn of(trustee: Trustee, permissions: Permissions) -> Self {
        match trustee {
            Trustee::Owner => Self::new(USER_OBJ, NO_ID, permissions),
            Trustee::User(uid) => Self::new(USER, uid, permissions),
            Trustee::OwningGroup => Self::new(GROUP_OBJ, NO_ID, permissions),
            Trustee::Group(gid) => Self::new(GROUP, gid, permissions),
            Trustee::Everyone => Self::new(OTHER, NO_ID, permissions),
        }
    }

    const fn is_named(&self) -> bool {
        matches!(self.tag, USER | GROUP)
    }

    fn alias(&self) -> Option<u32> {
        Some(u32::from_le_bytes(self.id)).filter(|id| self.tag == GROUP && AccessLists::ALIASES.contains(id))
    }

    const fn trustee(&self) -> Option<Trustee> {
        match self.tag {
            USER_OBJ => Some(Trustee::Owner),
            USER => Some(Trustee::User(u32::from_le_bytes(self.id))),
            GROUP_OBJ => Some(Trustee::OwningGroup),
            GROUP => Some(Trustee::Group(u32::from_le_bytes(self.id))),
            OTHER => Some(Trustee::Everyone),
            _ => None,
        }
    }
}

impl Acl {
    /// The attribute that holds a file's ACL.
    pub const ACCESS: &[u8] = b"system.posix_acl_access";
    /// The attribute that holds the ACL which a directory's new entries inherit.
    pub const DEFAULT: &[u8] = b"system.posix_acl_default";

    /// Returns the ACL that the permission bits of a mode express.
    pub fn of_mode(mode: u32) -> Self {
        Self::from_grants(&[]).with_mode(mode)
    }

    /// Returns the ACL with these effective entries, in the order that Linux demands. The last grant to a trustee counts. The
    /// owner, the owning group and everyone get no permissions unless they are listed. There is a mask if an ID is named.
    pub fn from_grants(grants: &[Grant]) -> Self {
        let required = [Trustee::Owner, Trustee::OwningGroup, Trustee::Everyone];
        let mut sorted = BTreeMap::from(required.map(|trustee| (trustee, Permissions::NONE)));
        sorted.extend(grants.iter().map(|grant| (grant.trustee, grant.permissions)));
        let mut entries: Vec<_> = sorted.iter().map(|(trustee, granted)| Entry::of(*trustee, *granted)).collect();
        if entries.len() > required.len() {
            let masked = sorted.iter().filter(|(trustee, _)| trustee.is_masked());
            let mut mask = masked.fold(Permissions::NONE, |mask, (_, granted)| mask | *granted);
            // Linux ignores an ACL whose mask is empty, and would treat the named users like everyone else.
            if mask == Permissions::NONE {
                mask = sorted.get(&Trustee::Everyone).copied().unwrap_or(mask);
            }
            entries.insert(entries.len() - 1, Entry::new(MASK, NO_ID, mask));
        }
        Self(entries)
    }

    /// Returns the effective entries for a file with this mode, whose group bits are the mask. For a default ACL, pass its own
    /// [`Self::mode`].
    pub fn grants(&self, mode: u32) -> Vec<Grant> {
        let grant = |entry: Entry| {
            let trustee = entry.trustee()?;
            let mask = if trustee.is_masked() { Permissions::of_bits(mode >> 3) } else { Permissions::ALL };
            Some(Grant { trustee, permissions: Permissions::of_bits(u32::from(entry.permissions)) & mask })
        };
        self.clone().with_mode(mode).0.into_iter().filter_map(grant).collect()
    }

    /// Returns the mode to create a file with below a default ACL, if the creator has applied its umask already. A mode that lets
    /// the group read gets the owner's bits as its mask, so that the inherited entries decide. A private mode stays private.
    pub const fn without_umask(mode: u32) -> u32 {
        if mode & 0o040 == 0 { mode } else { mode | ((mode >> 3) & 0o070) }
    }

    /// Parses an attribute value. Returns `None` if it is malformed or lacks a required entry.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let (entries, rest) = value.strip_prefix(&VERSION)?.as_chunks::<8>();
        let entry = |&[t0, t1, p0, p1, id @ ..]: &[u8; 8]| Entry {
            tag: u16::from_le_bytes([t0, t1]),
            permissions: u16::from_le_bytes([p0, p1]) & 7,
            id,
        };
        let acl = Self(entries.iter().map(entry).collect());
        let is_valid = rest.is_empty() && [USER_OBJ, GROUP_OBJ, OTHER].into_iter().all(|tag| acl.has(tag));
        is_valid.then_some(acl)
    }

    /// Returns the attribute value.
    pub fn encode(&self) -> Bytes {
        let mut value = VERSION.to_vec();
        for entry in &self.0 {
            value.extend(entry.tag.to_le_bytes().into_iter().chain(entry.permissions.to_le_bytes()).chain(entry.id));
        }
        value.into()
    }

    /// Returns whether the permission bits express the whole ACL, so that it need not be stored.
    pub fn is_minimal(&self) -> bool {
        self.0.len() == 3
    }

    /// Returns the nine permission bits that the ACL implies.
    pub fn mode(&self) -> u32 {
        let classes = self.classes();
        let bits = |entry: &Entry| Some(u32::from(entry.permissions) << shift(classes, entry.tag)?);
        self.0.iter().filter_map(bits).fold(0, |mode, bits| mode | bits)
    }

    /// Returns the ACL after a `chmod`.
    #[must_use]
    pub fn with_mode(mut self, mode: u32) -> Self {
        let classes = self.classes();
        for entry in &mut self.0 {
            if let Some(shift) = shift(classes, entry.tag) {
                entry.permissions = (mode >> shift & 7) as u16;
            }
        }
        self
    }

    /// Returns the alias of an [access list](AccessLists), if the ACL has one.
    pub fn alias(&self) -> Option<u32> {
        self.0.iter().find_map(Entry::alias)
    }

    /// Removes the aliases of access lists.
    #[must_use]
    pub fn without_alias(mut self) -> Self {
        self.0.retain(|entry| entry.alias().is_none());
        self
    }

    /// Replaces the alias of an access list by the users and groups that `entries_of` returns for it. The ACL's own entry for
    /// one of them prevails. An unknown alias stays, as a group without members.
    #[must_use]
    pub fn expanded<'a>(mut self, entries_of: impl FnOnce(u32) -> Option<&'a [Grant]>) -> Self {
        let Some(alias) = self.0.iter().copied().find(|entry| entry.alias().is_some()) else { return self };
        let Some(listed) = alias.alias().and_then(entries_of) else { return self };
        let granted = Permissions::of_bits(alias.permissions.into());
        let named = listed.iter().filter(|grant| grant.trustee.is_named());
        self.0.retain(|entry| *entry != alias);
        self.0.extend(named.map(|grant| Entry::of(grant.trustee, grant.permissions & granted)));
        self.sorted()
    }

    /// Returns what to store for an ACL that a client sets, which was `shown` the expansion of `stored`. The alias stays if
    /// the users and groups are unchanged, as they are when a program copies the ACL to a file's new version.
    #[must_use]
    pub fn keeping_alias(mut self, stored: &Self, shown: &Self) -> Self {
        if stored.alias().is_none() || !self.has(MASK) || !self.named().eq(shown.named()) {
            return self;
        }
        self.0.retain(|entry| !entry.is_named());
        self.0.extend(stored.named());
        self.sorted()
    }

    fn named(&self) -> impl Iterator<Item = Entry> {
        self.0.iter().copied().filter(Entry::is_named)
    }

    /// Puts the entries in the order that Linux demands. Of several for one trustee, the first stays.
    fn sorted(mut self) -> Self {
        self.0.sort_by_key(|entry| (entry.tag, u32::from_le_bytes(entry.id)));
        self.0.dedup_by_key(|entry| (entry.tag, entry.id));
        self
    }

    /// Runs the access check algorithm of `acl(5)` for a caller that does not own the file. The mask and the other entry are
    /// taken from the file's mode.
    pub(super) fn allows(&self, who: &Credentials, file: &Attributes, wanted: Permissions) -> bool {
        let tagged = |tag| self.0.iter().filter(move |entry| entry.tag == tag);
        let id = |entry: &Entry| u32::from_le_bytes(entry.id);
        let grants =
            |entry: &Entry| Permissions::of_bits(u32::from(entry.permissions) & (file.mode >> 3)).contains(wanted);
        if let Some(user) = tagged(USER).find(|entry| id(entry) == who.uid) {
            return grants(user);
        }
        let owning_group = tagged(GROUP_OBJ).filter(|_| who.is_in_group(file.gid));
        let mut groups = owning_group.chain(tagged(GROUP).filter(|entry| who.is_in_group(id(entry)))).peekable();
        if groups.peek().is_some() { groups.any(grants) } else { Permissions::of_bits(file.mode).contains(wanted) }
    }

    fn has(&self, tag: u16) -> bool {
        self.0.iter().any(|entry| entry.tag == tag)
    }

    /// Returns the tags that correspond to the other, group and owner bits.
    fn classes(&self) -> [u16; 3] {
        [OTHER, if self.has(MASK) { MASK } else { GROUP_OBJ }, USER_OBJ]
    }
}

fn shift(classes: [u16; 3], tag: u16) -> Option<usize> {
    classes.iter().position(|class| *class == tag).map(|class| 3 * class)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(entries: &[(u16, u16)]) -> Acl {
        Acl(entries.iter().map(|&(tag, permissions)| Entry { tag, permissions, id: [1; 4] }).collect())
    }

    #[test]
    fn mask_stands_for_the_group_bits() {
        let before = acl(&[(USER_OBJ, 6), (USER, 7), (GROUP_OBJ, 4), (MASK, 7), (OTHER, 0)]);
        assert_eq!(before.mode(), 0o670);
        assert_eq!(before.with_mode(0o4715), acl(&[(USER_OBJ, 7), (USER, 7), (GROUP_OBJ, 4), (MASK, 1), (OTHER, 5)]));
    }

    fn grant(trustee: Trustee, letters: &str) -> Grant {
        Grant { trustee, permissions: letters.parse().unwrap() }
    }

    #[test]
    fn grants_are_sorted_and_get_a_mask() {
        let built = Acl::from_grants(&[
            grant(Trustee::Group(256), "rwx"),
            grant(Trustee::Group(1), "r-x"),
            grant(Trustee::User(9), "-w-"),
            grant(Trustee::Owner, "rw-"),
            grant(Trustee::Group(256), "r--"),
        ]);
        let tags: Vec<_> = built.0.iter().map(|entry| entry.tag).collect();
        assert_eq!(tags, [USER_OBJ, USER, GROUP_OBJ, GROUP, GROUP, MASK, OTHER]);
        assert_eq!(built.mode(), 0o670);
        assert_eq!(Acl::from_grants(&built.grants(built.mode())), built);
        let after_chmod = [
            grant(Trustee::Owner, "rwx"),
            grant(Trustee::User(9), "---"),
            grant(Trustee::OwningGroup, "---"),
            grant(Trustee::Group(1), "r-x"),
            grant(Trustee::Group(256), "r--"),
            grant(Trustee::Everyone, "--x"),
        ];
        assert_eq!(built.grants(0o751), after_chmod);
    }

    #[test]
    fn mask_is_not_empty_while_an_entry_denies_what_everyone_may() {
        let built = Acl::from_grants(&[grant(Trustee::User(9), "---"), grant(Trustee::Everyone, "r--")]);
        assert_eq!(built.mode(), 0o044);
        assert!(built.grants(0o044).contains(&grant(Trustee::OwningGroup, "---")));
    }

    #[test]
    fn alias_stands_for_its_list_until_the_entries_are_edited() {
        let stored = Acl::from_grants(&[grant(Trustee::Group(AccessLists::ALIASES.start), "rwx")]);
        let list = [grant(Trustee::Group(7), "rwx"), grant(Trustee::User(5), "r-x"), grant(Trustee::Everyone, "r-x")];
        let shown = stored.clone().expanded(|_| Some(list.as_slice()));
        assert_eq!(shown, Acl::from_grants(&list[..2]));
        assert_eq!(stored.clone().expanded(|_| None), stored);
        assert_eq!(shown.clone().with_mode(0o640).keeping_alias(&stored, &shown), stored.clone().with_mode(0o640));
        assert_eq!(Acl::from_grants(&list[..1]).keeping_alias(&stored, &shown).alias(), None);
    }

    #[test]
    fn mode_needs_no_mask() {
        let minimal = Acl::of_mode(0o2750);
        assert!(minimal.is_minimal());
        assert_eq!(minimal.mode(), 0o750);
    }

    #[test]
    fn truncated_values_are_rejected() {
        let minimal = acl(&[(USER_OBJ, 6), (GROUP_OBJ, 4), (OTHER, 0)]);
        let value = minimal.encode();
        assert_eq!(Acl::decode(&value), Some(minimal));
        assert!((0..value.len()).all(|length| Acl::decode(&value[..length]).is_none()));
    }
}
