//! The [`Account`], which joins the records that the cluster stores under one user name.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{StoreError, View};
use types::{LocalUser, Login, Record, Stored, Timestamp, User};
use wire::{Failure, invalid_setting};

/// A local account. It has an *identity*, a *role* or both.
pub struct Account {
    pub name: String,
    /// The UID, groups and SMB password.
    pub identity: Option<Stored<LocalUser>>,
    /// The rights in the API and the console, the certificates and the console password. The record stays when the
    /// role is revoked.
    pub role: Option<Stored<User>>,
}

impl Account {
    /// Reads the records of one name. Both parts are `None` if nobody has that name.
    pub fn read(view: &View, name: &str) -> Result<Self, StoreError> {
        Ok(Self { name: name.to_owned(), identity: view.record(name)?, role: view.record(name)? })
    }

    /// Reads all accounts by name, including those of which only a revoked role is left.
    pub fn read_all(view: &View) -> Result<BTreeMap<String, Self>, StoreError> {
        let mut identities = by_name::<LocalUser>(view)?;
        let mut roles = by_name::<User>(view)?;
        let names: BTreeSet<String> = identities.keys().chain(roles.keys()).cloned().collect();
        let mut join =
            |name: &str| Self { name: name.to_owned(), identity: identities.remove(name), role: roles.remove(name) };
        Ok(names.iter().map(|name| (name.clone(), join(name))).collect())
    }

    /// Returns false if nothing but a revoked role is left of the account.
    pub fn exists(&self) -> bool {
        self.identity.is_some() || self.unrevoked_role().is_some()
    }

    pub fn uid(&self) -> Option<u32> {
        self.identity.as_ref().map(|user| user.value.run_as.uid)
    }

    /// Returns the console password of the role, unless that has been revoked.
    pub fn login(&self) -> Option<Login> {
        self.unrevoked_role()?.value.login
    }

    /// Returns the role unless it has been revoked. It may have reached its end date.
    pub fn unrevoked_role(&self) -> Option<&Stored<User>> {
        self.role.as_ref().filter(|user| !user.value.revoked)
    }

    /// Returns the role unless it has been revoked or has ended.
    pub fn active_role(&self, now: Timestamp) -> Option<&Stored<User>> {
        self.role.as_ref().filter(|user| user.value.is_active(now))
    }
}

/// Fails if `name` differs from that of an account only in case. SMB and the sign-in would take the two for one.
pub fn check_spelling<'a>(accounts: impl Iterator<Item = &'a Account>, name: &str) -> Result<(), Failure> {
    let mut names = accounts.filter(|account| account.exists()).map(|account| account.name.as_str());
    match names.find(|other| *other != name && other.eq_ignore_ascii_case(name)) {
        Some(other) => {
            Err(invalid_setting(format!("the name {name} differs from user {other} only in case: choose another")))
        }
        None => Ok(()),
    }
}

/// Reads all records of one kind, indexed by name.
pub fn by_name<R: Record>(view: &View) -> Result<BTreeMap<String, Stored<R>>, StoreError> {
    Ok(view.records::<R>()?.into_iter().map(|stored| (stored.name.clone(), stored)).collect())
}
