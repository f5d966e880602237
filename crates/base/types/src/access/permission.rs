//! POSIX permission rules, as Linux applies them, with the two relaxations that its NFS server makes for a protocol without
//! `open`: see [`Credentials::may_access_data`] and [`TOUCH_TOLERANCE_SECONDS`].

use std::fmt;
use std::ops::{BitAnd, BitOr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    Acl, AttributeChanges, Attributes, Credentials, FileKind, Grant, NewInode, OperationError, Timestamp, Trustee,
    XATTR_CAPABILITY,
};

const SET_UID: u32 = 0o4000;
const SET_GID: u32 = 0o2000;
const STICKY: u32 = 0o1000;

/// Anyone who may write a file may set its times to the present. Requests carry the client's reading of the clock, so times
/// this close to the server's count as the present.
const TOUCH_TOLERANCE_SECONDS: u64 = 30 * 60;

/// A set of read, write and execute (or search) permissions. The text form is that of `ls`: `r-x`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions(u32);

impl Permissions {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// Read a file, or list a directory.
    pub const READ: Self = Self(4);
    /// Write a file, or change a directory's entries.
    pub const WRITE: Self = Self(2);
    /// Execute a file, or search a directory.
    pub const EXECUTE: Self = Self(1);
    /// Read, write and execute.
    pub const ALL: Self = Self(7);

    const LETTERS: [(char, Self); 3] = [('r', Self::READ), ('w', Self::WRITE), ('x', Self::EXECUTE)];

    /// Returns the permissions in the three lowest bits.
    pub const fn of_bits(bits: u32) -> Self {
        Self(bits & 7)
    }

    /// Returns the three permission bits.
    pub const fn bits(self) -> u32 {
        self.0 & 7
    }

    /// Returns whether all of `other` are included.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns those of read, write and execute that satisfy a predicate.
    fn matching(predicate: impl Fn(Self) -> bool) -> Self {
        [Self::READ, Self::WRITE, Self::EXECUTE].into_iter().filter(|one| predicate(*one)).fold(Self::NONE, Self::bitor)
    }
}

impl BitOr for Permissions {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Permissions {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl fmt::Display for Permissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&String::from_iter(Self::LETTERS.map(|(letter, one)| if self.contains(one) { letter } else { '-' })))
    }
}

impl FromStr for Permissions {
    type Err = ParsePermissionsError;

    /// Accepts the letters in their usual order. The hyphens may be left out.
    fn from_str(text: &str) -> std::result::Result<Self, ParsePermissionsError> {
        let is_spelling = |candidate: &Self| {
            let full = candidate.to_string();
            !text.is_empty() && (text == full || text == full.replace('-', ""))
        };
        (0..8).map(Self).find(is_spelling).ok_or(ParsePermissionsError)
    }
}

/// The error returned when parsing [`Permissions`] fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid permissions: expected letters such as rwx or r-x")]
pub struct ParsePermissionsError;

type Result<T = ()> = std::result::Result<T, OperationError>;

/// Fails with `EACCES` unless `is_allowed`.
const fn accessible(is_allowed: bool, file: &Attributes) -> Result {
    if is_allowed { Ok(()) } else { Err(OperationError::AccessDenied { lin: file.lin }) }
}

/// Fails with `EPERM` unless `is_allowed`.
const fn permitted(is_allowed: bool, file: &Attributes) -> Result {
    if is_allowed { Ok(()) } else { Err(OperationError::NotPermitted { lin: file.lin }) }
}

/// In each rule, `acl` is the access ACL of `file`, if it has one.
impl Credentials {
    /// Returns whether the mode bits and the ACL grant all of `wanted` at once.
    pub fn may(&self, file: &Attributes, acl: Option<&Acl>, wanted: Permissions) -> bool {
        let class = |shift: u32| Permissions::of_bits(file.mode >> shift).contains(wanted);
        match acl {
            _ if self.is_root() => {
                !wanted.contains(Permissions::EXECUTE) || file.kind == FileKind::Directory || file.mode & 0o111 != 0
            }
            _ if self.uid == file.uid => class(6),
            Some(acl) => acl.allows(self, file, wanted),
            None => class(if self.is_in_group(file.gid) { 3 } else { 0 }),
        }
    }

