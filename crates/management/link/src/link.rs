//! The record of a link, and whether the link is active.

use std::collections::BTreeSet;

use cluster::accounts::blocklist;
use namespace::{Failure, StoreError, View};
use runtime::Clock;
use serde::{Deserialize, Serialize};
use types::{
    Acl, Credentials, Directory, Export, Grant, Lin, Permissions, Record, Subject, Timestamp, Trustee, User, UserRole,
};
use wire::v1::ShareState;

use crate::reader::Reader;
use crate::slot::Slot;

/// A share link. The name of its record is its ID.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Link {
    /// The hash of the token.
    pub hash: String,
    /// The shared inode. The link follows it when it is renamed, and LINs are never reused.
    pub root: Lin,
    /// The path by which it was shared.
    pub path: Vec<u8>,
    /// Who created the link, as the audit log names them.
    pub creator: String,
    /// The creator's certificate; `None` on the admin socket.
    pub account: Option<Account>,
    /// `None` if the creator could read the whole file system.
    pub confinement: Option<Confinement>,
    /// The user ID that bookings are credited to.
    pub owner: u32,
    pub created: Timestamp,
    pub expires: Option<Timestamp>,
    pub revoked: Option<Timestamp>,
    pub slot: Option<Slot>,
}

impl Record for Link {
    const KIND: &'static str = "share link";
}

/// One generation of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub name: String,
    pub generation: u64,
}

/// The export to which a link's creator was confined.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Confinement {
    pub export: String,
    /// Tells the export from a later one of the same name.
    pub export_id: u64,
    /// The creator's IDs when the link was created. [`authority`] derives the present ones from them.
    pub credentials: Credentials,
    /// Set if the link has the rights that all users of the export have in common, in place of `credentials`. It has those who
    /// could read the export when the link was created. They still count, or the removal of a group would publish more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readers: Option<Vec<Trustee>>,
}

impl Link {
    /// Returns access to the link's files if it is active, and otherwise its state, which visitors are not told.
    pub fn open<'a>(
        &self,
        view: &'a View,
        accounts: &Directory,
        now: Timestamp,
    ) -> Result<Result<Reader<'a>, ShareState>, StoreError> {
        if self.revoked.is_some() {
            return Ok(Err(ShareState::Revoked));
        }
        if self.expires.is_some_and(|expires| expires <= now) {
            return Ok(Err(ShareState::Expired));
        }
        let Some(root) = unless_rejected(view.attributes(self.root))?.filter(|root| root.nlink > 0) else {
            return Ok(Err(ShareState::Removed));
        };
        let subjects = authority(view, accounts, self.account.as_ref(), self.confinement.as_ref(), now)?;
        let Some(reader) = Reader::new(view, subjects, self.confinement.as_ref()) else {
            return Ok(Err(ShareState::Denied));
        };
        Ok(unless_rejected(reader.check_root(&root))?.map(|()| reader).ok_or(ShareState::Denied))
    }

    /// Returns when the link was revoked or expired, if it has been.
    pub fn ended(&self, now: Timestamp) -> Option<Timestamp> {
        self.revoked.or(self.expires.filter(|expires| *expires <= now))
    }

    /// Returns the name that visitors see. They learn nothing about the directories above it.
    pub fn name(&self) -> &[u8] {
        types::path_components(&self.path).next_back().unwrap_or(b"Files".as_slice())
    }
}

/// Returns the subjects who must all be able to read a file of a link now, so that it never outlasts a withdrawal of access.
///
/// Returns none if the creator is revoked, deleted or blocked, or if the export is gone or no longer granted to the creator.
pub fn authority(
    view: &View,
    accounts: &Directory,
    creator: Option<&Account>,
    confinement: Option<&Confinement>,
    now: Timestamp,
) -> Result<Vec<Subject>, StoreError> {
    let blocked = blocklist(view)?;
    let mut client = None;
    if let Some(Account { name, generation }) = creator {
        let user = view.record::<User>(name)?.map(|stored| stored.value);
        let is_revoked = |user: &User| user.first_valid_generation() > *generation || user.has_ended(now);
        if user.as_ref().is_some_and(is_revoked) || blocked.find(None, Some(name.as_str())).is_some() {
            return Ok(Vec::new());
        }
        client = user.filter(|user| user.role == UserRole::Client);
    }
    let Some(Confinement { export, export_id, credentials, readers }) = confinement else {
        return Ok(vec![unconfined()]);
    };
    let is_granted = client.as_ref().is_none_or(|client| client.exports.contains(export));
    let Some(export) = view.record::<Export>(export)?.filter(|export| is_granted && export.value.id == *export_id)
    else {
        return Ok(Vec::new());
    };
    if let Some(former) = readers {
        let present = unless_rejected(readers_of(view, accounts, &export.value))?.unwrap_or_default();
        let all = BTreeSet::from_iter(former.iter().copied().chain(present));
        return Ok(all.into_iter().map(|reader| export.value.subject(accounts.representative(reader))).collect());
    }
    let pinned = client.and_then(|client| client.run_as);
    let subject = export.value.subject(pinned.unwrap_or_else(|| without_former_groups(credentials, accounts)));
    let uid = subject.credentials.uid;
    if accounts.retired_uids().contains(&uid) || blocked.find(Some(uid), None).is_some() {
        return Ok(Vec::new());
    }
    Ok(vec![Subject { credentials: accounts.complete(subject.credentials), ..subject }])
}

