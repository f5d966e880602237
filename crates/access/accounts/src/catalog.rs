//! A consistent copy of the records of all local accounts and groups, from which changes are planned and listings are
//! made.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::ReplicatedState;
use import::FirstId;
use namespace::{StoreError, View};
use types::problem::{Remedy, Span};
use types::{
    AccountHistory, AccountsVersion, Blocklist, Condition, Directory, FormerId, LocalGroup, LocalUser, RecordUpdate,
    Stored, Timestamp, UnknownAccount, User, text,
};

use super::account::{Account, by_name};
use super::history::Recalled;
use super::ids::NextUid;
use super::plan::refused;
use crate::Result;

/// Identifies an account that exists.
pub enum Who<'a> {
    Local(&'a Account),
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
    pub accounts: BTreeMap<String, Account>,
    pub groups: BTreeMap<String, Stored<LocalGroup>>,
    pub former_ids: Vec<Stored<FormerId>>,
    /// By UID, in decimal.
    pub histories: BTreeMap<String, AccountHistory>,
    /// Empty until [`Self::recall`] is called.
    pub recalled: Recalled,
    pub next_uid: Option<Stored<NextUid>>,
    /// The lowest UID or GID that may be allocated; see [`FirstId`].
    pub first_id: u32,
    /// Everyone who may be making the change that is planned: its caller, and the certifiers of that.
    pub acting_admins: Vec<String>,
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
            accounts: Account::read_all(view)?,
            groups: by_name(view)?,
            former_ids: view.records()?,
            histories: view.records()?.into_iter().map(|stored| (stored.name, stored.value)).collect(),
            recalled: Recalled::default(),
            next_uid: view.record(NextUid::NAME)?,
            first_id: view.record::<FirstId>(FirstId::NAME)?.map_or(FirstId::DEFAULT.0, |first| first.value.0),
            acting_admins: Vec::new(),
            version: Condition::as_read(view.record::<AccountsVersion>(AccountsVersion::NAME)?.as_ref()),
        })
    }

    /// Adds to `update` a write of the accounts' version record, which tells the nodes that accounts have changed.
    /// Unlike [`cluster::accounts::changed`], it fails the update if any account or group has changed since this
    /// catalog was read.
    pub fn guard(&self, update: RecordUpdate) -> RecordUpdate {
        update.put(AccountsVersion::NAME, &AccountsVersion, self.version)
    }

    /// Returns the role of an account, even if it has been revoked or has ended.
    pub fn role(&self, name: &str) -> Option<&Stored<User>> {
        self.accounts.get(name)?.role.as_ref()
    }

    /// Returns the role of an account, unless it has been revoked or has ended.
    pub fn active_role(&self, name: &str) -> Option<&User> {
        self.accounts.get(name)?.active_role(self.now).map(|user| &user.value)
    }

    /// Returns the roles that have neither been revoked nor ended.
    pub fn active_roles(&self) -> impl Iterator<Item = &Stored<User>> {
        self.accounts.values().filter_map(|account| account.active_role(self.now))
    }

    pub fn identities(&self) -> impl Iterator<Item = &Stored<LocalUser>> {
        self.accounts.values().filter_map(|account| account.identity.as_ref())
    }

    /// Returns the names of the users that have been added to a group.
    pub fn members(&self, gid: u32) -> Vec<String> {
        let members = self.identities().filter(|user| user.value.run_as.is_in_group(gid));
        let of_domain = self.directory.domain_members(gid).into_iter().filter_map(|uid| self.directory.user_name(uid));
        members.map(|user| user.name.clone()).chain(of_domain).collect()
    }

    /// Looks up an account by any of its names, or by its UID.
    pub fn find(&self, name: &str) -> Result<Who<'_>, UnknownAccount> {
        if let Some(account) = self.accounts.get(name).filter(|account| account.exists()) {
            return Ok(Who::Local(account));
        }
        let uid = self.directory.require_uid(name)?;
        match self.accounts.values().find(|account| account.uid() == Some(uid)) {
            Some(account) => Ok(Who::Local(account)),
            None if self.directory.credentials(uid).is_some() => Ok(Who::Domain(uid)),
            None => Err(unknown("user", name)),
        }
    }

    /// Like [`Self::find`], but fails for an account of the domain, which cannot be changed here.
    pub fn local(&self, name: &str) -> Result<&Account> {
        let Who::Local(account) = self.find(name)? else {
            let text = text!("user \"{}\" belongs to the domain: change it there", Span::user(name));
            return Err(refused(text.remedy(Remedy::refresh_domain())));
        };
        Ok(account)
    }

    /// Returns the identity of a local account.
    pub fn identity(&self, name: &str) -> Result<&Stored<LocalUser>> {
        let Account { name, identity, .. } = self.local(name)?;
        let advice = || {
            text!("user \"{}\" has a role but no UID: give it one", Span::user(name)).remedy(Remedy::create_user(name))
        };
        identity.as_ref().ok_or_else(|| refused(advice()))
    }
}

/// Returns the error for a user or group (`kind`) that has no record, as when `name` is an unused ID or a built-in
/// name.
pub fn unknown(kind: &'static str, name: &str) -> UnknownAccount {
    UnknownAccount::Name { kind, name: name.chars().take(service::NAME_LENGTH_MAX).collect(), in_domain: false }
}