    /// Returns the entry by which [`Self::may`] decides, with its effective permissions. Of the caller's groups, that is the
    /// first that grants `wanted`, or else the first. Root needs no entry, and gets one for UID 0.
    pub fn deciding_grant(&self, file: &Attributes, acl: Option<&Acl>, wanted: Permissions) -> Grant {
        if self.is_root() {
            return Grant { trustee: Trustee::User(0), permissions: self.permissions(file, acl) };
        }
        let grants = acl.cloned().unwrap_or_else(|| Acl::of_mode(file.mode)).grants(file.mode);
        let of = |trustee: Trustee| grants.iter().copied().find(|grant| grant.trustee == trustee);
        let groups = || {
            grants.iter().copied().filter(|grant| match grant.trustee {
                Trustee::OwningGroup => self.is_in_group(file.gid),
                Trustee::Group(gid) => self.is_in_group(gid),
                _ => false,
            })
        };
        of(if self.uid == file.uid { Trustee::Owner } else { Trustee::User(self.uid) })
            .or_else(|| groups().find(|grant| grant.permissions.contains(wanted)))
            .or_else(|| groups().next())
            .unwrap_or(Grant { trustee: Trustee::Everyone, permissions: Permissions::of_bits(file.mode) })
    }

    /// Like [`Self::may`], for reading or writing a file's data. The owner always may, so that an open file keeps working
    /// after a `chmod`; and executing a file means reading it.
    pub fn may_access_data(&self, file: &Attributes, acl: Option<&Acl>, wanted: Permissions) -> bool {
        self.owns(file)
            || self.may(file, acl, wanted)
            || (wanted == Permissions::READ && self.may(file, acl, Permissions::EXECUTE))
    }

    /// Returns each permission that [`Self::may`] grants, as `access(2)` reports them.
    pub fn permissions(&self, file: &Attributes, acl: Option<&Acl>) -> Permissions {
        Permissions::matching(|one| self.may(file, acl, one))
    }

    /// Returns each permission that [`Self::may_access_data`] grants.
    pub fn data_permissions(&self, file: &Attributes, acl: Option<&Acl>) -> Permissions {
        Permissions::matching(|one| self.may_access_data(file, acl, one))
    }

    /// Checks that a writable directory's sticky bit allows removing or renaming the entry of `file`.
    ///
    /// # Errors
    /// `EPERM`.
    pub const fn check_sticky(&self, directory: &Attributes, file: &Attributes) -> Result {
        permitted(directory.mode & STICKY == 0 || self.owns(directory) || self.owns(file), file)
    }

    /// Checks the addition of an entry to a directory, or the removal of that of `existing`. `acl` is the directory's.
    ///
    /// # Errors
    /// `EACCES` or `EPERM`.
    pub fn check_entry_change(&self, parent: &Attributes, acl: Option<&Acl>, existing: Option<&Attributes>) -> Result {
        accessible(self.may(parent, acl, Permissions::WRITE | Permissions::EXECUTE), parent)?;
        existing.map_or(Ok(()), |file| self.check_sticky(parent, file))
    }

    /// Returns whether the caller may hold a handle or a lock, which takes permission to read or to write.
    pub fn may_open(&self, file: &Attributes, acl: Option<&Acl>) -> bool {
        self.may_access_data(file, acl, Permissions::READ) || self.may_access_data(file, acl, Permissions::WRITE)
    }

    /// Checks the creation of a hard link, like Linux with `fs.protected_hardlinks`. A link keeps a file alive and inside an
    /// export, whatever its owner does with the original name.
    ///
    /// # Errors
    /// `EPERM`.
    pub fn check_link(&self, file: &Attributes, acl: Option<&Acl>) -> Result {
        let is_plain = file.kind == FileKind::File && file.mode & SET_UID == 0 && file.mode & 0o2010 != 0o2010;
        permitted(self.owns(file) || (is_plain && self.may(file, acl, Permissions::READ | Permissions::WRITE)), file)
    }

