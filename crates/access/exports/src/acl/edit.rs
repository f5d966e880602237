//! Turns an edit of a file's permissions into changes of its ACLs and mode.

use bytes::Bytes;
use namespace::View;
use serde::{Deserialize, Serialize};
use types::{
    Acl, AttributeChanges, Attributes, Change, Directory, FileKind, Grant, Lin, OperationError, Permissions, Trustee,
    XattrMode,
};
use vfs::WINDOWS_ACL;
use wire::{invalid_setting, v1};

use crate::Result;

const STICKY: u32 = 0o1000;
const SET_ID: u32 = 0o6000;
const READ_EXECUTE: Permissions = Permissions::of_bits(5);
const READ_WRITE: Permissions = Permissions::of_bits(6);
const LEVELS: [(&str, Permissions); 3] =
    [("none", Permissions::NONE), ("read", READ_EXECUTE), ("write", Permissions::ALL)];
/// The most entries that one request names.
const ENTRIES_MAX: usize = 500;

/// A change of an ACL: the entries to set and those to remove. All other entries keep their effective permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    set: Vec<Setting>,
    /// The trustees whose entries the edit removes.
    pub remove: Vec<Trustee>,
    /// Whether all other entries are removed after all, except the owner's.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub is_exclusive: bool,
    /// If set, the edit changes only this, and no entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<NewOwner>,
}

/// The IDs to which a file is given. One that is `None` stays as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewOwner {
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// If set, the job changes only the files of this user that have no hard link outside its tree. Such a link may be to a file
    /// that the user has left in a department's share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Setting {
    grant: Grant,
    /// Whether the permissions apply exactly as given. If not, a file gets the execute permission only if its owner has
    /// it, like `X` instead of `x` in `chmod(1)`.
    is_exact: bool,
}

impl Setting {
    fn parse(directory: &Directory, v1::AclEntry { who, level }: &v1::AclEntry) -> Result<Self> {
        let trustee = directory.trustee(who)?;
        let named = LEVELS.iter().find(|(name, _)| *name == level.as_str()).map(|(_, permissions)| *permissions);
        let permissions = named.or_else(|| level.parse().ok()).ok_or_else(|| {
            let who = directory.describe(trustee);
            invalid_setting(format!("invalid level for {who}: use none, read, write, or letters such as r-x"))
        })?;
        Ok(Self { grant: Grant { trustee, permissions }, is_exact: named.is_none() })
    }
}

impl Edit {
    /// Parses the entries to set and to remove, and resolves their user and group names. Of several entries for one
    /// user or group, the last counts.
    pub fn parse(directory: &Directory, set: &[v1::AclEntry], remove: &[String]) -> Result<Self> {
        if set.len() + remove.len() > ENTRIES_MAX {
            return Err(invalid_setting(format!("name at most {ENTRIES_MAX} users and groups: use a group")).into());
        }
        Ok(Self {
            set: set.iter().map(|entry| Setting::parse(directory, entry)).collect::<Result<_, _>>()?,
            remove: remove.iter().map(|who| directory.trustee(who)).collect::<Result<_, _>>()?,
            ..Self::default()
        })
    }

