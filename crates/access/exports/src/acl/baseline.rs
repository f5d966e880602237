//! Keeps a change of an export's `--allow` list from opening files that are private or were closed by hand.
//!
//! Nothing records that a file was closed, so each is compared with the *baseline*: the entries that the export's root passed on
//! before the change. A file is *closed* if only its owner may read it, if it refuses someone whom the baseline lets read, if it
//! names a user or group that the baseline does not, or if it is below a closed directory. Such a file only loses permissions.

use serde::{Deserialize, Serialize};
use types::{Change, Directory, Grant, Permissions, Revision, SYSTEM_GID, Trustee};

use super::edit::{READ_EXECUTE, limited};
use super::{Acls, Edit};

/// An entry without effect, because the group has no members. It keeps a file closed that would otherwise match the new baseline,
/// as after the removal of the only user that it refused.
const CLOSED_MARKER: Grant = Grant { trustee: Trustee::Group(SYSTEM_GID), permissions: Permissions::NONE };

/// The entries that an export's root passed on to new files before an edit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Baseline {
    grants: Vec<Grant>,
    /// The root's owning group.
    gid: u32,
    /// When the entries were read. A file that has changed since then may have the edit already.
    revision: Revision,
}

/// How an edit applies to one file.
pub struct Plan {
    pub changes: Vec<Change>,
    /// Whether the file, and everything below it, must not gain permissions.
    pub is_closed: bool,
}

impl Baseline {
    /// Takes the baseline from an export's root, which was read at `revision`.
    pub fn new(root: &Acls, revision: Revision) -> Self {
        Self { grants: root.inheritable().unwrap_or_else(|| root.grants()), gid: root.file.gid, revision }
    }

    /// Plans as much of `edit` as does not open the file to users that it refuses on purpose.
    pub fn plan(&self, edit: &Edit, file: &Acls, is_below_closed: bool, accounts: &Directory) -> Plan {
        let before = Entries { grants: self.grants.clone(), gid: self.gid, is_directory: true, is_executable: true };
        let after = before.edited(edit);
        let (gid, is_directory, is_executable) = (file.file.gid, file.is_directory(), file.is_executable());
        let entries = |grants| Entries { grants, gid, is_directory, is_executable };
        let (access, default) = (entries(file.grants()), file.inheritable().map(entries));
        let ceiling_of = |entries: &Entries| match entries.ceiling(&before) {
            _ if is_below_closed => Permissions::NONE,
            // A file that has changed since the baseline was read may have the new entries already, by inheritance or from an
            // interrupted run of this edit. That does not make it closed.
            Permissions::NONE if file.file.revision > self.revision => entries.ceiling(&after),
            ceiling => ceiling,
        };
        let ceiling = ceiling_of(&access) & default.as_ref().map_or(Permissions::ALL, ceiling_of);
        if ceiling == Permissions::ALL {
            return Plan { changes: file.edited(edit), is_closed: false };
        }
        let is_closed = ceiling == Permissions::NONE;
        let restrict = |entries: &Entries| entries.restrict(edit, ceiling, &before, accounts);
        let mut access_edit = restrict(&access);
        let default_edit = match &default {
            Some(default) => restrict(default),
            None if is_closed => Edit::default(),
            None => access_edit.clone(),
        };
        // The file keeps its restriction only if a later edit can still tell it from the new baseline.
        let will_match = |entries: &Entries, edit: &Edit| !ceiling.contains(entries.edited(edit).ceiling(&after));
        let needs_marker = !is_below_closed
            && will_match(&access, &access_edit)
            && default.is_none_or(|default| will_match(&default, &default_edit));
        if needs_marker {
            access_edit.grant(CLOSED_MARKER);
        }
        Plan { changes: file.edited_separately(&access_edit, &default_edit), is_closed: is_closed || needs_marker }
    }
}

/// The effective entries of one access or default ACL.
struct Entries {
    grants: Vec<Grant>,
    /// The group that [`Trustee::OwningGroup`] stands for.
    gid: u32,
    is_directory: bool,
    is_executable: bool,
}

impl Entries {
    fn edited(&self, edit: &Edit) -> Self {
        let acl = edit.apply(self.grants.clone(), self.is_executable);
        Self { grants: acl.grants(acl.mode()), ..*self }
    }

    /// Returns the union of the entries whose trustee matches, or `None` if there are none.
    fn union(&self, matches: impl Fn(Trustee) -> bool) -> Option<Permissions> {
        let matching = self.grants.iter().filter(|grant| matches(grant.trustee));
        matching.map(|grant| grant.permissions).reduce(|all, permissions| all | permissions)
    }

