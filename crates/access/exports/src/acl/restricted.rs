//! Keeps a recursive edit from opening files that are private or were restricted by hand. They only lose permissions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::{Acl, Change, Directory, Grant, Permissions, Trustee};

use super::{Acls, Edit};

/// Whom an ACL admits, whatever the level, apart from the owner.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Audience {
    admitted: BTreeSet<Trustee>,
    named: BTreeSet<Trustee>,
}

impl Audience {
    pub fn new(grants: &[Grant]) -> Self {
        let admitted =
            grants.iter().filter(|grant| grant.trustee != Trustee::Owner && grant.permissions != Permissions::NONE);
        let named = grants.iter().map(|grant| grant.trustee).filter(|trustee| trustee.is_named());
        Self { admitted: admitted.map(|grant| grant.trustee).collect(), named: named.collect() }
    }
}

impl Acls {
    /// Returns whether the file has other entries than each of the `usual` audiences, or refuses someone whom they admit. One
    /// that follows an access list has not been edited, so it is restricted only if its mode is private.
    pub(super) fn is_restricted(&self, usual: &[Audience]) -> bool {
        let own = Audience::new(&self.grants());
        if self.follows_list {
            return self.file.mode & 0o070 == 0;
        }
        !usual.iter().any(|usual| own.named == usual.named && own.admitted.is_superset(&usual.admitted))
    }

    /// Returns the changes that withdraw all that `edit` does, and grant nothing.
    pub(super) fn narrowed(&self, edit: &Edit, accounts: &Directory) -> Vec<Change> {
        let access = self.withdrawals(&self.grants(), edit, accounts);
        let default = self.inheritable().map(|grants| self.withdrawals(&grants, edit, accounts));
        self.edited_separately(&access, &default.unwrap_or_default())
    }

    fn withdrawals(&self, grants: &[Grant], edit: &Edit, accounts: &Directory) -> Edit {
        let mut narrowed = Edit::default();
        let remaining: Vec<_> = grants.iter().copied().filter(|grant| !edit.removes(grant.trustee)).collect();
        for &Grant { trustee, permissions } in grants.iter().filter(|grant| edit.removes(grant.trustee)) {
            // Without its entry, the trustee might get more through a group or as everyone.
            if permissions != Permissions::NONE && permissions.contains(self.granted(&remaining, trustee, accounts)) {
                narrowed.remove.push(trustee);
            } else {
                narrowed.grant(Grant { trustee, permissions: Permissions::NONE });
            }
        }
        for Grant { trustee, permissions: wanted } in edit.grants() {
            let own = grants.iter().find(|grant| grant.trustee == trustee).map(|grant| grant.permissions);
            let held = own.unwrap_or_else(|| self.granted(grants, trustee, accounts));
            if own.is_some() || wanted == Permissions::NONE || !wanted.contains(held) {
                narrowed.grant(Grant { trustee, permissions: wanted & held });
            }
        }
        narrowed
    }

    /// Returns what a trustee's [representative](Directory::representative) could do with the file if it had these entries, and another owner.
    pub fn granted(&self, grants: &[Grant], trustee: Trustee, accounts: &Directory) -> Permissions {
        let acl = Acl::from_grants(grants);
        let file = types::Attributes { mode: acl.mode(), uid: 0, ..self.file.clone() };
        accounts.representative(trustee).permissions(&file, Some(&acl))
    }
}

#[cfg(test)]
mod tests {
    use types::FileKind;

    use super::super::edit::tests::{after, edit, edited, new};
    use super::*;

    #[test]
    fn narrowing_grants_nothing() {
        let folder = |entries: &str| edited(new(FileKind::Directory, 0o700), entries);
        for (before, change, expected) in [
            ("group:8=write", "group:7=read user:5=write", "group:8=write"),
            ("group:8=write user:5=read", "group:8=read user:5=write", "group:8=read user:5=read"),
            ("group:8=write user:5=read", "user:5 user:6=none", "group:8=write user:6=none"),
            ("everyone=write user:5=read", "user:5 user:6=read", "everyone=write user:5=none user:6=read"),
        ] {
            let changes = folder(before).narrowed(&edit(change), &Directory::default());
            assert_eq!(after(folder(before), &changes).grants(), folder(expected).grants(), "{before}: {change}");
        }
    }
}