    /// Returns an edit that changes only the owner.
    pub fn giving_to(owner: NewOwner) -> Self {
        Self { owner: Some(owner), ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.remove.is_empty() && self.owner.is_none()
    }

    /// Returns the entries that the edit sets on a directory.
    pub fn grants(&self) -> Vec<Grant> {
        self.set.iter().map(|setting| setting.grant).collect()
    }

    /// Makes the edit set one more entry.
    pub(super) fn grant(&mut self, grant: Grant) {
        self.set.push(Setting { grant, is_exact: false });
    }

    /// Describes the edit for the audit log.
    pub fn summary(&self, directory: &Directory) -> String {
        let set = self.set.iter().map(|Setting { grant, .. }| {
            let v1::AclEntry { who, level } = entry(directory, *grant, true);
            format!("{who}={level}")
        });
        let removed = self.remove.iter().map(|trustee| format!("-{}", directory.describe(*trustee)));
        let only = self.is_exclusive.then(|| "only".to_owned());
        let ids = self.owner.into_iter().flat_map(|new| [new.uid.map(Trustee::User), new.gid.map(Trustee::Group)]);
        let owners = ids.flatten().map(|trustee| format!("owner={}", directory.describe(trustee)));
        only.into_iter().chain(owners).chain(set).chain(removed).collect::<Vec<_>>().join(" ")
    }

    /// Returns whether the edit removes a trustee's present entry.
    pub(super) fn removes(&self, trustee: Trustee) -> bool {
        self.remove.contains(&trustee) || (self.is_exclusive && trustee != Trustee::Owner)
    }

    /// Returns the ACL that results from editing `grants`. Removing an entry that every ACL has leaves it without permissions.
    pub fn apply(&self, mut grants: Vec<Grant>, is_executable: bool) -> Acl {
        grants.retain(|grant| !self.removes(grant.trustee));
        grants.extend(self.set.iter().map(|&Setting { grant, is_exact }| Grant {
            permissions: limited(grant.permissions, is_executable || is_exact),
            ..grant
        }));
        Acl::from_grants(&grants)
    }
}

/// Drops the execute permission unless the file is executable.
fn limited(permissions: Permissions, is_executable: bool) -> Permissions {
    if is_executable { permissions } else { permissions & READ_WRITE }
}

/// Converts an ACL entry into its message. The permissions are given as the level `none`, `read` or `write` if one
/// matches, and otherwise as letters such as `r-x`.
pub fn entry(directory: &Directory, Grant { trustee, permissions }: Grant, is_executable: bool) -> v1::AclEntry {
    let level = LEVELS.iter().find(|(_, level)| limited(*level, is_executable) == permissions);
    let level = level.map_or_else(|| permissions.to_string(), |(name, _)| (*name).to_owned());
    v1::AclEntry { who: directory.describe(trustee), level }
}

/// A file with its ACLs, in which the alias of an access list has been expanded.
#[derive(Clone, Debug)]
pub struct Acls {
    pub file: Attributes,
    pub access: Option<Acl>,
    pub default: Option<Acl>,
    pub has_windows_acl: bool,
    /// Whether a stored ACL has such an alias. An edit replaces it by the present entries of the list.
    pub follows_list: bool,
}

impl Acls {
    pub fn read(view: &View, lin: Lin) -> Result<Self, namespace::Failure> {
        let file = view.attributes(lin)?;
        let find = |name: &'static [u8]| match view.xattr(lin, &Bytes::from_static(name)) {
            Err(namespace::Failure::Rejected(OperationError::NoXattr { .. })) => Ok(None),
            found => found.map(Some),
        };
        let lists = view.access_lists()?;
        let acl =
            |name| find(name)?.and_then(|value| Acl::decode(&value)).map(|acl| view.confined_acl(lin, acl)).transpose();
        let (access, default) = (acl(Acl::ACCESS)?, acl(Acl::DEFAULT)?);
        let follows_list =
            access.iter().chain(&default).filter_map(Acl::alias).any(|alias| lists.by_alias.contains_key(&alias));
        Ok(Self {
            file,
            access: access.map(|acl| lists.expand(acl)),
            default: default.map(|acl| lists.expand(acl)),
            follows_list,
            has_windows_acl: find(WINDOWS_ACL)?.is_some(),
        })
    }

    pub fn is_directory(&self) -> bool {
        self.file.kind == FileKind::Directory
    }

    /// Returns whether the levels `read` and `write` include the execute permission for this file. They do for a
    /// directory, and for a file that its owner may execute.
    pub fn is_executable(&self) -> bool {
        self.is_directory() || self.file.mode & 0o100 != 0
    }

    /// Returns the entries of the access ACL with its mask applied. For a file without an ACL, they are derived from
    /// its mode.
    pub fn grants(&self) -> Vec<Grant> {
        self.access.clone().unwrap_or_else(|| Acl::of_mode(self.file.mode)).grants(self.file.mode)
    }

    /// Returns the entries of the default ACL, if there is one.
    pub fn inheritable(&self) -> Option<Vec<Grant>> {
        self.default.as_ref().map(|acl| acl.grants(acl.mode()))
    }

    /// Returns the changes that apply an edit to the file's access ACL and mode and, for a directory, to its default
    /// ACL too.
    pub fn edited(&self, edit: &Edit) -> Vec<Change> {
        edit.owner.map_or_else(|| self.edited_separately(edit, edit), |owner| self.given_to(owner))
    }