    /// Returns the trustee's own entry. That of a group includes the owning group's, if it is the same group.
    fn own(&self, trustee: Trustee) -> Option<Permissions> {
        let is_owning_group = trustee == Trustee::Group(self.gid);
        self.union(|other| other == trustee || (is_owning_group && other == Trustee::OwningGroup))
    }

    fn everyone(&self) -> Permissions {
        self.own(Trustee::Everyone).unwrap_or(Permissions::NONE)
    }

    /// Returns the most that a trustee could get from the other entries if it had none of its own.
    fn fallback(&self, trustee: Trustee) -> Permissions {
        let groups = self.union(|other| matches!(other, Trustee::Group(_) | Trustee::OwningGroup));
        match trustee {
            Trustee::User(_) => self.everyone() | groups.unwrap_or(Permissions::NONE),
            Trustee::Group(_) => self.everyone(),
            Trustee::Owner | Trustee::OwningGroup | Trustee::Everyone => Permissions::NONE,
        }
    }

    /// Returns what a trustee without an entry of its own is known to get: for a user, that depends on the account's groups.
    fn indirect(&self, trustee: Trustee, accounts: &Directory) -> Permissions {
        let Trustee::User(uid) = trustee else { return Permissions::NONE };
        let account = accounts.credentials(uid);
        let is_member = |gid| account.as_ref().is_some_and(|account| account.is_in_group(gid));
        let groups = self.union(|other| match other {
            Trustee::Group(gid) => is_member(gid),
            Trustee::OwningGroup => is_member(self.gid),
            Trustee::Owner | Trustee::User(_) | Trustee::Everyone => false,
        });
        groups.unwrap_or_else(|| self.everyone())
    }

    /// Returns the permissions that an edit may add: those that these entries withhold from nobody who has them in the baseline.
    /// It is empty for a closed file.
    fn ceiling(&self, baseline: &Self) -> Permissions {
        let is_named = |trustee| matches!(trustee, Trustee::User(_) | Trustee::Group(_));
        let is_extra = |trustee| is_named(trustee) && baseline.union(|other| other == trustee).is_none();
        let others = self.union(|trustee| trustee != Trustee::Owner).unwrap_or(Permissions::NONE);
        if !others.contains(Permissions::READ) || self.union(is_extra).is_some() {
            return Permissions::NONE;
        }
        let withheld = baseline.grants.iter().fold(0, |withheld, &Grant { trustee, permissions }| {
            // A umask routinely keeps the owning group and everyone from writing, so that says nothing about the file.
            let (trustee, expected) = match trustee {
                Trustee::Owner => (trustee, Permissions::WRITE),
                Trustee::OwningGroup => (Trustee::Group(baseline.gid), permissions & READ_EXECUTE),
                Trustee::Everyone => (trustee, permissions & READ_EXECUTE),
                Trustee::User(_) | Trustee::Group(_) => (trustee, permissions),
            };
            let held = self.own(trustee).unwrap_or_else(|| self.everyone());
            withheld | (limited(expected, self.is_executable).bits() & !held.bits())
        });
        let ceiling = Permissions::of_bits(Permissions::ALL.bits() & !withheld);
        if ceiling.contains(limited(READ_EXECUTE, self.is_directory)) { ceiling } else { Permissions::NONE }
    }

    /// Returns the edit that withdraws all that `edit` does, but adds no permission beyond `ceiling`.
    fn restrict(&self, edit: &Edit, ceiling: Permissions, baseline: &Self, accounts: &Directory) -> Edit {
        let is_closed = ceiling == Permissions::NONE;
        let mut restricted = Edit::default();
        for Grant { trustee, permissions: wanted } in edit.grants() {
            let own = self.own(trustee);
            let held = own.unwrap_or_else(|| self.indirect(trustee, accounts));
            // A lockout must hold whichever groups a host asserts.
            let is_lockout = wanted == Permissions::NONE && self.fallback(trustee) != Permissions::NONE;
            if !is_closed || own.is_some() || is_lockout || !wanted.contains(held) {
                restricted.grant(Grant { trustee, permissions: wanted & (held | ceiling) });
            }
        }
        for &trustee in edit.removed() {
            let Some(own) = self.own(trustee) else { continue };
            // An entry that refuses something on purpose stays, or its trustee would get that through a group or as everyone.
            let at_stake = baseline.own(trustee).filter(|_| !is_closed).unwrap_or(Permissions::ALL);
            if own.contains(self.fallback(trustee) & at_stake) {
                restricted.revoke(trustee);
            } else {
                restricted.grant(Grant { trustee, permissions: Permissions::NONE });
            }
        }
        restricted
    }
}

