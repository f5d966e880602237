//! A consistent copy of the records of all local accounts and groups, from which changes are planned and listings are
//! made.
//!
//! An account has an *identity* (a UID and groups in the file system), a *role* (rights in the API, with certificates),
//! or both under one name.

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

/// Identifies an account that exists.
pub enum Who {
    /// An account of the cluster itself, by the name under which its identity and role are stored.
    Local(String),
    /// An account of the Active Directory domain, by its UID.
    Domain(u32),
}

/// The records of all accounts and groups, read from one view of the replicated state.
pub struct Catalog {
    pub now: Timestamp,
    pub directory: Arc<Directory>,
    pub blocklist: Blocklist,
    /// The condition that fails a write if `blocklist` has changed since it was read. It is separate from `version`,
    /// because ransomware detection blocks users without changing any account.
    pub blocklist_version: Condition,
    pub identities: BTreeMap<String, Stored<LocalUser>>,
    /// The role of each user by name, including users who have been revoked.
    pub roles: BTreeMap<String, Stored<User>>,
    pub groups: BTreeMap<String, Stored<LocalGroup>>,
    pub former_ids: Vec<Stored<FormerId>>,
    pub next_uid: Option<Stored<NextUid>>,
    /// The lowest UID or GID that may be allocated; see [`FirstId`].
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

    /// Adds to `update` a write of the accounts' version record, which tells the nodes that accounts have changed.
    /// Unlike [`cluster::accounts::changed`], it fails the update if any account or group has changed since this
    /// catalog was read.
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

    /// Returns the valid users with the client role whose certificate makes all their requests run as `uid`.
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

    /// Resolves a name or UID to the name under which a local account is stored. Fails for an account of the domain,
    /// which cannot be changed here.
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

/// Returns the error for a user or group (`kind`) that has no record, as when `name` is an unused ID or a built-in
/// name.
pub fn unknown(kind: &'static str, name: &str) -> UnknownAccount {
    UnknownAccount::Name { kind, name: name.chars().take(service::NAME_LENGTH_MAX).collect(), in_domain: false }
}

fn by_name<R: Record>(view: &View) -> Result<BTreeMap<String, Stored<R>>, StoreError> {
    Ok(view.records::<R>()?.into_iter().map(|stored| (stored.name.clone(), stored)).collect())
}