    /// Like `chown(2)`, it keeps a program from running as its new owner. A Windows ACL would still name the former one.
    fn given_to(&self, NewOwner { uid, gid, .. }: NewOwner) -> Vec<Change> {
        let Attributes { lin, mode, .. } = self.file;
        if uid.is_none_or(|uid| uid == self.file.uid) && gid.is_none_or(|gid| gid == self.file.gid) {
            return Vec::new();
        }
        let mode = (!self.is_directory() && mode & SET_ID != 0).then_some(mode & !SET_ID);
        let changes = AttributeChanges { uid, gid, mode, ..AttributeChanges::default() };
        let removal = self.has_windows_acl.then(|| store(lin, WINDOWS_ACL, None));
        std::iter::once(Change::SetAttributes { lin, changes }).chain(removal).collect()
    }

    /// Like [`Self::edited`], with one edit for the access ACL and another for the default ACL.
    pub(super) fn edited_separately(&self, access_edit: &Edit, default_edit: &Edit) -> Vec<Change> {
        let access = access_edit.apply(self.grants(), self.is_executable());
        let is_first = self.is_directory() && !default_edit.set.is_empty();
        let inheritable = self.inheritable().or_else(|| is_first.then(|| self.first_inheritable()));
        let default = inheritable.map(|grants| default_edit.apply(grants, true));
        let leaves_list = self.follows_list && access_edit.is_exclusive;
        if access.grants(access.mode()) == self.grants() && default == self.default && !leaves_list {
            return Vec::new();
        }
        self.changes_to(access, default)
    }

    /// Returns the entries from which a directory's first default ACL starts: those of its access ACL, without write
    /// permission for everyone. A default ACL overrides the umask, which until now has kept new files in a public
    /// directory from being writable by all.
    fn first_inheritable(&self) -> Vec<Grant> {
        let is_sticky = self.file.mode & STICKY != 0;
        let narrow = |grant: Grant| {
            let is_public = grant.trustee == Trustee::Everyone || (is_sticky && grant.trustee == Trustee::OwningGroup);
            if is_public { Grant { permissions: grant.permissions & READ_EXECUTE, ..grant } } else { grant }
        };
        self.grants().into_iter().map(narrow).collect()
    }

    fn changes_to(&self, access: Acl, default: Option<Acl>) -> Vec<Change> {
        let lin = self.file.lin;
        let mode = (self.file.mode & (SET_ID | STICKY)) | access.mode();
        let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
        let set_mode = (mode != self.file.mode).then_some(Change::SetAttributes { lin, changes });
        let access = Some(access).filter(|acl| !acl.is_minimal());
        let set_access = (self.follows_list || access != self.access).then(|| store(lin, Acl::ACCESS, access.as_ref()));
        let set_default = (default != self.default || (self.follows_list && default.is_some()))
            .then(|| store(lin, Acl::DEFAULT, default.as_ref()));
        // The group bits of the mode are the ACL's mask. So an ACL is added before the mode changes, and removed after
        // it; otherwise the owning group would briefly get the mask's permissions.
        let (first, second) = if access.is_some() { (set_access, set_mode) } else { (set_mode, set_access) };
        let mut all: Vec<_> = [set_default, first, second].into_iter().flatten().collect();
        if self.has_windows_acl && !all.is_empty() {
            all.push(store(lin, WINDOWS_ACL, None));
        }
        all
    }
}

fn store(lin: Lin, name: &'static [u8], acl: Option<&Acl>) -> Change {
    let name = Bytes::from_static(name);
    match acl {
        Some(acl) => Change::SetXattr { lin, name, value: acl.encode(), mode: XattrMode::Any },
        None => Change::RemoveXattr { lin, name },
    }
}

#[cfg(test)]
pub(super) mod tests {
    use types::{Revision, Timestamp};

    use super::*;

    pub fn new(kind: FileKind, mode: u32) -> Acls {
        let time = Timestamp { seconds: 0, nanoseconds: 0 };
        let file = Attributes {
            lin: Lin(2),
            kind,
            mode,
            uid: 1,
            gid: 1,
            nlink: 1,
            size: 0,
            allocated: 0,
            atime: time,
            mtime: time,
            ctime: time,
            revision: Revision(2),
            xattrs: 0,
        };
        Acls { file, access: None, default: None, has_windows_acl: false, follows_list: false }
    }

    /// Parses words such as `group:7=read`, and `group:7` for a removal.
    pub fn edit(text: &str) -> Edit {
        let entry = |(who, level): (&str, &str)| v1::AclEntry { who: who.to_owned(), level: level.to_owned() };
        let set: Vec<_> = text.split(' ').filter_map(|word| word.split_once('=')).map(entry).collect();
        let remove: Vec<_> = text.split(' ').filter(|word| !word.contains('=')).map(str::to_owned).collect();
        Edit::parse(&Directory::default(), &set, &remove).unwrap()
    }