#[cfg(test)]
mod tests {
    use types::{Credentials, DirectoryRecords, FileKind, LocalUser, Stored};

    use super::super::edit::tests::{after, edit, edited, new};
    use super::*;

    const SHARED: &str = "group:7=write user:5=read";

    fn folder(entries: &str) -> Acls {
        edited(new(FileKind::Directory, 0o700), entries)
    }

    /// Applies edits of the list of an export to a file in it, and returns the file's entries that allow or refuse something.
    /// User 9 is a member of group 7.
    fn follow(mut root: Acls, mut file: Acls, edits: &[&str]) -> String {
        let value = LocalUser { run_as: Credentials::new(9, 7), is_admin: false, secret: None };
        let member = Stored { name: "ann".to_owned(), value, created: Revision(1), modified: Revision(1) };
        let accounts = Directory::new(DirectoryRecords { users: vec![member], ..DirectoryRecords::default() });
        for text in edits {
            let baseline = Baseline::new(&root, file.file.revision);
            let first = baseline.plan(&edit(text), &file, false, &accounts);
            file = after(file, &first.changes);
            file.file.revision = Revision(file.file.revision.get() + 1);
            let repeated = baseline.plan(&edit(text), &file, false, &accounts);
            assert_eq!((repeated.changes, repeated.is_closed), (Vec::new(), first.is_closed), "repeating {text}");
            root = edited(root, text);
        }
        let is_shown = |grant: &Grant| match grant.trustee {
            Trustee::Owner => false,
            Trustee::OwningGroup | Trustee::Everyone => grant.permissions != Permissions::NONE,
            Trustee::User(_) | Trustee::Group(_) => true,
        };
        let show = |grant: Grant| format!("{}={}", accounts.describe(grant.trustee), grant.permissions);
        file.grants().into_iter().filter(is_shown).map(show).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn folder_gains_only_what_it_refuses_to_nobody() {
        let payroll = "group:8=write user:5=read";
        let locked_out = "group:7=write user:5=none";
        for (entries, edits, expected) in [
            (SHARED, &["user:6=write user:5"][..], "user:6=rwx group:7=rwx"),
            (payroll, &["group:7=read user:5=write user:6=read"], "user:5=r-x group:8=rwx"),
            (payroll, &["group:7", "group:7=read"], "user:5=r-x group:8=rwx"),
            ("user:5=read", &["group:7", "group:7=read"], "user:5=r-x group:system=---"),
            ("group:7=read user:5=read", &["user:6=write"], "user:5=r-x user:6=r-x group:7=r-x"),
            ("group:7=read user:5=read", &["group:7=read", "group:7=write"], "user:5=r-x group:7=r-x group:system=---"),
            (locked_out, &["user:5=write"], "user:5=--- group:7=rwx"),
            (locked_out, &["user:5"], "user:5=--- group:7=rwx"),
        ] {
            assert_eq!(follow(folder(SHARED), folder(entries), edits), expected, "{entries} after {edits:?}");
        }
    }

    #[test]
    fn withdrawal_reaches_a_closed_folder() {
        for (text, expected) in [
            ("group:7", "group:8=rwx"),
            ("group:7=read", "group:7=r-x group:8=rwx"),
            ("user:6=none", "user:6=--- group:7=rwx group:8=rwx"),
            ("user:9=read", "user:ann=r-x group:7=rwx group:8=rwx"),
        ] {
            assert_eq!(follow(folder(SHARED), folder("group:7=write group:8=write"), &[text]), expected, "{text}");
        }
    }

    #[test]
    fn mode_decides_for_a_file_without_an_acl() {
        let grant = |root, file| follow(new(FileKind::Directory, root), file, &["user:6=write everyone=none"]);
        let file = |mode| new(FileKind::File, mode);
        assert_eq!(grant(0o755, file(0o644)), "user:6=rw- owning-group=r--");
        assert_eq!(grant(0o755, file(0o444)), "user:6=r-- owning-group=r--");
        assert_eq!(grant(0o755, file(0o640)), "owning-group=r--");
        assert_eq!(grant(0o700, file(0o600)), "");
        let mut of_another_group = file(0o660);
        of_another_group.file.gid = 8;
        assert_eq!(grant(0o770, of_another_group), "owning-group=rw-");
    }
}
