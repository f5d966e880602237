//! The records of the local accounts and groups, as of one view.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{ClusterError, ReplicatedState};
use import::FirstId;
use namespace::{StoreError, View};
use service::invalid_setting;
use types::{
    AccountsVersion, Blocklist, Condition, Directory, FormerId, LocalGroup, LocalUser, Record, RecordUpdate, Stored,
    Timestamp, UnknownAccount, User,
};

use super::ids::NextUid;

/// An existing account.
pub enum Who {
    /// By the name of its records.
    Local(String),
    /// By its UID.
    Domain(u32),
}

/// What changes and listings of accounts are based on.
pub struct Catalog {
    pub now: Timestamp,
    pub directory: Arc<Directory>,
    pub blocklist: Blocklist,
    /// The condition under which `blocklist` is current. An automatic block changes no account.
    pub blocklist_version: Condition,
    pub identities: BTreeMap<String, Stored<LocalUser>>,
    /// Includes the revoked ones.
    pub roles: BTreeMap<String, Stored<User>>,
    pub groups: BTreeMap<String, Stored<LocalGroup>>,
    pub former_ids: Vec<Stored<FormerId>>,
    pub next_uid: Option<Stored<NextUid>>,
    /// See [`FirstId`].
    pub first_id: u32,
    version: Condition,
}

impl Catalog {
    pub fn read(state: &ReplicatedState, view: &View, now: Timestamp) -> Result<Self, StoreError> {
        let blocklist = view.record::<Blocklist>(Blocklist::NAME)?;
        Ok(Self {
            now,
            directory: state.directory(view)?,
            blocklist_version: Condition::as_read(blocklist.as_ref()),
            blocklist: blocklist.map(|stored| stored.value).unwrap_or_default(),
            identities: by_name(view)?,
            roles: by_name(view)?,
            groups: by_name(view)?,
            former_ids: view.records()?,
            next_uid: view.record(NextUid::NAME)?,
            first_id: view.record::<FirstId>(FirstId::NAME)?.map_or(FirstId::DEFAULT.0, |first| first.value.0),
            version: Condition::as_read(view.record::<AccountsVersion>(AccountsVersion::NAME)?.as_ref()),
        })
    }

    /// Like [`cluster::accounts::changed`], but the update fails if any account or group has changed since this was read.
    pub fn guard(&self, update: RecordUpdate) -> RecordUpdate {
        update.put(AccountsVersion::NAME, &AccountsVersion, self.version)
    }

    /// Returns the role of an account, unless it has been revoked.
    pub fn role(&self, name: &str) -> Option<&Stored<User>> {
        self.roles.get(name).filter(|user| !user.value.revoked)
    }

    /// Returns the role of an account, unless it has been revoked or has ended.
    pub fn active_role(&self, name: &str) -> Option<&User> {
        self.roles.get(name).map(|user| &user.value).filter(|user| user.is_active(self.now))
    }

    /// Returns the valid clients whose requests all run as a UID.
    pub fn pinned_to(&self, uid: u32) -> Vec<&Stored<User>> {
        let is_pinned =
            |user: &User| user.is_active(self.now) && user.run_as.as_ref().is_some_and(|ids| ids.uid == uid);
        self.roles.values().filter(|user| is_pinned(&user.value)).collect()
    }

    /// Returns the names of the users that have been added to a group.
    pub fn members(&self, gid: u32) -> Vec<String> {
        let members = self.identities.values().filter(|user| user.value.run_as.is_in_group(gid));
        let of_domain = self.directory.domain_members(gid).into_iter().filter_map(|uid| self.directory.user_name(uid));
        members.map(|user| user.name.clone()).chain(of_domain).collect()
    }

    /// Looks up an account by any of its names, or by its UID.
    pub fn find(&self, name: &str) -> Result<Who, UnknownAccount> {
        if self.identities.contains_key(name) || self.role(name).is_some() {
            return Ok(Who::Local(name.to_owned()));
        }
        let uid = self.directory.require_uid(name)?;
        match self.identities.values().find(|user| user.value.run_as.uid == uid) {
            Some(user) => Ok(Who::Local(user.name.clone())),
            None if self.directory.credentials(uid).is_some() => Ok(Who::Domain(uid)),
            None => Err(unknown("user", name)),
        }
    }

    /// Returns the name of the records of an account that the cluster may change.
    pub fn local_name(&self, name: &str) -> Result<String, ClusterError> {
        match self.find(name)? {
            Who::Local(name) => Ok(name),
            Who::Domain(_) => Err(invalid_setting(format!(
                "user {name:?} belongs to the domain: change it there, and run `holdfast smb refresh`"
            ))
            .into()),
        }
    }

    /// Returns the identity of a local account.
    pub fn identity(&self, name: &str) -> Result<&Stored<LocalUser>, ClusterError> {
        let name = self.local_name(name)?;
        let advice = || format!("user {name:?} has a role but no UID: give it one with `holdfast user create {name}`");
        self.identities.get(&name).ok_or_else(|| invalid_setting(advice()).into())
    }
}

/// Returns the error for a number or a built-in name that has no record.
pub fn unknown(kind: &'static str, name: &str) -> UnknownAccount {
    UnknownAccount::Name { kind, name: name.chars().take(service::NAME_LENGTH_MAX).collect(), in_domain: false }
}

fn by_name<R: Record>(view: &View) -> Result<BTreeMap<String, Stored<R>>, StoreError> {
    Ok(view.records::<R>()?.into_iter().map(|stored| (stored.name.clone(), stored)).collect())
}