    pub fn after(mut acls: Acls, changes: &[Change]) -> Acls {
        for change in changes {
            let (name, acl) = match change {
                Change::SetAttributes { changes, .. } => {
                    acls.file.mode = changes.mode.unwrap();
                    continue;
                }
                Change::SetXattr { name, value, .. } => (name, Acl::decode(value)),
                Change::RemoveXattr { name, .. } => (name, None),
                other => panic!("{other:?}"),
            };
            match &name[..] {
                Acl::ACCESS => acls.access = acl,
                Acl::DEFAULT => acls.default = acl,
                _ => acls.has_windows_acl = false,
            }
        }
        acls
    }

    pub fn edited(acls: Acls, text: &str) -> Acls {
        let changes = acls.edited(&edit(text));
        after(acls, &changes)
    }

    fn letters(grants: &[Grant]) -> String {
        grants.iter().map(|grant| grant.permissions.to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn levels_make_no_file_executable() {
        let granted = |mode, text| letters(&edited(new(FileKind::File, mode), text).grants());
        assert_eq!(granted(0o640, "user:5=read group:7=write"), "rw- r-- r-- rw- ---");
        assert_eq!(granted(0o750, "user:5=read group:7=write"), "rwx r-x r-x rwx ---");
        assert_eq!(granted(0o640, "user:5=r-x"), "rw- r-x r-- ---");
    }

    #[test]
    fn wider_mask_does_not_widen_other_entries() {
        let mut file = edited(new(FileKind::File, 0o660), "user:5=write");
        file.file.mode = 0o640;
        assert_eq!(letters(&edited(file, "group:7=write").grants()), "rw- r-- r-- rw- ---");
    }

    #[test]
    fn first_default_acl_of_a_public_directory_keeps_new_files_from_strangers() {
        let directory = edited(new(FileKind::Directory, 0o1777), "group:7=write");
        assert_eq!(letters(&directory.inheritable().unwrap()), "rwx r-x rwx r-x");
        assert_eq!(directory.file.mode, 0o1777);
        assert_eq!(new(FileKind::Directory, 0o755).edited(&edit("group:7")), []);
    }

    #[test]
    fn exclusive_edit_keeps_only_the_owner() {
        let shared = edited(new(FileKind::Directory, 0o755), "group:7=write");
        let only = Edit { is_exclusive: true, ..edit("group:8=read") };
        let closed = after(shared.clone(), &shared.edited(&only));
        assert_eq!(letters(&closed.grants()), "rwx --- r-x ---");
        assert_eq!(closed.inheritable(), Some(closed.grants()));
        assert_eq!(closed.edited(&only), []);
        assert_eq!(Acls { follows_list: true, ..closed }.edited(&only).len(), 2, "both aliases are replaced");
    }

    #[test]
    fn interrupted_edit_grants_nothing_extra_and_is_completed_by_a_repetition() {
        let plain = Acls { has_windows_acl: true, ..new(FileKind::Directory, 0o2750) };
        let shared = edited(plain.clone(), "group:7=write");
        assert!(!shared.has_windows_acl);
        for (before, text) in [(plain, "group:7=write"), (shared, "group:7")] {
            let changes = before.edited(&edit(text));
            let wanted = after(before.clone(), &changes);
            assert_ne!(wanted.grants(), before.grants());
            assert_eq!(wanted.edited(&edit(text)), []);
            for count in 0..changes.len() {
                let partial = after(before.clone(), &changes[..count]);
                assert!(partial.grants().contains(&Grant { trustee: Trustee::OwningGroup, permissions: READ_EXECUTE }));
                let resumed = edited(partial, text);
                assert_eq!((resumed.grants(), resumed.inheritable()), (wanted.grants(), wanted.inheritable()));
            }
        }
    }

    #[test]
    fn program_does_not_run_as_its_new_owner() {
        let edit = |uid| Edit { owner: Some(NewOwner { uid: Some(uid), gid: None, from: None }), ..Edit::default() };
        let program = new(FileKind::File, 0o6755);
        assert_eq!(after(program.clone(), &program.edited(&edit(5))).file.mode, 0o755);
        assert_eq!(program.edited(&edit(program.file.uid)), []);
    }
}