    /// Gives a new inode the owner and group that the caller is entitled to, which differ from the requested ones if it was
    /// squashed. The set-ID bits survive only with the IDs that they were meant for.
    ///
    /// # Errors
    /// `EPERM` for a device or a privileged extended attribute.
    pub fn prepare_inode(&self, parent: &Attributes, new: &mut NewInode) -> Result {
        if self.is_root() {
            return Ok(());
        }
        let is_privileged = new.kind.is_device() || new.xattrs.iter().any(|(name, _)| is_privileged_xattr(name));
        permitted(!is_privileged, parent)?;
        if new.uid != self.uid {
            (new.uid, new.mode) = (self.uid, new.mode & !SET_UID);
        }
        if !self.is_in_group(new.gid) {
            let inherits_group = parent.mode & SET_GID != 0;
            new.gid = if inherits_group { parent.gid } else { self.gid };
            if !(inherits_group && new.kind == FileKind::Directory) {
                new.mode &= !SET_GID;
            }
        }
        Ok(())
    }

    /// Checks `chown`, `chmod`, `truncate` and `utimensat`, and clears a set-group-ID bit that the caller may not set.
    ///
    /// # Errors
    /// `EPERM` or `EACCES`.
    pub fn prepare_attributes(
        &self,
        file: &Attributes,
        acl: Option<&Acl>,
        changes: &mut AttributeChanges,
        now: Timestamp,
    ) -> Result {
        if self.is_root() {
            return Ok(());
        }
        let is_owner = self.owns(file);
        let may_write = self.may_access_data(file, acl, Permissions::WRITE);
        permitted(changes.uid.is_none_or(|uid| is_owner && uid == file.uid), file)?;
        permitted(changes.gid.is_none_or(|gid| is_owner && (gid == file.gid || self.is_in_group(gid))), file)?;
        accessible(changes.size.is_none() || may_write, file)?;
        if let Some(mode) = &mut changes.mode {
            // A client's kernel clears the set-ID bits in the name of a process that writes.
            let changed = (*mode ^ file.mode) & 0o7777;
            let only_clears_set_id = changed != 0 && changed & !(file.mode & (SET_UID | SET_GID)) == 0;
            permitted(is_owner || (may_write && only_clears_set_id), file)?;
            // An explicit mode would override the clearing of the bits that comes with a new size.
            if !is_owner && changes.size.is_some() {
                *mode &= !(SET_UID | SET_GID);
            }
            if is_owner && !self.is_in_group(changes.gid.unwrap_or(file.gid)) {
                *mode &= !SET_GID;
            }
        }
        for time in [changes.atime, changes.mtime].into_iter().flatten() {
            permitted(self.may_set_time(file, time, now), file)?;
            accessible(may_write, file)?;
        }
        Ok(())
    }

    /// Returns whether a caller that may write a file may also give it this timestamp.
    pub const fn may_set_time(&self, file: &Attributes, time: Timestamp, now: Timestamp) -> bool {
        self.owns(file) || time.seconds.abs_diff(now.seconds) <= TOUCH_TOLERANCE_SECONDS
    }

    /// Returns whether the caller may see an extended attribute; see `xattr(7)`.
    pub fn may_read_xattr(&self, file: &Attributes, acl: Option<&Acl>, name: &[u8]) -> bool {
        match name {
            _ if name.starts_with(b"user.") => self.may(file, acl, Permissions::READ),
            _ => self.is_root() || name.starts_with(b"system.") || name.starts_with(b"security."),
        }
    }

