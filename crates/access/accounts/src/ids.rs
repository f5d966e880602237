//! Chooses the IDs of new users and groups, so that none inherits files or permissions by accident.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::problem::{Remedy, Span};
use types::{BUILT_IN_GROUPS, Condition, Credentials, DOMAIN_IDS, ErrorKind, FormerId, Record, RecordUpdate, text};
use wire::v1::IdChoice;
use wire::{ErrorCode, Failure, invalid_setting};

use super::catalog::Catalog;

/// The lowest ID of the range that is reserved for Samba and the built-in groups. Allocated IDs stay below it.
const FIRST_RESERVED_ID: u32 = 99_999_000;
/// The largest GID that a group may have. The relative ID in its Windows SID is computed from the GID, and would
/// overflow for a larger one.
const GID_MAX: u32 = 2_000_000_000;

/// The record of the lowest UID that has never been allocated. It keeps a new user from inheriting the files of a
/// deleted one that has no [`FormerId`], as in an old backup.
#[derive(Serialize, Deserialize)]
pub struct NextUid(u32);

impl Record for NextUid {
    const KIND: &'static str = "next UID";
}

impl NextUid {
    /// The name under which the record is stored. A cluster has only one.
    pub const NAME: &'static str = "next";
}

/// The ID of a new user or group.
pub struct Allocation {
    pub id: u32,
    /// The writes that reserve the ID, to be committed together with the user or group.
    pub update: RecordUpdate,
}

/// What a request asks of the ID of a new user or group: a specific number, the ID of a deleted namesake, or an unused
/// one.
pub struct Wish<'a> {
    pub name: &'a str,
    pub id: Option<u32>,
    pub choice: IdChoice,
}

impl Catalog {
    /// Chooses the UID of a new user. The caller must check that a UID which the request has named is not a reserved
    /// one.
    pub fn allocate_uid(&self, wish: &Wish<'_>) -> Result<Allocation, Failure> {
        let former = self.former(FormerId::uid);
        let used = self.used_credentials().map(|ids| ids.uid).chain(former.iter().map(|(id, _)| *id));
        let start = self.next_uid.as_ref().map_or(0, |next| next.value.0).max(self.first_id);
        let free = first_free(start, &used.collect())?;
        let id = wish.choose("user", &former)?.unwrap_or(free);
        if let Some(other) = self.identities().find(|user| user.value.run_as.uid == id) {
            return Err(invalid_setting(format!("the user {} has the UID {id}: choose another", other.name)));
        }
        let next = NextUid(free + u32::from(id == free));
        let update = RecordUpdate::default().put(NextUid::NAME, &next, Condition::as_read(self.next_uid.as_ref()));
        Ok(Allocation { id, update: update.delete::<FormerId>(&FormerId::user_key(id), Condition::Any) })
    }

    /// Chooses the GID of a new group. A GID that has no group, but which users already have among their credentials,
    /// is chosen only if the request names it: those users would become members.
    pub fn allocate_gid(&self, wish: &Wish<'_>) -> Result<Allocation, Failure> {
        let former = self.former(FormerId::gid);
        let mut used: BTreeSet<u32> = self.groups.values().map(|group| group.value.gid).collect();
        used.extend(former.iter().map(|(id, _)| *id));
        used.extend(self.used_credentials().flat_map(|ids| ids.groups.iter().copied().chain([ids.gid])));
        let id = wish.choose("group", &former)?.map_or_else(|| first_free(self.first_id, &used), Ok)?;
        if let Some(other) = self.groups.values().find(|group| group.value.gid == id) {
            return Err(invalid_setting(format!("the group {} has the GID {id}: choose another", other.name)));
        }
        if is_reserved_gid(id) {
            return Err(invalid_setting(format!("the GID {id} is reserved: choose another below {FIRST_RESERVED_ID}")));
        }
        let update = RecordUpdate::default().delete::<FormerId>(&FormerId::group_key(id), Condition::Any);
        Ok(Allocation { id, update })
    }

    /// Returns the IDs and names of the deleted users if `parse` is `FormerId::uid`, or of the deleted groups if it is
    /// `FormerId::gid`.
    fn former(&self, parse: fn(&str) -> Option<u32>) -> Vec<(u32, &str)> {
        self.former_ids.iter().filter_map(|former| Some((parse(&former.name)?, former.value.name.as_str()))).collect()
    }

    /// Returns the credentials of all local users, and those that client certificates run as.
    fn used_credentials(&self) -> impl Iterator<Item = &Credentials> {
        let pinned = self.accounts.values().filter_map(|account| account.role.as_ref()?.value.run_as.as_ref());
        self.identities().map(|user| &user.value.run_as).chain(pinned)
    }
}

impl Wish<'_> {
    /// Returns the ID that the request asks for, or `None` if an unused one is to be allocated. `former` lists the
    /// deleted users or groups; if several had this name, the highest of their IDs is the one to reuse.
    fn choose(&self, kind: &str, former: &[(u32, &str)]) -> Result<Option<u32>, Failure> {
        let name = self.name;
        let last = former.iter().filter(|(_, former)| *former == name).map(|(id, _)| *id).max();
        let previous_owner = former.iter().find(|(id, former)| self.id == Some(*id) && *former != name);
        if let Some((id, other)) = previous_owner.filter(|_| self.choice == IdChoice::Unspecified) {
            let message = text!(
                "the deleted {} \"{}\" had the ID {}, and still has its files, permissions and audit \
             history: choose another ID, unless \"{}\" is the same {} under a new name",
                Span::value(kind),
                Span::value(other),
                Span::value(id),
                Span::value(name),
                Span::value(kind)
            );
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::FormerAccount, message).remedy(Remedy::reuse_id()));
        }
        match (self.id, self.choice, last) {
            (Some(_), IdChoice::New, _) => {
                Err(wire::refused_setting(text!("give either an ID or {}", Span::setting("new-id"))))
            }
            (Some(id), ..) | (None, IdChoice::Reuse, Some(id)) => Ok(Some(id)),
            (None, IdChoice::New, _) | (None, IdChoice::Unspecified, None) => Ok(None),
            (None, IdChoice::Reuse, None) => {
                Err(invalid_setting(format!("no deleted {kind} had the name {name:?}, so there is no ID to reuse")))
            }
            (None, IdChoice::Unspecified, Some(id)) => {
                let message = text!(
                    "a deleted {} had the name \"{}\" and the ID {}",
                    Span::value(kind),
                    Span::value(name),
                    Span::value(id)
                );
                let remedies = [Remedy::reuse_id(), Remedy::use_new_id()];
                Err(Failure::new(ErrorKind::Conflict, ErrorCode::FormerAccount, message).with_remedies(remedies))
            }
        }
    }
}

fn first_free(start: u32, used: &BTreeSet<u32>) -> Result<u32, Failure> {
    let free = (start..FIRST_RESERVED_ID).find(|id| !used.contains(id));
    free.ok_or_else(|| invalid_setting("all IDs have been allocated"))
}

fn is_reserved_gid(gid: u32) -> bool {
    [Credentials::ROOT.gid, Credentials::NOBODY.gid].contains(&gid)
        || BUILT_IN_GROUPS.iter().any(|(_, built_in)| *built_in == gid)
        || (FIRST_RESERVED_ID..=*DOMAIN_IDS.end()).contains(&gid)
        || gid > GID_MAX
}