/// Returns the trustee of each entry that lets someone other than the owner read an export's directory. A file that is private, or
/// restricted to some of those users, refuses at least one of them.
pub fn readers_of(view: &View, accounts: &Directory, export: &Export) -> Result<Vec<Trustee>, Failure> {
    let root = view.attributes(export.root)?;
    let stored = unless_rejected(view.xattr(root.lin, &Acl::ACCESS.into()))?.and_then(|value| Acl::decode(&value));
    let acl = view.access_lists()?.expand(stored.unwrap_or_else(|| Acl::of_mode(root.mode)));
    let mut readers = Vec::new();
    for Grant { trustee, permissions } in acl.grants(root.mode) {
        let stands_for = if trustee == Trustee::OwningGroup { Trustee::Group(root.gid) } else { trustee };
        let subject = export.subject(accounts.representative(stands_for));
        let is_granted = trustee != Trustee::Owner && permissions.contains(Permissions::READ);
        if is_granted && view.permits(&subject, root.lin, Permissions::READ | Permissions::EXECUTE)? {
            readers.push(stands_for);
        }
    }
    Ok(readers)
}

/// Removes the cluster's groups that the account with this UID is not in. Groups that only the creator's host knows stay.
fn without_former_groups(stored: &Credentials, accounts: &Directory) -> Credentials {
    let Some(account) = accounts.credentials(stored.uid) else { return stored.clone() };
    let is_current = |gid: &u32| account.is_in_group(*gid) || accounts.group_name(*gid).is_none();
    Credentials {
        uid: stored.uid,
        gid: if is_current(&stored.gid) { stored.gid } else { account.gid },
        groups: stored.groups.iter().copied().filter(is_current).collect(),
    }
}

/// Returns an administrator's authority.
const fn unconfined() -> Subject {
    Subject {
        root: Lin::ROOT,
        read_only: true,
        credentials: Credentials::ROOT,
        principal: None,
        skips_ancestors: false,
        hides_snapshots: false,
        unconfirmed_groups: Vec::new(),
    }
}

/// Returns the time. A node whose clock is slow must not serve links that the cluster has seen expire.
pub fn current_time(view: &View, clock: &Clock) -> Timestamp {
    control::wall_time(clock).max(view.state_time())
}

/// Turns a rejection, such as a missing inode or a lack of permission, into `None`.
pub fn unless_rejected<T>(result: Result<T, Failure>) -> Result<Option<T>, StoreError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Failure::Rejected(_)) => Ok(None),
        Err(Failure::Store(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use types::{DirectoryRecords, LocalGroup, LocalUser, Revision, Stored};

    use super::*;

    fn stored<R>(name: &str, value: R) -> Stored<R> {
        Stored { name: name.to_owned(), created: Revision(1), modified: Revision(1), value }
    }

    #[test]
    fn asserted_groups_end_with_the_membership_of_the_account() {
        let ids = |text: &str| text.parse::<Credentials>().unwrap();
        let accounts = Directory::new(DirectoryRecords {
            users: vec![stored(
                "bob",
                LocalUser { run_as: ids("5:100:8"), is_admin: false, secret: None, full_name: String::new() },
            )],
            groups: vec![stored("finance", LocalGroup { gid: 7 }), stored("sales", LocalGroup { gid: 8 })],
            ..DirectoryRecords::default()
        });
        for (then, now) in [("5:100:7,8,9", "5:100:8,9"), ("5:7", "5:100"), ("6:7:8", "6:7:8")] {
            assert_eq!(without_former_groups(&ids(then), &accounts), ids(now), "{then}");
        }
    }
}