    /// Checks setting an extended attribute, or removing it if `value` is `None`; see `xattr(7)`.
    ///
    /// # Errors
    /// `EPERM` or `EACCES`.
    pub fn check_xattr_change(
        &self,
        file: &Attributes,
        acl: Option<&Acl>,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Result {
        let may_write = self.may(file, acl, Permissions::WRITE);
        match value {
            _ if self.is_root() => Ok(()),
            // A client removes file capabilities, and rewrites an unchanged ACL with the mode, for a process that writes.
            None if name == XATTR_CAPABILITY.as_bytes() => permitted(may_write || self.owns(file), file),
            Some(value) if name == Acl::ACCESS && may_write && acl.is_some_and(|acl| acl.encode() == value) => Ok(()),
            _ if is_privileged_xattr(name) => permitted(false, file),
            _ if is_acl(name) => permitted(self.owns(file), file),
            _ => {
                let is_shared = file.kind == FileKind::Directory && file.mode & STICKY != 0;
                let has_data = matches!(file.kind, FileKind::File | FileKind::Directory);
                permitted(has_data && (!is_shared || self.owns(file)), file)?;
                accessible(may_write, file)
            }
        }
    }
}

fn is_acl(name: &[u8]) -> bool {
    name == Acl::ACCESS || name == Acl::DEFAULT
}

fn is_privileged_xattr(name: &[u8]) -> bool {
    !name.starts_with(b"user.") && !is_acl(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Errno, Lin};

    const NOW: Timestamp = Timestamp { seconds: 1_800_000_000, nanoseconds: 0 };
    const OWNER: &str = "1:1:30";
    const MEMBER: &str = "2:2:10";
    const OTHER: &str = "3:3";
    const EPERM: Option<Errno> = Some(Errno::EPERM);
    const EACCES: Option<Errno> = Some(Errno::EACCES);

    fn who(text: &str) -> Credentials {
        text.parse().unwrap()
    }

    /// Returns a file of user 1 and group 10.
    fn file(mode: u32) -> Attributes {
        let lin = Lin(2);
        let kind = FileKind::File;
        let atime = NOW;
        let mtime = NOW;
        let ctime = NOW;
        Attributes {
            lin,
            kind,
            mode,
            uid: 1,
            gid: 10,
            nlink: 1,
            size: 0,
            allocated: 0,
            atime,
            mtime,
            ctime,
            revision: crate::Revision(2),
            xattrs: 0,
        }
    }

    fn errno(result: Result) -> Option<Errno> {
        result.err().and_then(|error| error.errno())
    }

    #[test]
    fn first_matching_class_decides() {
        let bits = |caller, mode| who(caller).permissions(&file(mode), None).0;
        assert_eq!([OWNER, MEMBER, OTHER, "0:0"].map(|caller| bits(caller, 0o046)), [0, 4, 6, 6]);
        assert_eq!(bits("0:0", 0o010), 7);
        let data = |caller| who(caller).data_permissions(&file(0o010), None).0;
        assert_eq!([OWNER, MEMBER, OTHER].map(data), [7, 5, 0]);
    }

    #[test]
    fn acl_entries_are_masked_and_not_combined() {
        // user::rw- user:4:rwx group::--- group:20:r-- group:21:-w- mask::rw- other::r--
        let entries = [(1, 6, 0), (2, 7, 4), (4, 0, 0), (8, 4, 20), (8, 2, 21), (16, 6, 0), (32, 4, 0)];
        let encoded = entries.into_iter().flat_map(|(tag, bits, id)| [tag, 0, bits, 0, id, 0, 0, 0]);
        let acl = Acl::decode(&[2, 0, 0, 0].into_iter().chain(encoded).collect::<Vec<u8>>());
        let bits = |caller, mode| who(caller).permissions(&file(mode), acl.as_ref()).0;
        assert_eq!(["4:10", MEMBER, "5:20:21", OTHER].map(|caller| bits(caller, 0o664)), [6, 0, 6, 4]);
        assert!(!who("5:20:21").may(&file(0o664), acl.as_ref(), Permissions::READ | Permissions::WRITE));
        assert_eq!(["4:4", OTHER].map(|caller| bits(caller, 0o640)), [4, 0], "the mode overrides the stored entries");
    }

    #[test]
    fn permissions_round_trip_through_text() {
        for (text, bits) in [("---", 0), ("r-x", 5), ("-w-", 2), ("rwx", 7)] {
            assert_eq!(text.parse::<Permissions>(), Ok(Permissions(bits)));
            assert_eq!(Permissions(bits).to_string(), text);
        }
        assert_eq!("rw".parse::<Permissions>(), Ok(Permissions(6)));
        assert!(["", "xr", "rwxx", "read"].iter().all(|text| text.parse::<Permissions>().is_err()));
    }

    #[test]
    fn deciding_grant_agrees_with_the_access_check() {
        let entries = [(Trustee::User(4), 1), (Trustee::Group(20), 4), (Trustee::Group(21), 3)];
        let acl = Acl::from_grants(&entries.map(|(trustee, bits)| Grant { trustee, permissions: Permissions(bits) }));
        let callers = [OWNER, MEMBER, OTHER, "0:0", "4:20", "5:20:21"].map(who);
        for (mode, wanted) in (0..0o1000).flat_map(|mode| (0..8).map(move |bits| (mode, Permissions(bits)))) {
            for (caller, acl) in callers.iter().flat_map(|caller| [(caller, None), (caller, Some(&acl))]) {
                let grant = caller.deciding_grant(&file(mode), acl, wanted);
                assert_eq!(
                    grant.permissions.contains(wanted),
                    caller.may(&file(mode), acl, wanted),
                    "{caller} {mode:o}"
                );
            }
        }
        let trustees =
            callers.map(|caller| caller.deciding_grant(&file(0o770), Some(&acl), Permissions::WRITE).trustee);
        let named = [Trustee::User(0), Trustee::User(4), Trustee::Group(21)];
        assert_eq!(trustees[..3], [Trustee::Owner, Trustee::OwningGroup, Trustee::Everyone]);
        assert_eq!(trustees[3..], named);
    }

    #[test]
    fn attribute_changes_need_ownership_or_write_permission() {
        let none = AttributeChanges::default;
        let time = |seconds| AttributeChanges { mtime: Some(Timestamp { seconds, nanoseconds: 0 }), ..none() };
        for (changes, expected) in [
            (AttributeChanges { uid: Some(2), ..none() }, [EPERM, EPERM, EPERM]),
            (AttributeChanges { uid: Some(1), gid: Some(30), ..none() }, [None, EPERM, EPERM]),
            (AttributeChanges { gid: Some(2), ..none() }, [EPERM, EPERM, EPERM]),
            (AttributeChanges { mode: Some(0o777), ..none() }, [None, EPERM, EPERM]),
            (AttributeChanges { mode: Some(0o6464), ..none() }, [None, EPERM, EPERM]),
            (AttributeChanges { mode: Some(0o464), ..none() }, [None, None, EPERM]),
            (AttributeChanges { size: Some(0), ..none() }, [None, None, EACCES]),
            (time(NOW.seconds - 5), [None, None, EACCES]),
            (time(0), [None, EPERM, EPERM]),
        ] {
            let check = |caller| errno(who(caller).prepare_attributes(&file(0o4464), None, &mut changes.clone(), NOW));
            assert_eq!([OWNER, MEMBER, OTHER].map(check), expected, "{changes:?}");
        }
        let mut resize = AttributeChanges { mode: Some(0o4777), size: Some(1), ..none() };
        who(OTHER).prepare_attributes(&file(0o6777), None, &mut resize, NOW).unwrap();
        assert_eq!(resize.mode, Some(0o777));
        let mut changes = AttributeChanges { mode: Some(0o2755), ..none() };
        who(OWNER).prepare_attributes(&file(0o644), None, &mut changes, NOW).unwrap();
        assert_eq!(changes.mode, Some(0o755), "the owner is not in the file's group");
    }

    #[test]
    fn new_inode_belongs_to_its_creator() {
        let created = |kind, parent_mode| {
            let mut new = NewInode::new(kind, 0o6755);
            who(OTHER).prepare_inode(&file(parent_mode), &mut new).ok().map(|()| (new.uid, new.gid, new.mode))
        };
        assert_eq!(created(FileKind::File, 0o777), Some((3, 3, 0o755)));
        assert_eq!(created(FileKind::File, 0o2777), Some((3, 10, 0o755)));
        assert_eq!(created(FileKind::Directory, 0o2777), Some((3, 10, 0o2755)));
        assert_eq!(created(FileKind::BlockDevice, 0o777), None);
    }

    #[test]
    fn xattr_namespaces_have_their_own_rules() {
        for (name, expected) in [
            ("user.tag", [None, None, EACCES]),
            ("system.posix_acl_default", [None, EPERM, EPERM]),
            ("security.capability", [EPERM, EPERM, EPERM]),
            ("trusted.tag", [EPERM, EPERM, EPERM]),
        ] {
            let check = |caller| errno(who(caller).check_xattr_change(&file(0o660), None, name.as_bytes(), Some(b"x")));
            assert_eq!([OWNER, MEMBER, OTHER].map(check), expected, "{name}");
        }
        let visible = |name: &str| who(OTHER).may_read_xattr(&file(0o660), None, name.as_bytes());
        assert_eq!(["user.tag", "trusted.tag", "security.selinux"].map(visible), [false, false, true]);
    }
}
